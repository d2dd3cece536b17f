//! Stores this node's part of a backup, and restores HOMEs from backups.
//!
//! # Problem
//! Restic needs minutes for its work, and must see each HOME at a single moment. Agents cannot
//! stand still for that long, and copies must go on.
//!
//! # Choice
//! The node links the files of its copies into one directory, and one restic process stores that
//! directory. An update of a copy replaces a file with several names, so the links do not change.
//! For a HOME that is not a copy, the node first updates a *mirror* (`mirror.rs`), which is a copy
//! on the same node. `download.rs` has the way back.

mod download;
mod mirror;

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt, path::Path, time::Duration};

use fleet_proto::{
    convert::{api::HOMES, host::parse_agent},
    error::target_failed,
    host::{
        BackUpHomesRequest, BackUpHomesResponse, BackedUpHome, CheckRepositoryRequest,
        CheckRepositoryResponse, Point, WantedHome,
    },
};
use fleet_restic::{
    Restic, ResticError, fresh_directory, in_background, remove_directory, work_directory,
};
use fleet_types::AgentId;
use tokio::runtime::Handle;
use tonic::Status;

pub(crate) use self::download::download_home;
pub use self::download::{SavedHome, download_copies};
use crate::{
    homes::backup_files::{Indexes, mirrors, stage},
    host::Host,
};

/// Time after which restic reads all files again. Otherwise a backup could lack a change for ever
/// that altered neither the size nor the time of its file.
const READ_ALL_PAUSE: Duration = Duration::from_secs(24 * 3_600);

/// Opens the repository, as each backup will.
pub(crate) async fn check(
    request: CheckRepositoryRequest,
) -> Result<CheckRepositoryResponse, Status> {
    let check = move |cancelled| {
        let restic = Restic::new(request.repository.unwrap_or_default(), cancelled)?;
        let repository_id = restic.id()?;
        let device = |path: &Path| fs::metadata(path).ok().map(|about| about.dev());
        let own = [HOMES, "/"].map(|path| device(Path::new(path)));
        let is_on_own_disk = restic.folder().is_some_and(|folder| own.contains(&device(folder)));
        Ok(CheckRepositoryResponse { repository_id, is_on_own_disk })
    };
    in_background(check).await.map_err(target_failed)
}

/// Stores the linked HOMEs, and returns the beginning of the snapshot's id.
fn store(restic: &Restic, request: &BackUpHomesRequest) -> Result<String, ResticError> {
    let mark = work_directory("read-all");
    let age = fs::metadata(&mark).and_then(|about| about.modified()).ok();
    let reads_all = age.and_then(|at| at.elapsed().ok()).is_none_or(|age| age >= READ_ALL_PAUSE);
    let snapshot = restic.store(&stage(), &request.node_name, &request.tags, reads_all)?;
    if reads_all {
        fs::write(mark, &snapshot)?;
    }
    Ok(snapshot)
}

/// The links for one snapshot, while the node makes them.
struct Staging<'a> {
    host: &'a Host,
    runtime: &'a Handle,
    indexes: &'a mut Indexes,
    /// Agents whose mirrors this backup needs.
    mirrored: BTreeSet<AgentId>,
}

impl Staging<'_> {
    /// Links the node's newest state of a HOME. Returns none if the node has no state.
    fn add(&mut self, agent: &AgentId, wanted: &WantedHome) -> Result<Option<Point>, String> {
        let homes = self.host.homes();
        let [home, copy] = homes.standings(agent, wanted.uid);
        let store = if copy > home {
            homes.of(agent)
        } else if home.is_some() {
            self.mirrored.insert(agent.clone());
            mirror::update(self.host, self.runtime, self.indexes, agent, &wanted.runtime)?;
            mirrors().of(agent)
        } else {
            return Ok(None);
        };
        let fleet = stage().join(agent.fleet.as_str());
        fs::create_dir_all(&fleet).map_err(|error| error.to_string())?;
        let linked = store.link_copy(&fleet.join(agent.agent.as_str()));
        linked.map(Some).map_err(|error| error.to_string())
    }

    /// Deletes the mirrors that this backup did not need.
    fn drop_other_mirrors(&mut self) {
        self.indexes.retain(|agent, _| self.mirrored.contains(agent));
        for agent in mirrors().all().iter().filter(|agent| !self.mirrored.contains(agent)) {
            if let Err(error) = mirrors().of(agent).erase(u32::MAX) {
                tracing::warn!(%agent, %error, "a mirror for backups is not deleted");
            }
        }
    }

    /// Links the wanted HOMEs, and stores them.
    fn run(
        &mut self,
        restic: &Restic,
        request: &BackUpHomesRequest,
    ) -> Result<BackUpHomesResponse, ResticError> {
        let mut homes = Vec::new();
        for wanted in &request.homes {
            if restic.is_cancelled() {
                return Err(ResticError::Cancelled);
            }
            let key = wanted.agent.clone().unwrap_or_default();
            let Ok(agent) = parse_agent(&key.fleet, &key.agent) else { continue };
            let (state, problem) = match self.add(&agent, wanted) {
                Ok(None) => continue,
                Ok(state) => (state, String::new()),
                Err(problem) => (None, problem),
            };
            homes.push(BackedUpHome { agent: Some(key), state, problem });
        }
        self.drop_other_mirrors();
        if homes.iter().all(|home| home.state.is_none()) {
            // The operator learns of a node that cannot reach the target before it gets HOMEs.
            restic.id()?;
            return Ok(BackUpHomesResponse { snapshot: String::new(), homes });
        }
        Ok(BackUpHomesResponse { snapshot: store(restic, request)?, homes })
    }
}

/// Stores HOMEs in one snapshot. `runtime` is the async runtime of the agents' tasks.
pub(crate) async fn back_up(
    host: Host,
    runtime: Handle,
    mut request: BackUpHomesRequest,
) -> Result<BackUpHomesResponse, Status> {
    let back_up = move |cancelled| {
        let restic = Restic::new(request.repository.take().unwrap_or_default(), cancelled)?;
        let indexes = &mut *host.homes().backup_files.begin();
        fresh_directory(&stage())?;
        let mut staging =
            Staging { host: &host, runtime: &runtime, indexes, mirrored: BTreeSet::new() };
        let stored = staging.run(&restic, &request);
        // With the links, a takeover would have to copy each file.
        remove_directory(&stage())?;
        stored
    };
    in_background(back_up).await.map_err(target_failed)
}

/// Deletes the mirrors and restic's cache, because backups are off.
pub(crate) async fn drop_files(host: Host) -> Result<(), Status> {
    let drop_all = move |_| {
        let mut indexes = host.homes().backup_files.begin();
        indexes.clear();
        let directories = [stage(), work_directory("mirrors"), work_directory("cache")];
        Ok(directories.iter().try_for_each(|directory| remove_directory(directory))?)
    };
    in_background(drop_all).await.map_err(target_failed)
}
