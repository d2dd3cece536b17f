//! Runs the launcher, the process that creates agents.
//!
//! The launcher loads its program once and stays. Each start then needs only a fork, and not
//! another execution of the launcher's program.

use std::{
    fs::File,
    io::{
        self,
        ErrorKind::{ConnectionReset, Interrupted},
    },
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    process::{Command, Stdio},
    time::Duration,
};

use fleet_init::{Report, Request, receive, send};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::{
    net::{
        AddressFamily, SocketFlags, SocketType, socketpair,
        sockopt::{Timeout, set_socket_timeout},
    },
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};

/// Longest time that sending to a socket may take, and reading from a launcher.
///
/// A daemon that does not read for this long is disconnected. It asks for the list of processes
/// when it connects again.
pub(crate) const SOCKET_TIMEOUT: Duration = Duration::from_secs(1);

/// A running launcher.
pub(crate) struct Launcher {
    /// Device and inode number of its program file.
    program: (u64, u64),
    socket: OwnedFd,
    pidfd: OwnedFd,
}

/// Returns whether a process has ended. Waits up to `patience` for the end.
pub(crate) fn has_ended(pidfd: &OwnedFd, patience: PollTimeout) -> bool {
    let mut ended = [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)];
    poll(&mut ended, patience).is_ok_and(|ended| ended > 0)
}

fn identity(program: &File) -> io::Result<(u64, u64)> {
    let about = program.metadata()?;
    Ok((about.dev(), about.ino()))
}

impl Launcher {
    /// Starts a launcher from the given program file.
    pub(crate) fn start(program: &File) -> io::Result<Self> {
        let (seqpacket, cloexec) = (SocketType::SEQPACKET, SocketFlags::CLOEXEC);
        let (socket, launcher_socket) = socketpair(AddressFamily::UNIX, seqpacket, cloexec, None)?;
        for waits in [Timeout::Send, Timeout::Recv] {
            set_socket_timeout(&socket, waits, Some(SOCKET_TIMEOUT))?;
        }
        // Init collects the exit status of the launcher like that of any other child.
        let process = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()))
            .env_clear()
            .stdin(launcher_socket)
            .stdout(Stdio::null())
            .spawn()?;
        let pidfd = pidfd_open(Pid::from_child(&process), PidfdFlags::empty())?;
        Ok(Self { program: identity(program)?, socket, pidfd })
    }

    /// Kills the launcher and waits for its end, so that it creates no process that nobody knows
    /// of.
    pub(crate) fn kill(&self) {
        // This fails only when the launcher has already ended.
        let _ = pidfd_send_signal(&self.pidfd, Signal::KILL);
        has_ended(&self.pidfd, SOCKET_TIMEOUT.try_into().unwrap_or(PollTimeout::NONE));
    }

    /// Returns whether the launcher was started from this program file.
    pub(crate) fn runs_program(&self, program: &File) -> bool {
        identity(program).is_ok_and(|program| program == self.program)
    }

    /// Asks the launcher to create a process.
    ///
    /// `descriptors` are the input, the output and the control group of the process. The result
    /// comes later, from [`Self::next_report`].
    pub(crate) fn launch(&self, key: &str, descriptors: &[OwnedFd]) -> io::Result<()> {
        let beside: Vec<_> = descriptors.iter().map(AsFd::as_fd).collect();
        send(&self.socket, &Request::Launch(key.to_owned()), &beside)
    }

    /// Returns the next report, or nothing when the launcher has ended or stays silent for
    /// [`SOCKET_TIMEOUT`].
    pub(crate) fn next_report(&self) -> Option<(Report, Vec<OwnedFd>)> {
        loop {
            match receive(&self.socket) {
                // If the launcher ended with unread requests, the kernel reports this once, before
                // the reports that it had sent.
                Err(e) if matches!(e.kind(), Interrupted | ConnectionReset) => {}
                heard => return heard.ok().flatten(),
            }
        }
    }
}

impl AsFd for Launcher {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
