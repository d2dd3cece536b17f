//! Voters: changes by an operator, and automatic replacement of lost voters.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use cluster_tests::{CALM, Cluster, until};
use fleet_proto::v1::node::State;
use serde_json::{Value, json};

/// Returns the names of the nodes that vote, and how many of them are up.
fn voters(cluster: &Cluster) -> Option<(Vec<String>, usize)> {
    let mut voters = cluster.nodes()?;
    // `votes` is Raft's view: a demoted voter counts until Raft has removed it.
    voters.retain(|node| node.votes);
    let up = voters.iter().filter(|node| node.state() == State::Active).count();
    Some((voters.into_iter().map(|node| node.display_name).collect(), up))
}

fn wait_voters(cluster: &Cluster, seconds: u64, wanted: &[&str]) {
    until(seconds, &format!("{wanted:?} vote"), || {
        let (names, up) = voters(cluster)?;
        (names == wanted && up == wanted.len()).then_some(())
    });
}

/// Waits until three nodes vote and are up. Returns their names.
fn wait_three_voters(cluster: &Cluster, seconds: u64) -> Vec<String> {
    until(seconds, "three voters", || {
        let (names, up) = voters(cluster)?;
        (names.len() == 3 && up == 3).then_some(names)
    })
}

#[test]
fn a_lost_voter_is_replaced_and_agents_go_on() {
    let timers = "voter_steady_leases = 2, voter_gone_leases = 4";
    let mut cluster = Cluster::hosts(4).timers(timers).form(4, "fast");
    wait_voters(&cluster, 10, &["n1", "n2", "n3"]);
    cluster.ok(&["fleet", "create", "f"]);
    for number in 1..=4 {
        let name = format!("f/a{number}");
        cluster.create_sleeper(&name);
    }
    let agents = cluster.json(&["agent", "list"])["agents"].as_array().unwrap().clone();
    let on_worker = |agent: &&Value| agent["placement"]["nodeDisplayName"] == "n4";
    let before = agents.iter().find(on_worker).unwrap();
    let name = before["name"].as_str().unwrap().rsplit('/').next().unwrap();
    let leader = cluster.leader();
    let lost = if leader == 3 { 2 } else { 3 };
    cluster.power_off(lost);
    let left: Vec<String> =
        (1..=4).filter(|n| *n != lost).map(|number| format!("n{number}")).collect();
    let left: Vec<&str> = left.iter().map(String::as_str).collect();
    wait_voters(&cluster, 90, &left);
    let after = cluster.agent(&format!("f/{name}"));
    assert_eq!(after["pid"], before["pid"], "the new voter's agents went on");
    let events = cluster.ok(&["node", "events", "n4"]);
    assert!(events.contains("made voter: a voter is gone for long"), "{events}");

    // With the new voter, the cluster survives the loss of another one.
    let next = *left.iter().find(|name| **name != format!("n{leader}") && **name != "n4").unwrap();
    let next: u32 = next.trim_start_matches('n').parse().unwrap();
    cluster.power_off(next);
    cluster.ok(&["fleet", "create", "g"]);

    // Returned nodes are workers. One of them gets a vote again, because the number of voters
    // should be odd.
    for number in [lost, next] {
        cluster.power_on(number);
    }
    wait_three_voters(&cluster, 120);
}

#[test]
fn votes_are_given_and_taken_by_hand() {
    let cluster = Cluster::hosts(4).timers("voter_steady_leases = 2").form(4, "fast");
    wait_voters(&cluster, 10, &["n1", "n2", "n3"]);
    let fourth = cluster.cli(&["node", "promote", "n4"]);
    assert!(fourth.code == 5 && fourth.err.contains("ENOUGH_VOTERS"), "{fourth:?}");
    cluster.ok(&["node", "demote", &format!("n{}", cluster.leader())]);
    until(30, "another leads", || voters(&cluster).filter(|(names, _)| !names.is_empty()));
    // Another node may become a voter instead, but not the demoted one.
    let demoted = until(60, "three voters without it", || {
        let (names, up) = voters(&cluster)?;
        (names.len() == 3 && up == 3 && names.contains(&"n4".to_owned())).then_some(names)
    });
    let out = (1..=3).map(|n| format!("n{n}")).find(|name| !demoted.contains(name)).unwrap();
    let secrets = cluster.folder(out.trim_start_matches('n').parse().unwrap(), "data");
    until(10, "no secrets left", || (!secrets.join("ca.key").exists()).then_some(()));
    cluster.ok(&["node", "demote", &demoted[0]]);
    wait_voters(&cluster, 30, &[&demoted[1], &demoted[2]]);
    let last = cluster.cli(&["node", "demote", &demoted[1]]);
    assert_eq!(last.code, 0, "one voter is a majority of one: {last:?}");
    assert!(last.err.contains("the cluster stops when any"), "{last:?}");
    wait_voters(&cluster, 30, &[&demoted[2]]);
    let only = cluster.cli(&["node", "demote", &demoted[2]]);
    assert!(only.code == 5 && only.err.contains("LAST_NODE"), "{only:?}");
    cluster.ok(&["node", "promote", &out]);
    cluster.ok(&["node", "promote", &demoted[0]]);
    wait_three_voters(&cluster, 30);
    let even = cluster.cli(&["placement", "set", "--voters", "4"]);
    assert!(even.code == 1 && even.err.contains("VOTER_COUNT_INVALID"), "{even:?}");
}

#[test]
fn a_returned_node_finds_the_leader_through_a_member_it_knows() {
    let mut cluster = Cluster::formed(3, "fast");
    cluster.add_hosts(4);
    let token = cluster.token(&["--role", "worker"]);
    assert_eq!(cluster.join(4, &token).code, 0);
    cluster.start(4);
    cluster.wait_active(4);
    cluster.end(4, "TERM");
    let path = cluster.folder(4, "data").join("node.json");
    let mut own: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let follower = cluster.leader() % 3 + 1;
    let at = |port: u32| format!("10.87.0.{follower}:{port}");
    own["members"] = json!([{
        "node": follower, "api_address": at(7400), "peer_address": at(7401), "lease_address": at(7402),
    }]);
    fs::write(&path, own.to_string()).unwrap();
    let registered = |cluster: &Cluster| cluster.log(4).matches("\"registered this node\"").count();
    let before = registered(&cluster);
    cluster.start(4);
    until(20, "it registers", || (registered(&cluster) > before).then_some(()));
}

/// Cuts the leader off, and sends it the creation of a fleet, and then the stop of `f/a`.
#[test]
fn a_stop_that_failed_without_a_majority_is_not_executed_later() {
    // A calm leader notices the cut only after seconds, and so still takes the first command.
    let cluster = Cluster::formed(3, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    let briefly = |args: &[&str]| cluster.cli(&[args, &["--connect-timeout", "1"]].concat()).code;
    let leader = cluster.leader();
    cluster.point_at(&[leader]);
    let others: Vec<u32> = (1..=3).filter(|n| *n != leader).collect();
    others.iter().for_each(|other| cluster.cut(*other));
    assert_eq!(briefly(&["fleet", "create", "first"]), 3);
    assert_eq!(briefly(&["agent", "stop", "f/a", "--no-wait"]), 3);
    // The reconnected node cannot win an election alone if it lacks the command for which the
    // leader waits.
    cluster.mend(others[0]);
    cluster.ok(&["fleet", "create", "after", "--connect-timeout", "60"]);
    cluster.mend(others[1]);
    cluster.point_at(&[1, 2, 3]);
    assert_eq!(cluster.agent("f/a")["desiredState"], "DESIRED_STATE_RUNNING");
    let first = cluster.cli(&["fleet", "get", "first"]);
    assert_eq!(first.code, 0, "the leader took no command after the cut");
}

/// The daemon executes its program again for each role, and the signal comes before or after that.
#[test]
fn sigterm_during_a_change_of_role_ends_the_daemon_in_order() {
    let cluster = Cluster::hosts(2);
    cluster.configure(2, "on_shutdown = 'stop'");
    let mut cluster = cluster.form(2, "default");
    cluster.point_at(&[1]);
    for (command, is_after_exec) in [("demote", false), ("promote", true)] {
        let pid = cluster.daemon_pid(2);
        // The kernel gives each program other addresses.
        let addresses = || fs::read(format!("/proc/{pid}/auxv")).unwrap_or_default();
        let old_addresses = addresses();
        let logged = cluster.log(2).len();
        let operator = cluster.operator();
        let change = thread::spawn(move || operator.run(&["node", command, "n2"], ""));
        let end = Instant::now() + Duration::from_secs(60);
        // The pauses of `until` are longer than the restart.
        while addresses() == old_addresses
            && (is_after_exec || !cluster.log(2)[logged..].contains("role changed"))
        {
            assert!(Instant::now() < end, "{command} changed no role");
            thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(cluster.end(2, "TERM"), Some(0), "{command}");
        assert!(cluster.log(2)[logged..].contains("hands the HOMEs"), "{command}");
        let logged = cluster.log(2).len();
        cluster.start(2);
        until(30, "n2", || cluster.log(2)[logged..].contains("this node is ready").then_some(()));
        assert_eq!(change.join().unwrap().code, 0, "{command}");
    }
}
