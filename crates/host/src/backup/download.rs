//! Restores HOMEs from snapshots.
//!
//! Restic writes into a separate directory, so that a download that fails changes no HOME.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use fleet_home::{HomeLabel, Homes, StoreError};
use fleet_proto::{
    convert::{api::HOMES, host::parse_agent},
    error::target_failed,
    host::{DownloadHomeRequest, DownloadHomeResponse, Point},
};
use fleet_restic::{
    Restic, ResticError, fresh_directory, in_background, remove_directory, work_directory,
};
use fleet_types::{AgentId, ClusterId};
use tonic::Status;

use crate::{homes::backup_files::download, host::Host};

/// Most HOMEs that a call of restic names. For more, restic restores the whole snapshot, because it
/// compares each file with each name.
const NAMED_MAX: usize = 100;

/// A HOME in a backup.
pub struct SavedHome {
    /// Name of the agent.
    pub agent: AgentId,
    /// Id of the snapshot that has the files.
    pub snapshot: String,
    /// Owner, generation and time of the HOME.
    pub state: Point,
    /// Set if the agent of this name was deleted.
    pub is_deleted: bool,
}

/// Restores some HOMEs of a snapshot into `to`, and returns their directories in the same order.
fn fetch(
    restic: &Restic,
    snapshot: &str,
    agents: &[&AgentId],
    to: &Path,
) -> Result<Vec<PathBuf>, ResticError> {
    let paths: Vec<String> = agents.iter().map(|agent| format!("/homes/{agent}")).collect();
    fresh_directory(to)?;
    restic.restore(snapshot, if paths.len() > NAMED_MAX { &[] } else { &paths }, to)?;
    let find = |agent: &&AgentId| {
        let directory = to.join("homes").join(agent.to_string());
        let lacks =
            || ResticError::Failed(format!("snapshot {snapshot} lacks the HOME of {agent}"));
        directory.is_dir().then_some(directory).ok_or_else(lacks)
    };
    agents.iter().map(find).collect()
}

fn not_stored(error: StoreError) -> ResticError {
    io::Error::other(error).into()
}

/// Replaces the HOME of an agent that does not run on this node.
pub(crate) async fn download_home(
    host: Host,
    request: DownloadHomeRequest,
) -> Result<DownloadHomeResponse, Status> {
    let key = request.agent.unwrap_or_default();
    let agent = parse_agent(&key.fleet, &key.agent);
    let agent = agent.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let replacing = host.begin_replacing(&agent).await?;
    if *replacing.homes().low_disk.borrow() {
        return Err(target_failed("the disk with the HOMEs is nearly full: make room there"));
    }
    let label = HomeLabel { uid: request.uid, generation: request.generation };
    let replace = move |cancelled| {
        let restic = Restic::new(request.repository.unwrap_or_default(), cancelled)?;
        let homes = replacing.homes();
        let to = download(&agent);
        let fetched = fetch(&restic, &request.snapshot, &[&agent], &to);
        let replaced = fetched.and_then(|directories| {
            let replaced = homes.of(&agent).adopt_home(&directories[0], label);
            homes.reread(&agent);
            homes.label_home(&agent, label).and(replaced).map_err(not_stored)
        });
        remove_directory(&to)?;
        Ok(DownloadHomeResponse { replaced: replaced?.unwrap_or_default() })
    };
    in_background(replace).await.map_err(target_failed)
}

/// Puts HOMEs on a machine whose daemon does not run, unless the machine has newer states.
///
/// Each HOME becomes a copy with the time of its backup, so that the leader prefers a newer state
/// on any other node. `progress` gets the number of finished HOMEs after each snapshot.
///
/// # Errors
/// When a HOME cannot be downloaded or stored. The caller may repeat the call.
pub fn download_copies(
    restic: &Restic,
    cluster: &ClusterId,
    saved: &[SavedHome],
    mut progress: impl FnMut(usize),
) -> Result<(), ResticError> {
    let store = Homes::new(Path::new(HOMES)).in_cluster(cluster);
    let mut snapshots: BTreeMap<&str, Vec<&SavedHome>> = BTreeMap::new();
    for home in saved {
        snapshots.entry(&home.snapshot).or_default().push(home);
    }
    let to = work_directory("downloads");
    let mut finished = 0;
    for (snapshot, homes) in snapshots {
        let agents: Vec<&AgentId> = homes.iter().map(|home| &home.agent).collect();
        for (home, directory) in homes.iter().zip(fetch(restic, snapshot, &agents, &to)?) {
            let store = store.of(&home.agent);
            let is_adopted = store.adopt_copy(&directory, &home.state).map_err(not_stored)?;
            if is_adopted && home.is_deleted {
                // A new agent of this name would wait for an operator if there were only a copy.
                let label = HomeLabel { uid: home.state.uid, generation: home.state.generation };
                store.install("copy", label).map_err(not_stored)?;
            }
        }
        finished += homes.len();
        progress(finished);
    }
    Ok(remove_directory(&to)?)
}
