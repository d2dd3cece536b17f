//! Stores which agents have acknowledged writes that the list in the log does not account for.
//!
//! Only sticky and pinned agents do that, while their node reaches no leader. The next daemon tells
//! the leader, even after a power cut.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use tokio::sync::Mutex;

use crate::homes::{demands::Run, table::NodeHomes};

/// A file with one line for each such agent: its name and its generation.
pub(super) struct UntoldFile {
    path: PathBuf,
    stored: Mutex<BTreeSet<Run>>,
}

fn parse(line: &str) -> Option<Run> {
    let (agent, generation) = line.split_once(' ')?;
    Some((agent.parse().ok()?, generation.parse().ok()?))
}

impl UntoldFile {
    /// Returns the file with its content. This blocks.
    pub(super) fn open(path: PathBuf) -> (Self, BTreeSet<Run>) {
        let text: String = fs::read_to_string(&path).unwrap_or_default();
        let runs: BTreeSet<Run> = text.lines().filter_map(parse).collect();
        (Self { path, stored: Mutex::new(runs.clone()) }, runs)
    }

    fn write(&self, runs: &BTreeSet<Run>) -> io::Result<()> {
        let new: PathBuf = self.path.with_extension("new");
        let mut file = File::create(&new)?;
        runs.iter().try_for_each(|(agent, generation)| writeln!(file, "{agent} {generation}"))?;
        file.sync_all()?;
        fs::rename(new, &self.path)?;
        self.path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    }
}

impl NodeHomes {
    /// Returns when the disk has the present set of such agents.
    pub(crate) async fn store_untold(self: Arc<Self>) {
        let runs: BTreeSet<Run> = self.demands.untold();
        if self.untold.stored.try_lock().is_ok_and(|stored| *stored == runs) {
            return;
        }
        let writing = tokio::task::spawn_blocking(move || {
            let mut stored = self.untold.stored.blocking_lock();
            let runs: BTreeSet<Run> = self.demands.untold();
            if *stored != runs {
                self.untold.write(&runs)?;
                *stored = runs;
            }
            io::Result::Ok(())
        });
        if let Ok(Err(error)) = writing.await {
            tracing::warn!(%error, "acknowledgements without a copy are not noted on disk");
        }
    }
}
