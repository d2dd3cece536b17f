//! The daemon's side of a command beside an agent: the streams, the launch and the exit code.
//!
//! The daemon does not create the command's process, because a child of the daemon would inherit
//! the daemon's descriptors, priority and control groups. Init and the launcher create the process
//! as they create an agent, and [`crate::reaper`] watches the process.
//!
//! Init passes only one descriptor for output on to the launcher. For a command, this descriptor is
//! a socket, on which the daemon sends the agent's pidfd and the command's three streams. The
//! reaper kills the command when the daemon's end of the socket closes.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{
            fs::{OpenOptionsExt, fchown},
            process::ExitStatusExt,
        },
    },
    process::ExitStatus,
    time::Duration,
};

use fleet_init::send;
use nix::{
    fcntl::OFlag,
    pty::{posix_openpt, ptsname_r, unlockpt},
};
use rustix::{
    net::{AddressFamily, SocketFlags, SocketType, socketpair},
    process::{Pid, PidfdFlags, pidfd_open},
    termios::tcsetwinsize,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::unix::pipe::{Receiver, Sender},
    sync::oneshot,
};

use crate::{Group, LaunchSpec, Launcher, cgroup::has_process, given_environment, runs_program};

/// Most bytes of one part of the output.
const PART_BYTES: usize = 32 * 1024;
/// Time for which output is still read after the command has ended. A process of the agent may have
/// received the command's output, and may keep the output open for ever.
const LAST_OUTPUT: Duration = Duration::from_millis(300);

/// Size of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TerminalSize {
    /// Height.
    pub rows: u16,
    /// Width.
    pub columns: u16,
}

impl TerminalSize {
    fn apply(self, terminal: impl AsFd) -> io::Result<()> {
        let Self { rows: ws_row, columns: ws_col } = self;
        let size = rustix::termios::Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 };
        Ok(tcsetwinsize(terminal, size)?)
    }
}

/// The main process of a running agent.
pub struct AgentProcess {
    /// None if the agent does not run.
    pidfd: Option<OwnedFd>,
    group: Group,
    /// Environment variables that the node gave the process.
    pub environment: BTreeMap<String, String>,
}

impl AgentProcess {
    /// Finds the process `pid` in the agent's control `group`. Blocks while the process changes its
    /// memory map.
    ///
    /// # Errors
    /// If the process has ended, or has not executed the agent's program yet.
    pub fn find(pid: u32, group: Group) -> io::Result<Self> {
        let ended = || io::Error::other("it has just ended");
        let number = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or_else(ended)?;
        let pidfd = pidfd_open(number, PidfdFlags::empty()).map_err(|error| match error {
            rustix::io::Errno::SRCH => ended(),
            other => other.into(),
        })?;
        // The kernel may have given the number to another process. If that happens after this
        // check, the launcher notices that the process of the pidfd has ended.
        if !has_process(group.path(), pid) {
            return Err(ended());
        }
        // A copy of the launcher may still have the node's namespaces, and a process in the middle
        // of `execve` has no environment.
        if !runs_program(pid)? {
            return Err(io::Error::other("it is starting"));
        }
        let environment = given_environment::read(pid)?;
        Ok(Self { pidfd: Some(pidfd), group, environment })
    }

    /// Lets a command run in another control `group`, so that it works while the agent is frozen.
    /// Without a `running` agent, the command gets namespaces of its own.
    pub fn apart(running: Option<Self>, group: Group) -> Self {
        Self { pidfd: running.and_then(|it| it.pidfd), group, environment: BTreeMap::new() }
    }
}

/// A part of a command's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Standard output, or everything that the command writes to its terminal.
    Normal(Vec<u8>),
    /// Standard error.
    Error(Vec<u8>),
}

/// The input of a command. Dropping it closes the command's standard input.
pub struct Input {
    writer: Sender,
    terminal: Option<OwnedFd>,
}

impl Input {
    /// Sends bytes to the command.
    ///
    /// # Errors
    /// If the command has closed its input.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.write_all(bytes).await
    }

    /// Changes the size of the command's terminal, if it has one.
    ///
    /// # Errors
    /// If the terminal is gone.
    pub fn resize(&self, size: TerminalSize) -> io::Result<()> {
        self.terminal.as_ref().map_or(Ok(()), |terminal| size.apply(terminal))
    }
}

/// Both ends of a command's streams. All descriptors are closed on `execve` from their creation on,
/// so that no program that the daemon starts inherits them.
struct Streams {
    /// Standard input, output and error of the command.
    of_command: [OwnedFd; 3],
    input: Input,
    output: Receiver,
    error: Option<Receiver>,
}

impl Streams {
    fn pipes() -> io::Result<Self> {
        let (stdin, input) = io::pipe()?;
        let (output, stdout) = io::pipe()?;
        let (error, stderr) = io::pipe()?;
        Ok(Self {
            of_command: [stdin.into(), stdout.into(), stderr.into()],
            input: Input { writer: Sender::from_owned_fd(input.into())?, terminal: None },
            output: Receiver::from_owned_fd(output.into())?,
            error: Some(Receiver::from_owned_fd(error.into())?),
        })
    }

    fn terminal(size: TerminalSize) -> io::Result<Self> {
        let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
        let master = posix_openpt(flags)?;
        unlockpt(&master)?;
        let path = ptsname_r(&master)?;
        let slave = File::options().read(true).write(true).custom_flags(libc::O_NOCTTY).open(path);
        let slave = OwnedFd::from(slave?);
        let master = OwnedFd::from(master);
        size.apply(&slave)?;
        let writer = Sender::from_owned_fd_unchecked(master.try_clone()?)?;
        Ok(Self {
            of_command: [slave.try_clone()?, slave.try_clone()?, slave],
            output: Receiver::from_owned_fd_unchecked(master.try_clone()?)?,
            input: Input { writer, terminal: Some(master) },
            error: None,
        })
    }
}

/// A command that runs beside an agent. Dropping this value kills the command and its descendants.
pub struct BesideAgent {
    /// The daemon's end of the socket to the reaper.
    _reaper: OwnedFd,
    exit: oneshot::Receiver<ExitStatus>,
    output: Option<Receiver>,
    error: Option<Receiver>,
    /// Result of `exit`, once the result has arrived.
    ended: Option<Result<ExitStatus, oneshot::error::RecvError>>,
}

/// Reads the next part; none at the end of the stream.
async fn read(reader: &mut Option<Receiver>) -> Option<Vec<u8>> {
    let mut part = Vec::with_capacity(PART_BYTES);
    // A terminal fails instead of ending when its last program has ended.
    let length = match reader {
        Some(reader) => reader.read_buf(&mut part).await.unwrap_or(0),
        None => std::future::pending().await,
    };
    (length > 0).then_some(part)
}

impl BesideAgent {
    /// Starts the command in `spec` beside `agent`, with a `terminal` of this size or with pipes.
    ///
    /// `key` identifies the process at init, as for [`Launcher::launch`].
    ///
    /// # Errors
    /// If the process cannot be created. Any later failure is in the output.
    pub async fn start(
        launcher: Launcher,
        key: String,
        spec: LaunchSpec,
        agent: AgentProcess,
        terminal: Option<TerminalSize>,
    ) -> io::Result<(Self, Input)> {
        let streams = terminal.map_or_else(Streams::pipes, Streams::terminal)?;
        let Streams { of_command, input, output, error } = streams;
        // Opening `/dev/stdin` or `/dev/stderr` checks the owner of the pipe or terminal.
        for stream in &of_command {
            fchown(stream, Some(spec.uid), Some(spec.uid))?;
        }
        let (reaper, far_end) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let descriptors: Vec<_> = agent.pidfd.iter().chain(&of_command).map(AsFd::as_fd).collect();
        send(&reaper, &"streams", &descriptors)?;
        let spec = LaunchSpec { is_beside: true, ..spec };
        let (report_launch, launched) = oneshot::channel();
        let (report_exit, exit) = oneshot::channel();
        // The task outlives a caller that leaves, because init retains the exit status until the
        // daemon asks init to forget the process. Reports to such a caller fail without harm.
        tokio::spawn(async move {
            match launcher.launch_with(&key, &spec, far_end, &agent.group).await {
                Ok(mut child) => {
                    let _ = report_launch.send(Ok(()));
                    let _ = report_exit.send(child.wait().await);
                    launcher.forget(&child);
                }
                Err(error) => drop(report_launch.send(Err(error))),
            }
        });
        launched.await.map_err(io::Error::other)??;
        Ok((Self { _reaper: reaper, exit, output: Some(output), error, ended: None }, input))
    }

    /// Returns the next part of the output; none once the command has ended.
    pub async fn output(&mut self) -> Option<Output> {
        while self.output.is_some() || self.error.is_some() {
            let has_ended = self.ended.is_some();
            tokio::select! {
                biased;
                part = read(&mut self.output) => match part {
                    Some(part) => return Some(Output::Normal(part)),
                    None => self.output = None,
                },
                part = read(&mut self.error) => match part {
                    Some(part) => return Some(Output::Error(part)),
                    None => self.error = None,
                },
                ended = &mut self.exit, if !has_ended => self.ended = Some(ended),
                () = tokio::time::sleep(LAST_OUTPUT), if has_ended => return None,
            }
        }
        None
    }

    /// Waits until the command and its descendants have ended, and returns the command's exit code.
    /// This is 128 plus the number of the signal if a signal ended the command.
    ///
    /// # Errors
    /// If the daemon stops before the command has ended.
    pub async fn wait(&mut self) -> io::Result<i32> {
        let ended = match self.ended.take() {
            Some(ended) => ended,
            None => (&mut self.exit).await,
        };
        let status = self.ended.insert(ended).clone().map_err(io::Error::other)?;
        Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::{FdFlags, fcntl_getfd};

    use super::*;

    #[tokio::test]
    async fn no_program_of_the_daemon_inherits_the_streams_of_a_command() {
        let terminal = Streams::terminal(TerminalSize { rows: 24, columns: 80 });
        for streams in [terminal.unwrap(), Streams::pipes().unwrap()] {
            let Streams { of_command, input, output, error } = &streams;
            let mut descriptors = vec![input.writer.as_fd(), output.as_fd()];
            descriptors.extend(of_command.iter().chain(&input.terminal).map(AsFd::as_fd));
            descriptors.extend(error.iter().map(AsFd::as_fd));
            for descriptor in descriptors {
                assert_eq!(fcntl_getfd(descriptor), Ok(FdFlags::CLOEXEC));
            }
        }
    }
}
