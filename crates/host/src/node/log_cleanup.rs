//! Cleans up log files that no agent's task looks after.
//!
//! The log of an agent that left this node stays for a while, because people ask later why the
//! agent was stopped, moved or deleted. Logs can also grow too large while no daemon runs.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use fleet_process::{LogFile, disk_room};
use fleet_types::AgentId;

use super::log_masks;

/// Age of the last line after which the log of an agent that left is removed.
const LOG_KEPT: Duration = Duration::from_secs(30 * 24 * 3_600);

/// Free space that a daemon needs to start, in bytes.
const ROOM_BYTES: u64 = 64 << 20;

/// Removes old logs below `directory`, except those of agents for which `here` returns true.
pub(crate) fn remove_old(directory: &Path, here: impl Fn(&AgentId) -> bool) {
    let Some(oldest) = SystemTime::now().checked_sub(LOG_KEPT) else { return };
    for fleet in entries(directory) {
        for log in entries(&fleet) {
            let is_here = agent(&fleet, &log).is_none_or(|agent| here(&agent));
            let last = fs::metadata(&log).and_then(|about| about.modified());
            if is_here || last.is_ok_and(|last| last >= oldest) {
                continue;
            }
            let removed = fs::remove_file(&log);
            tracing::info!(log = %log.display(), ?removed, "removing the log of an agent that left long ago");
        }
        // This fails if the directory still holds logs, as it should.
        let _ = fs::remove_dir(&fleet);
    }
}

/// Shortens logs below `directory` that are larger than `bytes_max`, if the disk is full.
///
/// Call this before the daemon starts: agents may have filled the disk while no daemon ran, and the
/// Raft log needs space.
pub fn cut_logs(directory: &Path, bytes_max: u64) {
    if disk_room(&directory.join("room"), ROOM_BYTES).is_ok() {
        return;
    }
    let logs = entries(directory).flat_map(|fleet| entries(&fleet));
    for log in logs.filter(|log| log.extension().is_some_and(|kind| kind == "log")) {
        if let Err(error) = log_masks::cap(&LogFile::new(log.clone(), bytes_max), true) {
            tracing::warn!(log = %log.display(), %error, "shortened a log, but its old lines are lost");
        }
    }
}

/// Returns the paths in a directory; nothing if the directory cannot be read.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the agent that a log file belongs to; none for other files.
fn agent(fleet: &Path, log: &Path) -> Option<AgentId> {
    let name = log.file_name()?.to_str()?;
    let ends: [&str; 6] = [".log", ".log.1", ".log.times", ".log.masks", ".actions", ".actions.1"];
    let agent = ends.into_iter().find_map(|end| name.strip_suffix(end))?;
    format!("{}/{agent}", fleet.file_name()?.to_str()?).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_logs_of_agents_that_left_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let fleet = directory.path().join("f");
        fs::create_dir(&fleet).unwrap();
        let old = SystemTime::now() - LOG_KEPT - Duration::from_secs(60);
        let logs = ["here.log", "left.log", "left.log.1", "late.log", "notes.txt", "left.actions"];
        for name in logs {
            let file = fs::File::create(fleet.join(name)).unwrap();
            if name != "late.log" {
                file.set_modified(old).unwrap();
            }
        }
        fs::write(directory.path().join("no fleet"), "").unwrap();
        remove_old(directory.path(), |agent| agent.agent.as_str() == "here");
        let left = logs.map(|name| fleet.join(name).exists());
        assert_eq!(left, [true, false, false, true, true, false]);
        remove_old(&directory.path().join("none"), |_| false);
    }
}
