//! The guard process, which holds the lease and dies when the lease ends.

use std::{
    ffi::CString,
    fs,
    io::{self, Read, Write},
    os::{
        fd::AsFd,
        unix::{
            ffi::{OsStrExt, OsStringExt},
            fs::PermissionsExt,
            net::{UnixListener, UnixStream},
        },
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use fleet_guard::{Delegation, Lease, Status, port};
use fleet_mutants::{Mutant, planted};
use fleet_types::AgentClass;
use nix::{
    fcntl::{FcntlArg, FdFlag, fcntl},
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, unshare},
    sys::{
        mman::{MlockAllFlags, mlockall},
        signal::{SigEvent, SigSet, SigevNotify, Signal},
        signalfd::{SfdFlags, SignalFd},
        socket::{getsockopt, sockopt::PeerCredentials},
        time::TimeSpec,
        timer::{Expiration, Timer, TimerSetTimeFlags},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    time::{ClockId, clock_gettime},
    unistd::execvp,
};
use rustix::rand::{GetRandomFlags, getrandom};
use thread_priority::{
    RealtimeThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};

use crate::{book::Book, say, stand_in::end_after};

/// Maximum length of a request in bytes. The guard disconnects a client that sends more without a
/// line end.
const REQUEST_BYTES_MAX: usize = 128;
/// Pause between two checks whether a control group is empty.
const EMPTYING: Duration = Duration::from_millis(5);
/// Number of checks after which the guard logs that it still waits.
const EMPTYING_SAID: u32 = 400;
/// Minimum time that the lease must still last when the guard replaces its own program, which takes
/// some milliseconds.
const REPLACING: Duration = Duration::from_millis(100);

/// File that names the clock source of this machine.
const CLOCK: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
const BLIND_CLOCK: &str = "kvm-clock";

/// Command-line arguments.
pub(crate) struct Options {
    pub(crate) socket: PathBuf,
    pub(crate) group: PathBuf,
    pub(crate) class: AgentClass,
}

/// The state that the guard starts from.
pub(crate) enum Start {
    /// There is no lease, so no agent may run.
    Fresh,
    /// This process has replaced its own program. Its init still runs. Contains the lease that it
    /// held.
    Replaced(Option<Lease>),
}

/// Returns the clock for leases. The clock keeps counting while the machine sleeps, and nobody can
/// set it.
fn clock() -> ClockId {
    if planted(Mutant::WallClock) { ClockId::CLOCK_REALTIME } else { ClockId::CLOCK_BOOTTIME }
}

fn boot_ms() -> u64 {
    let now = clock_gettime(clock()).expect("Linux has this clock");
    let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
    seconds * 1_000 + u64::try_from(now.tv_nsec()).unwrap_or(0) / 1_000_000
}

/// Runs until the lease ends, init dies, or the daemon asks the guard to end.
pub(crate) fn run(options: Options, start: Start) -> io::Result<()> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGHUP);
    signals.add(Signal::SIGCHLD);
    signals.thread_block()?;
    let mut ends = SigSet::empty();
    // The timer in `stand_in` uses this signal. The parent process may have blocked it.
    ends.add(Signal::SIGALRM);
    ends.thread_unblock()?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
    let mut lacks = take_priority();
    let directory = options.socket.parent().unwrap_or(Path::new("/run"));
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, fs::Permissions::from_mode(0o700))?;
    // `None` if another process holds the lock. After a replacement, that can be this process
    // itself.
    let lock = fs::File::open(directory)?;
    let lock = lock.try_lock().is_ok().then_some(lock);
    let (lease, init) = match start {
        Start::Fresh => {
            if lock.is_none() {
                return Err(io::Error::other("another guard is running"));
            }
            empty_groups(&options, directory)?;
            // Remove the old status before init starts. Otherwise init would start agents under a
            // lease that nobody holds any more.
            remove(&options.socket.with_file_name("status"))?;
            (None, Some(start_init(&options)?))
        }
        Start::Replaced(lease) => (lease, None),
    };
    let killer = SigevNotify::SigevSignal { signal: Signal::SIGKILL, si_value: 0 };
    let timer = Timer::new(clock(), SigEvent::new(killer))?;
    lacks.ends_agents = has_namespace();
    let (book, _init) = (Book::with(lease), init);
    let mut guard = Guard { options, timer, book, lacks, lock };
    if let Some(held) = lease {
        guard.arm(held)?;
        end_after(Duration::ZERO)?;
    }
    guard.publish();
    let bind = |name: &str| {
        let socket: PathBuf = guard.options.socket.with_file_name(name);
        remove(&socket)?;
        UnixListener::bind(&socket)
    };
    let for_ports: [UnixListener; 2] = [bind(port::SOCKET)?, bind(port::ROUTES_SOCKET)?];
    remove(&guard.options.socket)?;
    let listener = UnixListener::bind(&guard.options.socket)?;
    guard.serve(&listener, &for_ports, &signals)
}

/// Returns whether the process at the other end of the socket runs as root.
fn from_root(socket: &impl AsFd) -> bool {
    getsockopt(socket, PeerCredentials).is_ok_and(|peer| peer.uid() == 0)
}

/// Removes a file. A missing file is no error.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Features that the guard could not get from the kernel.
struct Lacks {
    /// Reasons why agents may end late.
    degraded: Option<String>,
    /// Reasons why agents may end late by any amount of time.
    unfit: Option<String>,
    /// True if agents end together with the guard. Otherwise the next guard ends them when it
    /// starts.
    ends_agents: bool,
}

/// Locks the guard's memory and raises its priority above all ordinary processes. Returns the
/// features that could not be obtained.
fn take_priority() -> Lacks {
    let (mut degraded, mut unfit) = (Vec::new(), Vec::new());
    if let Err(error) = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE) {
        degraded.push(format!("memory is not locked: {error}"));
    }
    let fifo = ThreadSchedulePolicy::Realtime(RealtimeThreadSchedulePolicy::Fifo);
    let lowest = ThreadPriority::from_posix(thread_priority::ScheduleParams { sched_priority: 1 });
    if !planted(Mutant::NoRealtimePriority)
        && let Err(error) = set_thread_priority_and_policy(thread_native_id(), lowest, fifo)
    {
        let cause = "a kernel with CONFIG_RT_GROUP_SCHED gives none to services, not even to root";
        unfit.push(format!("no real-time priority: {error} ({cause})"));
    }
    if let Err(error) = fs::write("/proc/self/oom_score_adj", "-1000") {
        degraded.push(format!("not spared when memory runs out: {error}"));
    }
    let said = |kind: &str, why: Vec<String>| {
        let why = (!why.is_empty()).then(|| why.join(", "))?;
        say(format_args!("{kind}: {why}"));
        Some(why)
    };
    let (degraded, unfit) = (said("degraded", degraded), said("unfit for strict agents", unfit));
    Lacks { degraded, unfit, ends_agents: true }
}

/// Returns the defect of the current clock, if any. The kernel may switch to another clock at any
/// time.
fn clock_lacks() -> Option<String> {
    let blind = fs::read_to_string(CLOCK).is_ok_and(|clock| clock.trim() == BLIND_CLOCK);
    blind.then(|| format!("the clock {BLIND_CLOCK} does not see a pause of the machine"))
}

/// Returns whether init runs in a PID namespace of its own, so that all agents end with it.
fn has_namespace() -> bool {
    let namespace = |of| fs::read_link(format!("/proc/self/ns/{of}")).ok();
    planted(Mutant::NoPidNamespace) || namespace("pid") != namespace("pid_for_children")
}

/// Empties each control group in which the daemon may have started agents of the guard's class.
fn empty_groups(options: &Options, directory: &Path) -> io::Result<()> {
    let Some(delegation) = directory.parent().and_then(Delegation::read) else {
        fs::create_dir_all(&options.group)?;
        return empty(&options.group);
    };
    for group in [&options.group, &delegation.group.join(options.class.as_str())] {
        match empty(group) {
            // The daemon creates only the group that it uses, and removes the other one.
            Err(_) if !group.exists() => {}
            emptied => emptied?,
        }
    }
    Ok(())
}

/// Kills all processes that an earlier guard's init may have left, and waits until none is left.
fn empty(group: &Path) -> io::Result<()> {
    let mut looks = 0_u32;
    loop {
        fs::write(group.join("cgroup.kill"), "1")?;
        let events = fs::read_to_string(group.join("cgroup.events"))?;
        if events.lines().any(|line| line == "populated 0") {
            return Ok(());
        }
        looks = looks.saturating_add(1);
        if looks == EMPTYING_SAID {
            say(format_args!("waits for killed processes of {} to end", group.display()));
        }
        std::thread::sleep(EMPTYING);
    }
}

fn start_init(options: &Options) -> io::Result<Child> {
    if !planted(Mutant::NoPidNamespace)
        && let Err(error) = unshare(CloneFlags::CLONE_NEWPID)
    {
        say(format_args!("no namespace for agents: {error}"));
    }
    let program = std::env::current_exe()?.with_file_name("fleet-init");
    let mut init = Command::new(program)
        .arg(options.socket.with_file_name("init"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut said = [0; 6];
    let out = init.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
    out.read_exact(&mut said).map_err(|_| io::Error::other("init did not start"))?;
    Ok(init)
}

struct Guard {
    options: Options,
    timer: Timer,
    book: Book,
    lacks: Lacks,
    /// Lock on the directory of the socket, held as long as the guard runs.
    lock: Option<fs::File>,
}

impl Guard {
    /// Sets the timer with which the kernel kills this process at the deadline.
    fn arm(&mut self, lease: Lease) -> io::Result<()> {
        let at = TimeSpec::from_duration(Duration::from_millis(lease.deadline_ms));
        let absolute = TimerSetTimeFlags::TFD_TIMER_ABSTIME;
        Ok(self.timer.set(Expiration::OneShot(at), absolute)?)
    }

    fn status(&self) -> String {
        let Lacks { degraded, unfit, ends_agents } = &self.lacks;
        let outlived = (!ends_agents).then(|| "no namespace of agents ends with it".into());
        let unfit: Vec<String> =
            unfit.iter().cloned().chain(clock_lacks()).chain(outlived).collect();
        let unfit = (!unfit.is_empty()).then(|| unfit.join(", "));
        let degraded = degraded.clone();
        Status { held: self.book.lease, degraded, unfit }.to_string()
    }

    /// Writes the status file, which other programs of root can read without asking the guard.
    /// Readers never see half of it.
    fn publish(&self) {
        let path = self.options.socket.with_file_name("status");
        let new = path.with_extension("new");
        let written = fs::write(&new, self.status() + "\n").and_then(|()| fs::rename(&new, path));
        if let Err(error) = written {
            say(format_args!("the status file: {error}"));
        }
    }

    /// Answers a request. An error ends the guard and with it all agents.
    fn answer(&mut self, request: &str) -> io::Result<String> {
        Ok(match request.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["begin"] => {
                let mut nonce = [0; 8];
                getrandom(&mut nonce, GetRandomFlags::empty())?;
                let nonce = u64::from_ne_bytes(nonce);
                self.book.begin(nonce, boot_ms());
                format!("nonce {nonce}")
            }
            ["grant", nonce, epoch, lease_ms] => {
                let (Ok(nonce), Ok(epoch), Ok(lease_ms)) =
                    (nonce.parse(), epoch.parse(), lease_ms.parse())
                else {
                    return Ok("refused not a number".into());
                };
                let class = self.options.class;
                // Only sticky agents need this check. The leader places no strict agents on such a
                // node, and pinned agents are never placed elsewhere.
                if class == AgentClass::Sticky && !self.lacks.ends_agents {
                    return Ok("refused: agents would outlive their lease".into());
                }
                match self.book.grant(nonce, epoch, lease_ms, boot_ms(), class) {
                    Err(why) => format!("refused {why}"),
                    Ok(held) => {
                        self.arm(held)?;
                        self.publish();
                        self.status()
                    }
                }
            }
            ["raise", lease_ms] => match lease_ms.parse().map(|ms| self.book.raise(ms)) {
                Ok(Ok(())) => self.status(),
                Ok(Err(why)) => format!("refused {why}"),
                Err(_) => "refused not a number".into(),
            },
            ["status"] => self.status(),
            _ => "refused not a request".into(),
        })
    }

    /// Handles requests and signals. Returns when the guard must end.
    fn serve(
        mut self,
        listener: &UnixListener,
        for_ports: &[UnixListener; 2],
        signals: &SignalFd,
    ) -> io::Result<()> {
        let mut holders: [port::Holder; 2] = Default::default();
        let mut client: Option<(UnixStream, Vec<u8>)> = None;
        loop {
            let mut fds = vec![
                PollFd::new(signals.as_fd(), PollFlags::POLLIN),
                PollFd::new(listener.as_fd(), PollFlags::POLLIN),
            ];
            fds.extend(for_ports.iter().map(|it| PollFd::new(it.as_fd(), PollFlags::POLLIN)));
            if let Some((stream, _)) = &client {
                fds.push(PollFd::new(stream.as_fd(), PollFlags::POLLIN));
            }
            let daemons = holders.iter().filter_map(port::Holder::daemon);
            fds.extend(daemons.map(|it| PollFd::new(it, PollFlags::POLLIN)));
            match poll(&mut fds, PollTimeout::NONE) {
                Err(nix::errno::Errno::EINTR) => continue,
                other => other?,
            };
            let ready: Vec<bool> = fds.iter().map(|fd| fd.any().unwrap_or(false)).collect();
            if ready[0] {
                while let Some(signal) = signals.read_signal()? {
                    if signal.ssi_signo != Signal::SIGCHLD as u32 {
                        self.replace()?;
                    } else if waitpid(None, Some(WaitPidFlag::WNOHANG))? != WaitStatus::StillAlive {
                        return Err(io::Error::other("init is dead, and with it every agent"));
                    }
                }
            }
            for (number, holder) in holders.iter_mut().enumerate() {
                holder.receive();
                if ready[2 + number]
                    && let Ok((daemon, _)) = for_ports[number].accept()
                    && from_root(&daemon)
                {
                    holder.greet(daemon);
                }
            }
            if ready[1] {
                let (stream, _) = listener.accept()?;
                // Only the newest daemon counts. An older one has ended or should have.
                if from_root(&stream) {
                    client = Some((stream, Vec::new()));
                    continue;
                }
            }
            if ready.get(2 + for_ports.len()) == Some(&true)
                && let Some((mut stream, mut buffer)) = client.take()
            {
                match self.hear(&mut stream, &mut buffer)? {
                    Heard::Goes => client = Some((stream, buffer)),
                    Heard::Gone => {}
                    Heard::End => return Ok(()),
                }
            }
        }
    }

    /// Reads from the client and answers every complete request.
    fn hear(&mut self, stream: &mut UnixStream, buffer: &mut Vec<u8>) -> io::Result<Heard> {
        let mut bytes = [0; REQUEST_BYTES_MAX];
        match stream.read(&mut bytes) {
            Ok(0) | Err(_) => return Ok(Heard::Gone),
            Ok(length) => buffer.extend_from_slice(&bytes[..length]),
        }
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = buffer.drain(..=end).collect();
            if line == b"end\n" {
                // The client may have gone. The guard ends nevertheless.
                let _ = stream.write_all(b"ending\n");
                return Ok(Heard::End);
            }
            let answer = self.answer(&String::from_utf8_lossy(&line))?;
            if stream.write_all(format!("{answer}\n").as_bytes()).is_err() {
                return Ok(Heard::Gone);
            }
        }
        Ok(if buffer.len() < REQUEST_BYTES_MAX { Heard::Goes } else { Heard::Gone })
    }

    /// Replaces the running program by the current file at its path and keeps the lease.
    fn replace(&mut self) -> io::Result<()> {
        let lease = self.book.lease;
        if let Some(held) = lease {
            let left = Duration::from_millis(held.deadline_ms.saturating_sub(boot_ms()));
            if left < REPLACING {
                say("too little of the lease is left to be replaced now");
                return Ok(());
            }
            end_after(left)?;
        }
        let (epoch, deadline_ms) = lease.map_or((0, 0), |held| (held.epoch, held.deadline_ms));
        let Options { socket, group, class } = &self.options;
        let args = [
            std::env::args_os().next().unwrap_or_default().into_vec(),
            socket.as_os_str().as_bytes().to_vec(),
            group.as_os_str().as_bytes().to_vec(),
            class.as_str().into(),
            "resume".into(),
            epoch.to_string().into(),
            deadline_ms.to_string().into(),
        ];
        let args = args.map(CString::new).into_iter().collect::<Result<Vec<_>, _>>()?;
        if let Some(lock) = &self.lock {
            fcntl(lock, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        // Do not use `exec` of the standard library. It unblocks signals, and another SIGHUP would
        // then kill the new program before it blocks them itself.
        let Err(error) = execvp(&args[0], &args);
        end_after(Duration::ZERO)?;
        say(format_args!("was not replaced: {error}"));
        Ok(())
    }
}

enum Heard {
    /// The client may send more.
    Goes,
    /// The client has gone or was disconnected.
    Gone,
    /// The client asked to end the lease.
    End,
}
