//! The process that runs a command beside an agent, and kills everything that the command leaves.
//!
//! The launcher creates the reaper in the agent's control group, and the reaper forks the command.
//! The kernel makes the reaper the parent of each descendant whose own parent has ended, so neither
//! `setsid` nor a second fork takes a process out of the reaper's reach. The reaper kills all
//! descendants at the first of these events:
//!
//! - The command ends.
//! - The agent's main process ends.
//! - The daemon closes its socket, because the caller has gone or the daemon has died.
//!
//! The reaper stays root, so that the command cannot kill the reaper. The reaper never enters the
//! agent's mounts.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, ErrorKind, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    process::{Command, ExitCode},
};

use fleet_init::receive;
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        prctl,
        signal::{SigSet, Signal, kill, killpg},
        signalfd::{SfdFlags, SignalFd},
        wait::{Id, WaitPidFlag, waitid},
    },
    unistd::{ForkResult, Pid, dup2_stderr, dup2_stdin, dup2_stdout, fork, getpgid, setsid},
};
use rustix::{
    fs::{Mode, OFlags, openat},
    process::{WaitOptions, wait},
};
use seccompiler::BpfProgram;

use crate::{
    launch::{self, LaunchSpec, Namespaces},
    sandbox::Readable,
};

/// Exit code of a shell for a program that does not exist.
const NO_PROGRAM: u8 = 127;
/// Exit code of a shell for a program that cannot be executed.
pub(crate) const NOT_EXECUTED: u8 = 126;
/// Number that a shell adds to a signal to get the exit code of a killed command.
pub(crate) const SIGNALLED: i32 = 128;
/// Longest pause between two searches for descendants, in milliseconds. No signal announces an
/// orphan whose parent was not a child of the reaper.
const SEARCH_PAUSE_MS: u8 = 20;

/// Turns this copy of the launcher into the reaper of the command in `spec`.
///
/// `daemon` is the socket on which the daemon has sent the agent's pidfd and the command's three
/// streams. `group` is the directory of the agent's control group.
///
/// Returns the command's exit code in the reaper. Also returns in the command's process if the
/// program cannot be executed.
pub(crate) fn run(
    spec: &LaunchSpec,
    denied: &[BpfProgram],
    readable: Readable,
    daemon: OwnedFd,
    group: OwnedFd,
) -> io::Result<ExitCode> {
    let received = receive::<String>(&daemon)?.map(|(_, descriptors)| descriptors);
    let mut received = received.unwrap_or_default();
    // An agent that does not run has no pidfd.
    let agent = (received.len() > 3).then(|| received.remove(0));
    let agent = agent.as_ref();
    let Ok([input, output, error]) = <[OwnedFd; 3]>::try_from(received) else {
        return Err(io::Error::other("the daemon sent no streams for the command"));
    };
    dup2_stdin(input)?;
    dup2_stdout(output)?;
    dup2_stderr(error)?;
    prctl::set_name(c"fleet-reaper")?;
    prctl::set_child_subreaper(true)?;
    // Leave the guard's process group, because the reaper kills the groups of its children.
    setsid()?;
    let signals = SigSet::from(Signal::SIGCHLD);
    signals.thread_block()?;
    let deaths = SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    #[allow(unsafe_code, reason = "the command needs a copy of this process")]
    // SAFETY: this process has only one thread, so the copy inherits no lock that is held.
    let ForkResult::Parent { child } = (unsafe { fork() })? else {
        return Ok(become_command(spec, denied, &readable, agent));
    };
    drop(readable);
    let mut reaper = Reaper { command: child, code: None, deaths, group };
    // The daemon sees the end of the output only when no process holds the streams any more.
    let released = dup2_stdin(&null).and(dup2_stdout(&null)).and(dup2_stderr(&null));
    let watched = released.map_err(io::Error::from).and_then(|()| reaper.watch(&daemon, agent));
    reaper.kill_descendants()?;
    watched?;
    Ok(reaper.code.and_then(|code| u8::try_from(code).ok()).unwrap_or(NOT_EXECUTED).into())
}

/// Turns this process into the command. Returns the exit code if that fails.
fn become_command(
    spec: &LaunchSpec,
    denied: &[BpfProgram],
    readable: &Readable,
    agent: Option<&OwnedFd>,
) -> ExitCode {
    let namespaces = agent.map_or(Namespaces::New, |it| Namespaces::OfAgent(it.as_fd()));
    let (error, code) = match launch::confine(spec, denied, readable, namespaces) {
        // The agent's log already names the protection that the kernel lacks.
        Ok(_lacking) => execute(&spec.command, &spec.environment),
        Err(failure) => (failure.error, NOT_EXECUTED),
    };
    let program = spec.command.first().map(String::as_str).unwrap_or_default();
    // Ignore a failed write, because a panic would hide the exit code.
    let _ = writeln!(io::stderr(), "{program}: {error}");
    code.into()
}

/// Executes a program from the `PATH` of `environment`. Returns the error and a shell's exit code
/// for the error.
pub(crate) fn execute(
    command: &[String],
    environment: &BTreeMap<String, String>,
) -> (io::Error, u8) {
    let error = match command.split_first() {
        Some((program, rest)) => {
            Command::new(program).args(rest).env_clear().envs(environment).exec()
        }
        None => ErrorKind::NotFound.into(),
    };
    let code = if error.kind() == ErrorKind::NotFound { NO_PROGRAM } else { NOT_EXECUTED };
    (error, code)
}

struct Reaper {
    command: Pid,
    /// Exit code of the command; none while the command runs.
    code: Option<i32>,
    /// Becomes readable when a child has ended.
    deaths: SignalFd,
    /// Directory of the agent's control group.
    group: OwnedFd,
}

impl Reaper {
    /// Waits until the command ends, the agent ends, or the daemon closes its socket.
    fn watch(&mut self, daemon: &OwnedFd, agent: Option<&OwnedFd>) -> io::Result<()> {
        let agent = agent.unwrap_or(daemon);
        while self.collect()? && self.code.is_none() {
            let sources = [daemon.as_fd(), agent.as_fd(), self.deaths.as_fd()];
            let mut events = sources.map(|source| PollFd::new(source, PollFlags::POLLIN));
            wait_for(&mut events, PollTimeout::NONE)?;
            let [daemon_left, agent_ended, _] = events.map(|event| event.any().unwrap_or(true));
            if daemon_left || agent_ended {
                break;
            }
        }
        Ok(())
    }

    /// Collects the children that have ended, and returns whether any child is left.
    fn collect(&mut self) -> io::Result<bool> {
        self.deaths.read_signal()?;
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid.as_raw_pid() == self.command.as_raw() => {
                    let killed = status.terminating_signal().map(|signal| SIGNALLED + signal);
                    // A later descendant may get the command's pid, so retain the first code.
                    self.code = self.code.or(status.exit_status()).or(killed);
                }
                Ok(Some(_)) => {}
                Ok(None) => return Ok(true),
                Err(rustix::io::Errno::CHILD) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Kills children until none is left. The children of a killed child become children of the
    /// reaper, so the next round finds them.
    ///
    /// The reaper collects the dead only when no child lives. Until then the dead count against the
    /// limit of processes, so that a fork bomb cannot replace them for ever.
    fn kill_descendants(&mut self) -> io::Result<()> {
        loop {
            let children = self.children()?;
            if children.is_empty() && !self.collect()? {
                return Ok(());
            }
            for child in children {
                // One signal to a process group also reaches processes that fork without a pause.
                // The command has a session of its own, so no process of the agent is in the group.
                if let Some(group) = getpgid(Some(child)).ok().filter(|it| *it != Pid::this()) {
                    let _ = killpg(group, Signal::SIGKILL);
                }
                // The pid is still the child's, because the reaper has not collected the child.
                kill(child, Signal::SIGKILL)?;
            }
            let death = PollFd::new(self.deaths.as_fd(), PollFlags::POLLIN);
            wait_for(&mut [death], SEARCH_PAUSE_MS.into())?;
            self.deaths.read_signal()?;
        }
    }

    /// Returns the living children of the reaper.
    ///
    /// The control group lists pids as the reader's namespace numbers them, whereas the node's
    /// `/proc` has the numbers of the machine.
    fn children(&self) -> io::Result<Vec<Pid>> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let members = openat(&self.group, "cgroup.procs", flags, Mode::empty())?;
        let members = io::read_to_string(File::from(members))?;
        let members = members.lines().filter_map(|pid| pid.parse().ok()).filter(|pid| *pid > 0);
        let only_look = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        let is_child = |pid: &Pid| waitid(Id::Pid(*pid), only_look).is_ok();
        Ok(members.map(Pid::from_raw).filter(is_child).collect())
    }
}

/// Waits for one of `events`. An interruption is no error, because all callers wait in a loop.
pub(crate) fn wait_for(events: &mut [PollFd<'_>], patience: PollTimeout) -> io::Result<()> {
    match poll(events, patience) {
        Ok(_) | Err(Errno::EINTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
