//! An agent leaves a node that renews its lease and cannot serve, and keeps its memory.

use cluster_tests::{CALM, Cluster, host_of, until};

use crate::customers::chaos;

/// Appends each message to a file, and replies with the whole file.
const REMEMBER: &str = r#"printf '%s ' "$(cat)" >>~/memory; cat ~/memory"#;

fn cluster(profile: &str) -> Cluster {
    Cluster::hosts(3).timers("sick_after_ms = 2000").form(3, profile)
}

/// Creates the agent `f/a` on a host, and gives the agent something to remember.
fn create_on(cluster: &Cluster, host: u32) {
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    let others = [host % 3 + 1, (host + 1) % 3 + 1].map(|other| format!("n{other}"));
    others.iter().for_each(|node| drop(cluster.ok(&["node", "cordon", node])));
    let create = ["agent", "create", "f/a", "--runtime", "command", "--allow-overcommit"];
    cluster.ok(&[&create[..], &["--", "sh", "-c", REMEMBER]].concat());
    others.iter().for_each(|node| drop(cluster.ok(&["node", "uncordon", node])));
    until(30, "a copy", || cluster.agent("f/a")["homeCopies"].get(0).cloned());
    cluster.ok(&["agent", "send", "f/a", "before"]);
}

/// Waits until `status` names a host with `cause`, and the host has lost the agent and the lead.
fn assert_heals(cluster: &Cluster, sick: u32, cause: &str) {
    let problem = until(60, "the sick node in `status`", || {
        cluster.status()?.problems.into_iter().find(|it| it.reason == "NODE_SICK")
    });
    assert!(problem.message.contains(&format!("n{sick}")), "{problem:?}");
    assert!(problem.message.contains(cause), "{problem:?}");
    until(60, "the agent and the lead on sound nodes", || {
        let agent = cluster.agent("f/a");
        (agent["state"] == "STATE_READY" && host_of(&agent) != sick && cluster.leader() != sick)
            .then_some(())
    });
    assert_eq!(cluster.ok(&["agent", "send", "f/a", "after"]).trim(), "before after");
}

#[test]
fn a_leader_without_an_uplink_loses_its_agent_and_the_lead() {
    let cluster = cluster(CALM);
    let listen = "import socket\nserver = socket.create_server(('10.87.0.254', 8088))\n\
                  while True: server.accept()";
    let mut provider = cluster.spawn_at_switch("/usr/bin/python3", &["-Sc", listen]);
    let route = "main:api=openai,url=http://10.87.0.254:8088/v1";
    cluster.ok(&["fleet", "create", "f", "--route", route]);
    let sick = cluster.leader();
    create_on(&cluster, sick);
    cluster.drop_inbound(sick, "sport 8088");
    assert_heals(&cluster, sick, "10.87.0.254:8088");
    provider.kill().unwrap();
    provider.wait().unwrap();
}

#[test]
fn a_node_that_nobody_can_call_loses_its_agent() {
    let cluster = cluster("default");
    cluster.ok(&["fleet", "create", "f"]);
    let leader = cluster.leader();
    let sick = leader % 3 + 1;
    create_on(&cluster, sick);
    cluster.point_at(&[leader]);
    cluster.drop_inbound(sick, "dport 7400-7402");
    assert_heals(&cluster, sick, "740");
}

#[test]
fn slow_customers_are_served_in_each_sickness_of_the_leader() {
    chaos(&["--sick", "--roles=leader", "--idle-agents=0"]);
}

#[test]
fn slow_customers_are_served_in_each_sickness_of_a_follower() {
    chaos(&["--sick", "--roles=follower", "--idle-agents=0"]);
}

#[test]
fn slow_agents_and_copies_spread_again_after_a_repair() {
    chaos(&["--sick=two-losses,homes-full,witness", "--roles=leader"]);
}

#[test]
fn slow_90_agents_spread_again_after_two_losses() {
    chaos(&["--sick=two-losses", "--roles=leader", "--idle-agents=86"]);
}

#[test]
fn slow_a_real_gateway_leaves_a_node_without_an_uplink_and_answers_with_its_memory() {
    let gateway = ["--runtime=openclaw", "--channels=polling", "--idle-agents=0"];
    chaos(&[&["--sick=no-uplink", "--roles=leader"], &gateway[..]].concat());
}
