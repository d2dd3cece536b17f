//! The control group that systemd has delegated to the agents.
//!
//! systemd allows a program to create control groups only below a service with `Delegate=yes`, and
//! removes the group of a service that has no process. So `fleet-init hold` stays in that service
//! for as long as the machine runs, and tells the guards and the daemon where the group is.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

/// File in the directory of the guards. Its two lines are the fields of [`Delegation`].
const FILE: &str = "cgroup";
/// Group of the holding process. The kernel enables controllers only for the children of a group
/// that has no process of its own.
const HOLDER: &str = "holder";

/// A delegated control group, which has one child for each class of agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delegation {
    /// Value of the daemon's setting `cgroup` that the delegated group stands for.
    pub replaces: PathBuf,
    /// Directory of the delegated group.
    pub group: PathBuf,
}

/// Returns the directory of this process's group in the version 2 hierarchy.
fn own_group() -> io::Result<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let root = mounts.lines().find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, path, "cgroup2", ..] => Some(Path::new(path)),
        _ => None,
    });
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"));
    match (root, own) {
        (Some(root), Some(own)) if !own.is_empty() => Ok(root.join(own)),
        _ => Err(io::Error::other("this process has no control group of version 2 to hold")),
    }
}

impl Delegation {
    /// Returns the delegation in `guard_dir`; none if there is none, or if its holder has ended.
    pub fn read(guard_dir: &Path) -> Option<Self> {
        let text = fs::read_to_string(guard_dir.join(FILE)).ok()?;
        let (replaces, group) = text.trim_end().split_once('\n')?;
        let events = fs::read_to_string(Path::new(group).join(HOLDER).join("cgroup.events"));
        let is_held = events.ok()?.lines().any(|line| line == "populated 1");
        is_held.then(|| Self { replaces: replaces.into(), group: group.into() })
    }

    /// Moves this process into a child of its group, and announces the group in `guard_dir`.
    ///
    /// # Errors
    /// When this process has no group of its own, or a file cannot be written.
    pub fn announce(guard_dir: &Path, replaces: &str) -> io::Result<()> {
        let group = own_group()?;
        fs::create_dir_all(group.join(HOLDER))?;
        fs::write(group.join(HOLDER).join("cgroup.procs"), "0")?;
        fs::create_dir_all(guard_dir)?;
        let new = guard_dir.join(FILE).with_extension("new");
        fs::write(&new, format!("{replaces}\n{}\n", group.display()))?;
        fs::set_permissions(&new, fs::Permissions::from_mode(0o644))?;
        fs::rename(new, guard_dir.join(FILE))
    }
}
