//! Agents start in the order of need, and no start waits for the HOME of another agent.

use std::fs;

use cluster_tests::{Cluster, until, until_deadline};

const SYNC: &str = r#"curl -s -XPOST -H "Authorization: Bearer $FLEET_KEY" $FLEET_URL/home/sync"#;
/// An agent whose start takes a whole slot, and never ends if its HOME has the file `hang`.
const SLOW: &str = r"
import os, socket, time
time.sleep(1000 if os.path.exists('hang') else 0.06)
listener = socket.create_server(('127.0.0.1', int(os.environ['PORT_BASE'])))
while True: listener.accept()
";
/// Name, runtime and priority of each agent, the oldest agent first.
const AGENTS: [(&str, &str, i32); 11] = [
    ("f/old", "exec", 0),
    ("f/hanging", "exec", 0),
    ("f/unused", "exec", 0),
    ("g/young", "exec", 0),
    ("g/idle-poller", "exec", 0),
    ("g/poller", "exec", 0),
    ("g/chatted", "command", 0),
    ("g/important", "exec", 5),
    ("g/task", "command", -1),
    ("g/late-task", "command", -1),
    ("g/late-chat", "command", -1),
];

/// Makes node 1 a voter and node 2 a worker.
fn with_worker(cluster: Cluster) -> Cluster {
    let mut cluster = cluster.form(1, "default");
    assert_eq!(cluster.join(2, &cluster.token(&["--role", "worker"])).code, 0);
    cluster.start(2);
    until(30, "the worker", || cluster.log(2).contains("this node is ready").then_some(()));
    cluster.point_at(&[1]);
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster
}

/// Returns a cluster whose agents run on node 2, and whose node 1 starts one agent at a time.
fn cluster() -> Cluster {
    let cluster = Cluster::hosts(2);
    cluster.configure(1, "starts_at_once = 1\n");
    let cluster = with_worker(cluster);
    cluster.ok(&["node", "cordon", "n1"]);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["fleet", "create", "g"]);
    for (name, runtime, priority) in AGENTS {
        let priority = format!("--priority={priority}");
        let create =
            ["agent", "create", name, "--runtime", runtime, "--allow-overcommit", &priority];
        let slow = ["--config", r#"{"probe": {"kind": "tcp"}}"#, "--", "python3", "-Sc", SLOW];
        let command: &[&str] = if runtime == "exec" { &slow } else { &["--", "cat"] };
        cluster.ok(&[&create, command].concat());
    }
    cluster.ok(&["node", "uncordon", "n1"]);
    for (name, ..) in AGENTS {
        let label = cluster.folder(1, "fleets").join(format!(".homes/{name}/copy.json"));
        until(30, "a copy", || label.exists().then_some(()));
    }
    cluster
}

/// Returns the agents that have got a slot on node 1, in that order.
fn started(cluster: &Cluster) -> Vec<&'static str> {
    let log = cluster.log(1);
    let arrivals = log.lines().filter(|line| line.contains("continues with a copy of its HOME"));
    arrivals.filter_map(|line| Some(AGENTS.iter().find(|it| line.contains(it.0))?.0)).collect()
}

#[test]
fn agents_start_by_work_priority_last_use_and_fleet() {
    let mut cluster = cluster();
    fs::write(cluster.folder(2, "fleets").join("f/hanging/hang"), "").unwrap();
    let store_and_sync = format!("echo message >~/inbox; {SYNC}");
    cluster.ok(&["agent", "exec", "g/idle-poller", "--", "sh", "-c", &store_and_sync]);
    cluster.ok(&["agent", "exec", "g/poller", "--", "sh", "-c", &store_and_sync]);
    cluster.ok(&["agent", "send", "g/chatted", "hello"]);
    cluster.ok(&["agent", "exec", "g/idle-poller", "--", "sh", "-c", SYNC]);
    // The keeper learns of the chat with the next round, which also brings this file.
    fs::write(cluster.folder(2, "fleets").join("g/chatted/mark"), "").unwrap();
    for file in ["f/hanging/copy/hang", "g/chatted/copy/mark"] {
        let copied = cluster.folder(1, "fleets").join(".homes").join(file);
        until(30, "the file in the copy", || copied.exists().then_some(()));
    }

    cluster.power_off(2);
    cluster.ok(&["task", "submit", "g/task", "work"]);
    until(30, "the start that hangs", || started(&cluster).contains(&"f/hanging").then_some(()));
    let needed = ["g/task", "g/important", "g/chatted", "g/poller", "g/idle-poller"];
    assert_eq!(started(&cluster), [&needed[..], &["f/old", "g/young", "f/hanging"]].concat());

    // New work overtakes `f/unused`, and does not wait for the slot of `f/hanging`.
    cluster.ok(&["task", "submit", "g/late-task", "work"]);
    cluster.wait_ready("g/late-task", 2, 30);
    cluster.ok(&["agent", "send", "g/late-chat", "hello"]);
    assert_eq!(started(&cluster)[8..], ["g/late-task", "g/late-chat"]);
}

/// Ends after SIGTERM only once its HOME has the file `go`.
const LEAVING: &str = "trap 'touch leaving; until [ -e go ]; do sleep 0.1; done; exit' TERM; \
                       touch trapped; while :; do sleep 1 & wait $!; done";

#[test]
fn two_nodes_with_one_start_slot_go_on_while_each_waits_for_homes_from_the_other() {
    let cluster = Cluster::hosts(2);
    (1..=2).for_each(|node| cluster.configure(node, "starts_at_once = 1\n"));
    let cluster = with_worker(cluster);
    cluster.ok(&["fleet", "create", "f"]);
    let create_on = |node: u32, name: &str| {
        let other: String = format!("n{}", 3 - node);
        cluster.ok(&["node", "cordon", &other]);
        let create = ["agent", "create", name, "--runtime", "exec", "--allow-overcommit"];
        cluster.ok(&[&create[..], &["--no-wait", "--", "/bin/sh", "-c", LEAVING]].concat());
        until(30, "a node", || (cluster.agent(name)["generation"] == "1").then_some(()));
        cluster.ok(&["node", "uncordon", &other]);
    };
    let file = |node: u32, path: String| cluster.folder(node, "fleets").join(path);
    // Short starts take half a slot, so each node gets two.
    let moving: [(u32, &str); 4] = [(1, "f/a"), (1, "f/b"), (2, "f/c"), (2, "f/d")];
    moving.iter().for_each(|(node, name)| create_on(*node, name));
    let leave = |(from, name): (u32, &str)| -> fs::File {
        let has = |mark: &str| file(from, format!("{name}/{mark}")).exists().then_some(());
        until(30, "the trap", || has("trapped"));
        cluster.ok(&["agent", "move", name, "--to", &format!("n{}", 3 - from), "--no-wait"]);
        until(30, "the stop", || has("leaving"));
        // A node reads no HOME while another operation holds this lock.
        let store: fs::File = fs::File::open(file(from, format!(".homes/{name}"))).unwrap();
        store.lock().unwrap();
        fs::write(file(from, format!("{name}/go")), "").unwrap();
        until(30, "the move", || (cluster.agent(name)["generation"] == "2").then_some(()));
        store
    };
    let locks: [fs::File; 4] = moving.map(leave);

    create_on(1, "f/new");
    create_on(2, "f/newer");
    // A start that hangs would free its slot after 30 s.
    let is_ready = |name: &&str| cluster.agent(name)["state"] == "STATE_READY";
    until_deadline(25, "both starts", || ["f/new", "f/newer"].iter().all(is_ready).then_some(()));
    until(30, "the reason", || {
        cluster.agent("f/a")["stateMessage"].as_str()?.find("waits for its HOME")
    });
    drop(locks);
    for (from, name) in moving {
        assert_eq!(cluster.wait_ready(name, 2, 30), 3 - from);
        assert!(file(3 - from, format!("{name}/go")).exists(), "{name} has its last write");
    }
}

#[test]
fn a_fetch_that_a_change_of_the_agent_repeats_holds_no_start_slot() {
    let cluster = Cluster::hosts(2);
    cluster.configure(1, "starts_at_once = 1\n");
    let cluster = with_worker(cluster);
    cluster.ok(&["fleet", "create", "f"]);
    let create = |name: &str, rest: &[&str]| {
        let create = ["agent", "create", name, "--runtime", "exec", "--allow-overcommit"];
        cluster.ok(&[&create[..], &["--no-wait"], rest].concat());
    };
    let file = |path: &str| cluster.folder(2, "fleets").join(path);
    let await_words = |words: &str| {
        let says = || Some(cluster.agent("f/a")["stateMessage"].as_str()?.starts_with(words));
        until_deadline(25, words, || says()?.then_some(()));
    };
    cluster.ok(&["node", "cordon", "n1"]);
    create("f/a", &["--", "/bin/sh", "-c", LEAVING]);
    until(30, "the trap", || file("f/a/trapped").exists().then_some(()));
    cluster.ok(&["node", "uncordon", "n1"]);
    cluster.ok(&["agent", "move", "f/a", "--to", "n1", "--no-wait"]);
    until(30, "the stop", || file("f/a/leaving").exists().then_some(()));
    // A node reads no HOME while another operation holds this lock.
    let store: fs::File = fs::File::open(file(".homes/f/a")).unwrap();
    store.lock().unwrap();
    fs::write(file("f/a/go"), "").unwrap();
    await_words("waits for its HOME");

    // The fetch ends while an agent that never gets ready has the only slot.
    cluster.ok(&["node", "cordon", "n2"]);
    create("f/hanging", &["--config", r#"{"probe": {"kind": "tcp"}}"#, "--", "sleep", "1000"]);
    until(30, "the start that hangs", || {
        (cluster.agent("f/hanging")["state"] == "STATE_STARTING").then_some(())
    });
    store.unlock().unwrap();
    await_words("waits for its turn");
    store.lock().unwrap();
    // A priority needs no restart, but the leader may apply it after the command has returned.
    let revision = cluster.agent("f/a")["revision"].clone();
    cluster.ok(&["agent", "update", "f/a", "--no-wait", "--priority=5"]);
    until(25, "the change", || {
        let agent = cluster.agent("f/a");
        (agent["revision"] != revision && agent["changePending"] != true).then_some(())
    });
    await_words("waits for its turn");

    cluster.ok(&["agent", "stop", "f/hanging"]);
    await_words("waits for its HOME");
    create("f/new", &["--", "sleep", "1000"]);
    // A start that hangs would free its slot after 30 s.
    until_deadline(25, "the next start", || {
        (cluster.agent("f/new")["state"] == "STATE_READY").then_some(())
    });
    drop(store);
    assert_eq!(cluster.wait_ready("f/a", 2, 30), 1);
}

#[test]
fn a_moved_agent_says_that_its_fetch_waits_for_the_start_queue() {
    let cluster = Cluster::hosts(2);
    cluster.configure(1, "starts_at_once = 1\n");
    let cluster = with_worker(cluster);
    cluster.ok(&["fleet", "create", "f"]);
    let create_beside = |closed: &str, name: &str, config: &str, state: &str| {
        cluster.ok(&["node", "cordon", closed]);
        let create = ["agent", "create", name, "--runtime", "exec", "--allow-overcommit"];
        let rest = ["--no-wait", "--config", config, "--", "sleep", "1000"];
        cluster.ok(&[&create[..], &rest].concat());
        until(30, state, || (cluster.agent(name)["state"] == state).then_some(()));
        cluster.ok(&["node", "uncordon", closed]);
    };
    create_beside("n1", "f/a", "{}", "STATE_READY");
    create_beside("n2", "f/hanging", r#"{"probe": {"kind": "tcp"}}"#, "STATE_STARTING");
    cluster.ok(&["agent", "move", "f/a", "--to", "n1", "--no-wait"]);
    // A start that hangs would free its slot after 30 s.
    until_deadline(25, "the reason", || {
        cluster.agent("f/a")["stateMessage"].as_str()?.find("before that, it waits for its turn")
    });
}
