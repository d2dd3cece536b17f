//! Checks the parts of a machine that need no other node.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use fleet_api::status::remedy;
use fleet_control::{auth::pki::VALID, network::ports::in_words};
use fleet_definition::Runtimes;
use fleet_guard::{Delegation, Status};
use fleet_process::{
    Group, SwapAreas, disk_room, disk_use, lacking, missing_controllers, swappiness,
};
use fleet_proto::{
    convert::api::{HOMES, timestamp},
    node_report::{NO_SWAPPINESS, RAISE_SWAPPINESS},
};
use fleet_runtime::{Config, SwapUse, clock, is_in_memory};
use fleet_types::AgentClass;

use super::{Finding, or_ok};
use crate::daemon::{
    check::{check_start, check_surroundings},
    encryption::{ENCRYPT, fault_of, folders},
};

/// Programs that must be in the folder of `fleet-cluster`.
const PROGRAMS: [&str; 5] =
    ["fleet-guard", "fleet-init", "fleet-launch", "fleet-runner", "fleet-knowledge"];
/// Size of the file that proves that a disk can be written, in bytes.
const PROBE_BYTES: u64 = 1 << 20;
/// Free space below which a disk gets a warning, in bytes.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// Longest time to wait for `timedatectl`.
const TIMEDATECTL: Duration = Duration::from_secs(2);

/// The way out for a wrong clock.
pub(super) const SET_CLOCK: &str =
    "install systemd-timesyncd or chrony, and run `timedatectl set-ntp true`";

/// Checks settings, programs, kernel, control groups, guards, disks and the clock. Needs root.
pub async fn examine_machine(config: &Config) -> Vec<Finding> {
    let mut found = vec![settings(config), programs()];
    found.extend(runtimes(config));
    found.extend(super::browser::snap(Path::new("/")));
    found.extend(super::crypttab::unread(Path::new("/")));
    found.extend(kernel());
    found.push(control_groups(config));
    found.extend(swap(config));
    found.extend(guards(&config.guard_dir));
    found.push(disk("the node's data", &config.data_dir));
    found.push(disk("HOMEs", Path::new(HOMES)));
    found.push(clock().await);
    found
}

/// Says for each folder of the node whether it is encrypted.
pub fn examine_encryption(config: &Config) -> [Finding; 2] {
    const CHECK: &str = "dm-crypt";
    folders(&config.data_dir).map(|folder| match fault_of(folder) {
        None => Finding::ok(CHECK, format!("{} is encrypted", folder.display())),
        Some(fault) if config.encrypted_disks => Finding::blocks(CHECK, fault, ENCRYPT),
        Some(fault) => Finding::warning(CHECK, fault, ENCRYPT),
    })
}

fn settings(config: &Config) -> Finding {
    let action = "correct config.toml; `fleet-cluster run --check-config` checks the file again";
    match (check_start(config), check_surroundings(config)) {
        (Err(error), _) => Finding::blocks("settings", format!("{error:#}"), action),
        (_, Err(error)) => Finding::warning("settings", format!("{error:#}"), action),
        _ => Finding::ok("settings", "are valid"),
    }
}

fn programs() -> Finding {
    let own = std::env::current_exe().unwrap_or_default();
    let folder = own.parent().unwrap_or(Path::new("/"));
    let missing: Vec<&str> = PROGRAMS.into_iter().filter(|it| !folder.join(it).is_file()).collect();
    if missing.is_empty() {
        return Finding::ok("programs", format!("are in {}", folder.display()));
    }
    let message = format!("{} lacks {}", folder.display(), missing.join(", "));
    Finding::blocks("programs", message, "install all programs of the release into one folder")
}

fn runtimes(config: &Config) -> Vec<Finding> {
    // The check of the settings reports a definition that is not valid.
    let Ok(runtimes) = Runtimes::load(&config.runtime_dirs, &config.runtime_variables) else {
        return Vec::new();
    };
    let (absent, faults) = runtimes.lacking();
    let action = "install the runtime again with scripts/install, or correct [runtime_variables]";
    let faults = faults.into_iter().map(|why| Finding::warning("runtimes", why, action));
    let present: Vec<String> = runtimes.available().0.keys().map(ToString::to_string).collect();
    let absent: Vec<&str> = absent.into_iter().map(|name| name.as_str()).collect();
    let mut message = format!("installed: {}", present.join(", "));
    if !absent.is_empty() {
        message += &format!("; not installed: {}", absent.join(", "));
    }
    faults.chain([Finding::ok("runtimes", message)]).collect()
}

fn kernel() -> Vec<Finding> {
    let mut faults = Vec::new();
    for lack in lacking() {
        let finding = if lack.contains("seccomp") { Finding::blocks } else { Finding::warning };
        faults.push(finding("kernel", lack.clone(), &remedy(&lack)));
    }
    if !Path::new("/proc/self/ns/pid").exists() {
        let action = "run a kernel with CONFIG_PID_NS";
        faults.push(Finding::blocks("kernel", "has no namespaces for processes", action));
    }
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    or_ok(faults, "kernel", format!("Linux {} confines agents in every way", release.trim()))
}

fn control_groups(config: &Config) -> Finding {
    const CHECK: &str = "cgroups";
    let root = match Group::root() {
        Ok(root) => root,
        Err(error) => return Finding::blocks(CHECK, error.to_string(), ""),
    };
    // The root group has no file `cgroup.kill`, so look at any other group.
    let groups = fs::read_dir(root.path()).into_iter().flatten().flatten();
    let mut groups = groups.map(|entry| entry.path()).filter(|path| path.is_dir()).peekable();
    if groups.peek().is_some() && !groups.any(|group| group.join("cgroup.kill").exists()) {
        let message = "this kernel cannot kill a control group";
        return Finding::blocks(CHECK, message, "run Linux 5.14 or newer");
    }
    let missing = missing_controllers(root.path());
    if !missing.is_empty() {
        let lack = format!("no control group limits {}", missing.join(", "));
        return Finding::warning(CHECK, lack.clone(), &remedy(&lack));
    }
    let delegation = Delegation::read(&config.guard_dir).filter(|it| it.replaces == config.cgroup);
    let group = delegation.map_or_else(|| root.path().join(&config.cgroup), |it| it.group);
    Finding::ok(CHECK, format!("limit memory and processor time, below {}", group.display()))
}

fn swap(config: &Config) -> Option<Finding> {
    let is_wanted: bool = !matches!(config.swap, SwapUse::Off) && SwapAreas::read().bytes > 0;
    let message: String = format!("the node cannot move idle agents to swap: {NO_SWAPPINESS}");
    (is_wanted && swappiness() == 0).then(|| Finding::warning("swap", message, RAISE_SWAPPINESS))
}

/// Reads the status files of the guards. A connection would make a guard drop its daemon.
fn guards(directory: &Path) -> Vec<Finding> {
    let file = directory.join(AgentClass::Strict.as_str()).join("status");
    let status = fs::read_to_string(file).ok().and_then(|text| text.trim().parse::<Status>().ok());
    // The guards of a machine that has not joined may start together with the daemon.
    let Some(Status { degraded, unfit, .. }) = status else { return Vec::new() };
    let dead: Vec<&str> = dead_guards(directory);
    if !dead.is_empty() {
        let message = format!("no guard runs for {} agents", dead.join(", "));
        let action = format!(
            "`systemctl restart fleet-guard@{0}`; `journalctl -u fleet-guard@{0}` says why it ended",
            dead[0]
        );
        return vec![Finding::warning("guards", message, &action)];
    }
    let unfit = unfit.map(|why| format!("the node gets no strict agents: {why}"));
    let faults = degraded.into_iter().chain(unfit);
    let faults = faults.map(|why| Finding::warning("guards", why.clone(), &remedy(&why)));
    or_ok(faults.collect(), "guards", "can end agents in time")
}

/// Returns the classes whose guards have left a status file, and no longer have their socket.
fn dead_guards(directory: &Path) -> Vec<&'static str> {
    let Ok(table) = fs::read_to_string("/proc/net/unix") else { return Vec::new() };
    let paths = table.lines().filter_map(|line| line.find(" /").map(|at| &line[at + 1..]));
    let sockets = paths.filter(|path| path.ends_with("/socket"));
    let open: Vec<PathBuf> = sockets.filter_map(|path| fs::canonicalize(path).ok()).collect();
    let is_dead = |class: &&str| {
        let folder: PathBuf = directory.join(class);
        let socket: Option<PathBuf> = fs::canonicalize(folder.join("socket")).ok();
        folder.join("status").exists() && socket.is_none_or(|it| !open.contains(&it))
    };
    AgentClass::ALL.into_iter().map(AgentClass::as_str).filter(is_dead).collect()
}

fn disk(purpose: &str, path: &Path) -> Finding {
    let named = format!("{} for {purpose}", path.display());
    let existing = path.ancestors().find(|it| it.exists()).unwrap_or(Path::new("/"));
    let probe = existing.join(format!(".fleet-doctor-{}", std::process::id()));
    if let Err(error) = disk_room(&probe, PROBE_BYTES) {
        let message = format!("{named} cannot be written: {}", in_words(&error));
        return Finding::blocks(
            "disks",
            message,
            "free some space, or mount a writable disk there",
        );
    }
    if is_in_memory(existing).unwrap_or(false) {
        let message = format!("{named} is in memory, and is lost with each restart of the machine");
        return Finding::warning("disks", message, "mount a disk there");
    }
    // Some file systems report no size.
    match disk_use(existing).filter(|it| it.all > 0).map(|it| it.free) {
        Some(free) if free < FREE_BYTES_MIN => {
            let message = format!("{named} has only {} MiB free", free >> 20);
            Finding::warning("disks", message, "free some space; a node with a full disk is fenced")
        }
        Some(free) => Finding::ok("disks", format!("{named} has {} GiB free", free >> 30)),
        None => Finding::ok("disks", format!("{named} can be written")),
    }
}

/// Returns whether a time service has set the clock; none if systemd cannot tell.
async fn is_synchronised() -> Option<bool> {
    if !Path::new("/run/systemd/system").exists() {
        return None;
    }
    let mut command = tokio::process::Command::new("timedatectl");
    command.args(["show", "--property=NTPSynchronized", "--value"]);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(TIMEDATECTL, output).await.ok()?.ok()?;
    output.status.success().then(|| output.stdout.trim_ascii() == b"yes")
}

async fn clock() -> Finding {
    let now = prost_types::Timestamp { nanos: 0, ..timestamp(clock::now()) };
    let start_of = |year: i32| prost_types::Timestamp::date(year.into(), 1, 1).map(|it| it.seconds);
    let valid = start_of(VALID.0).unwrap_or(i64::MIN)..start_of(VALID.1).unwrap_or(i64::MAX);
    if !valid.contains(&now.seconds) {
        let message = format!(
            "shows {now}, but the certificates of a cluster are valid from {} until {}",
            VALID.0, VALID.1
        );
        return Finding::blocks("clock", message, SET_CLOCK);
    }
    match is_synchronised().await {
        Some(false) => Finding::warning(
            "clock",
            format!("shows {now}, and no time service sets it"),
            SET_CLOCK,
        ),
        Some(true) => Finding::ok("clock", format!("shows {now}, and is synchronised")),
        None => Finding::ok("clock", format!("shows {now}")),
    }
}
