//! Cleans up log files that no agent's task looks after.
//!
//! The log of an agent that left this node stays for a while, because people ask later why the
//! agent was stopped, moved or deleted. Logs can also grow too large while no daemon runs.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use fleet_process::{LogFile, disk_room};
use fleet_runtime::clock;
use fleet_types::AgentId;

use super::log_masks;

/// Age of the last line after which the log of an agent that left is removed.
const LOG_KEPT: Duration = Duration::from_secs(30 * 24 * 3_600);

/// Free space that a daemon needs to start, in bytes.
const ROOM_BYTES: u64 = 64 << 20;

/// Ending of the file with the uid limit of the last purge that has erased the logs of a name.
const PURGED: &str = ".log.purged";

/// The endings of an agent's files. A crash during the writing of the masks leaves `.log.new`.
const ENDINGS: [&str; 8] =
    [".log", ".log.1", ".log.times", ".log.masks", ".log.new", ".actions", ".actions.1", PURGED];

/// Removes the log and the actions of a name from `directory`. This blocks.
pub(crate) fn erase(directory: &Path, agent: &AgentId) -> io::Result<()> {
    for ending in ENDINGS {
        match fs::remove_file(directory.join(format!("{agent}{ending}"))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    // The host confirms the purge next, so a power cut must not bring the files back.
    File::open(directory.join(agent.fleet.as_str())).map_or(Ok(()), |fleet| fleet.sync_all())
}

/// Returns whether the logs of a name belong to an agent that is newer than a purge. This blocks.
pub(crate) fn is_noted(directory: &Path, agent: &AgentId, below_uid: u32) -> bool {
    let note = fs::read_to_string(directory.join(format!("{agent}{PURGED}")));
    note.is_ok_and(|it| it.parse().is_ok_and(|noted: u32| noted >= below_uid))
}

/// Notes that the logs of a name are newer than a purge from now on. This blocks.
pub(crate) fn note_purge(directory: &Path, agent: &AgentId, below_uid: u32) -> io::Result<()> {
    fs::create_dir_all(directory.join(agent.fleet.as_str()))?;
    fs::write(directory.join(format!("{agent}{PURGED}")), below_uid.to_string())
}

/// Removes old logs below `directory`, except those of agents for which `here` returns true.
pub(crate) fn remove_old(directory: &Path, here: impl Fn(&AgentId) -> bool) {
    let Some(oldest) = clock::expiry_time().and_then(|it| it.checked_sub(LOG_KEPT)) else { return };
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
    let agent = ENDINGS.into_iter().find_map(|end| name.strip_suffix(end))?;
    format!("{}/{agent}", fleet.file_name()?.to_str()?).parse().ok()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use fleet_types::Timestamp;

    use super::*;

    #[test]
    fn the_note_of_a_purge_spares_the_next_agent_only_from_that_purge() {
        let directory = tempfile::tempdir().unwrap();
        let (logs, agent): (&Path, AgentId) = (directory.path(), "f/a".parse().unwrap());
        erase(logs, &agent).unwrap();
        note_purge(logs, &agent, 7).unwrap();
        // Later releases must read these bytes.
        assert_eq!(fs::read(logs.join("f/a.log.purged")).unwrap(), b"7");
        assert_eq!([6, 7, 8].map(|uid| is_noted(logs, &agent, uid)), [true, true, false]);
        for name in ["a.log", "a.log.1", "a.actions", "a.actions.1", "a-2.log"] {
            fs::write(logs.join("f").join(name), "").unwrap();
        }
        // A crash has interrupted the writing of the masks.
        fs::write(logs.join("f/a.log.new"), "").unwrap();
        erase(logs, &agent).unwrap();
        assert_eq!(Vec::from_iter(entries(&logs.join("f"))), [logs.join("f/a-2.log")]);
    }

    #[test]
    fn only_old_logs_of_agents_that_left_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let fleet = directory.path().join("f");
        fs::create_dir(&fleet).unwrap();
        // This machine's calendar is 100 days ahead of the cluster's time.
        clock::set_told(Timestamp(clock::now().0 - 100 * 86_400_000));
        let late = SystemTime::now() - Duration::from_secs(100 * 86_400);
        let old = late - LOG_KEPT - Duration::from_secs(60);
        let logs = ["here.log", "left.log", "left.log.1", "late.log", "notes.txt", "left.actions"];
        for name in logs {
            let file = fs::File::create(fleet.join(name)).unwrap();
            file.set_modified(if name == "late.log" { late } else { old }).unwrap();
        }
        fs::write(directory.path().join("no fleet"), "").unwrap();
        remove_old(directory.path(), |agent| agent.agent.as_str() == "here");
        let left = logs.map(|name| fleet.join(name).exists());
        assert_eq!(left, [true, false, false, true, true, false]);
        remove_old(&directory.path().join("none"), |_| false);
    }
}
