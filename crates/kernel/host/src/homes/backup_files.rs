//! The files that a node needs for backups. They lie in `.backup`, beside the HOMEs.
//!
//! - `mirrors` has a copy of each HOME for which the backup cannot use a keeper's copy.
//! - `homes` has hard links to the files of copies and mirrors, while restic reads them.
//! - `downloads` has HOMEs that are being restored.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Mutex, MutexGuard},
};

use fleet_home::{Homes, Index, StoreError};
use fleet_restic::{remove_directory, work_directory};
use fleet_types::AgentId;

/// The state of each mirror after its last update: its `base` and its files.
pub(crate) type Indexes = BTreeMap<AgentId, (u64, Index)>;

/// The files that this node needs for backups.
#[derive(Default)]
pub(crate) struct BackupFiles(Mutex<Indexes>);

/// Returns the store of the mirrors.
pub(crate) fn mirrors() -> Homes {
    Homes::new(&work_directory("mirrors"))
}

/// Returns the directory that becomes a snapshot.
pub(crate) fn stage() -> PathBuf {
    work_directory("homes")
}

/// Returns the directory into which restic restores the HOME of an agent.
pub(crate) fn download(agent: &AgentId) -> PathBuf {
    work_directory("downloads").join(agent.to_string())
}

impl BackupFiles {
    /// Waits until no other backup runs on this node.
    pub(crate) fn begin(&self) -> MutexGuard<'_, Indexes> {
        self.0.lock().expect("no holder panics")
    }

    /// Deletes the mirrors unless a backup runs. The next backup makes them again. This blocks.
    pub(super) fn drop_mirrors(&self) {
        let Ok(mut indexes) = self.0.try_lock() else { return };
        indexes.clear();
        if let Err(error) = remove_directory(&stage()) {
            tracing::warn!(%error, "files of an interrupted backup are not deleted");
        }
        for agent in mirrors().all() {
            if let Err(error) = mirrors().of(&agent).erase(u32::MAX) {
                tracing::warn!(%agent, %error, "a mirror for backups is not deleted");
            }
        }
    }

    /// Erases the files that agents with a uid below `below_uid` left under a name. This blocks.
    pub(super) fn erase(&self, agent: &AgentId, below_uid: u32) -> Result<(), StoreError> {
        let left = || -> io::Result<()> {
            // A backup that runs deletes its links by itself. Only a crash leaves links behind.
            if let Ok(_idle) = self.0.try_lock() {
                remove_directory(&stage())?;
            }
            remove_directory(&download(agent))
        };
        if let Err(error) = left() {
            tracing::warn!(%agent, %error, "files of an interrupted backup are not deleted");
        }
        mirrors().of(agent).erase(below_uid)
    }
}
