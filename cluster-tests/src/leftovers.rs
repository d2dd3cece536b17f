//! Removes the processes, namespaces and control groups of a cluster.
//!
//! All their names begin with the prefix of the cluster, `ftPIDxNUMBER`, where PID is the process
//! of the test.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::{
    mount::{MntFlags, umount2},
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::{keeper, memory, namespaces::plain};

/// Returns the names of all network namespaces of clusters, each with the prefix of its cluster.
fn namespaces() -> Vec<(String, String)> {
    let entries = fs::read_dir("/run/netns").into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let with_prefix = |name: String| {
        // The switch ends with `s`, and a host with `n` and its number.
        let prefix = name[..name.rfind(['s', 'n'])?].to_owned();
        owner(&prefix).map(|_| (prefix, name))
    };
    names.filter_map(with_prefix).collect()
}

/// Returns the pid of the test that made a cluster, or `None` if `prefix` is no cluster's prefix.
fn owner(prefix: &str) -> Option<u32> {
    let (pid, number) = prefix.strip_prefix("ft")?.split_once('x')?;
    number.parse::<u32>().ok().and(pid.parse().ok())
}

fn namespaces_of(prefix: &str) -> impl Iterator<Item = String> {
    namespaces().into_iter().filter(move |(own, _)| own == prefix).map(|(_, name)| name)
}

/// Runs a shell command and ignores its result, because its object may be gone already.
fn attempt(command: &str) {
    let _ = plain("sh").args(["-c", command]).output();
}

/// Kills all processes in the namespaces of a cluster.
pub(crate) fn kill_processes(prefix: &str) {
    let identity = |path: PathBuf| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    let paths = namespaces_of(prefix).map(|name| Path::new("/run/netns").join(name));
    let own: Vec<(u64, u64)> = paths.filter_map(identity).collect();
    for process in fs::read_dir("/proc").unwrap().flatten() {
        if let Ok(pid) = process.file_name().to_string_lossy().parse()
            && identity(process.path().join("ns/net")).is_some_and(|it| own.contains(&it))
        {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

/// Removes the namespaces, the folders in memory and the control groups of a cluster.
pub(crate) fn remove_namespaces(prefix: &str) {
    for name in namespaces_of(prefix) {
        let file: PathBuf = Path::new("/run/netns").join(&name);
        let _ = umount2(&file, MntFlags::MNT_DETACH);
        let _ = fs::remove_file(file);
        let _ = fs::remove_dir_all(memory(&name));
    }
    keeper::remove_groups(&format!("fleet-tests/{prefix}n*"));
}

/// Unmounts the disks of a cluster's hosts.
pub(crate) fn unmount_disks(prefix: &str) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let folders = mounts.lines().filter_map(|mount| mount.split(' ').nth(1));
    let own = format!("/var/tmp/fleet-test-{prefix}-");
    for folder in folders.filter(|folder| folder.starts_with(&own)) {
        let _ = umount2(folder, MntFlags::MNT_DETACH);
    }
}

/// Removes the clusters of tests that were killed, for example by Ctrl-C or at their time limit.
///
/// The daemons of such a cluster would otherwise run on, and slow down every later test.
pub(crate) fn remove_abandoned() {
    let prefixes: BTreeSet<String> = namespaces().into_iter().map(|(prefix, _)| prefix).collect();
    let has_ended = |pid: u32| !Path::new(&format!("/proc/{pid}")).exists();
    for prefix in prefixes.iter().filter(|prefix| owner(prefix).is_some_and(has_ended)) {
        kill_processes(prefix);
        remove_namespaces(prefix);
        unmount_disks(prefix);
        attempt(&format!("rm -rf --one-file-system /var/tmp/fleet-test-{prefix}-*"));
    }
}
