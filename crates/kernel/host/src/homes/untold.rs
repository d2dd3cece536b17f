//! Stores which agents have acknowledged writes that the list in the log does not account for.
//!
//! Only sticky and pinned agents do that, while their node reaches no leader. The next daemon tells
//! the leader, even after a power cut.

use std::{collections::BTreeSet, fs, io, path::PathBuf, sync::Arc};

use fleet_client::private_file;
use fleet_home::Homes;
use fleet_types::AgentId;
use tokio::sync::Mutex;

use crate::homes::{demands::Run, table::NodeHomes};

/// A file with one line for each such agent: its name and its generation.
pub(super) struct UntoldFile {
    path: PathBuf,
    /// The content on disk; none if it is unreadable, and after a failed write.
    stored: Mutex<Option<BTreeSet<Run>>>,
}

fn parse(line: &str) -> Option<Run> {
    let (agent, generation) = line.split_once(' ')?;
    Some((agent.parse().ok()?, generation.parse().ok()?))
}

impl UntoldFile {
    /// Returns the file with its content. This blocks.
    ///
    /// An unreadable file may have named any of the `homes`, so it counts as naming them all.
    pub(super) fn open(path: PathBuf, homes: &Homes) -> (Self, BTreeSet<Run>) {
        let stored: Option<BTreeSet<Run>> = match fs::read_to_string(&path) {
            Ok(text) => text.lines().map(parse).collect(),
            Err(error) => (error.kind() == io::ErrorKind::NotFound).then(BTreeSet::new),
        };
        let runs: BTreeSet<Run> = stored.clone().unwrap_or_else(|| {
            tracing::warn!(?path, "the note is unreadable, so each copy must be confirmed again");
            let last_run = |agent: AgentId| {
                let generation: u64 = homes.of(&agent).home_label()?.generation;
                Some((agent, generation))
            };
            homes.all().into_iter().filter_map(last_run).collect()
        });
        (Self { path, stored: Mutex::new(stored) }, runs)
    }

    fn write(&self, runs: &BTreeSet<Run>) -> io::Result<()> {
        let lines = runs.iter().map(|(agent, generation)| format!("{agent} {generation}\n"));
        private_file::write(&self.path, lines.collect::<String>().as_bytes())
    }
}

impl NodeHomes {
    /// Writes the present set of such agents, and returns whether the disk has that set.
    pub(crate) async fn store_untold(self: Arc<Self>) -> bool {
        let runs: BTreeSet<Run> = self.demands.untold();
        if self.untold.stored.try_lock().is_ok_and(|stored| stored.as_ref() == Some(&runs)) {
            return true;
        }
        let writing = tokio::task::spawn_blocking(move || {
            let mut stored = self.untold.stored.blocking_lock();
            let runs: BTreeSet<Run> = self.demands.untold();
            if stored.as_ref() != Some(&runs) {
                *stored = None;
                self.untold.write(&runs)?;
                *stored = Some(runs);
            }
            io::Result::Ok(())
        });
        let written: io::Result<()> = writing.await.unwrap_or_else(|error| Err(error.into()));
        if let Err(error) = &written {
            tracing::warn!(%error, "answers without a copy are refused: their note is not on disk");
        }
        written.is_ok()
    }
}
