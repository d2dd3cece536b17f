//! Runs the real binaries on several simulated hosts, with real faults.
//!
//! Each host has network and mount namespaces of its own. Every [`Cluster`] has its own bridge and
//! hosts, so tests can run in parallel. Dropping a cluster kills all processes in its namespaces
//! and removes the namespaces.
#![allow(
    clippy::print_stderr,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a test harness may"
)]

pub mod api;
pub mod browser;
pub mod cable;
mod disks;
mod elections;
mod environment;
mod keeper;
mod leftovers;
mod logs;
mod machine_faults;
mod namespaces;
pub mod nanobots;
mod network_faults;
mod observer;
mod operator;
pub mod oracle;
mod programs;
pub mod report;
mod shell;
pub mod trace;
pub mod transcript;

use std::{
    fs,
    io::Write,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

pub use disks::{Frozen, keep_files_in_memory};
pub use keeper::{Keeper, cgroup_root};
pub use network_faults::OUTSIDE_NAME;
use nix::{
    sched::{CloneFlags, setns},
    sys::signal::{Signal, kill},
    unistd::{Pid, geteuid},
};
pub use observer::Observer;
pub use operator::Operator;
pub use programs::{binary, checkout, harness_program, read_checkout, release, use_binary};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime;

static CLUSTERS: AtomicU32 = AtomicU32::new(0);

/// Timer for tests of changes: each changed agent is tried for 3 s instead of 10 s.
pub const SHORT_TRIAL: &str = "change_trial_ms = 3000";

/// Profile for tests that wait for no fence and for no election.
///
/// Leases last 30 s and elections begin after 3 s, so that a busy machine causes neither. Only
/// test builds have these times, and the cluster reports the profile `default`.
pub const CALM: &str = "calm";

/// Option of `ip link set` that keeps link-local IPv6 addresses off the switch.
///
/// Such addresses appear up to 2 s after their links, and Chromium then aborts all its requests.
const NO_LINK_LOCAL: &str = "addrgenmode none";

/// Result of a command.
#[derive(Debug)]
pub struct Said {
    /// Exit code.
    pub code: i32,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

fn said(output: &Output) -> Said {
    Said {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

fn sh(command: &str) {
    let output = namespaces::plain("sh").args(["-c", command]).output().unwrap();
    assert!(output.status.success(), "{command}: {:?}", said(&output));
}

/// Runs commands of `ip`, one on each line, in a network namespace.
fn ip(netns: &str, lines: &str) {
    let mut command: Command = namespaces::in_network(netns, "ip");
    command.args(["-batch", "-"]);
    let said: Said = run(command, &format!("{lines}\n"));
    assert_eq!(said.code, 0, "{lines}: {said:?}");
}

/// Time that each wait gets in addition, because other tests can starve a process for many seconds.
const BUSY_MACHINE_SECONDS: u64 = 30;

/// Calls `look` until it returns a value. Fails with `what` in the message.
///
/// `seconds` is enough time on an idle machine. The wait lasts longer, so it asserts no duration.
pub fn until<T>(seconds: u64, what: &str, look: impl FnMut() -> Option<T>) -> T {
    until_deadline(seconds + BUSY_MACHINE_SECONDS, what, look)
}

/// As [`until`], but fails after exactly `seconds`, for an event that must come before a timer of
/// the product.
pub fn until_deadline<T>(seconds: u64, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + Duration::from_secs(seconds);
    // Other processes cannot notify the test, so it has to poll, quickly at first.
    let mut pause = Duration::from_millis(2);
    loop {
        let began = Instant::now();
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < end, "{what} did not happen within {seconds} s");
        // Some looks run the command line. Pause for longer than the look took, so that polling
        // leaves the processor to the daemons.
        std::thread::sleep(pause.max((began.elapsed() * 8).min(Duration::from_millis(300))));
        pause = (pause * 2).min(Duration::from_millis(100));
    }
}

/// A simulated host with its namespaces, directories, guards and daemon.
pub struct Host {
    /// Number of the host, starting with 1.
    pub number: u32,
    netns: String,
    dir: PathBuf,
    /// The host's `fleet-cluster`, with the other programs beside it.
    binary: PathBuf,
    daemon: Option<Child>,
    /// Guards of the host. The guard of strict agents is first.
    guards: Vec<Keeper>,
}

/// Several hosts on one bridge.
pub struct Cluster {
    /// Hosts in ascending order of their numbers, starting with 1.
    pub hosts: Vec<Host>,
    prefix: String,
    dir: TempDir,
    /// Deliberate mistake in every process of this cluster, see `fleet_mutants`.
    mutant: Option<&'static str>,
    /// Loss and delay of the network cables. `None` uses the kernel's virtual cables, which are
    /// perfect.
    cables: Option<cable::Quality>,
    /// Time that `cables` add to a packet from one host to another, in microseconds.
    one_way_us: Arc<AtomicU64>,
    /// Lines of every host's configuration that set timers.
    timers: String,
    /// True if the cluster has the profile [`CALM`].
    is_calm: AtomicBool,
    observer: Observer,
}

impl Cluster {
    /// Creates hosts without daemons.
    pub fn hosts(count: u32) -> Self {
        Self::wired(count, None)
    }

    /// Creates hosts without daemons. Their cables lose and delay frames as `cables` says.
    pub fn wired(count: u32, cables: Option<cable::Quality>) -> Self {
        assert!(geteuid().is_root(), "cluster tests make namespaces and users: run them as root");
        leftovers::remove_abandoned();
        let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("ft{}x{number}", std::process::id());
        // Do not use /tmp, because every agent has a /tmp of its own.
        let name = format!("fleet-test-{prefix}-");
        let dir = tempfile::Builder::new().prefix(&name).tempdir_in("/var/tmp").unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let switch = format!("{prefix}s");
        sh(&format!("ip netns add {switch}"));
        ip(&switch, &format!("link add br0 type bridge\nlink set br0 {NO_LINK_LOCAL}"));
        ip(&switch, "link set lo up\nlink set br0 up\naddr add 10.87.0.254/24 dev br0");
        disks::isolate(dir.path());
        let timers = String::new();
        let observer = Observer::new(&switch, dir.path().join("context.json"));
        let is_calm = AtomicBool::new(false);
        let mut cluster = Self {
            hosts: Vec::new(),
            prefix,
            dir,
            mutant: None,
            cables,
            one_way_us: Arc::default(),
            timers,
            is_calm,
            observer,
        };
        for number in 1..=count {
            cluster.add_host(number);
        }
        cluster
    }

    /// Plants a mistake in every process, see `fleet_mutants`. Call this before anything starts.
    pub fn plant(mut self, mutant: Option<&'static str>) -> Self {
        self.mutant = mutant;
        self
    }

    /// Sets timers on all hosts, like `change_trial_ms = 1000`. Call this before
    /// [`Cluster::configure`], and before anything starts.
    pub fn timers(mut self, timers: &str) -> Self {
        self.timers = format!("timers = {{ {timers} }}\n");
        self.hosts.iter().for_each(|host| self.configure(host.number, ""));
        self
    }

    /// Creates a cluster of `count` active nodes.
    pub fn formed(count: u32, profile: &str) -> Self {
        Self::hosts(count).form(count, profile)
    }

    /// Forms a cluster of hosts that have not been started yet.
    pub fn form(mut self, count: u32, profile: &str) -> Self {
        let cluster = &mut self;
        let init = cluster.init(profile);
        assert_eq!(init.code, 0, "{init:?}");
        cluster.start(1);
        cluster.wait_active(1);
        for number in 2..=count {
            let token = cluster.token(&[]);
            let join = cluster.join(number, &token);
            assert_eq!(join.code, 0, "{join:?}");
            cluster.start(number);
        }
        cluster.wait_active(count);
        if count == 1 {
            // A lone node has a problem until its operator decides about backups.
            cluster.ok(&["backup", "off"]);
        }
        self
    }

    /// Creates the cluster on the first host, without starting the daemon.
    pub fn init(&self, profile: &str) -> Said {
        self.is_calm.store(profile == CALM, Ordering::Relaxed);
        let profile = if profile == CALM { "default" } else { profile };
        let context = self.context();
        let context = context.to_str().unwrap();
        self.on(
            1,
            &[
                "--context",
                context,
                "init",
                "--advertise",
                "10.87.0.1",
                "--name",
                "n1",
                "--profile",
                profile,
                "--no-start",
            ],
            "",
        )
    }

    fn add_host(&mut self, number: u32) {
        let (netns, switch) = (format!("{}n{number}", self.prefix), format!("{}s", self.prefix));
        sh(&format!("ip netns add {netns}"));
        let port = format!("p{number}");
        let mut at_switch = String::new();
        match self.cables {
            Some(quality) => {
                cable::lay([(&netns, "eth0"), (&switch, &port)], quality, &self.one_way_us)
            }
            None => at_switch += &format!("link add {port} type veth peer name eth0 netns {netns}"),
        }
        at_switch += &format!("\nlink set {port} {NO_LINK_LOCAL}");
        ip(&switch, &format!("{at_switch}\nlink set {port} master br0 up"));
        let address = format!("addr add 10.87.0.{number}/24 dev eth0");
        ip(&netns, &format!("link set lo up\n{address}\nlink set eth0 up"));
        let dir = self.dir.path().join(format!("h{number}"));
        for folder in ["data", "fleets", "etc"] {
            fs::create_dir_all(dir.join(folder)).unwrap();
        }
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
        let memory = memory(&netns);
        fs::create_dir(&memory).unwrap();
        symlink(memory, dir.join("secrets")).unwrap();
        let binary = binary();
        self.hosts.push(Host { number, netns, dir, binary, daemon: None, guards: Vec::new() });
        self.configure(number, "");
    }

    /// Adds hosts until there are `count`.
    pub fn add_hosts(&mut self, count: u32) {
        let present = u32::try_from(self.hosts.len()).unwrap();
        for number in present + 1..=count {
            self.add_host(number);
        }
    }

    fn host(&mut self, number: u32) -> &mut Host {
        &mut self.hosts[number as usize - 1]
    }

    /// Returns a directory of a host: `data`, `fleets`, `etc` or `secrets`.
    pub fn folder(&self, number: u32, name: &str) -> PathBuf {
        self.hosts[number as usize - 1].dir.join(name)
    }

    /// Gives every host a second address, `network.NUMBER`, and the operator `network.254`.
    pub fn add_network(&self, network: &str) {
        sh(&format!("ip -n {}s addr add {network}.254/24 dev br0", self.prefix));
        for Host { number, netns, .. } in &self.hosts {
            sh(&format!("ip -n {netns} addr add {network}.{number}/24 dev eth0"));
        }
    }

    /// Copies the directory `from`, with its owners, into a directory of a host that has not
    /// started yet.
    pub fn restore(&self, number: u32, name: &str, from: &Path) {
        sh(&format!("cp -a {}/. {}", from.display(), self.folder(number, name).display()));
    }

    /// Returns a directory to which every host and agent can write.
    pub fn shared(&self) -> PathBuf {
        let path = self.dir.path().join("shared");
        fs::create_dir_all(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).unwrap();
        path
    }

    /// Writes a host's configuration file: the settings of the test harness, followed by `toml`.
    pub fn configure(&self, number: u32, toml: &str) {
        let (cgroup, guards) = (self.cgroup(number), self.guard_dir(number));
        let shared = self.shared();
        let timers = &self.timers;
        let text = format!(
            "cgroup = {cgroup:?}\nguard_dir = {guards:?}\nwritable_paths = [{shared:?}]\n{timers}{toml}"
        );
        fs::write(self.folder(number, "etc").join("config.toml"), self.with_runner(&text)).unwrap();
    }

    fn cgroup(&self, number: u32) -> String {
        format!("fleet-tests/{}n{number}", self.prefix)
    }

    /// Returns when the lease of a host's strict agents ends, in milliseconds of `CLOCK_BOOTTIME`.
    pub fn lease_deadline(&self, number: u32) -> Option<u64> {
        self.deadline_of("strict", number)
    }

    /// Returns when the lease of a host's agents of `class` ends, in milliseconds of
    /// `CLOCK_BOOTTIME`.
    pub fn deadline_of(&self, class: &str, number: u32) -> Option<u64> {
        let status = self.guard_dir(number).join(class).join("status");
        let status = fs::read_to_string(status).unwrap();
        status.strip_prefix("held ")?.split_whitespace().nth(1)?.parse().ok()
    }

    /// Returns the control group of a strict agent, whose name has the form `FLEET.AGENT`.
    pub fn agent_group(&self, number: u32, agent: &str) -> PathBuf {
        cgroup_root().join(self.cgroup(number)).join("strict").join(agent)
    }

    /// Returns whether any agent has a process on a host.
    pub fn populated(&self, number: u32) -> bool {
        let events = cgroup_root().join(self.cgroup(number)).join("cgroup.events");
        fs::read_to_string(events).unwrap().contains("populated 1")
    }

    /// Returns the directory of the sockets on which a host's guards listen.
    pub fn guard_dir(&self, number: u32) -> PathBuf {
        self.dir.path().join(format!("h{number}/guard"))
    }

    /// Starts a host's guards, unless they run already.
    fn start_guards(&mut self, number: u32) {
        if !self.host(number).guards.is_empty() {
            return;
        }
        let (directory, group) = (self.guard_dir(number), cgroup_root().join(self.cgroup(number)));
        let within = || self.within(number);
        let binary = &self.hosts[number as usize - 1].binary;
        self.host(number).guards = Keeper::start_all(within, binary, &directory, &group);
    }

    /// Replaces a host's guards by guards without two privileges: real-time priority, and
    /// protection from the kernel's out-of-memory killer.
    pub fn guards_without_priority(&mut self, number: u32) {
        self.host(number).guards.clear();
        let (directory, group) = (self.guard_dir(number), cgroup_root().join(self.cgroup(number)));
        let within = || {
            let mut within = self.within(number);
            within.args(["setpriv", "--bounding-set", "-sys_nice,-sys_resource"]);
            within
        };
        let binary = &self.hosts[number as usize - 1].binary;
        self.host(number).guards = Keeper::start_all(within, binary, &directory, &group);
    }

    /// Sends a signal to a host's daemon. The signal must not end the daemon.
    pub fn signal(&mut self, number: u32, signal: &str) {
        let pid = self.host(number).daemon.as_ref().unwrap().id();
        sh(&format!("kill -{signal} {pid}"));
    }

    /// Sends a signal to a host's guards. A guard that ends is started again.
    pub fn signal_guards(&mut self, number: u32, signal: &str) {
        self.host(number).guards.iter().for_each(|guard| guard.signal(signal));
    }

    /// Returns the pids of a host's guards. The guard of strict agents is first.
    pub fn guard_pids(&mut self, number: u32) -> Vec<u32> {
        self.host(number).guards.iter().map(Keeper::pid).collect()
    }

    /// Sends a signal to the processes that restart a host's guards.
    pub fn signal_keepers(&mut self, number: u32, signal: &str) {
        self.host(number).guards.iter().for_each(|guard| guard.signal_keeper(signal));
    }

    /// Returns the path of the operator's credentials.
    pub fn context(&self) -> PathBuf {
        self.dir.path().join("context.json")
    }

    /// Makes the operator's commands connect to these hosts.
    pub fn point_at(&self, numbers: &[u32]) {
        let mut context: Value =
            serde_json::from_slice(&fs::read(self.context()).unwrap()).unwrap();
        context["endpoints"] =
            numbers.iter().map(|n| Value::from(format!("10.87.0.{n}:7400"))).collect();
        context["members"] = Value::Array(Vec::new());
        fs::write(self.context(), context.to_string()).unwrap();
    }

    /// Returns a command that runs another command on a host.
    fn within(&self, number: u32) -> Command {
        let host = &self.hosts[number as usize - 1];
        let mut command = namespaces::on_host(&host.netns, &host.dir);
        command
            .envs(self.is_calm.load(Ordering::Relaxed).then_some(("FLEET_CALM", "1")))
            .envs(self.mutant.map(|mutant| ("FLEET_MUTANT", mutant)));
        command
    }

    /// Returns the command `fleet-cluster ARGS` on a host.
    fn command(&self, number: u32, args: &[&str]) -> Command {
        let mut command = self.within(number);
        command.arg(&self.hosts[number as usize - 1].binary).args(args);
        command
    }

    /// Runs `fleet-cluster ARGS` on a host, with `input` on its standard input.
    pub fn on(&self, number: u32, args: &[&str], input: &str) -> Said {
        run(self.command(number, args), input)
    }

    /// Runs `fleet-cluster ARGS` as the operator.
    pub fn cli(&self, args: &[&str]) -> Said {
        self.cli_with(args, "")
    }

    /// Runs `fleet-cluster ARGS` as the operator, with `input` on its standard input.
    pub fn cli_with(&self, args: &[&str], input: &str) -> Said {
        self.operator().run(args, input)
    }

    /// Runs `fleet-cluster ARGS` as the operator. Returns the standard output, and fails if the
    /// command fails.
    pub fn ok(&self, args: &[&str]) -> String {
        let said = self.cli(args);
        assert_eq!(said.code, 0, "{args:?}: {said:?}");
        said.out
    }

    /// Returns the JSON output of a command, and fails if the command fails.
    pub fn json(&self, args: &[&str]) -> Value {
        let args: Vec<&str> = args.iter().copied().chain(["-o", "json"]).collect();
        serde_json::from_str(&self.ok(&args)).unwrap()
    }

    /// Creates a join token.
    pub fn token(&self, args: &[&str]) -> String {
        let args: Vec<&str> = ["token", "create", "-q"].iter().chain(args).copied().collect();
        self.ok(&args).trim().to_owned()
    }

    /// Joins a host to the cluster through the first host.
    pub fn join(&self, number: u32, token: &str) -> Said {
        self.join_at(number, token, "10.87.0.1:7400")
    }

    /// Joins a host to the cluster through the node at `address`.
    pub fn join_at(&self, number: u32, token: &str, address: &str) -> Said {
        let (advertise, name) = (format!("10.87.0.{number}"), format!("n{number}"));
        let args = [
            "join",
            address,
            "--advertise",
            &advertise,
            "--name",
            &name,
            "--token-file",
            "-",
            "--no-start",
        ];
        self.on(number, &args, token)
    }

    /// Starts a host's daemon, and its guards if they do not run.
    pub fn start(&mut self, number: u32) {
        self.start_with(number, |_| {});
    }

    /// As [`Cluster::start`], of a command that `change` has changed.
    pub fn start_with(&mut self, number: u32, change: impl FnOnce(&mut Command)) {
        self.start_guards(number);
        let log = self.log_path(number);
        let log = fs::File::options().create(true).append(true).open(log).unwrap();
        let mut command = self.command(number, &["run"]);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.preload_faults(number, &mut command);
        change(&mut command);
        self.host(number).daemon = Some(command.spawn().unwrap());
    }

    /// Returns whether a host's daemon was started, and nobody has seen its end.
    pub fn has_daemon(&mut self, number: u32) -> bool {
        self.host(number).daemon.is_some()
    }

    /// Returns the pid of a host's daemon.
    pub fn daemon_pid(&mut self, number: u32) -> u32 {
        self.host(number).daemon.as_ref().unwrap().id()
    }

    /// Ends a host's daemon with a signal and returns its exit code.
    pub fn end(&mut self, number: u32, signal: &str) -> Option<i32> {
        let mut daemon = self.host(number).daemon.take().unwrap();
        let pid = Pid::from_raw(daemon.id().cast_signed());
        kill(pid, format!("SIG{signal}").parse::<Signal>().unwrap()).unwrap();
        daemon.wait().unwrap().code()
    }

    /// Returns the exit code of a host's daemon if the daemon has ended by itself, or -1 if a
    /// signal ended it.
    pub fn daemon_ended(&mut self, number: u32) -> Option<i32> {
        let ended = self.host(number).daemon.as_mut().unwrap().try_wait().unwrap()?;
        self.host(number).daemon = None;
        Some(ended.code().unwrap_or(-1))
    }

    /// Kills all processes on a host at once and cuts its cable, as a power failure would.
    pub fn power_off(&mut self, number: u32) {
        self.cut(number);
        let netns = self.host(number).netns.clone();
        // The list may contain processes that have ended already: killing init also kills its
        // agents.
        sh(&format!("kill -9 $(ip netns pids {netns}) 2>/dev/null || true"));
        let host = self.host(number);
        host.guards.clear();
        if let Some(mut daemon) = host.daemon.take() {
            daemon.wait().unwrap();
        }
        sh(&format!("find {} -mindepth 1 -delete", memory(&netns).display()));
        // Remove the control groups, because a rebooted machine has none.
        keeper::remove_groups(&self.cgroup(number));
    }

    /// Repairs the cable of a host that has lost its power, and starts the host.
    pub fn power_on(&mut self, number: u32) {
        self.mend(number);
        self.start(number);
    }

    /// Cuts a host's cable. The other hosts get no notice.
    pub fn cut(&self, number: u32) {
        sh(&format!("ip -n {}s link set p{number} down", self.prefix));
        self.observer.disconnect();
    }

    /// Repairs a host's cable.
    pub fn mend(&self, number: u32) {
        sh(&format!("ip -n {}s link set p{number} up", self.prefix));
    }

    /// Blocks all traffic between two hosts. Both can still reach the other hosts.
    pub fn part(&self, one: u32, other: u32) {
        for (from, to) in [(one, other), (other, one)] {
            let netns = &self.hosts[from as usize - 1].netns;
            sh(&format!("ip -n {netns} route add blackhole 10.87.0.{to}/32"));
        }
    }

    /// Removes the effect of [`Cluster::part`].
    pub fn unpart(&self, one: u32, other: u32) {
        for (from, to) in [(one, other), (other, one)] {
            let netns = &self.hosts[from as usize - 1].netns;
            sh(&format!("ip -n {netns} route del blackhole 10.87.0.{to}/32"));
        }
    }

    /// Drops all packets from one host to another. Neither host gets an error.
    pub fn silence(&self, from: u32, to: u32) {
        let netns = &self.hosts[from as usize - 1].netns;
        let nowhere = "lladdr 02:00:00:00:00:99 dev eth0 nud permanent";
        sh(&format!("ip -n {netns} neigh replace 10.87.0.{to} {nowhere}"));
    }

    /// Removes the effect of [`Cluster::silence`].
    pub fn unsilence(&self, from: u32, to: u32) {
        let netns = &self.hosts[from as usize - 1].netns;
        sh(&format!("ip -n {netns} neigh del 10.87.0.{to} dev eth0"));
    }

    /// Returns the directory to which agents with the command [`Cluster::stamping`] write.
    /// [`oracle::runs`] reads it.
    pub fn stamps(&self) -> PathBuf {
        self.shared().join("stamps")
    }

    /// Returns the command of an agent that records when it executes.
    pub fn stamping(&self) -> [String; 2] {
        let (program, stamps) = (self.shared().join("fleet-stamp"), self.stamps());
        if !stamps.exists() {
            fs::create_dir(&stamps).unwrap();
            fs::set_permissions(&stamps, fs::Permissions::from_mode(0o777)).unwrap();
            // All agents write to this file, and each of them has a uid of its own.
            let homes = stamps.with_extension("homes");
            fs::write(&homes, "").unwrap();
            fs::set_permissions(&homes, fs::Permissions::from_mode(0o666)).unwrap();
            fs::copy(harness_program("fleet-stamp"), &program).unwrap();
        }
        [program, stamps].map(|path| path.to_string_lossy().into_owned())
    }

    /// Returns a host's TCP connections to an address, without closed connections in `TIME-WAIT`.
    pub fn connections(&self, number: u32, to: &str) -> String {
        let netns = &self.hosts[number as usize - 1].netns;
        let mut command = namespaces::in_network(netns, "ss");
        command.args(["-Htan", "exclude", "time-wait", "dst", to]);
        String::from_utf8_lossy(&command.output().unwrap().stdout).into_owned()
    }

    /// Starts a program on a host.
    pub fn spawn_on(&self, number: u32, program: &str, args: &[&str]) -> Child {
        Self::spawn_in(&self.hosts[number as usize - 1].netns, program, args)
    }

    /// Starts a program outside the hosts, at 10.87.0.254, where no simulated fault affects it.
    pub fn spawn_at_switch(&self, program: &str, args: &[&str]) -> Child {
        Self::spawn_in(&format!("{}s", self.prefix), program, args)
    }

    /// Returns a command that runs outside the hosts, like [`Cluster::spawn_at_switch`].
    pub fn command_at_switch(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        namespaces::in_network(&format!("{}s", self.prefix), program)
    }

    /// Runs a future outside the hosts, at 10.87.0.254, and returns its result.
    pub fn beside<T: Send>(&self, future: impl Future<Output = T> + Send) -> T {
        let netns = fs::File::open(format!("/run/netns/{}s", self.prefix)).unwrap();
        // Use a separate thread, because each thread has its own network namespace.
        thread::scope(|scope| {
            let there = scope.spawn(|| {
                setns(netns, CloneFlags::CLONE_NEWNET).unwrap();
                runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()
                    .unwrap()
                    .block_on(future)
            });
            there.join().unwrap()
        })
    }

    fn spawn_in(netns: &str, program: &str, args: &[&str]) -> Child {
        let mut command = namespaces::in_network(netns, program);
        command.args(args);
        command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap()
    }

    /// Creates an agent that does nothing, and waits until it runs.
    pub fn create_sleeper(&self, name: &str) {
        self.ok(&["agent", "create", name, "--runtime", "exec", "--", "/bin/sleep", "infinity"]);
    }
}

/// Returns the directory in memory that a host has as `/run/fleet-secrets`. The machine's own
/// `/run` may be on a disk.
fn memory(netns: &str) -> PathBuf {
    Path::new("/dev/shm").join(netns)
}

/// The writing end of a pipe that nobody reads any more: every write to it fails.
pub fn unread_pipe() -> Stdio {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    writer.into()
}

fn run(mut command: Command, input: &str) -> Said {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // Ignore the error: the program may have ended without reading its input.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    said(&child.wait_with_output().unwrap())
}

fn number_of(name: &str) -> u32 {
    name.trim_start_matches('n').parse().unwrap()
}

/// Returns the number of the host on which an agent is placed.
pub fn host_of(agent: &Value) -> u32 {
    number_of(agent["placement"]["nodeDisplayName"].as_str().unwrap())
}

/// Returns a shell command that detects a second copy of the same agent.
///
/// The command holds a lock that all hosts share, and runs forever. A second copy cannot get the
/// lock and writes to the file `overlap` in `shared`.
pub fn exclusive(shared: &Path, name: &str) -> String {
    let shared = shared.display();
    format!(
        "flock --nonblock {shared}/{name}.lock sleep infinity || echo {name} >> {shared}/overlap"
    )
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.report_logs();
        }
        leftovers::kill_processes(&self.prefix);
        for host in &mut self.hosts {
            if let Some(mut daemon) = host.daemon.take() {
                let _ = daemon.wait();
            }
            host.guards.clear();
        }
        leftovers::remove_namespaces(&self.prefix);
        leftovers::unmount_disks(&self.prefix);
    }
}
