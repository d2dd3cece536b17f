//! Asks the processes of a control group to end, and keeps a note on how far that has come.
//!
//! The note is an extended attribute of the group, so that it outlasts the daemon.

use std::{collections::BTreeSet, fs, io, os::fd::OwnedFd};

use procfs::process::{Process, Status};
use rustix::{
    fs::{XattrFlags, getxattr, setxattr},
    io::Errno,
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};

use crate::{Child, Group};

/// Name of the attribute with the note. Only root can read it.
const STOP_NOTE: &str = "trusted.fleet.stop";
/// Longest note, in bytes.
const STOP_NOTE_BYTES_MAX: usize = 1_024;
/// Most descriptors of processes that are open at once.
const PIDFDS_MAX: usize = 64;
/// File names of shells.
const SHELLS: [&str; 6] = ["sh", "dash", "bash", "busybox", "ksh", "zsh"];

/// Sends a signal. A process that is gone is no error.
pub(crate) fn send(pidfd: &OwnedFd, signal: i32) -> io::Result<()> {
    let signal: Signal = Signal::from_named_raw(signal).ok_or(Errno::INVAL)?;
    match pidfd_send_signal(pidfd, signal) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn status(pid: i32) -> Option<Status> {
    Process::new(pid).ok()?.status().ok()
}

fn is_shell(pid: u32) -> bool {
    let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    program.file_name().is_some_and(|name| SHELLS.iter().any(|shell| name == *shell))
}

impl Group {
    fn members(&self) -> BTreeSet<i32> {
        let list: String = fs::read_to_string(self.path().join("cgroup.procs")).unwrap_or_default();
        list.lines().filter_map(|pid| pid.parse().ok()).collect()
    }

    /// Sends a signal to the chosen processes. One failure does not keep the others from theirs.
    fn signal_where(&self, signal: i32, is_chosen: impl Fn(&Status) -> bool) -> io::Result<()> {
        let open = |pid: &i32| {
            let pidfd: OwnedFd = pidfd_open(Pid::from_raw(*pid)?, PidfdFlags::empty()).ok()?;
            is_chosen(&status(*pid)?).then_some((*pid, pidfd))
        };
        let mut result: io::Result<()> = Ok(());
        for pids in Vec::from_iter(self.members()).chunks(PIDFDS_MAX) {
            let opened: Vec<(i32, OwnedFd)> = pids.iter().filter_map(open).collect();
            // The kernel may have given a number to a process outside the group meanwhile.
            let members: BTreeSet<i32> = self.members();
            for (_, pidfd) in opened.iter().filter(|(pid, _)| members.contains(pid)) {
                result = result.and(send(pidfd, signal));
            }
        }
        result
    }

    /// Sends a signal to the group's `main` process.
    ///
    /// A shell expects that a terminal sends SIGINT and SIGQUIT to its command as well, and only
    /// waits for the command's end. So the children of a shell get these two signals, too.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn signal_main(&self, main: &Child, signal: i32) -> io::Result<()> {
        let has_commands = matches!(signal, libc::SIGINT | libc::SIGQUIT) && is_shell(main.pid());
        main.signal(signal)?;
        if !has_commands {
            return Ok(());
        }
        self.signal_where(signal, |it| it.ppid == main.pid().cast_signed())
    }

    /// Sends a signal to each process of the agent in the group.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn signal_all(&self, signal: i32) -> io::Result<()> {
        // The reaper of a command beside the agent is root, and kills that command itself.
        let is_root = |pid: &i32| status(*pid).is_some_and(|it| it.ruid == 0);
        let reapers: BTreeSet<i32> = self.members().into_iter().filter(is_root).collect();
        self.signal_where(signal, |it| it.ruid != 0 && !reapers.contains(&it.ppid))
    }

    /// Returns the last note about a stop; none if the group has none.
    pub fn stop_note(&self) -> Option<Vec<u8>> {
        let mut note = [0_u8; STOP_NOTE_BYTES_MAX];
        let length: usize = getxattr(self.path(), STOP_NOTE, &mut note[..]).ok()?;
        Some(note[..length].to_vec())
    }

    /// Replaces the note about a stop.
    ///
    /// # Errors
    /// When the group is not writable.
    pub fn note_stop(&self, note: &[u8]) -> io::Result<()> {
        Ok(setxattr(self.path(), STOP_NOTE, note, XattrFlags::empty())?)
    }
}
