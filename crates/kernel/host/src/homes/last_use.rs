//! Remembers when each agent was last used, so that agents in use start first after a loss.
//!
//! A use is a message, a task, a call to a model, or an acknowledgement after a write to HOME. The
//! last kind shows the customers of a bot that polls its chat service. An idle poll writes nothing
//! or acknowledges nothing, so it is no use.
//!
//! Each round of a copy brings the time to the keeper, and a file keeps the times over a reboot.
//! Times are milliseconds since 1970.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_client::private_file;
use fleet_runtime::clock;

/// Pause between two writes of the file.
const SAVE_PAUSE: Duration = Duration::from_secs(10);
/// Time in which two writes show that an agent works, in milliseconds.
const WRITING_MS: u64 = 20_000;
/// Age at which a use is forgotten, in milliseconds. This also removes deleted agents.
const KEPT_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Default)]
struct Table {
    used_at_ms: BTreeMap<u32, u64>,
    /// Agents that have written to HOME since their last acknowledgement.
    written: BTreeSet<u32>,
    /// Times of the last two rounds that have found changes, the earlier one first.
    writes_ms: BTreeMap<u32, [u64; 2]>,
    is_unsaved: bool,
}

/// The last uses of the agents with a HOME or a copy on this node, by uid.
pub(crate) struct LastUses {
    /// Holds the times by uid, as JSON.
    file: PathBuf,
    table: Mutex<Table>,
}

fn is_kept(at_ms: u64) -> bool {
    clock::now().0.saturating_sub(at_ms) < KEPT_MS
}

impl LastUses {
    /// Reads the times of the previous daemon. A damaged file only worsens the order of starts.
    pub(super) fn open(file: PathBuf) -> Self {
        let stored = fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let table = Table { used_at_ms: stored.unwrap_or_default(), ..Table::default() };
        Self { file, table: Mutex::new(table) }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().expect("no holder panics")
    }

    /// Returns the time of an agent's last use.
    pub(crate) fn of(&self, uid: u32) -> Option<u64> {
        self.table().used_at_ms.get(&uid).copied().filter(|at_ms| is_kept(*at_ms))
    }

    /// Notes a use, unless a later use is known. The time 0 stands for no use.
    pub(crate) fn note(&self, uid: u32, at_ms: u64) {
        // The clock of another node may be ahead.
        let at_ms = at_ms.min(clock::now().0);
        let mut table = self.table();
        if is_kept(at_ms) && table.used_at_ms.get(&uid).is_none_or(|known| *known < at_ms) {
            table.used_at_ms.insert(uid, at_ms);
            table.is_unsaved = true;
        }
    }

    /// Notes that a round has found changes in an agent's HOME.
    pub(crate) fn note_write(&self, uid: u32) {
        let mut table = self.table();
        table.written.insert(uid);
        let times = table.writes_ms.entry(uid).or_default();
        *times = [times[1], clock::now().0];
    }

    /// Returns whether an agent keeps writing. A single write, as at each start, does not count.
    pub(crate) fn is_writing(&self, uid: u32) -> bool {
        self.table()
            .writes_ms
            .get(&uid)
            .is_some_and(|times| clock::now().0.abs_diff(times[0]) < WRITING_MS)
    }

    /// Notes that an acknowledgement waits for a round. An earlier round may have had its write.
    pub(crate) fn note_acknowledgement(&self, uid: u32) {
        let has_written = self.table().written.remove(&uid);
        if has_written {
            self.note(uid, clock::now().0);
        }
    }

    /// Writes the file. This blocks.
    fn save(&self) -> io::Result<()> {
        let json = {
            let mut table = self.table();
            table.is_unsaved = false;
            table.writes_ms.retain(|_, times| is_kept(times[1]));
            table.used_at_ms.retain(|_, at_ms| is_kept(*at_ms));
            serde_json::to_vec(&table.used_at_ms)?
        };
        private_file::write(&self.file, &json)
    }

    /// Writes the file after new uses. Never returns.
    pub(crate) async fn keep_saved(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SAVE_PAUSE).await;
            let uses = self.clone();
            let is_unsaved = self.table().is_unsaved;
            if is_unsaved
                && let Ok(Err(error)) = tokio::task::spawn_blocking(move || uses.save()).await
            {
                tracing::debug!(%error, "cannot store when the agents were last used");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_use_survives_a_reboot_in_a_stable_format() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("last-uses");
        fs::write(&file, r#"{"9":1000}"#).unwrap();
        let at_ms = clock::now().0 - 5_000;
        let uses = LastUses::open(file.clone());
        for (uid, at_ms) in [(7, at_ms), (7, at_ms - 1), (7, 0), (8, 0)] {
            uses.note(uid, at_ms);
        }
        uses.save().unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), format!(r#"{{"7":{at_ms}}}"#));
        assert_eq!(LastUses::open(file).of(7), Some(at_ms));
    }
}
