//! Keeps the crash history of each agent on disk.
//!
//! A new daemon must not restart an agent that was parked, and must count earlier attempts. The
//! history is valid until the machine reboots.
//!
//! Each history is the first line of a file of its own. One system call overwrites the line in
//! place, so that a daemon that dies cannot leave half of it. Creating a new file for each change
//! would be slow on ext4, which does not reuse inodes for half a minute after their deletion, but
//! searches through them.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use fleet_proto::host::Assignment;
use fleet_supervision::Past;
use fleet_types::AgentId;
use serde::{Deserialize, Serialize};
use walkdir::WalkDir;

/// A [`Past`] with the placement that it belongs to, as the file holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    /// Boot of the machine, because the times below count from it.
    boot: String,
    /// Uid of the agent.
    uid: u32,
    generation: u64,
    restarts: u64,
    crashes_ms: Vec<u64>,
    tries: u32,
    repaired: bool,
    repairing: bool,
    ready: bool,
    parked: Option<String>,
    #[serde(default)]
    is_curable: bool,
    #[serde(default)]
    failure: Option<String>,
    /// Number of starts of the agent when this was written.
    starts: u32,
    /// Definition that the running agent has, see `Assignment::definition`.
    #[serde(default)]
    definition: u64,
}

impl Stored {
    /// Reads a history; none if the file does not exist or its first line is damaged.
    fn read(path: &Path) -> Option<Self> {
        let text = fs::read(path).ok()?;
        serde_json::from_slice(text.split(|byte| *byte == b'\n').next()?).ok()
    }
}

/// Directory of the crash histories of all agents of this node.
#[derive(Clone, Debug)]
pub(crate) struct CrashHistories {
    /// Where the files are.
    pub(crate) directory: PathBuf,
    /// Identifies the current boot of the machine.
    pub(crate) boot: String,
}

/// Crash history of one agent.
pub(crate) struct CrashHistory {
    path: PathBuf,
    boot: String,
    kept: Past,
    /// Definition that the running agent has, according to the file.
    definition: u64,
    /// True if the file must stay as it is, for the next daemon.
    closed: bool,
}

impl CrashHistories {
    /// Removes the histories of earlier boots. Their agents may have been moved or deleted since.
    pub(crate) fn sweep(&self) {
        let files = WalkDir::new(&self.directory).into_iter().flatten();
        for file in files.filter(|entry| entry.file_type().is_file()) {
            if Stored::read(file.path()).is_none_or(|stored| stored.boot != self.boot)
                && let Err(error) = fs::remove_file(file.path())
            {
                tracing::debug!(%error, "cannot delete an old crash history");
            }
        }
    }

    /// Returns the history of an agent, the part that applies to `assignment`, and how often the
    /// agent was started.
    pub(crate) fn of(&self, id: &AgentId, assignment: &Assignment) -> (CrashHistory, Past, u32) {
        let path = self.directory.join(id.fleet.as_str()).join(id.agent.as_str());
        let same = |stored: &Stored| {
            let kept = (&stored.boot, stored.uid, stored.generation, stored.restarts);
            kept == (&self.boot, assignment.uid, assignment.generation, assignment.restarts)
        };
        let kept = Stored::read(&path).filter(same).map(|stored| {
            let past = Past {
                crashes_ms: stored.crashes_ms,
                tries: stored.tries,
                repaired: stored.repaired,
                repairing: stored.repairing,
                ready: stored.ready,
                parked: stored.parked,
                is_curable: stored.is_curable,
                failure: stored.failure,
            };
            (past, stored.starts, stored.definition)
        });
        let (past, starts, definition) = kept.unwrap_or_default();
        let (boot, kept) = (self.boot.clone(), past.clone());
        (CrashHistory { path, boot, kept, definition, closed: false }, past, starts)
    }
}

impl CrashHistory {
    /// Returns the definition that the running agent has, see `Assignment::definition`.
    pub(crate) fn definition(&self) -> u64 {
        self.definition
    }

    /// Writes `past` and `definition` to disk if one of them has changed.
    pub(crate) fn keep(
        &mut self,
        past: Past,
        starts: u32,
        assignment: &Assignment,
        definition: u64,
    ) -> io::Result<()> {
        // A changed number of starts alone needs no write: the start key of a running process holds
        // it, too.
        if self.closed || (past == self.kept && definition == self.definition) {
            return Ok(());
        }
        let kept = past.clone();
        let stored = Stored {
            boot: self.boot.clone(),
            uid: assignment.uid,
            generation: assignment.generation,
            restarts: assignment.restarts,
            crashes_ms: past.crashes_ms,
            tries: past.tries,
            repaired: past.repaired,
            repairing: past.repairing,
            ready: past.ready,
            parked: past.parked,
            is_curable: past.is_curable,
            failure: past.failure,
            starts,
            definition,
        };
        let mut line = serde_json::to_vec(&stored)?;
        line.push(b'\n');
        // No sync is needed, because the history is only valid until a reboot. If the old line was
        // longer, its rest follows after the new line and is ignored.
        self.open()?.write_all(&line)?;
        (self.kept, self.definition) = (kept, definition);
        Ok(())
    }

    fn open(&self) -> io::Result<File> {
        let open = || OpenOptions::new().write(true).create(true).truncate(false).open(&self.path);
        match (open(), self.path.parent()) {
            (Err(error), Some(directory)) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(directory)?;
                open()
            }
            (opened, _) => opened,
        }
    }

    /// Freezes the file: later calls neither change nor delete it.
    pub(crate) fn close(&mut self) {
        self.closed = true;
    }

    /// Deletes the file, unless it was closed.
    pub(crate) fn forget(&self) -> io::Result<()> {
        if self.closed {
            return Ok(());
        }
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_history_is_valid_for_one_placement_restart_and_boot() {
        let directory = tempfile::tempdir().unwrap();
        let histories = |boot: &str| CrashHistories {
            directory: directory.path().to_owned(),
            boot: boot.to_owned(),
        };
        let id: AgentId = "f/a".parse().unwrap();
        let assignment = Assignment { uid: 7, generation: 3, restarts: 1, ..Assignment::default() };
        let (mut history, past, starts) = histories("b").of(&id, &assignment);
        assert_eq!(starts, 0);
        assert_eq!(past, Past::default());
        let why = Some("why".to_owned());
        let parked = Past { tries: 2, parked: why.clone(), failure: why, ..Past::default() };
        history.keep(parked.clone(), 5, &assignment, 9).unwrap();
        let (_, past, starts) = histories("b").of(&id, &assignment);
        assert_eq!((past, starts), (parked.clone(), 5));
        assert_eq!(histories("b").of(&id, &assignment).0.definition(), 9);
        assert_eq!(histories("c").of(&id, &assignment).1, Past::default());
        for (uid, generation, restarts) in [(7, 4, 1), (7, 3, 2), (8, 3, 1)] {
            let other = Assignment { uid, generation, restarts, ..Assignment::default() };
            assert_eq!(histories("b").of(&id, &other).1, Past::default());
        }
        histories("b").sweep();
        assert_eq!(histories("b").of(&id, &assignment).1, parked);
        histories("c").sweep();
        assert_eq!(histories("b").of(&id, &assignment).1, Past::default());
        history.keep(Past { tries: 3, ..Past::default() }, 6, &assignment, 9).unwrap();
        history.keep(Past::default(), 6, &assignment, 9).unwrap();
        assert_eq!(histories("b").of(&id, &assignment).1, Past::default());
        // The rest of a longer line is ignored.
        let path = directory.path().join("f/a");
        let mut text = fs::read(&path).unwrap();
        text.extend_from_slice(b"rest of a longer one\n");
        fs::write(&path, text).unwrap();
        assert_eq!(histories("b").of(&id, &assignment).2, 6);
    }
}
