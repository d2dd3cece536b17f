//! Restores HOMEs from snapshots.
//!
//! Restic writes into a separate directory, so that a download that fails changes no HOME.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use fleet_home::{HomeLabel, Homes, StoreError};
use fleet_proto::{
    convert::api::HOMES,
    error::target_failed,
    host::{DownloadHomeRequest, DownloadHomeResponse, Point},
};
use fleet_restic::{Restic, ResticError, in_background, work_directory};
use fleet_types::{AgentId, ClusterId};
use tonic::Status;

pub use super::fetching::{SavedHome, download_each};
use super::fetching::{clear, fetch, finish};
use crate::{
    homes::{backup_files::download, restored::mark_restored},
    host::Host,
};

/// Downloads one HOME below `to`, and returns its directory.
pub(super) fn fetch_home(
    restic: &Restic,
    request: &DownloadHomeRequest,
    agent: &AgentId,
    to: &Path,
) -> Result<PathBuf, ResticError> {
    let state: Point = Point { bytes: request.bytes, ..Point::default() };
    let home: SavedHome =
        SavedHome { agent: agent.clone(), snapshot: request.snapshot.clone(), state };
    fetch(restic, &[&home], to)?;
    finish(&home, to)
}

fn not_stored(error: StoreError) -> ResticError {
    io::Error::other(error).into()
}

/// Replaces the HOME of an agent that does not run on this node.
pub(crate) async fn download_home(
    host: Host,
    agent: AgentId,
    request: DownloadHomeRequest,
) -> Result<DownloadHomeResponse, Status> {
    let replacing = host.begin_replacing(&agent).await?;
    let label = HomeLabel { uid: request.uid, generation: request.generation };
    let replace = move |cancelled| {
        let restic = Restic::new(request.repository.clone().unwrap_or_default(), cancelled)?;
        let homes = replacing.homes();
        let replaced = replacing.once(request.replacement, || {
            let to = download(&agent);
            let fetched = fetch_home(&restic, &request, &agent, &to);
            let replaced = fetched.and_then(|directory| {
                let replaced = homes.of(&agent).adopt_home(&directory, label);
                homes.reread(&agent);
                homes.label_home(&agent, label).and(replaced).map_err(not_stored)
            });
            clear(&to)?;
            replaced.map(Option::unwrap_or_default)
        })?;
        Ok(mark_restored(&agent, label.uid).map(|()| DownloadHomeResponse { replaced }))
    };
    in_background(replace).await.map_err(target_failed)?
}

/// The HOMEs for which a restore of the cluster did more, or less, than download them.
#[derive(Default)]
pub struct Downloaded {
    /// The HOMEs that this machine lacks, each with the reason.
    pub failed: BTreeMap<AgentId, String>,
    /// The agents that retain a newer state that this machine had.
    pub kept: BTreeSet<AgentId>,
    /// The agents whose newer state on this machine became an earlier state.
    pub set_aside: BTreeSet<AgentId>,
}

fn with_cause(error: StoreError) -> String {
    match error {
        StoreError::File(file) => format!("{file}: {}", file.source),
        error => error.to_string(),
    }
}

/// Puts HOMEs on a machine whose daemon does not run. `agents` are all agents of the backup.
///
/// Each HOME becomes a copy with the time of its backup, so that the leader prefers a newer state
/// on any other node. A newer state on this machine stays in use, unless the backup `is_named` by
/// the operator. `progress` gets the number of HOMEs that are here.
///
/// # Errors
/// When the target stops answering, or a state cannot be set aside. The caller may repeat the call.
pub fn download_copies(
    restic: &Restic,
    cluster: &ClusterId,
    mut saved: Vec<SavedHome>,
    agents: &BTreeSet<AgentId>,
    is_named: bool,
    mut progress: impl FnMut(usize),
) -> Result<Downloaded, ResticError> {
    let homes: Homes = Homes::new(Path::new(HOMES)).in_cluster(cluster);
    let mut result: Downloaded = Downloaded::default();
    let none: Point = Point::default();
    let mut states: BTreeMap<&AgentId, &Point> = agents.iter().map(|id| (id, &none)).collect();
    states.extend(saved.iter().map(|home| (&home.agent, &home.state)));
    for (agent, _) in states.into_iter().filter(|(id, state)| homes.of(id).has_newer(state)) {
        if is_named {
            homes.of(agent).leave_all().map_err(not_stored)?;
            result.set_aside.insert(agent.clone());
        } else {
            result.kept.insert(agent.clone());
        }
    }
    let all: usize = saved.len();
    saved.retain(|home| !result.kept.contains(&home.agent));
    let present: Vec<SavedHome> =
        saved.extract_if(.., |home| homes.of(&home.agent).has_copy_of(&home.state)).collect();
    let mut here: usize = all - saved.len();
    download_each(restic, &saved, &work_directory("downloads"), &mut |home, directory| {
        let SavedHome { agent, state, .. } = home;
        match directory.and_then(|it| homes.of(agent).adopt_copy(&it, state).map_err(with_cause)) {
            Ok(()) => {
                here += 1;
                progress(here);
            }
            Err(why) => drop(result.failed.insert(agent.clone(), why)),
        }
    })?;
    // A new agent with the name of a deleted agent would wait if there were only a copy.
    for SavedHome { agent, state, .. } in saved.into_iter().chain(present) {
        let label: HomeLabel = HomeLabel { uid: state.uid, generation: state.generation };
        if !agents.contains(&agent)
            && !result.failed.contains_key(&agent)
            && let Err(error) = homes.of(&agent).install("copy", label)
        {
            result.failed.insert(agent, with_cause(error));
        }
    }
    Ok(result)
}
