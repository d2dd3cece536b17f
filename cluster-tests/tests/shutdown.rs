//! An orderly shutdown hands agents over, with everything that they save while they stop.

use cluster_tests::{Cluster, host_of, until};

use crate::descent::{memory, power_on};

/// Returns a script that takes `seconds` to stop, and then saves its last words.
fn saying_goodbye(seconds: u32) -> String {
    let goodbye = format!("sleep {seconds}; echo bye >> memory; exit 0");
    format!("trap '{goodbye}' TERM; touch trapped; while :; do sleep 1 & wait $!; done")
}

fn cluster() -> Cluster {
    let cluster = Cluster::hosts(3).timers("home_copy_pause_ms = 300");
    (1..=3).for_each(|host| cluster.configure(host, "on_shutdown = \"stop\"\n"));
    let cluster = cluster.form(3, "fast");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    cluster
}

fn create(cluster: &Cluster, agent: &str, options: &[&str], script: &str) {
    let create = ["agent", "create", agent, "--runtime", "exec", "--allow-overcommit"];
    cluster.ok(&[&create[..], options, &["--", "sh", "-c", script]].concat());
    let home = cluster.folder(host_of(&cluster.agent(agent)), "fleets").join(agent);
    until(30, "the trap of the agent", || home.join("trapped").exists().then_some(()));
}

#[test]
fn agents_continue_elsewhere_with_their_last_words_and_the_node_opens_again() {
    let mut cluster = cluster();
    ["n2", "n3"].iter().for_each(|node| drop(cluster.ok(&["node", "cordon", node])));
    let script = saying_goodbye(1);
    create(&cluster, "f/exact", &["--home", "exact"], &script);
    create(&cluster, "f/sticky", &["--class", "sticky"], &script);
    create(&cluster, "f/pinned", &["--class", "pinned"], &script);
    ["n2", "n3"].iter().for_each(|node| drop(cluster.ok(&["node", "uncordon", node])));
    until(30, "a copy of the pinned agent", || {
        cluster.agent("f/pinned")["homeCopies"].get(0).cloned()
    });

    assert_eq!(cluster.end(1, "TERM"), Some(0));
    cluster.power_off(1);
    let saved = |host: u32| {
        let copy = cluster.folder(host, "fleets").join(".homes/f/pinned/copy/memory");
        std::fs::read_to_string(copy).is_ok_and(|memory| memory == "bye\n")
    };
    assert!(saved(2) || saved(3), "the copy of an agent that stays lacks its last words");
    cluster.point_at(&[2, 3]);
    for agent in ["f/exact", "f/sticky"] {
        assert_eq!(memory(&cluster, agent), "bye");
        let events = cluster.ok(&["agent", "events", agent]);
        assert!(events.contains("shuts down") && !events.contains("HOME_COPY_USED"), "{events}");
    }
    until(30, "the fence", || cluster.cli(&["status"]).out.contains("was shut down").then_some(()));

    power_on(&mut cluster, 1);
    assert_eq!(cluster.wait_ready("f/pinned", 1, 30), 1);
    cluster.ok(&["agent", "move", "f/exact", "--to", "n1"]);
}

#[test]
fn slow_voters_that_shut_down_together_keep_the_majority_for_the_slowest_agent() {
    let mut cluster = cluster();
    // The agent needs longer than its lease of 3 s and the wait for a silent leader.
    create(&cluster, "f/slow", &["--class", "strict", "--home", "local"], &saying_goodbye(5));
    let host = host_of(&cluster.agent("f/slow"));
    cluster.signal(host, "TERM");
    until(30, "the stop", || (cluster.agent("f/slow")["state"] != "STATE_READY").then_some(()));
    until(30, "the leader's note", || {
        (1..=3).any(|host| cluster.log(host).contains("a node shuts down")).then_some(())
    });
    (1..=3).filter(|other| *other != host).for_each(|other| cluster.signal(other, "TERM"));
    for host in 1..=3 {
        assert_eq!(until(60, "the end of a daemon", || cluster.daemon_ended(host)), 0);
    }
    let saved = std::fs::read_to_string(cluster.folder(host, "fleets").join("f/slow/memory"));
    assert_eq!(saved.unwrap(), "bye\n");
}

#[test]
fn slow_an_agent_whose_previous_node_dies_during_the_move_continues_with_a_copy() {
    let mut cluster = Cluster::hosts(3).timers("home_copy_pause_ms = 300").form(3, "fast");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    let leader = cluster.leader();
    cluster.ok(&["node", "cordon", &format!("n{leader}")]);
    let go = cluster.shared().join("go");
    let wait = format!("until [ -e {} ]; do sleep 0.1; done; exit 0", go.display());
    let script = format!("trap '{wait}' TERM; touch trapped; while :; do sleep 1 & wait $!; done");
    create(&cluster, "f/a", &["--home", "exact"], &script);
    let (from, _) = crate::descent::remember(&cluster, "f/a", "kept");
    let to = 6 - leader - from;
    cluster.ok(&["agent", "move", "f/a", "--to", &format!("n{to}"), "--no-wait"]);
    cluster.part(from, to);
    std::fs::write(go, "").unwrap();
    until(30, "the placement", || (cluster.agent("f/a")["generation"] == "2").then_some(()));
    cluster.power_off(from);

    // The rule `exact` lets only the operator accept a copy, and the agent must say so.
    until(60, "advice", || {
        let agent = cluster.agent("f/a");
        agent["stateMessage"].as_str()?.contains("agent home accept f/a").then_some(())
    });
    cluster.ok(&["agent", "home", "accept", "f/a"]);
    assert_eq!(memory(&cluster, "f/a"), "kept");
}
