//! Checks that two copies of an agent never execute at the same time, according to the agents' own
//! records.
//!
//! Each scenario also runs with a deliberate mistake, which proves that the scenario can fail. The
//! mistakes need a feature that `cargo xtask test` turns on. Without that feature, the tests that
//! expect a mistake fail.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
};

use cluster_tests::{
    Cluster, exclusive, host_of,
    oracle::{Overlap, overlaps, runs},
    until,
};

fn cluster(count: u32, mutant: Option<&'static str>) -> Cluster {
    Cluster::hosts(count).timers(NO_WAIT).plant(mutant).form(count, "fast")
}

/// An agent whose keeper is lost, too, waits for its node. That would hide an early fence.
const NO_WAIT: &str = "uncopied_wait_ms = 0";

/// Length of a lease in the profile `fast`, in milliseconds.
const LEASE_MS: u64 = 3_000;

/// Creates the agent `f/a1` on `host`, one of `count` hosts. The agent records when it executes.
fn place(cluster: &Cluster, count: u32, host: u32) {
    place_command(cluster, count, host, &cluster.stamping());
    await_run(cluster, 1);
}

/// Creates the agent `f/a1` with `command` on `host`, one of `count` hosts.
fn place_command(cluster: &Cluster, count: u32, host: u32, command: &[impl AsRef<str>]) {
    let others: Vec<String> = (1..=count).filter(|n| *n != host).map(|n| format!("n{n}")).collect();
    others.iter().for_each(|name| drop(cluster.ok(&["node", "cordon", name])));
    cluster.ok(&["fleet", "create", "f"]);
    let create = [
        "agent",
        "create",
        "f/a1",
        "--runtime",
        "exec",
        "--allow-overcommit",
        "--home=loose",
        "--",
    ];
    let command = command.iter().map(AsRef::as_ref);
    cluster.ok(&create.into_iter().chain(command).collect::<Vec<_>>());
    assert_eq!(host_of(&cluster.agent("f/a1")), host);
    others.iter().for_each(|name| drop(cluster.ok(&["node", "uncordon", name])));
}

/// Returns all overlaps between the copies of `f/a1`, whose first copy runs on `host`.
///
/// The verdict is final once the second copy has executed, and the first copy has ended or has
/// executed later.
fn verdict(cluster: &Cluster, host: u32) -> Vec<Overlap> {
    cluster.wait_ready("f/a1", 2, 30);
    await_run(cluster, 2);
    until(30, "the end of the first copy, or both at once", || {
        let has_ended = !cluster.populated(host);
        let found = overlaps(&runs(&cluster.stamps()));
        (has_ended || !found.is_empty()).then_some(found)
    })
}

fn await_run(cluster: &Cluster, generation: u64) {
    until(10, &format!("a stamp of generation {generation}"), || {
        runs(&cluster.stamps()).into_iter().find(|run| run.generation == generation)
    });
}

/// Cuts off a node, which keeps running its agent, and turns off the leader at the same moment.
fn leader_and_node_are_lost_together(mutant: Option<&'static str>) -> Vec<Overlap> {
    // A leader that does not wait shows only if the second copy starts before the first lease ends.
    // This profile leaves seconds for that start.
    let mut cluster = Cluster::hosts(4).timers(NO_WAIT).plant(mutant).form(4, "default");
    place(&cluster, 4, 4);
    let leader = cluster.leader();
    cluster.point_at(&(1..=3).filter(|n| *n != leader).collect::<Vec<_>>());
    cluster.cut(4);
    cluster.power_off(leader);
    verdict(&cluster, 4)
}

/// Cuts off the leader together with another node. The old leader still hears that node, but must
/// not grant leases any more.
fn node_is_cut_off_with_the_leader(mutant: Option<&'static str>) -> Vec<Overlap> {
    let cluster = cluster(4, mutant);
    place(&cluster, 4, 4);
    let leader = cluster.leader();
    let rest: Vec<u32> = (1..=3).filter(|n| *n != leader).collect();
    cluster.point_at(&rest);
    rest.iter().for_each(|n| [leader, 4].iter().for_each(|cut| cluster.part(*cut, *n)));
    verdict(&cluster, 4)
}

/// Pauses every process of host 3 that could end the agent or start a new guard.
fn pause_third_node(cluster: &mut Cluster) {
    cluster.point_at(&[1, 2]);
    cluster.signal_keepers(3, "STOP");
    cluster.signal(3, "STOP");
    cluster.signal_guards(3, "STOP");
}

fn node_is_paused(mutant: Option<&'static str>) -> Vec<Overlap> {
    let mut cluster = cluster(3, mutant);
    place(&cluster, 3, 3);
    pause_third_node(&mut cluster);
    verdict(&cluster, 3)
}

fn assert_none(overlaps: &[Overlap]) {
    assert!(overlaps.is_empty(), "{}", overlaps[0]);
}

#[allow(clippy::print_stderr, reason = "a test says what it noticed")]
fn assert_caught(overlaps: &[Overlap]) {
    let overlap = overlaps.first().expect("the mistake was not noticed, or never planted");
    eprintln!("noticed: {overlap}");
}

#[test]
fn losing_leader_and_node_together_leads_to_no_second_copy() {
    assert_none(&leader_and_node_are_lost_together(None));
}

#[test]
fn mutant_new_leader_does_not_wait_is_noticed() {
    assert_caught(&leader_and_node_are_lost_together(Some("new-leader-does-not-wait")));
}

#[test]
fn a_deposed_leader_keeps_no_second_copy_alive() {
    assert_none(&node_is_cut_off_with_the_leader(None));
}

#[test]
fn mutant_grants_without_quorum_is_noticed() {
    assert_caught(&node_is_cut_off_with_the_leader(Some("grants-without-quorum")));
}

#[test]
fn mutant_round_before_receipt_is_noticed() {
    assert_caught(&node_is_cut_off_with_the_leader(Some("round-before-receipt")));
}

#[test]
fn a_paused_node_runs_no_second_copy() {
    assert_none(&node_is_paused(None));
}

#[test]
fn mutant_no_pid_namespace_is_noticed() {
    assert_caught(&node_is_paused(Some("no-pid-namespace")));
}

/// Other tests take an empty file `overlap` as the proof that no second copy ran.
#[test]
fn the_lock_of_exclusive_agents_notices_a_second_copy() {
    let mut cluster = cluster(3, Some("no-pid-namespace"));
    place_command(&cluster, 3, 3, &["/bin/sh", "-c", &exclusive(&cluster.shared(), "a1")]);
    until(10, "the lock", || cluster.shared().join("a1.lock").exists().then_some(()));
    let overlap = cluster.shared().join("overlap");
    assert!(!overlap.exists());
    pause_third_node(&mut cluster);
    until(30, "the second copy's note", || {
        fs::read_to_string(&overlap).ok().filter(|noted| noted.starts_with("a1\n"))
    });
}

/// Agent that sends its generation to the receiver, a hundred times a second.
const TALKS: &str = "
import os, socket, time
peer = socket.create_connection(('10.87.0.254', 9000))
while True:
    peer.sendall((os.environ['FLEET_GENERATION'] + '\\n').encode())
    time.sleep(0.01)
";

/// Receiver that appends every generation it gets to a file.
const HEARS: &str = "
import socket, sys, threading
heard = open(sys.argv[1], 'a', buffering=1)
def hear(peer):
    with peer:
        for line in peer.makefile():
            heard.write(line)
door = socket.create_server(('10.87.0.254', 9000))
while True:
    threading.Thread(target=hear, args=[door.accept()[0]], daemon=True).start()
";

/// Cuts off a node, and reconnects the node once its agent runs elsewhere. Returns whether data of
/// the killed copy arrived after data of the new copy.
fn dead_are_heard(mutant: Option<&'static str>) -> bool {
    let cluster = cluster(3, mutant);
    let heard_path = cluster.shared().join("heard");
    let heard = || fs::read_to_string(&heard_path).unwrap_or_default();
    let mut receiver =
        cluster.spawn_at_switch("python3", &["-c", HEARS, &heard_path.to_string_lossy()]);
    place_command(&cluster, 3, 3, &["/usr/bin/python3", "-c", TALKS]);
    until(10, "the first copy to be heard", || heard().contains('1').then_some(()));
    // Other programs of the machine suffer from the setting, so the egress lease must do alone.
    let retries: &str = "/proc/sys/net/ipv4/tcp_orphan_retries";
    let succeeds =
        |script: &str| cluster.spawn_on(3, "sh", &["-c", script]).wait().unwrap().success();
    assert_eq!(succeeds(&format!("grep -qx 1 {retries}")), mutant == Some("no-egress-lease"));
    if mutant.is_none() {
        // The kernel's default keeps the connection for 100 s. Six retries outlast the cut, too.
        assert!(succeeds(&format!("echo 6 >{retries}")));
    }
    cluster.point_at(&[1, 2]);
    cluster.cut(3);
    cluster.wait_ready("f/a1", 2, 30);
    until(10, "the second copy to be heard", || heard().contains('2').then_some(()));
    cluster.mend(3);
    until(120, "the end of the first copy's connection", || {
        cluster.connections(3, "10.87.0.254:9000").is_empty().then_some(())
    });
    let after = heard().split_once('2').is_some_and(|(_, later)| later.contains('1'));
    let _ = receiver.kill();
    let _ = receiver.wait();
    after
}

/// The new daemon renews the lease on outgoing packets.
#[test]
fn an_agent_can_send_after_its_daemon_restarts() {
    is_heard_under_the_next_daemon(None);
}

/// The new daemon cannot lease outgoing packets, so it removes the old lease.
#[test]
fn an_agent_can_send_after_a_restart_without_egress_lease() {
    is_heard_under_the_next_daemon(Some("no-egress-lease"));
}

fn is_heard_under_the_next_daemon(mutant: Option<&'static str>) {
    let mut cluster = cluster(1, None);
    let heard_path = cluster.shared().join("heard");
    let heard = || fs::read_to_string(&heard_path).unwrap_or_default().len();
    let mut receiver =
        cluster.spawn_at_switch("python3", &["-c", HEARS, &heard_path.to_string_lossy()]);
    place_command(&cluster, 1, 1, &["/usr/bin/python3", "-c", TALKS]);
    until(10, "the agent to be heard", || (heard() > 0).then_some(()));
    cluster.end(1, "KILL");
    let lease = cluster.lease_deadline(1).expect("the guard holds it");
    cluster = cluster.plant(mutant);
    cluster.start(1);
    until(30, "a lease that begins after the end of that one", || {
        cluster.lease_deadline(1).filter(|later| *later > lease + LEASE_MS)
    });
    let before = heard();
    until(10, "the agent to be heard still", || (heard() > before + 100).then_some(()));
    let _ = receiver.kill();
    let _ = receiver.wait();
    assert_eq!(cluster.agent("f/a1")["generation"], "1", "the agent was restarted");
}

#[test]
fn killed_agents_send_nothing() {
    assert!(!dead_are_heard(None), "a killed agent's bytes arrived after its successor's");
}

#[test]
fn killed_agents_send_nothing_without_an_egress_lease() {
    assert!(!dead_are_heard(Some("no-egress-lease")), "queued data was sent later");
}

#[test]
fn mutant_killed_is_not_silent_is_noticed() {
    assert!(dead_are_heard(Some("killed-is-not-silent")), "not noticed, or never planted");
}

/// Busy loops that leave no time on a core for other ordinary processes.
struct Hogs(Vec<Child>);

impl Hogs {
    fn start(core: &str) -> Self {
        let hog = |_| {
            let mut command = Command::new("taskset");
            command.args(["--cpu-list", core, "nice", "-n", "-20"]);
            command.args(["sh", "-c", "while :; do :; done"]).spawn().expect("taskset")
        };
        Self((0..16).map(hog).collect())
    }
}

impl Drop for Hogs {
    fn drop(&mut self) {
        for hog in &mut self.0 {
            let _ = hog.kill();
            let _ = hog.wait();
        }
    }
}

fn run(program: &str, args: &[&str]) {
    let done = Command::new(program).args(args).stdout(Stdio::null()).status();
    assert!(done.expect(program).success(), "{program} {args:?}");
}

/// Lets a lease end while busy loops occupy the guard's core. The agent has the same priority as
/// the loops, so it still executes. This needs two cores.
fn guard_is_due_on_a_busy_core(mutant: Option<&'static str>) -> Vec<Overlap> {
    const CORE: &str = "1";
    let mut cluster = cluster(3, mutant);
    place(&cluster, 3, 3);
    cluster.point_at(&[1, 2]);
    let agent = cluster.agent("f/a1")["pid"].as_u64().expect("a process").to_string();
    let guards = cluster.guard_pids(3).into_iter().map(|pid| pid.to_string());
    for guard in guards {
        run("taskset", &["--all-tasks", "--cpu-list", "--pid", CORE, &guard]);
        // Nice values mean nothing to a thread with real-time priority, and leave any other thread
        // no time beside the loops.
        let threads = fs::read_dir(Path::new("/proc").join(guard).join("task")).expect("a guard");
        for thread in threads {
            let thread = thread.expect("a thread").file_name();
            run("renice", &["-n", "19", "-p", thread.to_str().expect("a number")]);
        }
    }
    run("taskset", &["--all-tasks", "--cpu-list", "--pid", CORE, &agent]);
    run("renice", &["-n", "-20", "-p", &agent]);
    let hogs = Hogs::start(CORE);
    cluster.signal(3, "STOP");
    let found = verdict(&cluster, 3);
    drop(hogs);
    let first = Path::new("/proc").join(agent);
    until(30, "the end of the first copy", || (!first.exists()).then_some(()));
    found
}

#[test]
fn the_guard_never_waits_for_the_processor() {
    assert_none(&guard_is_due_on_a_busy_core(None));
}

#[test]
fn mutant_no_realtime_priority_is_noticed() {
    // The kernel owes even the lowest priority some time, so the mistake can do no harm in a scene.
    let mut scenes = (0..3).map(|_| guard_is_due_on_a_busy_core(Some("no-realtime-priority")));
    assert_caught(&scenes.find(|overlaps| !overlaps.is_empty()).unwrap_or_default());
}
