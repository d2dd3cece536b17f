//! Control groups, version 2. A process cannot leave its group by forking or by `setsid`, so a
//! group contains everything that an agent has started.
//!
//! [`Group`] uses only `cgroup.procs`, `cgroup.kill`, `cgroup.freeze` and `cgroup.events`. They
//! need no controller, so hosts that mount version 2 beside version 1 work as well.

use std::{
    fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::PermissionsExt,
    },
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use tokio::io::{Interest, unix::AsyncFd};

/// Error for a control group that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The host has no version 2 hierarchy.
    #[error(
        "no cgroup v2 is mounted here: boot with systemd.unified_cgroup_hierarchy=1, or mount one at /sys/fs/cgroup/unified"
    )]
    NoVersion2,
    /// The kernel is older than `cgroup.kill` (Linux 5.14).
    #[error("this kernel has no cgroup.kill: Linux 5.14 or newer is needed")]
    TooOld,
    /// A file of the group cannot be used.
    #[error("control group {}", path.display())]
    Io {
        /// The group.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// A control group. Clones share the record of whether the group was killed.
#[derive(Clone, Debug)]
pub struct Group {
    path: PathBuf,
    /// True if the group may have been killed since its directory was created.
    killed: Arc<AtomicBool>,
}

/// Removes the empty groups directly below `directory`. The kernel refuses to remove all others.
pub(crate) fn remove_empty(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

/// Creates a group that other users can enter but not list, because the groups in it carry the
/// names of agents.
pub(crate) fn make_unlisted(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o711))
}

/// Returns whether the process `pid` is in the group at `directory`, of version 1 or 2.
pub(crate) fn has_process(directory: &Path, pid: u32) -> bool {
    let members = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    members.lines().any(|member| member.parse() == Ok(pid))
}

/// Turns the errors of a missing group into success.
pub(crate) fn unless_missing(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        // The group was removed after its file was opened.
        Err(e) if e.raw_os_error() == Some(libc::ENODEV) => Ok(()),
        done => done,
    }
}

impl Group {
    /// Returns the group at `path` without checking that it exists.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, killed: Arc::new(AtomicBool::new(true)) }
    }

    /// Returns the root of this host's version 2 hierarchy.
    ///
    /// # Errors
    /// When there is none.
    pub fn root() -> Result<Self, GroupError> {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let mount = mounts.lines().find_map(|line| {
            let mut fields = line.split(' ');
            let (_, path, kind) = (fields.next()?, fields.next()?, fields.next()?);
            (kind == "cgroup2").then(|| PathBuf::from(path))
        });
        mount.map(Self::new).ok_or(GroupError::NoVersion2)
    }

    pub(crate) fn error(&self) -> impl Fn(io::Error) -> GroupError {
        let path = self.path.clone();
        move |source| GroupError::Io { path: path.clone(), source }
    }

    /// Returns the group `name` below this group and creates it if it is missing. Other users
    /// cannot list its contents. `name` may have several path components.
    ///
    /// # Errors
    /// When the group cannot be created, or when this kernel cannot kill groups.
    pub fn child(&self, name: &str) -> Result<Self, GroupError> {
        let group = self.at(name);
        make_unlisted(&group.path).map_err(group.error())?;
        if group.path.join("cgroup.kill").exists() { Ok(group) } else { Err(GroupError::TooOld) }
    }

    /// Returns the group `name` below this group without checking that it exists.
    #[must_use]
    pub fn at(&self, name: &str) -> Self {
        Self::new(self.path.join(name))
    }

    /// Recreates the group if it may have been killed, and returns whether it did so.
    ///
    /// Call this before a process is created in the group. Linux 6.18 counts the kills of a group,
    /// compares the count with that of the parent process's group, and kills the new process when
    /// they differ.
    ///
    /// # Errors
    /// When the group is not empty.
    pub fn renew(&self) -> Result<bool, GroupError> {
        if !self.killed.load(Ordering::Relaxed) {
            return Ok(false);
        }
        self.remove()?;
        fs::create_dir(&self.path).map_err(self.error())?;
        self.killed.store(false, Ordering::Relaxed);
        Ok(true)
    }

    /// Returns the directory of the group.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Kills every process in the group and below it. A missing group is no error. The processes
    /// end some time later; see [`Group::emptied`].
    ///
    /// # Errors
    /// When the group is not writable.
    pub fn kill(&self) -> Result<(), GroupError> {
        self.killed.store(true, Ordering::Relaxed);
        unless_missing(fs::write(self.path.join("cgroup.kill"), "1")).map_err(self.error())
    }

    pub(crate) fn open_events(&self) -> Result<OwnedFd, GroupError> {
        let file = fs::File::open(self.path.join("cgroup.events")).map_err(self.error())?;
        Ok(file.into())
    }

    /// Returns whether no process is in the group or below it.
    ///
    /// # Errors
    /// When the group is gone.
    pub fn is_empty(&self) -> Result<bool, GroupError> {
        Ok(!self.reread(&self.open_events()?, "populated 1")?)
    }

    /// Waits until no process is in the group or below it.
    ///
    /// # Errors
    /// When the group is gone.
    pub async fn emptied(&self) -> Result<(), GroupError> {
        let events = self.open_events()?;
        if !self.reread(&events, "populated 1")? {
            return Ok(());
        }
        #[expect(deprecated, reason = "an OwnedFd keeps its file; the replacement is unsafe code")]
        let events = AsyncFd::with_interest(events, Interest::PRIORITY).map_err(self.error())?;
        loop {
            if !self.reread(events.get_ref(), "populated 1")? {
                return Ok(());
            }
            let mut ready = events.ready(Interest::PRIORITY).await.map_err(self.error())?;
            ready.clear_ready();
        }
    }

    /// Reads `cgroup.events` from its start and returns whether the file has this `line`.
    ///
    /// Reading also makes the kernel announce the next change.
    pub(crate) fn reread(&self, events: &OwnedFd, line: &str) -> Result<bool, GroupError> {
        let mut buffer = [0_u8; 256];
        let length = rustix::io::pread(events.as_fd(), &mut buffer, 0)
            .map_err(|e| self.error()(e.into()))?;
        Ok(String::from_utf8_lossy(&buffer[..length]).lines().any(|found| found == line))
    }

    /// Removes the empty groups directly below this group.
    pub fn remove_empty(&self) {
        remove_empty(&self.path);
    }

    /// Removes the group. A missing group is no error.
    ///
    /// # Errors
    /// When the group is not empty.
    pub fn remove(&self) -> Result<(), GroupError> {
        // Make the next call of `renew` create the directory again.
        self.killed.store(true, Ordering::Relaxed);
        unless_missing(fs::remove_dir(&self.path)).map_err(self.error())
    }
}
