//! Freezes the processes of a control group: for some milliseconds, so that their files can be
//! copied while none of them changes, or for as long as their agent sleeps.
//!
//! A group is thawed when its freeze ends (`freezes.rs`) and it has no note of sleep. The note is
//! an extended attribute of the group, so that it outlasts the daemon and ends with the group.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{XattrFlags, getxattr, removexattr, setxattr},
};
use walkdir::WalkDir;

use crate::{
    Thawer,
    cgroup::{Group, GroupError, unless_missing},
    freezes::Hold,
};

/// Longest time to wait until all processes of a group are frozen, unless the caller names one.
const FREEZE: Duration = Duration::from_millis(50);
/// First and longest pause before `cgroup.events` is read again without an announcement, in
/// nanoseconds. The kernel delays an announcement that follows another one within 10 ms.
const LOOK_NS_MIN: i64 = 30_000;
const LOOK_NS_MAX: i64 = 1_000_000;

/// Name of the file that freezes a group (`1`) and thaws it (`0`).
const SWITCH: &str = "cgroup.freeze";

/// Name of the attribute with the note of a sleeping group. Only root can read it.
const SLEEP_NOTE: &str = "trusted.fleet.sleep";

/// Longest note of a sleeping group, in bytes.
const SLEEP_NOTE_BYTES_MAX: usize = 1_024;

impl Group {
    /// Freezes every process in the group and below it, and waits until all of them stand still.
    ///
    /// Blocks the thread for up to 50 ms. [`Group::kill`] also ends frozen processes.
    ///
    /// # Errors
    /// When the group is missing, or when a process does not freeze in time, for instance because
    /// the process waits for a disk. The group is then thawed.
    pub fn freeze(&self) -> Result<(), GroupError> {
        let mut switch = self.open_switch()?;
        switch.write_all(b"1").map_err(self.error())?;
        self.await_frozen(FREEZE).inspect_err(|_| {
            // This write fails only if the group is gone.
            let _ = switch.write_all(b"0");
        })
    }

    /// Lets the processes of a frozen group go on. A missing group is no error.
    ///
    /// # Errors
    /// When the group is not writable.
    pub fn thaw(&self) -> Result<(), GroupError> {
        unless_missing(fs::write(self.path().join(SWITCH), "0")).map_err(self.error())
    }

    /// Returns the note with which the group was put to sleep; none if the group is awake.
    pub fn sleep_note(&self) -> Option<Vec<u8>> {
        let mut note = [0_u8; SLEEP_NOTE_BYTES_MAX];
        let length = getxattr(self.path(), SLEEP_NOTE, &mut note[..]).ok()?;
        Some(note[..length].to_vec())
    }

    /// Freezes the group until [`Group::wake`], also beyond the end of this process. Does not wait
    /// for the processes.
    ///
    /// # Errors
    /// When the note is too long, or the group is not writable. The group is awake then.
    pub fn sleep(&self, note: &[u8], thawer: &Thawer) -> Result<(), GroupError> {
        if note.len() > SLEEP_NOTE_BYTES_MAX {
            return Err(self.error()(io::ErrorKind::FileTooLarge.into()));
        }
        let mut switch = self.open_switch()?;
        let _freezes = thawer.freezes();
        // Only the thawer could end a freeze without a note, so it must know the group first.
        thawer.note(self);
        switch.write_all(b"1").map_err(self.error())?;
        setxattr(self.path(), SLEEP_NOTE, note, XattrFlags::empty()).map_err(|error| {
            // This write fails only if the group is gone.
            let _ = switch.write_all(b"0");
            self.error()(error.into())
        })
    }

    /// Ends the sleep of the group. The processes go on once no copy needs them frozen.
    ///
    /// # Errors
    /// When the group is not writable.
    pub fn wake(&self, thawer: &Thawer) -> Result<(), GroupError> {
        let freezes = thawer.freezes();
        thawer.note(self);
        match removexattr(self.path(), SLEEP_NOTE) {
            Ok(()) | Err(rustix::io::Errno::NODATA | rustix::io::Errno::NOENT) => {}
            Err(error) => return Err(self.error()(error.into())),
        }
        if !freezes.is_frozen(self) {
            self.thaw()?;
            thawer.forget(self);
        }
        Ok(())
    }

    pub(crate) fn open_switch(&self) -> Result<File, GroupError> {
        File::options().write(true).open(self.path().join(SWITCH)).map_err(self.error())
    }

    /// Waits until all processes stand still. The caller thaws the group, also after an error.
    fn await_frozen(&self, limit: Duration) -> Result<(), GroupError> {
        let events = self.open_events()?;
        let end = Instant::now() + limit;
        let mut pause = Timespec { tv_sec: 0, tv_nsec: LOOK_NS_MIN };
        while !self.reread(&events, "frozen 1")? {
            if Instant::now() >= end {
                let why = format!("a process did not freeze within {} ms", limit.as_millis());
                return Err(self.error()(io::Error::new(io::ErrorKind::TimedOut, why)));
            }
            match poll(&mut [PollFd::new(&events, PollFlags::PRI)], Some(&pause)) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {
                    pause.tv_nsec = LOOK_NS_MAX.min(pause.tv_nsec * 5 / 4);
                }
                Err(error) => return Err(self.error()(error.into())),
            }
        }
        Ok(())
    }
}

/// Thaws all frozen groups below `parent`, and `parent` itself, except for those that sleep.
///
/// A daemon calls this at its start, because an earlier daemon may have died while an agent was
/// frozen.
pub fn thaw_all(parent: &Group) {
    let entries = WalkDir::new(parent.path()).into_iter().filter_map(Result::ok);
    for directory in entries.filter(|entry| entry.file_type().is_dir()) {
        let frozen = fs::read_to_string(directory.path().join(SWITCH));
        let found = Group::new(directory.path().to_owned());
        if frozen.is_ok_and(|frozen| frozen.trim_end() == "1") && found.sleep_note().is_none() {
            let group = directory.path().display();
            match found.thaw() {
                Ok(()) => {
                    tracing::info!(%group, "thawed what an earlier daemon had frozen")
                }
                Err(error) => tracing::error!(%group, %error, "a control group stays frozen"),
            }
        }
    }
}

/// Freezes a control group and thaws the group again in any case: after an error, when this value
/// is dropped, after [`crate::FREEZE_MAX`] unless prolonged, and when this process dies.
pub struct Freezer {
    group: Group,
    thawer: Thawer,
    /// `None` while the group is not frozen.
    frozen: Mutex<Option<Hold>>,
}

impl Freezer {
    /// Creates a freezer for `group`, which stays as it is for now.
    #[must_use]
    pub fn new(group: Group, thawer: Thawer) -> Self {
        Self { group, thawer, frozen: Mutex::new(None) }
    }

    /// Returns the group that this freezer freezes.
    #[must_use]
    pub fn group(&self) -> &Group {
        &self.group
    }

    fn frozen(&self) -> MutexGuard<'_, Option<Hold>> {
        // A panic of another holder leaves a value that is still right.
        self.frozen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Freezes the group after its break, see [`Group::freeze`]. A frozen group stays frozen.
    ///
    /// # Errors
    /// When [`Group::freeze`] fails. The group is then thawed.
    pub fn freeze(&self) -> Result<(), GroupError> {
        self.freeze_within(FREEZE)
    }

    /// Like [`Freezer::freeze`], but waits for the processes for up to `limit`.
    ///
    /// # Errors
    /// When the group is missing, or a process does not freeze in time. The group is then thawed.
    pub fn freeze_within(&self, limit: Duration) -> Result<(), GroupError> {
        while !self.hold()? {
            self.await_break();
        }
        self.group.await_frozen(limit).inspect_err(|_| self.thaw())
    }

    /// Like [`Freezer::freeze`], but never waits. Returns false during the group's break.
    ///
    /// # Errors
    /// When the group is missing.
    pub fn hold(&self) -> Result<bool, GroupError> {
        let frozen: &mut Option<Hold> = &mut self.frozen();
        if !frozen.as_ref().is_some_and(Hold::is_intact) {
            *frozen = Hold::take(&self.group, &self.thawer)?;
        }
        Ok(frozen.is_some())
    }

    /// Lets this freezer's freeze last for `time` from now on, even beyond the limit. Returns false
    /// if the freeze has ended already.
    #[must_use]
    pub fn prolong(&self, time: Duration) -> bool {
        self.frozen().as_mut().is_some_and(|hold| hold.prolong(time))
    }

    /// Blocks until the break after the group's previous freeze is over.
    pub fn await_break(&self) {
        let left: Duration = self.thawer.freezes().break_left(&self.group);
        std::thread::sleep(left);
    }

    /// Returns whether this freezer has frozen the group, and the limit has not ended the freeze.
    #[must_use]
    pub fn is_holding(&self) -> bool {
        self.frozen().as_ref().is_some_and(Hold::is_intact)
    }

    /// Returns the ids of all processes in the group and below it.
    ///
    /// # Errors
    /// When a group that still exists cannot be read.
    pub fn processes(&self) -> Result<Vec<u32>, GroupError> {
        let mut ids = Vec::new();
        // Each acknowledgement asks, and most groups have none below them.
        let is_leaf: bool = fs::metadata(self.group.path()).is_ok_and(|about| about.nlink() == 2);
        if is_leaf && let Ok(text) = fs::read_to_string(self.group.path().join("cgroup.procs")) {
            return Ok(text.lines().filter_map(|line| line.parse().ok()).collect());
        }
        let entries = WalkDir::new(self.group.path()).into_iter().filter_map(Result::ok);
        for directory in entries.filter(|entry| entry.file_type().is_dir()) {
            match fs::read_to_string(directory.path().join("cgroup.procs")) {
                Ok(text) => ids.extend(text.lines().filter_map(|line| line.parse::<u32>().ok())),
                Err(_) if !directory.path().exists() => {}
                Err(error) => return Err(self.group.error()(error)),
            }
        }
        Ok(ids)
    }

    /// Thaws the group if this freezer has frozen it.
    pub fn thaw(&self) {
        *self.frozen() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group of ordinary files, whose processes never freeze.
    #[test]
    fn a_group_that_does_not_freeze_in_time_is_thawed() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("cgroup.events"), "populated 1\nfrozen 0\n").unwrap();
        let switch = directory.path().join(SWITCH);
        let group = Group::new(directory.path().to_owned());
        let freezer = Freezer::new(group.clone(), Thawer::default());
        for freeze in [&|| group.freeze(), &|| freezer.freeze()] as [&dyn Fn() -> _; 2] {
            fs::write(&switch, "").unwrap();
            let Err(GroupError::Io { source, .. }) = freeze() else { panic!("it froze") };
            assert_eq!(source.kind(), io::ErrorKind::TimedOut);
            assert_eq!(fs::read_to_string(&switch).unwrap(), "10", "frozen, then thawed");
        }
    }
}
