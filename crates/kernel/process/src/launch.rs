//! Turns a process into an agent, or into a command with the rights of an agent.
//!
//! `fleet-launch` waits for launch requests from init. Each request carries a [`LaunchSpec`]. For
//! each request, `fleet-launch` forks itself directly into the agent's control group. Before a new
//! process executes a program, the process takes the steps of [`confine`]:
//!
//! 1. It checks the lease.
//! 2. It enters new namespaces and sets its host name. A command enters the agent's namespaces.
//! 3. It gives up root for the agent's uid.
//! 4. It writes the agent's files *as that uid*, so that nothing in the agent's HOME, such as a
//!    symbolic link, can make root write elsewhere.
//! 5. It gives up the launcher's session, signal settings and descriptors, and restricts itself.
//!
//! Agents and commands inherit everything else from the same launcher, so both have the same
//! priority, resource limits and further control groups.
//!
//! The lease comes first because a guard that holds the lease ends this process together with
//! itself. A guard without a lease must have nothing to end.

use std::{
    collections::BTreeMap,
    ffi::CString,
    fs,
    io::{self, ErrorKind, IsTerminal, Read, Write},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::fs::{OpenOptionsExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    process::ExitCode,
};

use fleet_guard::Status;
use fleet_init::{LAUNCH_FAILED, LAUNCH_HINDERED, Report, Request, receive, send};
use nix::{
    sys::{
        prctl,
        resource::{Resource, getrlimit, setrlimit},
        signal::SigSet,
        stat::{Mode, umask},
        time::TimeValLike,
    },
    time::{ClockId, clock_gettime},
    unistd::{
        Gid, Group, Uid, dup2_stderr, dup2_stdin, dup2_stdout, execve, setgroups, sethostname,
        setresgid, setresuid, setsid,
    },
};
use rustix::process::ioctl_tiocsctty;
use seccompiler::BpfProgram;
use serde::{Deserialize, Serialize};

use crate::{
    clone_into_cgroup::{Cloned, clone_into_cgroup},
    given_environment, reaper,
    sandbox::{self, Confinement, Readable},
    seccomp, short_tmpdir, user_name,
};

/// A file that the agent needs in its HOME.
#[derive(Clone, Serialize, Deserialize)]
pub struct LaunchFile {
    /// Path relative to HOME.
    pub path: PathBuf,
    /// Content of the file.
    pub content: String,
}

/// The lease that must be in force when the agent starts.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct LeaseCheck {
    /// Path of the guard's status file.
    pub status: PathBuf,
    /// Epoch that the lease must have.
    pub epoch: u64,
}

impl LeaseCheck {
    /// Returns whether `status` says that the guard holds this lease at `now_ms`, in milliseconds
    /// of `CLOCK_BOOTTIME`.
    fn allows(&self, status: &str, now_ms: u64) -> bool {
        let held = status.trim_end().parse::<Status>().ok().and_then(|status| status.held);
        held.is_some_and(|held| held.epoch == self.epoch && now_ms < held.deadline_ms)
    }
}

/// Everything that `fleet-launch` needs to start an agent, or a command beside an agent.
#[derive(Clone, Serialize, Deserialize)]
pub struct LaunchSpec {
    /// The agent's version 1 control groups. The agent is created directly in its version 2 group.
    pub groups: Vec<PathBuf>,
    /// Maximum number of processes and threads of the agent's uid; 0 for the system's limit.
    pub processes: u32,
    /// Maximum number of open files of each process; 0 for the system's limit.
    pub open_files: u32,
    /// Maximum size of a file that the agent writes, in bytes; 0 for no limit.
    pub file_bytes: u64,
    /// The lease that the agent is started under.
    pub lease: LeaseCheck,
    /// Uid of the agent, which is also its gid.
    pub uid: u32,
    /// Names of the machine's groups that the agent has beside its own.
    #[serde(default)]
    pub device_groups: Vec<String>,
    /// The agent's memory limit, which sizes `/tmp` and `/dev/shm`, in bytes; 0 for none.
    #[serde(default)]
    pub memory_bytes: u64,
    /// Host name that the agent sees, which is also the name of its user.
    pub hostname: String,
    /// HOME of the agent. The directory exists and belongs to the agent.
    pub home: PathBuf,
    /// Directories to create in HOME.
    pub directories: Vec<PathBuf>,
    /// Files to write to HOME, where they replace older ones.
    pub files: Vec<LaunchFile>,
    /// Program and arguments. The program of an agent is an absolute path.
    pub command: Vec<String>,
    /// The complete environment; nothing is inherited.
    pub environment: BTreeMap<String, String>,
    /// Files and ports that the agent may use beside its HOME.
    pub confinement: Confinement,
    /// True for a command beside the running agent; see [`crate::BesideAgent`].
    #[serde(default)]
    pub is_beside: bool,
}

/// The mount, IPC and host name namespaces that a process enters.
#[derive(Clone, Copy)]
pub(crate) enum Namespaces<'a> {
    /// New namespaces, for an agent.
    New,
    /// The namespaces of the running agent with this pidfd, for a command.
    OfAgent(BorrowedFd<'a>),
}

/// Reason why a process did not become the agent.
pub(crate) struct Failure {
    pub(crate) error: io::Error,
    /// Exit code of the process.
    code: u8,
}

impl Failure {
    fn of_node(error: io::Error) -> Self {
        Self { error, code: LAUNCH_HINDERED }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::ReadOnlyFilesystem => Self::of_node(error),
            _ => Self { error, code: LAUNCH_FAILED },
        }
    }
}

impl From<nix::Error> for Failure {
    fn from(error: nix::Error) -> Self {
        io::Error::from(error).into()
    }
}

fn context(what: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{what}: {error}"))
}

/// Returns `path` if it stays inside the directory that it is relative to.
fn inside(path: &Path) -> io::Result<&Path> {
    let plain = path.components().all(|part| matches!(part, std::path::Component::Normal(_)));
    if plain { Ok(path) } else { Err(io::Error::other(format!("{} leaves HOME", path.display()))) }
}

fn prepare_home(spec: &LaunchSpec) -> io::Result<()> {
    for directory in &spec.directories {
        let path = spec.home.join(inside(directory)?);
        fs::create_dir_all(&path).map_err(context("making a directory in HOME"))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700))?;
    }
    for file in &spec.files {
        let path = spec.home.join(inside(&file.path)?);
        let temporary = path.with_extension("fleet-new");
        let _ = fs::remove_file(&temporary);
        let write = || -> io::Result<()> {
            let options = &mut fs::OpenOptions::new();
            let options = options.write(true).create_new(true).mode(0o600);
            io::Write::write_all(&mut options.open(&temporary)?, file.content.as_bytes())?;
            fs::rename(&temporary, &path)
        };
        write().map_err(context("writing the agent's configuration"))?;
    }
    Ok(())
}

/// Gives up the protection from the kernel's out-of-memory killer, for this process and its
/// children.
///
/// The scheduling priority is that of an ordinary process already.
fn ordinary() -> io::Result<()> {
    let spared = "/proc/self/oom_score_adj";
    if fs::read_to_string(spared)?.starts_with('-') { fs::write(spared, "0") } else { Ok(()) }
}

/// Returns the number of a group that the node's configuration gives to an agent.
fn device_group(name: &str) -> io::Result<Gid> {
    let why: &str = match Group::from_name(name)? {
        Some(group) if group.gid.as_raw() != 0 => return Ok(group.gid),
        Some(_) => "which is root's: give the device a group of its own",
        None => "which this machine lacks: create the group, or correct the name",
    };
    let key = "device_groups in the node's configuration";
    Err(io::Error::other(format!("{key} names the group {name:?}, {why}")))
}

/// Gives up root for good, also for the programs that this process executes.
fn drop_root(uid: u32, groups: &[Gid]) -> nix::Result<()> {
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(uid));
    setgroups(groups)?;
    setresgid(gid, gid, gid)?;
    setresuid(uid, uid, uid)?;
    prctl::set_no_new_privs()
}

/// Gives up the session, the signal settings and the descriptors that this process inherited.
///
/// The Rust runtime ignores `SIGPIPE`, and a shell that starts the guard in the background ignores
/// `SIGINT`. A program would otherwise ignore these signals, too.
#[allow(unsafe_code, reason = "no library offers close_range or names real-time signals")]
pub(crate) fn detach() -> io::Result<()> {
    setsid()?;
    if io::stdin().is_terminal() {
        ioctl_tiocsctty(io::stdin())?;
    }
    for signal in 1..=libc::SIGRTMAX() {
        // SAFETY: the default action runs no code of this process. The call fails only for signals
        // whose action no program may change.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
    SigSet::empty().thread_set_mask()?;
    let on_exec = libc::CLOSE_RANGE_CLOEXEC.cast_signed();
    // SAFETY: with this flag, all descriptors stay open until the process executes a program.
    match unsafe { libc::close_range(3, libc::c_uint::MAX, on_exec) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn strings(texts: impl IntoIterator<Item = String>) -> io::Result<Vec<CString>> {
    texts.into_iter().map(|text| CString::new(text).map_err(io::Error::other)).collect()
}

/// Logs why the process does not become the agent, and returns its exit code. The log may be on a
/// full disk, so a failed write is ignored.
fn said(why: &io::Error, code: u8) -> ExitCode {
    let _ = writeln!(io::stderr(), "fleet-launch: {why}");
    code.into()
}

/// Limits a resource to `most`, or to the system's limit if that is lower. 0 means no limit of
/// ours.
pub(crate) fn bound(resource: Resource, most: u32) -> nix::Result<()> {
    if most == 0 {
        return Ok(());
    }
    let (_, hard) = getrlimit(resource)?;
    let most = hard.min(most.into());
    setrlimit(resource, most, most)
}

/// Reads a launch specification. Updates the list of readable directories if it is out of date.
fn prepare(mut input: impl Read, readable: &mut Readable) -> io::Result<LaunchSpec> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    let spec: LaunchSpec = serde_json::from_slice(&bytes).map_err(io::Error::other)?;
    let hidden = &spec.confinement.hidden;
    if !readable.is_current(hidden)? {
        readable.look(hidden).map_err(context("looking what it may read"))?;
    }
    Ok(spec)
}

/// Starts the processes that init requests on standard input, until init closes the connection.
///
/// This function also returns in a new process that failed to execute its program, and in the
/// reaper of a command. The result is the exit code of the current process.
///
/// # Errors
/// When this kernel cannot deny system calls, or when init sends something other than a launch
/// request.
pub fn serve() -> io::Result<ExitCode> {
    prctl::set_name(c"fleet-launch")?;
    ordinary().map_err(context("giving up being spared"))?;
    // This process keeps its own capabilities. Programs that it executes later get none.
    sandbox::drop_capabilities().map_err(context("giving up capabilities"))?;
    let denied = seccomp::denied()?;
    let mut readable = Readable::new()?;
    let init = io::stdin();
    while let Some((request, descriptors)) = receive(&init)? {
        let (Request::Launch(key), Ok([input, output, group])) =
            (request, <[OwnedFd; 3]>::try_from(descriptors))
        else {
            return Err(io::Error::other("init asks for something else than a launch"));
        };
        // Read the specification here and not in the new process, so that the list of readable
        // directories is built once for all agents.
        let spec = prepare(fs::File::from(input), &mut readable);
        match spec.and_then(|spec| Ok((clone_into_cgroup(group.as_fd())?, spec))) {
            Ok((Cloned::Child, spec)) if spec.is_beside => {
                return reaper::run(&spec, &denied, readable, output, group);
            }
            Ok((Cloned::Child, spec)) => {
                let streams = dup2_stdout(&output).and(dup2_stderr(&output));
                let became = streams.map_err(Failure::from);
                let became = became.and_then(|()| become_agent(&spec, &denied, &readable));
                let Err(Failure { error, code }) = became;
                return Ok(said(&error, code));
            }
            Ok((Cloned::Parent(pid, pidfd), _)) => {
                send(&init, &Report::Born(key, pid), &[pidfd.as_fd()])?;
            }
            Err(why) => send(&init, &Report::Failed(key, why.to_string()), &[])?,
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Turns this process into the agent. Returns only on failure.
fn become_agent(
    spec: &LaunchSpec,
    denied: &[BpfProgram],
    readable: &Readable,
) -> Result<std::convert::Infallible, Failure> {
    dup2_stdin(fs::File::open("/dev/null")?)?;
    if let Some(lacking) = confine(spec, denied, readable, Namespaces::New)? {
        // This write fails on a full disk, which is not the agent's fault.
        let _ = writeln!(io::stderr(), "degraded: {lacking}");
    }
    short_tmpdir::link(&spec.environment, &spec.home)?;
    let environment = short_tmpdir::shortened(&spec.environment, &spec.home);
    let environment = environment.iter().map(|(key, value)| format!("{key}={value}"));
    let (command, environment) = (strings(spec.command.clone())?, strings(environment)?);
    let program = command.first().ok_or_else(|| io::Error::other("no program to run"))?;
    execve(program.as_c_str(), &command, &environment)
        .map_err(|e| context(&format!("running {}", spec.command[0]))(e.into()).into())
}

/// Moves this process into new namespaces, and records the agent's variables there.
fn separate(spec: &LaunchSpec) -> io::Result<()> {
    sandbox::separate(&spec.confinement, spec.memory_bytes)?;
    sethostname(&spec.hostname)?;
    given_environment::write(&short_tmpdir::shortened(&spec.environment, &spec.home))
}

/// Leaves this process with the rights of the agent in `spec`, and with no others. Returns the
/// protection that this kernel lacks, if any.
///
/// Every agent and every command passes through this function, so a new restriction belongs here.
pub(crate) fn confine(
    spec: &LaunchSpec,
    denied: &[BpfProgram],
    readable: &Readable,
    namespaces: Namespaces<'_>,
) -> Result<Option<String>, Failure> {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME)?;
    let now_ms = u64::try_from(now.num_milliseconds()).unwrap_or(u64::MAX);
    let held = fs::read_to_string(&spec.lease.status).map_err(context("asking for the lease"));
    if !spec.lease.allows(&held.map_err(Failure::of_node)?, now_ms) {
        let why = "the guard does not hold the lease it was to start under";
        return Err(Failure::of_node(io::Error::other(why)));
    }
    if matches!(namespaces, Namespaces::OfAgent(_)) {
        fs::write("/proc/self/oom_score_adj", crate::memory_watch::FIRST_VICTIM)
            .map_err(context("offering the command to the out-of-memory killer"))?;
    }
    for group in &spec.groups {
        // `0` means the writing thread, and this process has only one. Moving a thread is quick,
        // whereas moving a process makes the kernel wait for all processors.
        let entered = fs::write(group.join("tasks"), "0");
        entered.map_err(context("entering a control group")).map_err(Failure::of_node)?;
    }
    // Look these paths up in the node's mounts, because a running agent can put symbolic links into
    // its own `/tmp`. Root looks up no path after entering the mounts of a running agent.
    let rules = sandbox::rules(readable, &spec.home, &spec.confinement);
    let rules = rules.map_err(context("listing the agent's files")).map_err(Failure::of_node)?;
    let device_groups = spec.device_groups.iter().map(String::as_str).map(device_group);
    // A mistake in the node's configuration must not fail the probes of an agent that runs.
    let is_start: bool = matches!(namespaces, Namespaces::New);
    let device_groups = device_groups.filter(|group| is_start || group.is_ok());
    let device_groups =
        device_groups.collect::<io::Result<Vec<Gid>>>().map_err(Failure::of_node)?;
    let entered = match namespaces {
        Namespaces::New => separate(spec),
        Namespaces::OfAgent(agent) => sandbox::join(agent),
    };
    entered.map_err(context("entering the agent's namespaces")).map_err(Failure::of_node)?;
    if matches!(namespaces, Namespaces::New)
        && let Err(error) = user_name::add(&spec.hostname, spec.uid, &spec.home)
    {
        // Most programs work without the name, and the log may be on a full disk.
        let _ = writeln!(io::stderr(), "degraded: the agent's user has no name: {error}");
    }
    umask(Mode::from_bits_truncate(0o077));
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    if spec.file_bytes > 0 {
        setrlimit(Resource::RLIMIT_FSIZE, spec.file_bytes, spec.file_bytes)?;
    }
    drop_root(spec.uid, &device_groups).map_err(|e| context("giving up root")(e.into()))?;
    prepare_home(spec)?;
    std::env::set_current_dir(&spec.home).map_err(context("entering HOME"))?;
    detach().map_err(context("leaving the launcher's session"))?;
    let lacking =
        sandbox::restrict(rules, &spec.confinement).map_err(context("confining the agent"))?;
    // Set these limits last, because this process holds many directories open to confine the agent.
    bound(Resource::RLIMIT_NOFILE, spec.open_files)?;
    bound(Resource::RLIMIT_NPROC, spec.processes)?;
    seccomp::deny(denied).map_err(context("filtering system calls"))?;
    Ok(lacking)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_launch_needs_the_lease_it_was_meant_for() {
        let lease = LeaseCheck { status: PathBuf::new(), epoch: 4 };
        assert!(lease.allows("held 4 1000\n", 999));
        assert!(lease.allows("held 4 1000 degraded no real-time priority\n", 999));
        for status in ["held 4 1000", "held 5 2000", "held 3 2000", "empty", "", "held 4"] {
            assert!(!lease.allows(status, 1_000), "{status}");
        }
    }

    #[test]
    fn a_full_disk_is_the_nodes_fault() {
        let code = |kind: ErrorKind| Failure::from(io::Error::from(kind)).code;
        assert_eq!(code(ErrorKind::StorageFull), LAUNCH_HINDERED);
        assert_eq!(code(ErrorKind::PermissionDenied), LAUNCH_FAILED);
        let kept = context("writing")(ErrorKind::StorageFull.into());
        assert_eq!(Failure::from(kept).code, LAUNCH_HINDERED);
    }

    #[test]
    fn no_agent_gets_the_group_of_root_or_starts_without_its_group() {
        assert!(device_group("root").unwrap_err().to_string().contains("root's"));
        assert!(device_group("no-such-group").unwrap_err().to_string().contains("lacks"));
    }

    #[test]
    fn files_stay_inside_home() {
        assert!(inside(Path::new("a/b")).is_ok());
        for path in ["/etc/passwd", "../x", "a/../../x"] {
            assert!(inside(Path::new(path)).is_err(), "{path}");
        }
    }
}
