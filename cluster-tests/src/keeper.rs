//! Runs `fleet-guard` and restarts it when it ends, as a service manager would.

use std::{
    fs,
    os::unix::{net::UnixStream, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use crate::{sh, until};

/// Classes of agents. Each class has its own guard.
const CLASSES: [&str; 3] = ["strict", "sticky", "pinned"];

/// Script that restarts its arguments. It kills its process group when its input ends, so that a
/// killed test or benchmark leaves no guard behind.
const KEEP: &str = r#"exec 3<&0 </dev/null
(read -r _ <&3; kill -9 0) &
while :; do "$@" 3<&-; sleep 0.1; done"#;

/// A guard that is restarted whenever it ends, until this value is dropped.
pub struct Keeper {
    keeper: Child,
    socket: PathBuf,
}

impl Keeper {
    /// Starts the guards next to `binary` and keeps them running. `within` returns a command that
    /// runs other commands on the right host. The guard of strict agents is first.
    pub fn start_all(
        within: impl Fn() -> Command,
        binary: &Path,
        directory: &Path,
        group: &Path,
    ) -> Vec<Self> {
        let start = |class: &&str| {
            let (socket, group) = (directory.join(class).join("socket"), group.join(class));
            Self::start(within(), binary, &socket, &group, class)
        };
        let all: Vec<Self> = CLASSES.iter().map(start).collect();
        for keeper in &all {
            until(5, "a guard that answers", || UnixStream::connect(&keeper.socket).ok());
        }
        all
    }

    fn start(mut within: Command, binary: &Path, socket: &Path, group: &Path, class: &str) -> Self {
        // Remove the socket of a killed guard, because nobody answers there.
        let _ = fs::remove_file(socket);
        let keeper = within
            .args(["sh", "-c", KEEP, "-"])
            .arg(binary.with_file_name("fleet-guard"))
            .arg(socket)
            .arg(group)
            .arg(class)
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        Self { keeper, socket: socket.to_owned() }
    }

    /// Sends a signal to the process that restarts the guard. While that process is stopped, it
    /// does not start a guard.
    pub fn signal_keeper(&self, signal: &str) {
        sh(&format!("kill -{signal} {}", self.keeper.id()));
    }

    /// Returns the pid of the guard, not of the process that restarts it.
    pub fn pid(&self) -> u32 {
        let guard = format!("^[^ ]*/fleet-guard {} ", self.socket.display());
        let found = || Command::new("pgrep").args(["-f", &guard]).output().unwrap().stdout;
        until(30, "a guard", || String::from_utf8_lossy(&found()).trim().parse().ok())
    }

    /// Sends a signal to the guard. If the guard has just ended, the next guard gets the signal.
    pub fn signal(&self, signal: &str) {
        let send =
            || Command::new("kill").arg(format!("-{signal}")).arg(self.pid().to_string()).status();
        until(30, "a guard to signal", || send().unwrap().success().then_some(()));
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        // Kill the whole process group: the keeper, the guard and init. The end of init kills all
        // agents.
        let group = format!("-{}", self.keeper.id());
        let _ = Command::new("kill").args(["-9", "--", &group]).stderr(Stdio::null()).status();
        let _ = self.keeper.wait();
    }
}

/// Returns the mount point of cgroup v2.
pub fn cgroup_root() -> PathBuf {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    let root = mounts.lines().find(|line| line.split(' ').nth(2) == Some("cgroup2")).unwrap();
    root.split(' ').nth(1).unwrap().into()
}

/// Removes control groups from all hierarchies once their killed processes have ended.
///
/// Remaining control groups would slow down later tests.
pub(crate) fn remove_groups(pattern: &str) {
    let below = format!("/sys/fs/cgroup/{pattern} /sys/fs/cgroup/*/{pattern}");
    let remove = format!(
        "for n in 1 2 3 4 5 6 7 8 9 10; do all=$(ls -d {below} 2>/dev/null); \
         [ -n \"$all\" ] || break; \
         find $all -depth -type d -exec rmdir {{}} + 2>/dev/null || sleep 0.1; done"
    );
    let _ = Command::new("sh").args(["-c", &remove]).status();
}
