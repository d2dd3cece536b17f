//! Continues a cluster with the one voter on this machine.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use fleet_core::{Circumstances, LEAP, recovered};
use fleet_home::last_synced;
use fleet_proto::convert::api::{HOMES, voter};
use fleet_raft::Saved;
use fleet_runtime::clock;
use fleet_types::{NodeId, Revision, Timestamp};

use super::{OtherVoter, RecoveryError, answering, names, nodes_of, voters_of};
use crate::data_dir::{DataDir, DataDirError, NodeFile, lock};

/// Folder in which the new storage is prepared.
const PREPARED: &str = "recovering";
/// File that notes acknowledged entries; see [`fleet_raft::RaftConfig`].
const ACKNOWLEDGED: &str = "acknowledged";

/// The voter on this machine, while its daemon is stopped.
pub struct Survivor {
    data: DataDir,
    me: NodeFile,
    /// Everything that the voter knows.
    pub saved: Saved,
    /// Keeps daemons out of the directory.
    _lock: File,
}

impl Survivor {
    /// Reads what the voter on this machine knows.
    ///
    /// # Errors
    /// When the daemon runs, or the machine has no usable storage of a voter.
    pub fn open(data: &DataDir) -> Result<Self, RecoveryError> {
        let lock = lock(data.path()).map_err(|error| match error {
            DataDirError::InUse(_) => RecoveryError::Runs,
            other => other.into(),
        })?;
        let prepared = DataDir::new(&data.path().join(PREPARED));
        if matches!(data.load(), Err(DataDirError::Missing(_))) && prepared.load().is_ok() {
            // An earlier attempt was interrupted after the old storage had been put aside.
            install(data.path(), prepared.load()?.recovery)?;
        }
        let me = data.load()?;
        if !me.voter {
            return Err(RecoveryError::Worker);
        }
        let saved = Saved::of_stopped(&data.raft(), &data.path().join(ACKNOWLEDGED))?;
        Ok(Self { data: data.clone(), me, saved, _lock: lock })
    }

    /// Returns the name of this node.
    pub fn name(&self) -> &str {
        self.me.name.as_str()
    }

    /// Returns the other voters. They include nodes that were about to get a vote.
    pub fn others(&self) -> Vec<OtherVoter> {
        let mut voters = voters_of(&self.saved);
        voters.retain(|voter| voter.node != self.me.node);
        voters
    }

    /// Asks the other voters what they know.
    ///
    /// # Errors
    /// When one of them runs. The error says what to do instead.
    pub async fn check_others(&self) -> Result<(), RecoveryError> {
        let others = self.others();
        if others.is_empty() {
            return Err(RecoveryError::Alone(self.me.name.to_string()));
        }
        // Nodes tell their position only to voters.
        let identity = self.data.authority(&self.me.cluster)?.issue_voter(self.me.node);
        let identity = identity.map_err(RecoveryError::Keys)?;
        let mut all = nodes_of(&self.saved);
        all.retain(|other| other.node != self.me.node);
        let answers = answering(&identity, self.me.node, &all).await;
        let Some((best, known)) = answers.iter().max_by_key(|(_, known)| *known) else {
            return Ok(());
        };
        let (own, other) = (self.saved.position(), best.name.clone());
        if known.term >= own.term + LEAP {
            return Err(RecoveryError::Recovered { other, data: self.data.path().to_owned() });
        }
        let running: Vec<&OtherVoter> = answers.iter().map(|(other, _)| *other).collect();
        let counted = running.iter().filter(|it| self.saved.voters.contains_key(&it.node)).count();
        let others = names(&running);
        if (counted + 1) * 2 > self.saved.voters.len() {
            return Err(RecoveryError::Majority { others });
        }
        if *known > own {
            return Err(RecoveryError::KnowsMore { other });
        }
        Err(RecoveryError::StillRuns { others })
    }

    /// Returns the time until which agents may have run on another voter.
    fn left(&self, node: NodeId) -> Timestamp {
        let copied = last_synced(Path::new(HOMES), self.saved.state.placed_on(node));
        copied.unwrap_or(self.saved.changed).max(self.saved.changed)
    }

    /// Makes this node the only voter of the cluster. Returns the folder with the old storage.
    ///
    /// Call this only after an operator has confirmed that all other voters are off.
    ///
    /// # Errors
    /// When a file cannot be written. Then the old storage is still in place, or the next call of
    /// [`Self::open`] completes the recovery.
    pub fn recover(self) -> Result<PathBuf, RecoveryError> {
        let lost = self.others().into_iter().map(|other| (other.node, self.left(other.node)));
        let lost: BTreeMap<NodeId, Timestamp> = lost.collect();
        let revision = Revision(self.saved.next_revision());
        let how = Circumstances { lost, at: clock::now(), revision, new_voter: None };
        let mut state = recovered(&self.saved.state, &how);
        state.note_recovery(&how, &self.me.name);
        let recovery = state.cluster().map_or(1, |cluster| cluster.recovery.number);
        let path = self.data.path().join(PREPARED);
        let failed = |source| RecoveryError::Io { path: path.clone(), source };
        remove(&path).map_err(failed)?;
        let prepared = DataDir::new(&path);
        let address = &self.me.address.peer;
        let written = self.saved.found(&prepared.raft(), self.me.node, address, &state);
        let members = vec![voter(self.me.node, &self.me.address)];
        let me = NodeFile { members, recovery, ..self.me.clone() };
        let written = written.map_err(RecoveryError::from);
        written.and_then(|()| Ok(prepared.save(&me)?)).inspect_err(|_| {
            // The disk may be full, and the incomplete storage takes the space that was left.
            let _ = remove(&path);
        })?;
        install(self.data.path(), recovery)
    }
}

/// Removes a folder if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Puts the old storage aside, and the prepared one in its place. Returns the folder with the old
/// storage.
///
/// After a crash, another call completes the steps. Until the last step, the directory holds no
/// node, so that no daemon starts with a mixture.
fn install(data: &Path, recovery: u32) -> Result<PathBuf, RecoveryError> {
    let (prepared, old) = (data.join(PREPARED), data.join(format!("before-recovery-{recovery}")));
    let installed = || {
        fs::create_dir_all(&old)?;
        if prepared.join("raft").exists() {
            for name in ["node.json", "raft", ACKNOWLEDGED, "host"] {
                if data.join(name).exists() {
                    fs::rename(data.join(name), old.join(name))?;
                    File::open(data)?.sync_all()?;
                }
            }
            fs::rename(prepared.join("raft"), data.join("raft"))?;
            File::open(data)?.sync_all()?;
        }
        fs::rename(prepared.join("node.json"), data.join("node.json"))?;
        File::open(data)?.sync_all()?;
        remove(&prepared)
    };
    installed().map_err(|source| RecoveryError::Io { path: data.to_owned(), source })?;
    Ok(old)
}
