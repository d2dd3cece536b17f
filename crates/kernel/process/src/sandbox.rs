//! Confines an agent before its program starts: mounts of its own, no capabilities, and no access
//! to files and ports that it does not need. [`crate::seccomp`] restricts its system calls.
//!
//! The layers are independent. If one fails because of a bug in the kernel or in this code, the
//! next still protects the node. The first layer is the agent's own uid.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd, BorrowedFd},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use landlock::{
    ABI, Access, AccessFs, AccessNet, BitFlags, CompatLevel, Compatible, NetPort, PathBeneath,
    PathFd, Ruleset, RulesetAttr, RulesetCreated, RulesetCreatedAttr, RulesetStatus, Scope,
};
use nix::{
    mount::{MsFlags, mount},
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, setns, unshare},
};
use rustix::fs::{AtFlags, CWD, FileType, StatxAttributes, StatxFlags, fstat, statx};
use serde::{Deserialize, Serialize};

use crate::private_run;

/// Landlock version for all agents. Version 5 added ioctls of devices, version 6 signals and
/// abstract sockets. <https://docs.kernel.org/userspace-api/landlock.html>
pub(crate) const LANDLOCK: ABI = ABI::V6;
/// Least size of an agent's `/tmp` and of its `/dev/shm`, in bytes. Both count as the agent's
/// memory, so a higher memory limit is their size.
const SCRATCH_BYTES_MIN: u64 = 64 << 20;
/// Size of these folders for each file that they may hold, in bytes.
const SCRATCH_BYTES_PER_FILE: u64 = 4_096;
/// Most files in each of these folders. The kernel refuses numbers that are far higher.
const SCRATCH_FILES_MAX: u64 = 1 << 24;
/// Namespaces that each agent has for itself. The agents of a class share a PID namespace.
const OWN_NAMESPACES: CloneFlags =
    CloneFlags::CLONE_NEWUTS.union(CloneFlags::CLONE_NEWNS).union(CloneFlags::CLONE_NEWIPC);

/// Two changes of a directory within this time may get the same timestamp.
const TICK: Duration = Duration::from_secs(1);

/// Files and ports that an agent may use beside its HOME.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Confinement {
    /// Further directories that the agent may write to.
    pub writable: Vec<PathBuf>,
    /// Directories that the agent may not read: the HOMEs and secrets of other agents, and the
    /// node's keys.
    pub hidden: Vec<PathBuf>,
    /// Directories below the hidden ones that the agent may read: its own secrets.
    #[serde(default)]
    pub readable: Vec<PathBuf>,
    /// First and last TCP port that the agent may listen on. Ports that the kernel chooses are
    /// allowed as well.
    pub ports: (u16, u16),
    /// True if the node's [`crate::PortFilter`] checks each `bind` in place of Landlock.
    #[serde(default)]
    pub has_port_filter: bool,
    /// True if the agent may reach only its own Unix sockets.
    #[serde(default)]
    pub hides_sockets: bool,
}

impl Confinement {
    /// Returns all rights that Landlock checks. The agent has them in its private directories.
    fn checked_rights(&self) -> BitFlags<AccessFs> {
        let all = AccessFs::from_all(LANDLOCK);
        if self.hides_sockets { all | AccessFs::ResolveUnix } else { all }
    }
}

/// Moves this process into new namespaces with a private `/tmp` and `/dev/shm`, in which processes
/// of other users are invisible.
///
/// File systems that the node mounts later appear there too, but running agents cannot write to
/// them. File systems that the node unmounts disappear there as well.
pub(crate) fn separate(confinement: &Confinement, memory_bytes: u64) -> io::Result<()> {
    unshare(OWN_NAMESPACES)?;
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
    let proc = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), proc, Some("hidepid=invisible"))?;
    let inert = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let bytes: u64 = memory_bytes.max(SCRATCH_BYTES_MIN);
    let files: u64 = (bytes / SCRATCH_BYTES_PER_FILE).min(SCRATCH_FILES_MAX);
    let options: String = format!("mode=1777,size={bytes},nr_inodes={files}");
    for scratch in ["/tmp", "/dev/shm"] {
        if Path::new(scratch).is_dir() {
            mount(Some("tmpfs"), scratch, Some("tmpfs"), inert, Some(options.as_str()))?;
        }
    }
    if confinement.hides_sockets {
        // The hidden directories have the agent's secrets, also those that it gets later.
        private_run::replace(confinement.hidden.iter().chain(&confinement.writable))?;
    }
    Ok(())
}

/// Moves this process into the namespaces that [`separate`] made for the process with the pidfd
/// `agent`. Fails if the agent has ended.
pub(crate) fn join(agent: BorrowedFd<'_>) -> io::Result<()> {
    setns(agent, OWN_NAMESPACES).map_err(|error| match error {
        nix::errno::Errno::ESRCH => io::Error::other("the agent has ended"),
        other => other.into(),
    })
}

/// Removes all capabilities from the programs that this process executes later. The process itself
/// keeps its capabilities until it gives up root.
pub(crate) fn drop_capabilities() -> io::Result<()> {
    use caps::CapSet::{Ambient, Bounding, Inheritable};
    for set in [Ambient, Bounding, Inheritable] {
        caps::clear(None, set).map_err(io::Error::other)?;
    }
    Ok(())
}

/// The files that every agent of a node may read: everything below `/` except some hidden
/// directories.
///
/// The directories are opened once and updated only after a change. Opening them for each agent
/// took a third of the launch time.
pub(crate) struct Readable {
    hidden: Vec<PathBuf>,
    /// Reports changes of this process's mounts, see `proc_pid_mountinfo(5)`.
    mounts: File,
    /// Directories that contain a hidden directory, with the time of their last change. The time is
    /// `None` if the change was so recent that the next change might get the same timestamp.
    parted: Vec<(File, Option<SystemTime>)>,
    /// The readable entries of those directories, and whether each is a directory.
    whole: Vec<(PathFd, bool)>,
    /// Mount points among the readable entries. They are kept as paths because an open file would
    /// prevent unmounting.
    mounted: Vec<PathBuf>,
}

fn changed(directory: &File) -> io::Result<SystemTime> {
    directory.metadata()?.modified()
}

impl Readable {
    /// Starts with an empty list.
    pub(crate) fn new() -> io::Result<Self> {
        let mounts = File::open("/proc/self/mountinfo")?;
        let (hidden, parted, whole, mounted) = <_>::default();
        Ok(Self { hidden, mounts, parted, whole, mounted })
    }

    /// Returns whether the list is up to date and excludes exactly `hidden`.
    pub(crate) fn is_current(&self, hidden: &[PathBuf]) -> io::Result<bool> {
        let mut mounts = [PollFd::new(self.mounts.as_fd(), PollFlags::POLLPRI)];
        poll(&mut mounts, PollTimeout::ZERO)?;
        let are_same = mounts[0].revents().is_some_and(|it| !it.contains(PollFlags::POLLPRI));
        let is_same = |(directory, at): &(File, Option<_>)| {
            at.is_some_and(|at| changed(directory).is_ok_and(|now| now == at))
        };
        Ok(are_same && self.hidden == hidden && self.parted.iter().all(is_same))
    }

    /// Rebuilds the list so that it contains everything except `hidden`.
    pub(crate) fn look(&mut self, hidden: &[PathBuf]) -> io::Result<()> {
        // If this function fails halfway, the list must not count as up to date.
        self.hidden.clear();
        let real = |path: &PathBuf| path.canonicalize().unwrap_or_else(|_| path.clone());
        let real: Vec<PathBuf> = hidden.iter().map(real).collect();
        let mut open = vec![PathBuf::from("/")];
        let (mut parted, mut whole, mut mounted) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(directory) = open.pop() {
            let held = File::open(&directory)?;
            let at = Some(changed(&held)?);
            let at = at.filter(|at| at.elapsed().is_ok_and(|passed| passed > TICK));
            parted.push((held, at));
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let (path, kind) = (entry.path(), entry.file_type()?);
                // Skip links. Their targets are either in the list themselves or hidden.
                if real.contains(&path) || kind.is_symlink() {
                    continue;
                }
                if real.iter().any(|hidden| hidden.starts_with(&path)) {
                    open.push(path);
                } else if is_mounted(&path) {
                    mounted.push(path);
                } else if let Ok(fd) = PathFd::new(&path) {
                    whole.push((fd, kind.is_dir()));
                }
            }
        }
        (self.hidden, self.parted) = (hidden.to_owned(), parted);
        (self.whole, self.mounted) = (whole, mounted);
        Ok(())
    }
}

/// Returns whether `path` is a mount point, even one whose file system no longer responds.
fn is_mounted(path: &Path) -> bool {
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
    let about = statx(CWD, path, flags, StatxFlags::empty());
    about.map_or(true, |about| about.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

fn allowed(is_dir: bool, access: BitFlags<AccessFs>) -> BitFlags<AccessFs> {
    if is_dir { access } else { access & AccessFs::from_file(LANDLOCK) }
}

pub(crate) fn allow(
    mut ruleset: RulesetCreated,
    paths: impl Iterator<Item = (impl AsRef<Path>, BitFlags<AccessFs>)>,
) -> io::Result<RulesetCreated> {
    for (path, access) in paths {
        // Paths that are missing, invisible or on a dead mount need no rule.
        let Ok(fd) = PathFd::new(&path) else { continue };
        let Ok(about) = fstat(&fd) else { continue };
        let is_dir = FileType::from_raw_mode(about.st_mode).is_dir();
        let rule = PathBeneath::new(fd, allowed(is_dir, access));
        ruleset = ruleset.add_rule(rule).map_err(io::Error::other)?;
    }
    Ok(ruleset)
}

/// Creates Landlock rules that allow reading the `readable` files and using `home` and
/// `confinement`, and deny everything else.
///
/// A rule belongs to a file and not to a path, so the rules also hold in other mount namespaces.
pub(crate) fn rules(
    readable: &Readable,
    home: &Path,
    confinement: &Confinement,
) -> io::Result<RulesetCreated> {
    let mut ruleset = Ruleset::default()
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(confinement.checked_rights())
        .and_then(|ruleset| match confinement.has_port_filter {
            true => Ok(ruleset),
            false => ruleset.handle_access(AccessNet::BindTcp),
        })
        .and_then(|ruleset| ruleset.scope(Scope::from_all(LANDLOCK)))
        .and_then(Ruleset::create)
        .map_err(io::Error::other)?;
    for (fd, is_dir) in &readable.whole {
        let rule = PathBeneath::new(fd, allowed(*is_dir, AccessFs::from_read(LANDLOCK)));
        ruleset = ruleset.add_rule(rule).map_err(io::Error::other)?;
    }
    let (read, all) = (AccessFs::from_read(LANDLOCK), AccessFs::from_all(LANDLOCK));
    let read_only = readable.mounted.iter().chain(&confinement.readable);
    let read_only = read_only.map(|path| (path.as_path(), read));
    let writable = confinement.writable.iter().map(PathBuf::as_path);
    let writable = writable.map(|path| (path, all)).chain([(home, confinement.checked_rights())]);
    let mut ruleset = allow(ruleset, read_only.chain(writable))?;
    if confinement.has_port_filter {
        return Ok(ruleset);
    }
    let (first, last) = confinement.ports;
    // Port 0 lets the kernel choose a port, which is never a port of another agent.
    for port in [0].into_iter().chain(first..=last) {
        let rule = NetPort::new(port, AccessNet::BindTcp);
        ruleset = ruleset.add_rule(rule).map_err(io::Error::other)?;
    }
    Ok(ruleset)
}

/// Restricts this process, and the program it becomes, to `ruleset` and to the private directories
/// of the current namespaces. Returns the protection that this kernel lacks, if any.
pub(crate) fn restrict(
    ruleset: RulesetCreated,
    confinement: &Confinement,
) -> io::Result<Option<String>> {
    let all = confinement.checked_rights();
    let device = AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::IoctlDev | AccessFs::ReadDir;
    // A shell's `>` asks to truncate, as when a gateway raises the `oom_score_adj` of a tool.
    let proc = AccessFs::from_read(LANDLOCK) | AccessFs::WriteFile | AccessFs::Truncate;
    // An agent cannot replace these directories, because their parents belong to root.
    let own = [("/dev", device), ("/proc", proc), ("/tmp", all), ("/dev/shm", all)];
    let own = own.into_iter().chain([(crate::user_name::PASSWD, AccessFs::ReadFile.into())]);
    let resolver = (private_run::RESOLVER, AccessFs::ReadFile.into());
    let own = own.chain(confinement.hides_sockets.then_some(resolver));
    let status = allow(ruleset, own)?.restrict_self().map_err(io::Error::other)?;
    Ok(match status.ruleset {
        // The node reports the rules that an older Landlock lacks. They do not concern the agent's
        // owner, who reads the agent's log.
        RulesetStatus::FullyEnforced | RulesetStatus::PartiallyEnforced => None,
        RulesetStatus::NotEnforced => Some("no Landlock".into()),
    })
}

/// Returns the version of this kernel's Landlock, up to [`LANDLOCK`]; 0 if Landlock is off.
pub fn landlock_version() -> usize {
    let offers = |abi: &ABI| {
        let strict = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
        let mut ruleset = strict.handle_access(AccessFs::from_all(*abi));
        if *abi >= ABI::V4 {
            ruleset = ruleset.and_then(|it| it.handle_access(AccessNet::BindTcp));
        }
        if *abi >= ABI::V6 {
            ruleset = ruleset.and_then(|it| it.scope(Scope::from_all(*abi)));
        }
        ruleset.and_then(Ruleset::create).is_ok()
    };
    [ABI::V1, ABI::V2, ABI::V3, ABI::V4, ABI::V5, LANDLOCK].into_iter().take_while(offers).count()
}

/// Returns whether this kernel can confine the commands of a bot's guests.
pub fn confines_guests() -> bool {
    landlock_lacks(landlock_version()).is_none()
}

/// Returns whether this kernel also keeps a limited agent from Unix sockets outside `/run`.
pub fn hides_all_sockets() -> bool {
    let strict = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    strict.handle_access(AccessFs::ResolveUnix).and_then(Ruleset::create).is_ok()
}

/// Describes the rules that a version of Landlock lacks; none if it has all rules.
///
/// Each text begins with "Landlock", by which placement knows the nodes without sandboxes.
fn landlock_lacks(version: usize) -> Option<String> {
    /// Rules with the version that added them.
    const LATER_RULES: [(usize, &str); 4] = [
        (3, "truncating files"),
        (4, "TCP ports"),
        (5, "ioctls of devices"),
        (6, "signals and abstract sockets"),
    ];
    if version == 0 {
        return Some("Landlock is off, so only their uids separate the agents".into());
    }
    let missing = LATER_RULES.iter().filter(|(since, _)| *since > version);
    let missing = missing.map(|(_, rules)| *rules).collect::<Vec<_>>().join(", ");
    (!missing.is_empty()).then(|| {
        format!("Landlock {version} confines the files of agents, but has no rules for {missing}")
    })
}

/// Lists the features that this kernel lacks to confine agents fully.
pub fn lacking() -> Vec<String> {
    let mut lacking = Vec::from_iter(landlock_lacks(landlock_version()));
    if !Path::new("/proc/sys/kernel/seccomp/actions_avail").exists() {
        lacking.push("no seccomp filters".into());
    }
    lacking
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    /// Returns the paths of the readable entries, and whether each is a directory.
    fn open(readable: &Readable) -> Vec<(PathBuf, bool)> {
        let path = |fd: &PathFd| {
            fs::read_link(format!("/proc/self/fd/{}", fd.as_fd().as_raw_fd())).unwrap()
        };
        let mounted = readable.mounted.iter().map(|path| (path.clone(), path.is_dir()));
        let held = readable.whole.iter().map(|(fd, is_dir)| (path(fd), *is_dir));
        held.chain(mounted).collect()
    }

    #[test]
    fn hidden_paths_are_not_below_readable_ones() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("/usr/lib", &link).unwrap();
        let mut readable = Readable::new().unwrap();
        readable.look(&[link, PathBuf::from("/etc")]).unwrap();
        let open = open(&readable);
        assert!(open.contains(&(PathBuf::from("/usr/bin"), true)));
        for (path, _) in &open {
            let hidden = ["/usr/lib", "/etc"].map(Path::new);
            assert!(hidden.iter().all(|hidden| !hidden.starts_with(path)), "{}", path.display());
        }
    }

    #[test]
    fn an_older_landlock_lacks_only_the_later_rules() {
        let of_debian_12 = "Landlock 2 confines the files of agents, but has no rules for \
                            truncating files, TCP ports, ioctls of devices, signals and abstract sockets";
        assert_eq!(landlock_lacks(2).unwrap(), of_debian_12);
        assert!(landlock_lacks(5).unwrap().ends_with("rules for signals and abstract sockets"));
        assert!(landlock_lacks(0).unwrap().contains("only their uids"));
        assert_eq!(landlock_lacks(6), None);
        assert!((0..6).all(|it| landlock_lacks(it).unwrap().starts_with("Landlock")));
    }

    #[test]
    fn later_files_are_readable_too() {
        let dir = tempfile::tempdir().unwrap();
        let mut readable = Readable::new().unwrap();
        for name in ["one", "two", "three"] {
            let later = dir.path().join(name);
            fs::create_dir(&later).unwrap();
            let hidden = [dir.path().join("hidden")];
            assert!(!readable.is_current(&hidden).unwrap());
            readable.look(&hidden).unwrap();
            assert!(open(&readable).contains(&(later, true)), "{name}");
        }
    }
}
