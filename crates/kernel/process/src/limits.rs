//! Limits the memory and processor time of agents through control groups.
//!
//! Version 2 of control groups is used for each controller that it offers here. Otherwise version 1
//! is used, which some hosts mount beside it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use fleet_types::ResourceLimits;

use crate::{
    MemoryGroup,
    cgroup::{has_process, make_unlisted, remove_empty},
};

/// Period of processor quotas, in microseconds. This is the kernel's default.
const PERIOD_US: u64 = 100_000;

/// Controllers that the limits need.
const CONTROLLERS: [&str; 2] = ["memory", "cpu"];

/// Returns the controllers for limits that no hierarchy of this machine offers. Changes nothing.
pub fn missing_controllers(root: &Path) -> Vec<&'static str> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let is_missing = |name: &&str| find(&mounts, name, offers(root, name)) == Place::None;
    CONTROLLERS.into_iter().filter(is_missing).collect()
}

/// Returns whether a group of version 2 may use a controller.
fn offers(group: &Path, controller: &str) -> bool {
    let available = fs::read_to_string(group.join("cgroup.controllers")).unwrap_or_default();
    available.split_whitespace().any(|name| name == controller)
}

/// The hierarchy that offers a controller.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    /// The version 2 hierarchy.
    Two,
    /// The version 1 hierarchy that is mounted at this path.
    One(PathBuf),
    /// No hierarchy offers the controller.
    None,
}

/// Limits the agents of one node. `places` has an entry for each of [`CONTROLLERS`].
#[derive(Clone, Debug)]
pub struct Limiter {
    root: PathBuf,
    parent: PathBuf,
    places: [Place; 2],
}

fn find(mounts: &str, controller: &str, in_two: bool) -> Place {
    if in_two {
        return Place::Two;
    }
    let mount = mounts.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, path, "cgroup", options, ..] = fields.as_slice() else { return None };
        options.split(',').any(|option| option == controller).then(|| PathBuf::from(path))
    });
    mount.map_or(Place::None, Place::One)
}

pub(crate) fn write(path: &Path, value: impl ToString) -> io::Result<()> {
    fs::write(path, value.to_string())
        .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))
}

/// Writes `value` unless the file contains it already.
///
/// When a quota is set, the kernel walks over all groups of the machine, which takes milliseconds
/// with a thousand groups. Reading a quota is quick.
fn write_other(path: &Path, value: impl ToString) -> io::Result<()> {
    let value = value.to_string();
    if fs::read_to_string(path).is_ok_and(|held| held.trim_end() == value) {
        return Ok(());
    }
    write(path, value)
}

impl Limiter {
    /// Creates a limiter for the groups below `parent`, a path relative to the version 2 hierarchy
    /// at `root`.
    pub fn new(root: &Path, parent: &Path) -> Self {
        Self::below(root, Path::new(""), parent)
    }

    /// Creates a limiter like [`Limiter::new`] that changes nothing above `delegated`, which is an
    /// ancestor of `parent`. The groups above belong to the service manager.
    pub fn below(root: &Path, delegated: &Path, parent: &Path) -> Self {
        let inside = parent.strip_prefix(delegated).unwrap_or(parent);
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let in_two =
            CONTROLLERS.map(|controller| enable(&root.join(delegated), inside, controller));
        let mut places = CONTROLLERS.map(|_| Place::None);
        for (position, controller) in CONTROLLERS.iter().enumerate() {
            places[position] = find(&mounts, controller, in_two[position]);
            if let Place::One(mount) = &places[position] {
                // Ignore a failure here. An agent that needs this group reports the error when it
                // starts.
                let _ = make_unlisted(&mount.join(parent));
            }
        }
        Self { root: root.to_owned(), parent: parent.to_owned(), places }
    }

    /// Names the controllers that this machine lacks, or returns `None` if it has all.
    pub fn lacking(&self) -> Option<String> {
        let missing: Vec<&str> = CONTROLLERS
            .iter()
            .zip(&self.places)
            .filter(|(_, place)| **place == Place::None)
            .map(|(controller, _)| *controller)
            .collect();
        (!missing.is_empty()).then(|| format!("no control group limits {}", missing.join(", ")))
    }

    fn directory(&self, controller: usize, group: &str) -> Option<PathBuf> {
        let hierarchy = match &self.places[controller] {
            Place::Two => &self.root,
            Place::One(mount) => mount,
            Place::None => return None,
        };
        Some(hierarchy.join(&self.parent).join(group))
    }

    /// Returns whether a controller's directory for `group` is in fact a file of the kernel, so
    /// that no group can have this name.
    pub fn is_file(&self, group: &str) -> bool {
        let mut all = (0..CONTROLLERS.len()).filter_map(|at| self.directory(at, group));
        all.any(|path| path.is_file())
    }

    /// Sets the limits of `group`. Returns the directories of the version 1 groups that the agent's
    /// process must enter in addition to its version 2 group.
    ///
    /// # Errors
    /// When a group cannot be created or refuses a limit.
    pub fn set(&self, group: &str, limits: &ResourceLimits) -> io::Result<Vec<PathBuf>> {
        let asked = [limits.memory_bytes, limits.cpu_millis.into()];
        let mut further = Vec::new();
        for (controller, value) in asked.into_iter().enumerate() {
            let Some(directory) = self.directory(controller, group) else { continue };
            let two = self.places[controller] == Place::Two;
            // Every agent needs its groups of version 1, even without a limit, so that it gets a
            // fair share of the processor and its memory can be measured and reclaimed.
            if value == 0 && two {
                continue;
            }
            let is_new = !directory.exists();
            fs::create_dir_all(&directory)?;
            match (CONTROLLERS[controller], two) {
                ("cpu", _) if value == 0 => {
                    // An earlier agent of the same name may have left a quota. Kernels without
                    // quotas lack the file.
                    let quota = directory.join("cpu.cfs_quota_us");
                    if !is_new && quota.exists() {
                        write_other(&quota, -1)?;
                    }
                }
                ("memory", true) => {
                    write(&directory.join("memory.max"), value)?;
                    only_if_there(&directory.join("memory.swap.max"), 0)?;
                }
                ("memory", false) if value == 0 && is_new => {}
                ("memory", false) => MemoryGroup::new(directory.clone(), false).limit(value)?,
                (_, true) => {
                    let quota = value * PERIOD_US / 1_000;
                    write(&directory.join("cpu.max"), format!("{quota} {PERIOD_US}"))?;
                }
                (_, false) => {
                    write_other(&directory.join("cpu.cfs_period_us"), PERIOD_US)?;
                    write_other(&directory.join("cpu.cfs_quota_us"), value * PERIOD_US / 1_000)?;
                }
            }
            if !two {
                further.push(directory);
            }
        }
        Ok(further)
    }

    /// Returns the group to which the kernel charges the memory of `group`; none if no hierarchy
    /// has the controller.
    pub fn memory(&self, group: &str) -> Option<MemoryGroup> {
        Some(MemoryGroup::new(self.directory(0, group)?, self.places[0] == Place::Two))
    }

    /// Returns the directories of the version 1 groups named `group` that contain the process
    /// `pid`.
    pub fn groups_of(&self, group: &str, pid: u32) -> Vec<PathBuf> {
        let in_one = (0..CONTROLLERS.len()).filter(|at| matches!(self.places[*at], Place::One(_)));
        let directories = in_one.filter_map(|controller| self.directory(controller, group));
        directories.filter(|directory| has_process(directory, pid)).collect()
    }

    /// Gives the parent of all agent groups a share of the processor in proportion to the number of
    /// running `agents`.
    ///
    /// # Errors
    /// When the kernel refuses the weight.
    pub fn weigh(&self, agents: usize) -> io::Result<()> {
        let Some(directory) = self.directory(1, "") else { return Ok(()) };
        let agents = u64::try_from(agents).unwrap_or(u64::MAX);
        // The bounds are the kernel's. Without an agent the weight has no effect.
        let (file, weight) = match self.places[1] {
            Place::Two => ("cpu.weight", agents.clamp(1, 10_000)),
            _ => ("cpu.shares", agents.saturating_mul(16).clamp(2, 262_144)),
        };
        only_if_there(&directory.join(file), weight)
    }

    /// Gives `group` a fifth of its usual share of a busy processor, or the usual share again. With
    /// less, a gateway would run into its own timeouts.
    pub fn give_way(&self, group: &str, gives_way: bool) {
        let Some(directory) = self.directory(1, group) else { return };
        let (file, usual) =
            if self.places[1] == Place::Two { ("cpu.weight", 100) } else { ("cpu.shares", 1_024) };
        // The group is missing before the agent's launch, and after its end.
        let _ = write_other(&directory.join(file), if gives_way { usual / 5 } else { usual });
    }

    /// Returns how many processes of `group` the kernel has killed because of the memory limit.
    pub fn memory_kills(&self, group: &str) -> u64 {
        let Some(directory) = self.directory(0, group) else { return 0 };
        let two = self.places[0] == Place::Two;
        let events = directory.join(if two { "memory.events" } else { "memory.oom_control" });
        let events = fs::read_to_string(events).unwrap_or_default();
        let count = events.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
    }

    /// Removes all empty version 1 groups of agents.
    pub fn remove_empty(&self) {
        for controller in 0..CONTROLLERS.len() {
            if let (Place::One(_), Some(directory)) =
                (&self.places[controller], self.directory(controller, ""))
            {
                remove_empty(&directory);
            }
        }
    }

    /// Removes the version 1 groups of `group`. No process may run in them.
    pub fn remove(&self, group: &str) {
        for controller in 0..CONTROLLERS.len() {
            if let (Place::One(_), Some(directory)) =
                (&self.places[controller], self.directory(controller, group))
            {
                // The group may be missing, or still contain dead processes that nobody has waited
                // for. Neither does harm.
                let _ = fs::remove_dir(directory);
            }
        }
    }
}

pub(crate) fn only_if_there(path: &Path, value: impl ToString) -> io::Result<()> {
    if path.exists() { write(path, value) } else { Ok(()) }
}

/// Enables a controller for the children of `parent`, level by level from the root. Returns false
/// if this hierarchy does not offer the controller.
fn enable(root: &Path, parent: &Path, controller: &str) -> bool {
    if !offers(root, controller) {
        return false;
    }
    let below: Vec<&Path> = parent.ancestors().collect();
    below.into_iter().rev().all(|path| {
        let control = root.join(path).join("cgroup.subtree_control");
        fs::write(control, format!("+{controller}")).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_are_found_where_they_are_mounted() {
        let mounts = "cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,nosuid,cpu,cpuacct 0 0\n\
                      cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        let one = Place::One("/sys/fs/cgroup/cpu,cpuacct".into());
        assert_eq!(find(mounts, "cpu", false), one);
        assert_eq!(find(mounts, "cpu", true), Place::Two);
        assert_eq!(find(mounts, "memory", false), Place::None);
    }

    #[test]
    fn groups_above_a_delegated_one_are_left_alone() {
        let root = tempfile::tempdir().unwrap();
        let delegated = Path::new("system.slice/agents.service");
        let top = root.path().join(delegated);
        fs::create_dir_all(top.join("strict")).unwrap();
        fs::write(top.join("cgroup.controllers"), "cpu memory\n").unwrap();
        let limiter = Limiter::below(root.path(), delegated, &delegated.join("strict"));
        assert_eq!(limiter.places, [Place::Two, Place::Two]);
        let is_changed = |group: &Path| group.join("cgroup.subtree_control").exists();
        assert!(is_changed(&top) && is_changed(&top.join("strict")));
        assert!(!is_changed(root.path()) && !is_changed(&root.path().join("system.slice")));
    }

    #[test]
    fn version_two_limits_what_it_has_controllers_for() {
        let root = tempfile::tempdir().unwrap();
        let group = root.path().join("fleet/strict/f.a");
        fs::create_dir_all(&group).unwrap();
        fs::write(root.path().join("cgroup.controllers"), "cpuset cpu io memory\n").unwrap();
        fs::write(group.join("memory.swap.max"), "max\n").unwrap();
        let limiter = Limiter::new(root.path(), Path::new("fleet/strict"));
        assert_eq!(limiter.lacking(), None);
        let limits = ResourceLimits { memory_bytes: 1 << 20, cpu_millis: 1_500, ..<_>::default() };
        assert!(limiter.set("f.a", &limits).unwrap().is_empty(), "there are no other groups");
        for (file, holds) in
            [("memory.max", "1048576"), ("memory.swap.max", "0"), ("cpu.max", "150000 100000")]
        {
            assert_eq!(fs::read_to_string(group.join(file)).unwrap(), holds, "{file}");
        }
        assert!(!group.join("memory.oom.group").exists(), "a tool would take its agent along");
        let weight = root.path().join("fleet/strict/cpu.weight");
        limiter.weigh(7).unwrap();
        assert!(!weight.exists(), "a kernel without the file");
        for (agents, weighs) in [(300, "300"), (1, "1"), (0, "1"), (20_000, "10000")] {
            fs::write(&weight, "100\n").unwrap();
            limiter.weigh(agents).unwrap();
            assert_eq!(fs::read_to_string(&weight).unwrap(), weighs);
        }
        fs::write(group.join("memory.events"), "high 0\noom 3\noom_kill 2\n").unwrap();
        assert_eq!(limiter.memory_kills("f.a"), 2);
    }
}
