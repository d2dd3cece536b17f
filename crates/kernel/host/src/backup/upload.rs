//! Stores the linked HOMEs in one snapshot.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use fleet_proto::{
    convert::host::agent_key,
    host::{BackUpHomesRequest, BackUpHomesResponse, BackedUpHome},
};
use fleet_restic::{Restic, ResticError, work_directory};
use fleet_types::AgentId;

use super::fetching::{blamed, clear, shown};
use crate::homes::backup_files::stage;

/// Time after which restic reads all files again. Otherwise a backup could lack a change for ever
/// that altered neither the size nor the time of its file.
const READ_ALL_PAUSE: Duration = Duration::from_secs(24 * 3_600);

/// The position of a snapshot among the snapshots that a node stores for one backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Batch {
    /// The files stay on the node, so restic compares them with the previous first batch.
    First,
    /// The node has fetched the files for this snapshot only.
    Further,
}

/// Stores the linked HOMEs, and returns the beginning of the snapshot's id.
fn store(
    restic: &Restic,
    request: &BackUpHomesRequest,
    batch: Batch,
) -> Result<String, ResticError> {
    if batch == Batch::Further {
        // Restic compares files with the latest snapshot of the same host name.
        let host: String = format!("{}.further", request.node_name);
        return restic.store(&stage(), &host, &request.tags, true);
    }
    let mark = work_directory("read-all");
    let age = fs::metadata(&mark).and_then(|about| about.modified()).ok();
    let reads_all = age.and_then(|at| at.elapsed().ok()).is_none_or(|age| age >= READ_ALL_PAUSE);
    let snapshot = restic.store(&stage(), &request.node_name, &request.tags, reads_all)?;
    if reads_all {
        fs::write(mark, &snapshot)?;
    }
    Ok(snapshot)
}

/// Calls `store`, and again without each HOME in `stage` that restic cannot read. Marks those HOMEs
/// as failed, and returns the result of the last call.
pub(super) fn store_readable(
    stage: &Path,
    homes: &mut [BackedUpHome],
    store: impl Fn() -> Result<String, ResticError>,
) -> Result<String, ResticError> {
    loop {
        let error: ResticError = match store() {
            Ok(snapshot) => return Ok(snapshot),
            Err(error) => error,
        };
        let blamed: BTreeSet<AgentId> = blamed(&error);
        let mut has_fewer: bool = false;
        for home in homes.iter_mut().filter(|home| home.state.is_some()) {
            if let Some(agent) = blamed.iter().find(|it| home.agent == Some(agent_key(it))) {
                clear(&stage.join(agent.to_string()))?;
                home.state = None;
                home.problem = format!("some of its files cannot be read: {}", shown(&error));
                has_fewer = true;
            }
        }
        if !has_fewer {
            return Err(error);
        }
    }
}

/// Stores the HOMEs that are linked below [`stage`]. Those of `homes` without a state have failed.
pub(super) fn upload(
    restic: &Restic,
    request: &BackUpHomesRequest,
    batch: Batch,
    mut homes: Vec<BackedUpHome>,
) -> Result<BackUpHomesResponse, ResticError> {
    if homes.iter().all(|home| home.state.is_none()) {
        // The operator learns of a node that cannot reach the target before it gets HOMEs.
        restic.id()?;
        return Ok(BackUpHomesResponse { homes, ..Default::default() });
    }
    for home in &mut homes {
        fleet_home::drop_skipped(&mut home.left_out);
    }
    let snapshot: String = store_readable(&stage(), &mut homes, || store(restic, request, batch))?;
    Ok(BackUpHomesResponse { snapshot, homes, ..Default::default() })
}
