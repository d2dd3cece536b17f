//! Remembers which agents have had a HOME on this node, and which of these HOMEs are missing.
//!
//! The notes lie in the data directory and not beside the HOMEs, because they must outlive the disk
//! of the HOMEs. A node that loses its data directory is no member any more, and gets no agents.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    path::PathBuf,
    sync::{Mutex, RwLock},
    time::{Duration, SystemTime},
};

use fleet_home::HomeLabel;
use fleet_proto::{convert::host::agent_key, host::MissingHome};
use fleet_types::AgentId;

/// The latest start of each agent on this node.
pub(crate) struct Starts {
    directory: PathBuf,
    /// Keeps a purge from removing the note that the next agent of a name writes meanwhile.
    erasing: RwLock<()>,
    /// Agents that cannot start, each with the time at which a daemon last renewed its lease.
    missing: Mutex<BTreeMap<AgentId, (HomeLabel, SystemTime)>>,
}

impl Starts {
    /// Opens the notes in `directory`.
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, erasing: RwLock::default(), missing: Mutex::default() }
    }

    fn path(&self, agent: &AgentId) -> PathBuf {
        self.directory.join(agent.fleet.as_str()).join(agent.agent.as_str())
    }

    /// Returns the label of the HOME that an agent had here last. This blocks.
    pub(crate) fn last(&self, agent: &AgentId) -> Option<HomeLabel> {
        serde_json::from_slice(&fs::read(self.path(agent)).ok()?).ok()
    }

    /// Notes that an agent has a HOME with this label. This blocks.
    ///
    /// The note is on disk before the agent starts, because a power cut may also end the disk of the
    /// HOMEs. The agent would then start from an older state, and nobody would notice.
    pub(super) fn note(&self, agent: &AgentId, label: HomeLabel) -> io::Result<()> {
        self.missing.lock().expect("no holder panics").remove(agent);
        if self.last(agent) == Some(label) {
            return Ok(());
        }
        let _shared = self.erasing.read().expect("no holder panics");
        fs::create_dir_all(self.directory.join(agent.fleet.as_str()))?;
        let mut note = fs::File::create(self.path(agent))?;
        note.write_all(&serde_json::to_vec(&label)?)?;
        note.sync_all()
    }

    /// Removes the note of a purged agent, whose uid is below `below_uid`. This blocks.
    pub(super) fn erase(&self, agent: &AgentId, below_uid: u32) -> io::Result<()> {
        let _alone = self.erasing.write().expect("no holder panics");
        match self.last(agent) {
            Some(label) if label.uid < below_uid => fs::remove_file(self.path(agent)),
            _ => Ok(()),
        }
    }

    /// Notes that the HOME with this label is missing. Keeps an earlier `idle_since`.
    pub(crate) fn note_missing(&self, agent: &AgentId, label: HomeLabel, idle_since: SystemTime) {
        let mut missing = self.missing.lock().expect("no holder panics");
        if missing.get(agent).is_none_or(|(known, _)| *known != label) {
            tracing::error!(%agent, "the agent's HOME is missing; the leader looks for a copy");
            missing.insert(agent.clone(), (label, idle_since));
        }
    }

    /// Lists the missing HOMEs for the leader, and forgets those of agents that have left.
    pub(crate) fn missing(&self, is_assigned: impl Fn(&AgentId) -> bool) -> Vec<MissingHome> {
        let mut missing = self.missing.lock().expect("no holder panics");
        missing.retain(|agent, _| is_assigned(agent));
        let report = |(agent, (label, since)): (&AgentId, &(HomeLabel, SystemTime))| {
            let idle = since.elapsed().unwrap_or(Duration::ZERO);
            MissingHome {
                agent: Some(agent_key(agent)),
                uid: label.uid,
                generation: label.generation,
                idle_ms: u64::try_from(idle.as_millis()).unwrap_or(0),
            }
        };
        missing.iter().map(report).collect()
    }
}
