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
//!
//! Only voters run restic, because a backup has the keys of the cluster. `batches.rs` fetches the
//! HOMEs of workers, and `relay.rs` restores them.

mod batches;
mod download;
mod fetching;
mod mirror;
#[cfg(test)]
mod odd_trees;
mod relay;
mod upload;

use std::{collections::BTreeSet, error::Error, fs, path::PathBuf};

use fleet_home::{HomeStore, StoreError};
use fleet_proto::{
    convert::host::parse_agent,
    error::target_failed,
    host::{
        BackUpHomesRequest, BackUpHomesResponse, BackedUpHome, CheckRepositoryRequest,
        CheckRepositoryResponse, DownloadHomeRequest, DownloadHomeResponse, Point, WantedHome,
    },
};
use fleet_restic::{
    Restic, ResticError, fresh_directory, in_background, remove_directory, work_directory,
};
use fleet_runtime::shares::Part;
use fleet_types::{AgentId, FleetName};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub use self::download::{Downloaded, SavedHome, download_copies, download_each};
use self::{
    batches::Batches,
    upload::{Batch, upload},
};
use crate::{
    homes::backup_files::{Indexes, mirrors, stage},
    host::{
        Host,
        points::{agent_of, begin_transfer},
    },
};

/// Opens the repository, as each backup will, and tries what this node needs as the leader.
pub(crate) async fn check(
    request: CheckRepositoryRequest,
) -> Result<CheckRepositoryResponse, Status> {
    let check = move |cancelled| {
        let restic = Restic::new(request.repository.unwrap_or_default(), cancelled)?;
        let repository_id = restic.id()?;
        let refused_write = restic.try_object()?.unwrap_or_default();
        Ok(CheckRepositoryResponse {
            repository_id,
            is_on_own_disk: restic.is_on_own_disk(),
            has_tried_object: true,
            refused_write,
        })
    };
    in_background(check).await.map_err(target_failed)
}

/// Returns the agent of a restore, which counts as a transfer because it keeps a thread.
fn admit(request: &DownloadHomeRequest) -> Result<(AgentId, Part<FleetName>), Status> {
    let agent: AgentId = agent_of(request.agent.clone())?;
    begin_transfer(&agent).map(|transfer| (agent, transfer))
}

/// Replaces the HOME of an agent that does not run, on this node or on a worker.
pub(crate) async fn download_home(
    host: Host,
    mut request: DownloadHomeRequest,
) -> Result<DownloadHomeResponse, Status> {
    let (agent, _transfer) = admit(&request)?;
    match request.recipient.take() {
        Some(recipient) => relay::download_for(host, agent, request, recipient).await,
        None => download::download_home(host, agent, request).await,
    }
}

/// Links the copy in `store` into the directory that becomes a snapshot.
fn link(store: &HomeStore, agent: &AgentId) -> Result<Point, StoreError> {
    let fleet: PathBuf = stage().join(agent.fleet.as_str());
    // If this fails, the next call reports the missing directory.
    let _ = fs::create_dir_all(&fleet);
    store.link_copy(&fleet.join(agent.agent.as_str()))
}

/// Longest wait for the repair of a damaged copy.
const REPAIR_MAX: std::time::Duration = std::time::Duration::from_secs(30);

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
    fn add(
        &mut self,
        agent: &AgentId,
        wanted: &WantedHome,
    ) -> Result<Option<Point>, Box<dyn Error>> {
        let homes = self.host.homes();
        let [home, copy] = homes.standings(agent, wanted.uid);
        let store = if copy > home {
            self.check_copy(agent)?;
            homes.of(agent)
        } else if home.is_some() {
            self.mirrored.insert(agent.clone());
            mirror::update(self.host, self.runtime, self.indexes, agent, &wanted.runtime)?;
            mirrors().of(agent)
        } else {
            return Ok(None);
        };
        Ok(Some(link(&store, agent)?))
    }

    /// Fails if a copy is damaged, and a round does not repair it soon.
    fn check_copy(&self, agent: &AgentId) -> Result<(), Box<dyn Error>> {
        let homes = self.host.homes();
        let is_damaged = || homes.finds_damage(agent, fleet_home::Pace::Full);
        if is_damaged()? {
            let round =
                homes.update_now(agent, homes.copy(agent).map_or(0, |it| it.label.generation));
            // The second check shows the result.
            let _ = self.runtime.block_on(async { tokio::time::timeout(REPAIR_MAX, round).await });
            if is_damaged()? {
                return Err("its copy is damaged, and its HOME is out of reach".into());
            }
        }
        Ok(())
    }

    /// Deletes the mirrors that this backup did not need.
    fn drop_other_mirrors(&mut self, batches: &Batches<'_>) {
        self.indexes.retain(|agent, _| self.mirrored.contains(agent));
        self.mirrored.extend(batches.waiting().cloned());
        mirrors().all().iter().filter(|it| !self.mirrored.contains(it)).for_each(mirror::erase);
    }

    /// Links this node's own HOMEs and the first batch, and stores them.
    fn store_first(
        &mut self,
        restic: &Restic,
        request: &BackUpHomesRequest,
        batches: &mut Batches<'_>,
    ) -> Result<BackUpHomesResponse, ResticError> {
        let mut homes = Vec::new();
        for wanted in &request.homes {
            if restic.is_cancelled() {
                return Err(ResticError::Cancelled);
            }
            let key = wanted.agent.clone().unwrap_or_default();
            let Ok(agent) = parse_agent(&key.fleet, &key.agent) else { continue };
            let (state, problem, lacks_room) = match self.add(&agent, wanted) {
                Ok(None) => continue,
                Ok(state) => (state, String::new(), false),
                Err(error) => (None, mirror::with_causes(&*error), mirror::lacks_room(&*error)),
            };
            let left_out: Vec<String> = match self.indexes.get(&agent) {
                Some((_, index)) if self.mirrored.contains(&agent) => index.left_out(),
                _ => self.host.homes().kept.left_out(&agent),
            };
            // Without its index, the next update of a mirror only takes longer.
            let memory = &self.host.homes().serving.mirror_memory;
            if self.indexes.get_mut(&agent).is_some_and(|it| !it.1.claim(memory, &agent.fleet)) {
                self.indexes.remove(&agent);
            }
            homes.push(BackedUpHome { agent: Some(key), state, problem, left_out, lacks_room });
        }
        self.drop_other_mirrors(batches);
        homes.append(&mut batches.first());
        upload(restic, request, Batch::First, homes)
    }

    /// Stores all wanted HOMEs.
    fn run(
        &mut self,
        restic: &Restic,
        request: &BackUpHomesRequest,
        cancelled: &CancellationToken,
    ) -> Result<BackUpHomesResponse, ResticError> {
        let mut batches: Batches<'_> =
            Batches::new(self.host, self.runtime, cancelled, &request.fetched);
        let mut response: BackUpHomesResponse = if request.is_further {
            BackUpHomesResponse::default()
        } else {
            self.store_first(restic, request, &mut batches)?
        };
        while batches.waiting().next().is_some() {
            fresh_directory(&stage())?;
            response.further.push(upload(restic, request, Batch::Further, batches.further())?);
        }
        Ok(response)
    }
}

/// Stores HOMEs in snapshots. `runtime` is the async runtime of the agents' tasks.
pub(crate) async fn back_up(
    host: Host,
    runtime: Handle,
    mut request: BackUpHomesRequest,
) -> Result<BackUpHomesResponse, Status> {
    let back_up = move |cancelled: CancellationToken| {
        let restic = Restic::new(request.repository.take().unwrap_or_default(), cancelled.clone())?;
        let indexes = &mut *host.homes().backup_files.begin();
        fresh_directory(&stage())?;
        let mut staging =
            Staging { host: &host, runtime: &runtime, indexes, mirrored: BTreeSet::new() };
        let stored = staging.run(&restic, &request, &cancelled);
        // With the links, a takeover would have to copy each file.
        remove_directory(&stage())?;
        stored
    };
    in_background(back_up).await.map_err(target_failed)
}

/// Deletes the mirrors and restic's cache, because backups are off or this node is a worker.
pub(crate) async fn drop_files(host: Host) -> Result<(), Status> {
    let drop_all = move |_| {
        let mut indexes = host.homes().backup_files.begin();
        indexes.clear();
        let directories = [stage(), work_directory("mirrors"), work_directory("cache")];
        Ok(directories.iter().try_for_each(|directory| remove_directory(directory))?)
    };
    in_background(drop_all).await.map_err(target_failed)
}

#[cfg(test)]
mod tests {
    use fleet_proto::{error::reason, host::AgentKey};
    use fleet_runtime::held_back;

    use super::*;

    #[test]
    fn a_fleet_that_has_all_restores_keeps_no_other_fleet_from_its_backup() {
        let restore = |fleet: &str| {
            let agent = Some(AgentKey { fleet: fleet.into(), agent: "a".into() });
            admit(&DownloadHomeRequest { agent, ..DownloadHomeRequest::default() })
        };
        let running: Vec<_> = (0..1_000).map_while(|_| restore("restoring").ok()).collect();
        assert_eq!(running.len(), 128);
        let Err(refusal) = restore("restoring") else { panic!("the share has no end") };
        assert_eq!(reason(&refusal).as_deref(), Some("LIMIT_REACHED"));
        assert_eq!(held_back::lately()["restoring"], "transfers of HOMEs");
        assert!(restore("quiet").is_ok());
        drop(running);
        assert!(restore("restoring").is_ok());
    }
}
