//! Erases the HOMEs, copies, logs and task output of purged fleets, as the leader orders.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_home::task_inputs;
use fleet_runtime::shares::apart;
use fleet_types::FleetName;

use crate::{
    homes::{backup_files::mirrors, table::NodeHomes},
    node::{task_files, task_logs},
};

/// Directories below the data directory that have a folder for each fleet.
const BY_FLEET: [&str; 5] =
    ["logs", "starts", "history", task_inputs::DIRECTORY, task_files::MARKS];

/// The purges that have begun, by fleet and uid limit. The value is true once a purge has ended.
type Begun = BTreeMap<(FleetName, u32), bool>;

/// The purges of fleets on this node.
pub(super) struct FleetPurges {
    pub(super) data_dir: PathBuf,
    begun: Mutex<Begun>,
}

impl FleetPurges {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), begun: Mutex::default() }
    }

    fn begun(&self) -> MutexGuard<'_, Begun> {
        self.begun.lock().expect("no holder panics")
    }
}

impl NodeHomes {
    /// Erases all files of a fleet. This blocks.
    fn erase_fleet(&self, fleet: &FleetName, below_uid: u32) -> io::Result<()> {
        // Search the disk, because the state forgets the names of deleted agents.
        for agent in self.store.all().iter().chain(&mirrors().all()) {
            if agent.fleet == *fleet {
                self.erase(agent, below_uid).map_err(io::Error::other)?;
            }
        }
        self.store.remove_empty(fleet);
        mirrors().remove_empty(fleet);
        let data_dir: &Path = &self.fleet_purges.data_dir;
        for directory in BY_FLEET {
            match fs::remove_dir_all(data_dir.join(directory).join(fleet.as_str())) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
        task_logs::erase(data_dir, fleet.as_str())?;
        // The host confirms the purge next, so a power cut must not bring the files back.
        Ok(rustix::fs::syncfs(File::open(data_dir)?)?)
    }

    fn follow_fleet_purge(&self, purge: (FleetName, u32)) {
        match self.erase_fleet(&purge.0, purge.1) {
            Ok(()) => self.fleet_purges.begun().insert(purge, true),
            Err(error) => {
                tracing::warn!(fleet = %purge.0, %error, "a fleet is not erased yet; trying again");
                self.fleet_purges.begun().remove(&purge)
            }
        };
    }

    /// Begins the purges that are new, and returns those that have ended.
    ///
    /// `may_run` says whether a fleet may still have a process here. Call this in the async runtime.
    pub(crate) fn purge_fleets(
        self: &Arc<Self>,
        mut orders: BTreeMap<String, u32>,
        may_run: impl Fn(&FleetName) -> bool,
    ) -> BTreeMap<String, u32> {
        let mut begun: MutexGuard<'_, Begun> = self.fleet_purges.begun();
        begun.retain(|(fleet, _), has_ended| !*has_ended || orders.contains_key(fleet.as_str()));
        let mut new: Vec<(FleetName, u32)> = Vec::new();
        orders.retain(|name, below_uid| {
            let fleet: Option<FleetName> = name.parse().ok();
            fleet.filter(|it| !may_run(it)).is_some_and(|fleet| {
                *begun.entry((fleet, *below_uid)).or_insert_with_key(|purge| {
                    new.push(purge.clone());
                    false
                })
            })
        });
        if !new.is_empty() {
            let homes: Arc<Self> = self.clone();
            let erase = move || new.into_iter().for_each(|it| homes.follow_fleet_purge(it));
            apart(erase);
        }
        orders
    }
}
