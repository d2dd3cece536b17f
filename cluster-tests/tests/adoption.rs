//! The daemon restarts without its agents noticing. The agents end when the daemon stays away for
//! too long.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use cluster_tests::{CALM, Cluster, exclusive, host_of, oracle, until};

use crate::overview::Running;

/// Creates a one-node cluster whose agent writes a numbered line every 50 ms. Returns the cluster
/// and the agent's pid.
fn node() -> (Cluster, u64) {
    in_cluster(Cluster::hosts(1))
}

fn in_cluster(hosts: Cluster) -> (Cluster, u64) {
    with_writer(hosts.form(1, CALM))
}

fn with_writer(cluster: Cluster) -> (Cluster, u64) {
    cluster.ok(&["fleet", "create", "f"]);
    let script = "i=0; while :; do i=$((i+1)); echo line $i; sleep 0.05; done";
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "/bin/sh", "-c", script]);
    let pid = cluster.agent("f/a")["pid"].as_u64().expect("a process");
    (cluster, pid)
}

/// Waits until the agent is ready, and checks that it still is the same process.
fn same(cluster: &Cluster, pid: u64) {
    cluster.wait_ready("f/a", 1, 10);
    let agent = cluster.agent("f/a");
    assert_eq!((agent["pid"].as_u64(), agent["starts"].as_u64()), (Some(pid), Some(1)), "{agent}");
}

/// Checks that the agent's log contains every line once and in order.
fn no_line_lost(cluster: &Cluster) {
    let log = until(10, "some lines", || {
        let log = cluster.ok(&["agent", "logs", "f/a", "--lines", "10000"]);
        (log.lines().count() > 20).then_some(log)
    });
    for (position, line) in log.lines().enumerate() {
        assert_eq!(line, format!("line {}", position + 1));
    }
}

#[test]
fn a_killed_daemon_finds_its_agents_running() {
    let (mut cluster, pid) = node();
    for _ in 0..2 {
        cluster.end(1, "KILL");
        cluster.start(1);
        same(&cluster, pid);
    }
    no_line_lost(&cluster);
    assert!(cluster.log(1).contains("\"retained\":true"), "the daemon registered with a new epoch");
}

#[test]
fn mutant_panics_ends_the_daemon_and_the_next_one_adopts_its_agents() {
    let (mut cluster, pid) = in_cluster(Cluster::hosts(1).plant(Some("panics")));
    fs::write(cluster.folder(1, "data").join("panic"), "").expect("a file");
    let ended = until(10, "the end of the daemon", || cluster.daemon_ended(1));
    assert_eq!(ended, -1, "a panic ends it by a signal");
    assert!(cluster.log(1).contains("a file asked for this panic"), "the log has no reason");
    cluster.start(1);
    same(&cluster, pid);
    no_line_lost(&cluster);
}

#[test]
fn a_daemon_told_to_end_keeps_its_agents() {
    let (mut cluster, pid) = node();
    assert_eq!(cluster.end(1, "TERM"), Some(0));
    cluster.start(1);
    same(&cluster, pid);
    no_line_lost(&cluster);
}

#[test]
fn a_daemon_told_to_end_stops_its_agents_if_so_configured() {
    let (mut cluster, _) = node();
    cluster.end(1, "TERM");
    cluster.configure(1, "on_shutdown = \"stop\"\n");
    cluster.start(1);
    cluster.wait_ready("f/a", 1, 10);
    assert_eq!(cluster.end(1, "TERM"), Some(0));
    assert!(!cluster.populated(1), "an agent runs on");
}

#[test]
fn a_daemon_told_to_end_kills_its_agents_if_so_configured() {
    let (mut cluster, _) = node();
    for class in ["sticky", "pinned"] {
        let create = ["agent", "create", &format!("f/{class}"), "--class", class, "--runtime"];
        cluster.ok(&[&create[..], &["exec", "--", "/bin/sleep", "infinity"]].concat());
    }
    cluster.end(1, "TERM");
    cluster.configure(1, "on_shutdown = \"kill\"\n");
    cluster.start(1);
    cluster.wait_ready("f/a", 1, 10);
    // Stop the keepers, because nothing restarts guards during a system shutdown.
    cluster.signal_keepers(1, "STOP");
    assert_eq!(cluster.end(1, "TERM"), Some(0));
    assert!(!cluster.populated(1), "an agent runs on");
    cluster.signal_keepers(1, "CONT");
    cluster.start(1);
    cluster.wait_ready("f/a", 1, 10);
}

/// Creates the agent `f/a`, which runs `drain` at SIGTERM. Waits for its trap, because an agent
/// without a probe is ready before its shell has set one.
fn create_draining(cluster: &Cluster, drain: &str) {
    let trapped = cluster.shared().join("trapped");
    let wait = format!("echo > {}; while :; do sleep 0.1; done", trapped.display());
    let script = format!("trap '{drain}; exit 0' TERM; {wait}");
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "/bin/sh", "-c", &script]);
    until(10, "the trap", || trapped.exists().then_some(()));
}

#[test]
fn agents_may_drain_for_longer_than_a_lease_lasts() {
    let mut cluster = Cluster::hosts(1).form(1, "fast");
    cluster.end(1, "TERM");
    cluster.configure(1, "on_shutdown = \"stop\"\n");
    cluster.start(1);
    cluster.ok(&["fleet", "create", "f"]);
    let drained = cluster.shared().join("drained");
    // Drain for 5 s, because the lease lasts only 3 s.
    let drain = format!("for n in 1 2 3 4 5; do sleep 1; done; echo yes > {}", drained.display());
    create_draining(&cluster, &drain);
    assert_eq!(cluster.end(1, "TERM"), Some(0));
    assert!(drained.exists(), "it was killed while it drained");
}

#[test]
fn an_agent_goes_on_draining_when_its_daemon_restarts() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let drained = cluster.shared().join("drained");
    // The agent drains until both restarts are over, and then gives the last daemon time to err.
    let go = cluster.shared().join("go");
    let wait = format!("until test -e {go:?}; do sleep 0.1; done; sleep 5");
    let drain = format!("{wait}; echo yes > {}", drained.display());
    create_draining(&cluster, &drain);
    cluster.ok(&["agent", "stop", "f/a", "--no-wait"]);
    let stops = |cluster: &Cluster| {
        let agent = cluster.agent("f/a").to_string();
        agent.contains("STATE_STOPPING").then_some(())
    };
    // The second new daemon hears nothing about the agent, because the leader does not know that
    // the agent still runs.
    for _ in 0..2 {
        until(10, "it drains", || stops(&cluster));
        cluster.end(1, "KILL");
        cluster.start(1);
    }
    fs::write(go, "").unwrap();
    until(20, "it has drained", || drained.exists().then_some(()));
}

#[test]
fn the_next_daemon_learns_an_agents_exit_code() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let end = cluster.shared().join("end");
    let script = format!("until [ -e {} ]; do sleep 0.05; done; exit 7", end.display());
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "/bin/sh", "-c", &script]);
    cluster.end(1, "KILL");
    fs::write(&end, "").unwrap();
    until(5, "the agent's end", || (!cluster.populated(1)).then_some(()));
    cluster.start(1);
    until(10, "the exit code", || {
        let agent = cluster.agent("f/a").to_string();
        agent.contains("exit code 7").then_some(())
    });
}

#[test]
fn a_restarted_daemon_keeps_to_the_desired_state_of_agents() {
    let (mut cluster, pid) = node();
    cluster.create_sleeper("f/b");
    cluster.ok(&["agent", "stop", "f/b"]);
    cluster.end(1, "KILL");
    cluster.start(1);
    same(&cluster, pid);
    assert_eq!(cluster.agent("f/b")["state"], "STATE_STOPPED");
    cluster.ok(&["agent", "restart", "f/a"]);
    until(10, "another process", || {
        (cluster.agent("f/a")["pid"].as_u64() != Some(pid)).then_some(())
    });
}

/// Creates three nodes, one of which runs `f/a`. Returns the cluster and the number of that node.
/// The operator's commands go to the other nodes.
fn three_nodes() -> (Cluster, u32) {
    let cluster = Cluster::formed(3, "fast");
    cluster.ok(&["fleet", "create", "f"]);
    let script = exclusive(&cluster.shared(), "a");
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "/bin/sh", "-c", &script]);
    let host = host_of(&cluster.agent("f/a"));
    let others: Vec<u32> = (1..=3).filter(|n| *n != host).collect();
    cluster.point_at(&others);
    (cluster, host)
}

/// Checks that `f/a` stays on its host and never ran twice at the same time.
fn stays_alone(cluster: &Cluster, host: u32) {
    cluster.wait_active(3);
    assert_eq!(cluster.wait_ready("f/a", 2, 10), host);
    let overlap = fs::read_to_string(cluster.shared().join("overlap")).unwrap_or_default();
    assert_eq!(overlap, "", "an agent ran twice at once");
}

#[test]
fn a_daemon_that_stays_away_too_long_has_its_agents_moved() {
    let (mut cluster, away) = three_nodes();
    cluster.end(away, "KILL");
    let now_on = cluster.wait_ready("f/a", 2, 30);
    assert_ne!(now_on, away);
    cluster.start(away);
    stays_alone(&cluster, now_on);
}

#[test]
fn an_agent_that_is_stopped_while_its_daemon_is_away_is_seen_stopped() {
    let mut cluster = Cluster::formed(3, "fast");
    let leader = cluster.leader();
    cluster.point_at(&[leader]);
    cluster.ok(&["node", "cordon", &format!("n{leader}")]);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    let host = host_of(&cluster.agent("f/a"));
    cluster.end(host, "KILL");
    cluster.ok(&["agent", "stop", "f/a", "--no-wait"]);
    cluster.start(host);
    until(20, "its end", || (cluster.agent("f/a")["state"] == "STATE_STOPPED").then_some(()));
}

#[test]
fn agents_end_in_time_although_daemon_and_guard_are_paused() {
    let (mut cluster, paused) = three_nodes();
    // Stop the keepers as well, so that no new guard can end the agents instead.
    cluster.signal_keepers(paused, "STOP");
    cluster.signal(paused, "STOP");
    cluster.signal_guards(paused, "STOP");
    let now_on = cluster.wait_ready("f/a", 2, 30);
    assert!(!cluster.populated(paused), "the kernel did not end what the guard held");
    cluster.signal_keepers(paused, "CONT");
    cluster.signal(paused, "CONT");
    stays_alone(&cluster, now_on);
}

#[test]
fn a_guard_is_replaced_without_touching_agents() {
    let (mut cluster, pid) = with_writer(Cluster::formed(1, "default"));
    for _ in 0..2 {
        let before = cluster.lease_deadline(1).unwrap();
        cluster.signal_guards(1, "HUP");
        // Wait longer than a lease. By then, the timer that covers the replacement would have
        // killed the agents.
        until(20, "renewals by way of the new guard", || {
            (cluster.lease_deadline(1)? > before + 6_000).then_some(())
        });
        same(&cluster, pid);
    }
    no_line_lost(&cluster);
}

#[test]
fn agents_of_a_held_node_go_on_while_its_daemon_is_away_for_longer_than_a_lease() {
    let mut cluster = Cluster::formed(3, "fast");
    cluster.ok(&["fleet", "create", "f"]);
    let stamping = cluster.stamping();
    for number in 1..=3 {
        let name = format!("f/a{number}");
        let create = ["agent", "create", &name, "--runtime", "exec", "--"];
        let stamping = stamping.iter().map(String::as_str);
        cluster.ok(&create.into_iter().chain(stamping).collect::<Vec<_>>());
    }
    let held = cluster.leader() % 3 + 1;
    let others: Vec<u32> = (1..=3).filter(|host| *host != held).collect();
    cluster.point_at(&others);
    let names = (1..=3).map(|number| format!("f/a{number}"));
    let on_it = names.into_iter().find(|name| host_of(&cluster.agent(name)) == held).unwrap();
    let pid = cluster.agent(&on_it)["pid"].clone();
    let node = format!("n{held}");
    let too_long = cluster.cli(&["node", "hold", &node, "--for", "2h"]);
    assert!(too_long.code != 0 && too_long.err.contains("10 s to 60 min"), "{too_long:?}");
    cluster.ok(&["node", "hold", &node, "--for", "15s"]);
    let deadline = cluster.lease_deadline(held).unwrap();
    assert!(deadline > oracle::now_ns() / 1_000_000 + 9_000, "the guard has the long lease");
    // Keep the daemon away for two lease lengths. The other nodes must not fence its node.
    cluster.end(held, "KILL");
    until(20, "a time longer than W", || {
        (oracle::now_ns() / 1_000_000 + 7_000 > deadline).then_some(())
    });
    assert_eq!(cluster.agent(&on_it)["generation"], "1");
    cluster.start(held);
    assert_eq!(cluster.wait_ready(&on_it, 1, 30), held);
    assert_eq!(cluster.agent(&on_it)["pid"], pid, "it was not restarted");

    // Release the hold, and cut the node off before its last long lease is over. The other nodes
    // must wait for the end of that lease.
    cluster.ok(&["node", "release", &node]);
    let deadline = cluster.lease_deadline(held).unwrap();
    cluster.cut(held);
    cluster.wait_ready(&on_it, 2, 60);
    assert!(oracle::now_ns() / 1_000_000 >= deadline);
    let found = oracle::overlaps(&oracle::runs(&cluster.stamps()));
    assert!(found.is_empty(), "{}", found[0]);
    cluster.mend(held);
    cluster.wait_active(3);
    assert!(!cluster.cli(&["status"]).out.contains("NODE_HELD"), "a fence ends a hold");
}

#[test]
fn a_guard_does_not_take_a_paused_init_for_dead() {
    let (mut cluster, pid) = node();
    let (guard, init) = (cluster.guard_pids(1)[0], init(&mut cluster));
    for signal in ["STOP", "CONT"] {
        assert!(Command::new("kill").args(["-s", signal, &init]).status().unwrap().success());
        let before = cluster.lease_deadline(1).unwrap();
        until(10, "a renewal", || (cluster.lease_deadline(1)? > before).then_some(()));
        assert_eq!(cluster.guard_pids(1)[0], guard);
    }
    same(&cluster, pid);
}

/// Returns the pids of a process's children.
fn children(pid: &str) -> Vec<String> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    children.expect("it runs").split_whitespace().map(str::to_owned).collect()
}

/// Returns the pid of the init below a host's first guard.
fn init(cluster: &mut Cluster) -> String {
    children(&cluster.guard_pids(1)[0].to_string()).remove(0)
}

/// Returns the pid of an init's launcher, if there is one.
fn launcher(init: &str) -> Option<String> {
    let is_one = |pid: &String| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "fleet-launch\n")
    };
    children(init).into_iter().find(is_one)
}

#[test]
fn a_launcher_that_hangs_is_ended_and_starts_nothing_later() {
    let (mut cluster, pid) = node();
    let init = init(&mut cluster);
    let first = launcher(&init).expect("one that started the agent");
    assert!(Command::new("kill").args(["-s", "STOP", &first]).status().unwrap().success());
    let create = ["agent", "create", "f/b", "--runtime", "exec", "--no-wait"];
    cluster.ok(&[&create[..], &["--", "/bin/sh", "-c", "echo here; exec sleep infinity"]].concat());
    cluster.wait_ready("f/b", 1, 60);
    assert_ne!(launcher(&init), Some(first));
    assert_eq!(cluster.ok(&["agent", "logs", "f/b"]).matches("here").count(), 1);
    same(&cluster, pid);
}

#[test]
fn an_agent_without_a_probe_is_not_ready_before_its_program_runs() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let program = cluster.shared().join("sleep");
    fs::copy("/bin/sleep", &program).unwrap();
    let mut python = Command::new("python3");
    python.args(["-c", include_str!("../agents/hold_program.py")]).arg(&program);
    let mut holder = Running(python.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(holder.0.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "held");

    let create = ["agent", "create", "f/a", "--runtime", "exec", "--no-wait", "--"];
    cluster.ok(&[&create[..], &[program.to_str().unwrap(), "infinity"]].concat());
    assert_eq!(lines.next().unwrap().unwrap(), "awaited");
    // A wrong report on the first agent would arrive before the report on this later agent.
    cluster.create_sleeper("f/b");
    assert_eq!(cluster.agent("f/a")["state"], "STATE_STARTING");

    drop(holder);
    cluster.wait_ready("f/a", 1, 10);
    let name = fs::read_to_string(format!("/proc/{}/comm", cluster.agent("f/a")["pid"]));
    assert_eq!(name.unwrap(), "sleep\n");
}

/// `systemd-oomd` kills control groups in the same way. Linux then kills every process that is
/// created in such a group.
#[test]
fn an_agent_whose_group_was_killed_by_another_starts_again() {
    let (cluster, _) = node();
    let group = cluster.agent_group(1, "f.a");
    fs::write(group.join("cgroup.kill"), "1").unwrap();
    let begun =
        || cluster.ok(&["agent", "logs", "f/a"]).lines().filter(|it| *it == "line 1").count();
    until(15, "its second process", || (begun() == 2).then_some(()));
}

#[test]
fn a_launcher_that_ended_is_replaced() {
    let (mut cluster, pid) = node();
    let init = init(&mut cluster);
    let launcher = || launcher(&init);
    let first = launcher().expect("one that started the agent");
    assert!(Command::new("kill").args(["-s", "KILL", &first]).status().unwrap().success());
    until(10, "its end", || launcher().is_none().then_some(()));
    same(&cluster, pid);
    cluster.ok(&["agent", "restart", "f/a"]);
    assert_ne!(cluster.agent("f/a")["pid"].as_u64(), Some(pid));
    let second = launcher().expect("another");
    cluster.ok(&["agent", "restart", "f/a"]);
    assert_eq!(launcher(), Some(second), "it stays");
}

#[test]
fn init_reaps_orphans_that_ended_at_the_same_time() {
    let (mut cluster, _) = node();
    // The orphans wait for this file, because init would reap those that end before its stop.
    let end = cluster.shared().join("end");
    let orphan = format!("setsid sh -c 'until [ -e {} ]; do sleep 0.1; done'", end.display());
    let script = format!("for n in 1 2 3; do ({orphan} &); done; echo here; exec sleep infinity");
    cluster.ok(&["agent", "create", "f/b", "--runtime", "exec", "--", "/bin/sh", "-c", &script]);
    until(10, "its output", || {
        cluster.ok(&["agent", "logs", "f/b"]).contains("here").then_some(())
    });
    let init = init(&mut cluster);
    let signal = |signal| Command::new("kill").args(["-s", signal, &init]).status().unwrap();
    let ended = || {
        let stats = children(&init).into_iter().map(|pid| format!("/proc/{pid}/stat"));
        stats.filter(|stat| fs::read_to_string(stat).is_ok_and(|s| s.contains(") Z "))).count()
    };
    // The kernel keeps only one pending signal of each kind.
    assert!(signal("STOP").success());
    fs::write(&end, "").unwrap();
    until(10, "their ends", || (ended() == 3).then_some(()));
    assert!(signal("CONT").success());
    until(10, "none that ended", || (ended() == 0).then_some(()));
}

#[test]
fn an_agents_pid_is_not_reused_after_its_guard_ended() {
    let mut cluster = Cluster::formed(1, "fast");
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--"];
    cluster.ok(&[&create[..], &["/bin/sleep", "infinity"]].concat());
    // The last number is the pid in the innermost namespace, see proc_pid_status(5).
    let number = |cluster: &Cluster| {
        let pid = cluster.agent("f/a")["pid"].as_u64().filter(|pid| *pid > 0)?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"))?.to_owned();
        Some((pid, numbers.split_whitespace().next_back()?.to_owned()))
    };
    let before = until(10, "its process", || number(&cluster));
    cluster.signal_guards(1, "KILL");
    let after = until(30, "another process", || number(&cluster).filter(|it| it.0 != before.0));
    assert_ne!(before.1, after.1);
}

#[test]
fn a_second_daemon_does_not_start() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.add_hosts(2);
    assert_eq!(cluster.join(2, &cluster.token(&["--role", "worker"])).code, 0);
    cluster.start(2);
    until(10, "the worker", || cluster.log(2).contains("this node is ready").then_some(()));
    for node in 1..=2 {
        let second = cluster.on(node, &["run"], "");
        assert_ne!(second.code, 0);
        assert!(second.err.contains("another daemon runs in"), "{second:?}");
    }
    // A daemon with another data directory must not start either, because it would treat the first
    // daemon's agents as orphans.
    let (data, other) = (cluster.folder(1, "data"), cluster.shared());
    fs::copy(data.join("node.json"), other.join("node.json")).unwrap();
    cluster.configure(1, &format!("data_dir = {other:?}\n"));
    let second = cluster.on(1, &["run"], "");
    let taken = format!("another daemon runs in {}", cluster.guard_dir(1).display());
    assert!(second.err.contains(&taken), "{second:?}");
}

#[test]
fn a_second_guard_does_not_start() {
    let (mut cluster, pid) = node();
    let guard = cluster.guard_pids(1)[0];
    let arguments = fs::read_to_string(format!("/proc/{guard}/cmdline")).unwrap();
    let arguments: Vec<_> = arguments.trim_end_matches('\0').split('\0').collect();
    let socket = cluster.guard_dir(1).join("strict/socket");
    for replaced in [false, true] {
        if replaced {
            let made = || fs::metadata(&socket).ok()?.modified().ok();
            let before = made();
            cluster.signal_guards(1, "HUP");
            until(10, "the guard's new program", || made().filter(|made| Some(*made) != before));
        }
        let second = Command::new(arguments[0]).args(&arguments[1..]).output().unwrap();
        assert!(!second.status.success());
        let said = String::from_utf8_lossy(&second.stderr);
        assert!(said.contains("another guard is running"), "{said}");
        same(&cluster, pid);
    }
}

/// Script of a caller with another uid. The caller gets access to the socket, sends `request` and
/// prints the answer.
const STRANGER: &str = "import os, socket, sys
directory, name, kind, request = sys.argv[1:]
os.chdir(directory)
os.chmod('.', 0o711)
os.chmod(name, 0o777)
os.seteuid(65534)
s = socket.socket(socket.AF_UNIX, getattr(socket, kind))
s.connect(name)
s.settimeout(10)
try:
  s.sendall(request.encode())
  print('heard', s.recv(100))
except (ConnectionResetError, BrokenPipeError):
  print('heard', b'')";

#[test]
fn guard_and_init_answer_only_root() {
    let (cluster, pid) = node();
    let directory = cluster.guard_dir(1).join("strict");
    for (name, kind, request) in
        [("socket", "SOCK_STREAM", "end\n"), ("init", "SOCK_SEQPACKET", "list")]
    {
        let directory = directory.to_str().unwrap();
        let stranger = ["-c", STRANGER, directory, name, kind, request];
        let said = Command::new("python3").args(stranger).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&said.stdout), "heard b''\n", "{said:?}");
    }
    same(&cluster, pid);
}

#[test]
fn the_next_daemon_kills_leftovers_of_a_stopped_agent() {
    let (mut cluster, _) = node();
    cluster.ok(&["agent", "stop", "f/a"]);
    cluster.end(1, "KILL");
    let mut left = Command::new("sleep").arg("infinity").spawn().unwrap();
    let group = cluster.agent_group(1, "f.a");
    fs::write(group.join("cgroup.procs"), left.id().to_string()).unwrap();
    assert!(cluster.populated(1));
    cluster.start(1);
    until(10, "the end of what was left", || left.try_wait().unwrap());
}

#[test]
fn the_next_daemon_thaws_an_agent_that_was_left_frozen() {
    let (mut cluster, pid) = node();
    let switch = cluster.agent_group(1, "f.a").join("cgroup.freeze");
    cluster.end(1, "KILL");
    fs::write(&switch, "1").unwrap();
    cluster.start(1);
    until(10, "the thaw", || (fs::read_to_string(&switch).ok()? == "0\n").then_some(()));
    same(&cluster, pid);
    no_line_lost(&cluster);
}

#[test]
fn a_hold_ends_once_its_last_long_lease_is_over() {
    let cluster = Cluster::formed(1, "aggressive");
    let held = || cluster.cli(&["status"]).out.contains("NODE_HELD");
    cluster.ok(&["node", "hold", "n1", "--for", "10s"]);
    assert!(held());
    cluster.ok(&["node", "release", "n1"]);
    assert!(held(), "long leases may be under way");
    until(30, "the end of the hold", || (!held()).then_some(()));
    let again = cluster.cli(&["node", "release", "n1"]);
    assert!(again.err.contains("is not held"), "{again:?}");
}
