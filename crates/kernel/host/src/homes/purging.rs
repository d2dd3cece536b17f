//! Erases the files of purged agents, as the leader orders.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use fleet_home::StoreError;
use fleet_proto::{convert::host::parse_agent, host::Purge};
use fleet_runtime::shares::apart;
use fleet_types::AgentId;

use crate::{
    homes::table::NodeHomes,
    node::{log_cleanup, task_files::MARKS, task_logs},
};

/// Keeps a purge from erasing the output that the next agent of a name writes meanwhile.
static ERASING_OUTPUT: Mutex<()> = Mutex::new(());

/// Purges that have begun, each with its uid limit. The value says whether the purge has ended.
#[derive(Default)]
pub(super) struct Purges(Mutex<BTreeMap<(AgentId, u32), bool>>);

impl NodeHomes {
    /// Erases all states that agents with a uid below `below_uid` left under a name. This blocks.
    pub(super) fn erase(&self, agent: &AgentId, below_uid: u32) -> Result<(), StoreError> {
        let erased = self.of(agent).erase(below_uid);
        self.reread(agent);
        erased?;
        // The notes hold no data of the agent, so a failure need not hold up the purge.
        if let Err(error) = self.erase_notes(agent, below_uid) {
            tracing::warn!(%agent, %error, "the notes on a purged agent are not deleted");
        }
        self.backup_files.erase(agent, below_uid)
    }

    /// Erases the log, the actions and the tasks' output of a purged agent. This blocks.
    ///
    /// All agents of a name share these files. So the next agent calls this with `is_next` before
    /// it writes, and later calls for that purge erase nothing.
    pub(crate) fn erase_output(
        &self,
        agent: &AgentId,
        below_uid: u32,
        is_next: bool,
    ) -> io::Result<()> {
        let data_dir: &Path = &self.fleet_purges.data_dir;
        let logs: PathBuf = data_dir.join("logs");
        let _alone = ERASING_OUTPUT.lock().expect("no holder panics");
        if log_cleanup::is_noted(&logs, agent, below_uid)
            || self.starts.last(agent).is_some_and(|it| it.uid >= below_uid)
        {
            return Ok(());
        }
        task_logs::erase(data_dir, &task_logs::ending_of(agent))?;
        log_cleanup::erase(&logs, agent)?;
        if is_next { log_cleanup::note_purge(&logs, agent, below_uid) } else { Ok(()) }
    }

    /// Removes the notes on an erased HOME from the data directory. This blocks.
    fn erase_notes(&self, agent: &AgentId, below_uid: u32) -> io::Result<()> {
        self.starts.erase(agent, below_uid)?;
        if self.of(agent).home().exists() {
            // The mark may belong to the next agent of the name.
            return Ok(());
        }
        match fs::remove_file(self.fleet_purges.data_dir.join(MARKS).join(agent.to_string())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Begins the purges that are new, and returns those that have ended. `may_run` says whether a
    /// purged agent may still have a process here. Call this in the async runtime.
    pub(crate) fn purge(
        self: &Arc<Self>,
        orders: Vec<Purge>,
        may_run: impl Fn(&AgentId, u32) -> bool,
    ) -> Vec<Purge> {
        let mut begun = self.purges.0.lock().expect("no holder panics");
        let mut before = std::mem::take(&mut *begun);
        let mut new = Vec::new();
        let mut ended = Vec::new();
        for order in orders {
            let key = order.agent.clone().unwrap_or_default();
            let Ok(agent) = parse_agent(&key.fleet, &key.agent) else { continue };
            if may_run(&agent, order.below_uid) {
                continue;
            }
            let key = (agent, order.below_uid);
            let has_ended = before.remove(&key);
            match has_ended {
                Some(true) => ended.push(order),
                Some(false) => {}
                None => new.push(key.clone()),
            }
            begun.insert(key, has_ended.unwrap_or(false));
        }
        if !new.is_empty() {
            let homes = self.clone();
            // Deleting a large HOME takes minutes, so many purges could fill the daemon's own pool.
            apart(move || new.into_iter().for_each(|it| homes.follow(it)));
        }
        ended
    }

    fn follow(&self, purge: (AgentId, u32)) {
        let home: io::Result<()> = self.erase(&purge.0, purge.1).map_err(io::Error::other);
        let erased: io::Result<()> = home.and(self.erase_output(&purge.0, purge.1, false));
        let mut begun = self.purges.0.lock().expect("no holder panics");
        match erased {
            Ok(()) => drop(begun.insert(purge, true)),
            Err(error) => {
                tracing::warn!(agent = %purge.0, %error, "a purge has failed; trying again");
                begun.remove(&purge);
            }
        }
    }
}
