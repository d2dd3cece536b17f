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

/// Runs one case of the judge. The gate's seed and `turn` choose the role of the sick node.
fn serve_through(case: &str, turn: usize) {
    let seed: usize = std::env::var("FLEET_SEED").map_or(0, |seed| seed.parse().unwrap());
    let role = ["leader", "follower"][(seed + turn) % 2];
    chaos(&["--sick", &case.replace('_', "-"), "--roles", role, "--idle-agents=0"]);
}

macro_rules! cases {
    ($($case:ident)*) => {
        const CASES: &[&str] = &[$(stringify!($case)),*];
        mod slow_customers_are_served {
            $(#[test]
            fn $case() {
                let position = super::CASES.iter().position(|it| *it == stringify!($case));
                super::serve_through(stringify!($case), position.unwrap());
            })*
        }
    };
}

// These cases need real disks or packets. `scripts/search sicknesses` runs all cases in both roles.
cases! { firewall small_mtu lossy_network homes_full homes_hang slow_disks_and_loss }

#[test]
fn slow_a_busy_processor_moves_no_bot() {
    serve_through("processor_hog", 0);
}

#[test]
fn slow_agents_and_copies_spread_again_after_a_repair() {
    chaos(&["--sick=homes-full", "--roles=leader"]);
}

#[test]
fn slow_a_real_gateway_leaves_a_node_without_an_uplink_and_answers_with_its_memory() {
    let gateway = ["--runtime=openclaw", "--channels=polling", "--idle-agents=0"];
    chaos(&[&["--sick=no-uplink", "--roles=leader"], &gateway[..]].concat());
}
