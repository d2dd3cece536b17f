//! A daemon either works completely or ends. It keeps working when it cannot log, and a part that
//! hangs is reported.

use std::{
    fs::{self, File},
    os::unix::net::UnixDatagram,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use cluster_tests::{CALM, Cluster, host_of, unread_pipe, until};

/// Restarts the daemons of three nodes with the standard error that `log` creates. Then an agent
/// must survive the loss of two nodes, one after the other, although the leader tries to log each
/// loss.
fn fails_over_without_a_log(log: impl Fn(&Cluster) -> Stdio) {
    let mut cluster = Cluster::formed(3, "fast");
    for number in 1..=3 {
        cluster.end(number, "TERM");
        let log = log(&cluster);
        cluster.start_with(number, |command| {
            command.stderr(log);
        });
    }
    cluster.wait_active(3);
    cluster.ok(&["fleet", "create", "f"]);
    let agents = ["f/a", "f/b", "f/c"];
    for name in agents {
        cluster.create_sleeper(name);
    }
    let leader = cluster.leader();
    let elsewhere = |name: &&str| host_of(&cluster.agent(name)) != leader;
    let agent = agents.into_iter().find(elsewhere).expect("an agent on each node");
    let lost = host_of(&cluster.agent(agent));
    cluster.point_at(&(1..=3).filter(|number| *number != lost).collect::<Vec<_>>());
    cluster.power_off(lost);
    let now_on = cluster.wait_ready(agent, 2, 30);
    assert_ne!(now_on, lost);
    cluster.mend(lost);
    let log = log(&cluster);
    cluster.start_with(lost, |command| {
        command.stderr(log);
    });
    cluster.wait_active(3);
    cluster.point_at(&(1..=3).filter(|number| *number != now_on).collect::<Vec<_>>());
    cluster.power_off(now_on);
    assert_ne!(cluster.wait_ready(agent, 3, 30), now_on);
}

#[test]
fn a_leader_whose_log_nobody_reads_fails_agents_over() {
    fails_over_without_a_log(|_| unread_pipe());
}

#[test]
fn a_leader_whose_log_is_on_a_full_disk_fails_agents_over() {
    fails_over_without_a_log(|cluster| {
        let disk = cluster.shared().join("full");
        fs::create_dir_all(&disk).expect("a directory");
        let run = |program: &str, args: &[&str]| {
            let done = Command::new(program).args(args).arg(&disk).status();
            assert!(done.expect("a program").success(), "{program}");
        };
        run("mount", &["-t", "tmpfs", "-o", "size=16k", "tmpfs"]);
        let log = File::create(disk.join("log")).expect("a file");
        fs::write(disk.join("rest"), vec![0; 64 << 10]).expect_err("no room");
        // The file system stays available as long as the log is open.
        run("umount", &["--lazy"]);
        log.into()
    });
}

/// Plays the service manager of a daemon with a watchdog.
struct Manager(UnixDatagram);

impl Manager {
    /// Starts a host's daemon with a watchdog that expects a sign of life every six seconds.
    fn of(cluster: &mut Cluster, number: u32) -> Self {
        let path = cluster.shared().join("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        socket.set_nonblocking(true).expect("a socket");
        cluster.start_with(number, |command| {
            command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "6000000");
        });
        Self(socket)
    }

    /// Returns whether a sign of life has arrived since the last call.
    fn fed(&self) -> bool {
        let mut bytes = [0; 256];
        let mut fed = false;
        while let Ok(length) = self.0.recv(&mut bytes) {
            fed |= String::from_utf8_lossy(&bytes[..length]).contains("WATCHDOG=1");
        }
        fed
    }

    /// Waits until the signs of life have stopped for longer than the watchdog allows. Returns
    /// `None` if they continue.
    fn starves(&self, within: Duration) -> Option<()> {
        let (began, mut last) = (Instant::now(), Instant::now());
        while began.elapsed() < within {
            std::thread::sleep(Duration::from_millis(100));
            if self.fed() {
                last = Instant::now();
            } else if last.elapsed() > Duration::from_secs(6) {
                return Some(());
            }
        }
        None
    }
}

#[test]
fn slow_a_daemon_that_waits_for_a_quorum_is_alive() {
    let mut cluster = Cluster::formed(3, "fast");
    let leader = cluster.leader();
    cluster.end(leader, "TERM");
    let manager = Manager::of(&mut cluster, leader);
    cluster.wait_active(3);
    until(10, "a sign of life", || manager.fed().then_some(()));
    for other in (1..=3).filter(|number| *number != leader) {
        cluster.power_off(other);
    }
    assert!(manager.starves(Duration::from_secs(15)).is_none(), "it would be ended");
}

#[test]
fn mutant_fencing_hangs_is_noticed() {
    let mut cluster = Cluster::hosts(1).plant(Some("fencing-hangs")).form(1, "fast");
    cluster.end(1, "TERM");
    let manager = Manager::of(&mut cluster, 1);
    assert!(manager.starves(Duration::from_secs(30)).is_some(), "it is taken for alive");
    assert!(cluster.log(1).contains("fencing of silent nodes"), "the log has no reason");
}

/// Returns the problem with this reason from the output of `status`.
fn problem(cluster: &Cluster, reason: &str) -> Option<String> {
    let status = cluster.cli(&["status"]);
    let named = status.out.lines().find(|line| line.contains(reason))?.to_owned();
    assert_eq!(status.code, 6, "monitoring does not see it: {}", status.out);
    Some(named)
}

#[test]
fn a_copied_machine_is_refused_and_named() {
    let mut cluster = Cluster::formed(4, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    for number in 1..=4 {
        let name = format!("f/a{number}");
        cluster.create_sleeper(&name);
    }
    let on_worker = |name: &String| host_of(&cluster.agent(name)) == 4;
    let agent = (1..=4).map(|number| format!("f/a{number}")).find(on_worker).expect("an agent");
    let pid = cluster.agent(&agent)["pid"].clone();
    cluster.end(4, "TERM");
    cluster.add_hosts(5);
    let [from, to] = [4, 5].map(|number| cluster.folder(number, "data"));
    let copied = Command::new("cp").arg("-aT").arg(from).arg(to).status();
    assert!(copied.expect("cp").success());
    cluster.start(4);
    cluster.wait_ready(&agent, 1, 10);
    cluster.start(5);
    let named = until(20, "a problem", || problem(&cluster, "NODE_COPIED"));
    for part in ["(n4)", "10.87.0.4", "10.87.0.5"] {
        assert!(named.contains(part), "{named}");
    }
    assert_eq!(cluster.agent(&agent)["pid"], pid, "its agents were ended");
    assert!(
        cluster.log(5).contains("also runs as node"),
        "the copy does not know why it is refused"
    );
}

#[test]
fn a_node_that_loses_its_lease_again_and_again_is_named() {
    let mut cluster = Cluster::formed(1, "fast");
    let epoch = |cluster: &Cluster| cluster.json(&["node", "get", "n1"])["node"]["epoch"].clone();
    for _ in 0..5 {
        let before = epoch(&cluster);
        cluster.signal_guards(1, "KILL");
        until(20, "another epoch", || (epoch(&cluster) != before).then_some(()));
    }
    until(10, "a problem", || problem(&cluster, "NODE_RESTLESS"));
}
