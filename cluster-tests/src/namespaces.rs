//! Starts programs in the namespaces of a host.
//!
//! The new process makes the system calls itself, because `nsenter`, `unshare` and `mount` would
//! be eight further programs for each of thousands of commands.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
};

/// The folders of a host, each with the place at which the host's programs see the folder.
const FOLDERS: [(&str, &str); 4] = [
    ("data", "/var/lib/fleet-cluster"),
    ("fleets", "/var/lib/fleets"),
    ("etc", "/etc/fleet-cluster"),
    ("secrets", "/run/fleet-secrets"),
];
/// Further paths of the machine that a host can have its own version of, each with its place.
const FILES: [(&str, &str); 4] = [
    ("boot_id", "/proc/sys/kernel/random/boot_id"),
    ("hosts", "/etc/hosts"),
    ("opt", "/opt/fleet-cluster"),
    ("resolv.conf", "/etc/resolv.conf"),
];
const NONE: Option<&str> = None;

/// Returns a command without cargo's folders of libraries, which each program would search first.
pub(crate) fn plain(program: impl AsRef<OsStr>) -> Command {
    let mut command: Command = Command::new(program);
    command.env_remove("LD_LIBRARY_PATH");
    command
}

/// Returns a command that runs in a network namespace.
pub(crate) fn in_network(netns: &str, program: impl AsRef<OsStr>) -> Command {
    let netns: File = File::open(format!("/run/netns/{netns}")).unwrap();
    let mut command: Command = plain(program);
    // SAFETY: the closure makes one system call, and takes no lock.
    unsafe { command.pre_exec(move || Ok(setns(&netns, CloneFlags::CLONE_NEWNET)?)) };
    command
}

/// Returns a command that runs its arguments on the host whose folders are below `own`.
pub(crate) fn on_host(netns: &str, own: &Path) -> Command {
    FOLDERS.iter().for_each(|(_, place)| fs::create_dir_all(place).unwrap());
    let mut mounts: Vec<(PathBuf, &str)> =
        FOLDERS.map(|(name, place)| (own.join(name), place)).into();
    let files = FILES.map(|(name, place)| (own.join(name), place));
    mounts.extend(files.into_iter().filter(|(file, _)| file.exists()));
    let enter = move || -> io::Result<()> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
        for (source, place) in &mounts {
            mount(Some(source), *place, NONE, MsFlags::MS_BIND, NONE)?;
        }
        Ok(())
    };
    let mut command: Command = in_network(netns, "/usr/bin/env");
    let quick_restic: PathBuf = crate::checkout("cluster-tests/tools/quick-restic");
    command.env("PATH", format!("{}:{}", quick_restic.display(), std::env::var("PATH").unwrap()));
    // SAFETY: the closure makes only system calls, and nix keeps such short paths on the stack.
    unsafe { command.pre_exec(enter) };
    command
}
