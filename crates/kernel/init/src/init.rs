//! Starts agents, collects ended processes, and keeps their exit statuses until the daemon reads
//! them.
//!
//! This process is PID 1 of a PID namespace. When the guard dies, the kernel kills this process,
//! and with it every process in the namespace. No code of ours is needed for that.
//!
//! [`Init::handle_events`] waits for four kinds of events: an ended child, a connecting daemon, a
//! report of the launcher, and a request of the daemon.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs::{self, File},
    io::{self, Read, Write},
    os::fd::{AsFd, OwnedFd},
    path::Path,
    time::{Duration, Instant},
};

use fleet_init::{Report, Request, receive, send};
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        prctl,
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
        socket::{getsockopt, sockopt::PeerCredentials},
    },
};
use rustix::{
    net::{
        AddressFamily, SocketAddrUnix, SocketFlags, SocketType, accept_with, bind, listen,
        socket_with,
        sockopt::{Timeout, set_socket_timeout},
    },
    process::{Pid, PidfdFlags, WaitOptions, WaitStatus, pidfd_open, wait, waitpid},
};

use crate::{
    launcher::{Launcher, SOCKET_TIMEOUT, has_ended},
    say,
    scheduling::reset_on_fork,
};

/// Smallest pid that the kernel assigns again after the highest one (`RESERVED_PIDS` in the
/// kernel).
const FIRST_PID: u32 = 300;
/// Most processes that can be known at once, including ended ones that the daemon has not
/// forgotten.
const PROCESSES_MAX: usize = 16_384;
/// Longest time that a launcher may take to answer a request.
///
/// A launcher that takes longer is killed, and the next request starts a new one.
const LAUNCHER_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Longest delay, in milliseconds, before we look for further ended children.
///
/// Several children can end with one signal, which names only one of them.
const SWEEP_DELAY_MS: u8 = 1;
/// Most ended children that are collected before other events get a turn.
///
/// Otherwise an agent that creates children fast enough could block everything else.
const SWEEP_MAX: usize = 1_000;

/// The state of a process that the launcher has created.
enum ProcessState {
    Running(Pid),
    /// The process has ended with this status, as `wait` returns it.
    Exited(i32),
}

/// Returns whether root is at the other end of a socket.
///
/// The pid cannot be checked, because the peer may have none in this namespace.
fn is_root(socket: &impl AsFd) -> bool {
    getsockopt(socket, PeerCredentials).is_ok_and(|peer| peer.uid() == 0)
}

/// Lets the pids of this namespace start at a random number.
///
/// Some agents store their pid in their HOME as the owner of a lock, and wait while that pid is in
/// use. If every namespace began with the same low pids, another process would often have the pid
/// of the old owner. See `/proc/sys/kernel/ns_last_pid` in `pid_namespaces(7)`.
fn randomize_pids() -> io::Result<()> {
    let most = fs::read_to_string("/proc/sys/kernel/pid_max")?;
    let most: u32 = most.trim().parse().map_err(io::Error::other)?;
    let mut random = [0; 4];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    // Stay above the lowest pids, which the kernel does not assign again after the highest one.
    let last = FIRST_PID + u32::from_ne_bytes(random) % (most - FIRST_PID).max(1);
    fs::write("/proc/sys/kernel/ns_last_pid", last.to_string())
}

struct Init {
    processes: BTreeMap<String, ProcessState>,
    daemon: Option<OwnedFd>,
    launcher: Option<Launcher>,
    /// Keys of the processes that the launcher was asked to start.
    launching: BTreeSet<String>,
    /// Time of the last report from the launcher, or of the first request after a time without
    /// requests.
    launcher_active_at: Instant,
    /// Ended children that belong to no known process. Kept while the launcher works, because a new
    /// process can end before the launcher reports it.
    unmatched_exits: HashMap<Pid, i32>,
    /// True if children may have ended that no signal has named.
    may_have_exits: bool,
}

/// Serves the daemon on `socket` until the guard dies. Prints `ready` when the daemon may connect.
pub(crate) fn run(socket: &Path) -> io::Result<()> {
    prctl::set_pdeathsig(Some(Signal::SIGKILL))?;
    // If the guard died before that line, its end of the pipe is closed.
    let stdin = io::stdin();
    let mut guard = [PollFd::new(stdin.as_fd(), PollFlags::empty())];
    if poll(&mut guard, PollTimeout::ZERO)? != 0 {
        return Err(io::Error::other("the guard is gone"));
    }
    reset_on_fork()?;
    // If the kernel does not support this, pids start at the lowest number.
    if std::process::id() == 1
        && let Err(error) = randomize_pids()
    {
        say(format_args!("cannot start pids at a random number: {error}"));
    }
    let mut deaths = SigSet::empty();
    deaths.add(Signal::SIGCHLD);
    deaths.thread_block()?;
    let deaths = SignalFd::with_flags(&deaths, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
    match fs::remove_file(socket) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let listener =
        socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    bind(&listener, &SocketAddrUnix::new(socket)?)?;
    listen(&listener, 4)?;
    let mut out = io::stdout();
    out.write_all(b"ready\n")?;
    out.flush()?;
    let mut init = Init {
        processes: BTreeMap::new(),
        daemon: None,
        launcher: None,
        launching: BTreeSet::new(),
        launcher_active_at: Instant::now(),
        unmatched_exits: HashMap::new(),
        may_have_exits: false,
    };
    loop {
        init.handle_events(&deaths, &listener)?;
    }
}

impl Init {
    /// Waits for events and handles them.
    fn handle_events(&mut self, deaths: &SignalFd, listener: &OwnedFd) -> io::Result<()> {
        let (daemon, launcher) = (self.daemon.as_ref(), self.launcher.as_ref());
        let fds = [
            Some(deaths.as_fd()),
            Some(listener.as_fd()),
            launcher.map(AsFd::as_fd),
            daemon.map(AsFd::as_fd),
        ];
        let mut polled: Vec<PollFd<'_>> =
            fds.into_iter().flatten().map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let sweep_now = std::mem::take(&mut self.may_have_exits);
        let patience: PollTimeout = if sweep_now {
            SWEEP_DELAY_MS.into()
        } else if self.launching.is_empty() {
            PollTimeout::NONE
        } else {
            LAUNCHER_SILENCE_MAX.try_into().unwrap_or(PollTimeout::NONE)
        };
        match poll(&mut polled, patience) {
            Err(nix::errno::Errno::EINTR) => {
                self.may_have_exits = sweep_now;
                return Ok(());
            }
            other => other?,
        };
        let mut polled = polled.iter().map(|fd| fd.any().unwrap_or(false));
        let [died, called, launched, asked] =
            fds.map(|fd| fd.is_some() && polled.next() == Some(true));
        if launched {
            self.read_launcher();
        } else if !self.launching.is_empty()
            && self.launcher_active_at.elapsed() >= LAUNCHER_SILENCE_MAX
        {
            self.stop_launcher();
        }
        if died {
            // The signal names one of the children that have ended. Report this one first, because
            // the daemon may want to start it again. Finding the others takes longer, because the
            // kernel searches all children.
            if let Some(death) = deaths.read_signal()?
                && let Some(pid) = i32::try_from(death.ssi_pid).ok().and_then(Pid::from_raw)
            {
                self.collect_child(waitpid(Some(pid), WaitOptions::NOHANG));
            }
            self.may_have_exits = true;
        }
        if called {
            let daemon = accept_with(listener, SocketFlags::CLOEXEC)?;
            set_socket_timeout(&daemon, Timeout::Send, Some(SOCKET_TIMEOUT))?;
            if is_root(&daemon) {
                // Serve only the newest daemon. An older one has ended or is about to end.
                self.daemon = Some(daemon);
                self.may_have_exits |= sweep_now;
                return Ok(());
            }
        }
        if asked
            && let Some(daemon) = self.daemon.take()
            && let Ok(Some((request, descriptors))) = receive(&daemon)
        {
            self.daemon = Some(daemon);
            self.handle_request(request, descriptors);
        }
        if sweep_now {
            self.may_have_exits |=
                (0..SWEEP_MAX).all(|_| self.collect_child(wait(WaitOptions::NOHANG)));
        }
        Ok(())
    }

    /// Reads and handles the next report of the launcher.
    fn read_launcher(&mut self) {
        match self.launcher.as_ref().and_then(Launcher::next_report) {
            Some((report, descriptors)) => self.handle_launcher_report(report, descriptors.first()),
            None => self.stop_launcher(),
        }
    }

    /// Passes a report of the launcher on to the daemon.
    fn handle_launcher_report(&mut self, report: Report, pidfd: Option<&OwnedFd>) {
        self.launcher_active_at = Instant::now();
        match report {
            Report::Born(key, pid) => {
                self.launching.remove(&key);
                let Some((pid, pidfd)) = Pid::from_raw(pid).zip(pidfd) else { return };
                // An earlier child may have had the same pid, so check that this process has ended.
                let ended = self.unmatched_exits.remove(&pid);
                let ended = ended.filter(|_| has_ended(pidfd, PollTimeout::ZERO));
                let now = ended.map_or(ProcessState::Running(pid), ProcessState::Exited);
                self.processes.insert(key.clone(), now);
                self.send_report(&Report::Launched(key.clone()), Some(pidfd));
                if let Some(status) = ended {
                    self.send_report(&Report::Exited(key, status), None);
                }
            }
            Report::Failed(key, why) => {
                self.launching.remove(&key);
                self.send_report(&Report::Failed(key, why), None);
            }
            // A launcher sends no other reports.
            _ => {}
        }
        if self.launching.is_empty() {
            self.unmatched_exits.clear();
        }
    }

    /// Kills the launcher and handles the reports that it had already sent.
    fn stop_launcher(&mut self) {
        let Some(launcher) = self.launcher.take() else { return };
        launcher.kill();
        while let Some((report, descriptors)) = launcher.next_report() {
            self.handle_launcher_report(report, descriptors.first());
        }
        for key in std::mem::take(&mut self.launching) {
            self.send_report(&Report::Failed(key, "the launcher ended".into()), None);
        }
        self.unmatched_exits.clear();
    }

    /// Sends a report to the daemon, and disconnects a daemon that does not read.
    fn send_report(&mut self, report: &Report, pidfd: Option<&OwnedFd>) {
        let beside: Vec<_> = pidfd.iter().map(|fd| fd.as_fd()).collect();
        if let Some(daemon) = &self.daemon
            && send(daemon, report, &beside).is_err()
        {
            self.daemon = None;
        }
    }

    /// Handles the result of a `wait` call, and returns whether a child had ended.
    ///
    /// The child may also be a process of an agent whose parent has ended.
    fn collect_child(&mut self, dead: rustix::io::Result<Option<(Pid, WaitStatus)>>) -> bool {
        let Ok(Some((pid, status))) = dead else { return false };
        let found = self.processes.iter_mut().find(|(_, known)| match known {
            ProcessState::Running(running) => *running == pid,
            ProcessState::Exited(_) => false,
        });
        if let Some((key, known)) = found {
            *known = ProcessState::Exited(status.as_raw());
            let report = Report::Exited(key.clone(), status.as_raw());
            self.send_report(&report, None);
        } else if !self.launching.is_empty() {
            self.unmatched_exits.insert(pid, status.as_raw());
        }
        true
    }

    /// Handles a request of the daemon.
    fn handle_request(&mut self, request: Request, descriptors: Vec<OwnedFd>) {
        match request {
            Request::Launch(key) => match self.launch(&key, descriptors) {
                Ok(()) => {
                    if self.launching.is_empty() {
                        self.launcher_active_at = Instant::now();
                    }
                    self.launching.insert(key);
                }
                Err(why) => self.send_report(&Report::Failed(key, why.to_string()), None),
            },
            Request::List => {
                // Wait for all starts that an earlier daemon requested, so that the list is
                // complete.
                while !self.launching.is_empty() {
                    self.read_launcher();
                }
                let known: Vec<(String, Option<i32>)> = self
                    .processes
                    .iter()
                    .map(|(key, known)| match known {
                        ProcessState::Running(_) => (key.clone(), None),
                        ProcessState::Exited(status) => (key.clone(), Some(*status)),
                    })
                    .collect();
                for (key, status) in known {
                    match (status, self.pidfd(&key)) {
                        (Some(status), _) => self.send_report(&Report::Exited(key, status), None),
                        (None, Some(pidfd)) => {
                            self.send_report(&Report::Running(key), Some(&pidfd));
                        }
                        (None, None) => {}
                    }
                }
                self.send_report(&Report::Listed, None);
            }
            Request::Forget(key) => {
                if let Some(ProcessState::Exited(_)) = self.processes.get(&key) {
                    self.processes.remove(&key);
                }
            }
        }
    }

    /// Returns a pidfd for a running process.
    ///
    /// The pid cannot belong to another process, because we have not collected this child yet.
    fn pidfd(&self, key: &str) -> Option<OwnedFd> {
        match self.processes.get(key) {
            Some(ProcessState::Running(pid)) => pidfd_open(*pid, PidfdFlags::empty()).ok(),
            _ => None,
        }
    }

    /// Asks the launcher to start a process. Starts a new launcher if there is none with this
    /// program.
    fn launch(&mut self, key: &str, descriptors: Vec<OwnedFd>) -> io::Result<()> {
        let Ok([program, input, output, group]) = <[OwnedFd; 4]>::try_from(descriptors) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let used = self.processes.contains_key(key) || self.launching.contains(key);
        if used || self.processes.len() + self.launching.len() >= PROCESSES_MAX {
            return Err(io::Error::other("the key is in use, or there are too many processes"));
        }
        let (program, given) = (File::from(program), [input, output, group]);
        let running = self.launcher.as_ref().filter(|running| running.runs_program(&program));
        if running.is_some_and(|running| running.launch(key, &given).is_ok()) {
            return Ok(());
        }
        self.stop_launcher();
        self.launcher.insert(Launcher::start(&program)?).launch(key, &given)
    }
}
