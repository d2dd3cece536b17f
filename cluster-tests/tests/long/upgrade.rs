//! Nodes of earlier releases work beside today's nodes, and can skip the releases in between.

use cluster_tests::{Cluster, binary, host_of, release, until};

use crate::upgrade::{
    FOURTH_RELEASE, NODES, Upgrade, assert_nodes_work_together, install, processes, shell,
    upgrade_from,
};

/// Commit of the last release without grants, routes and checks of ports.
const SECOND_RELEASE: &str = "61913fe";
/// Commit of the last release without files in messages, and without separated fleets.
const THIRD_RELEASE: &str = "a9bab24";
/// Commit of the last release without digests of HOMEs, and without claims of fleets.
const FIFTH_RELEASE: &str = "2667f8a";

/// Checks that no old node drops the files of a message, while only n1 is new.
fn assert_old_nodes_refuse_files(cluster: &Cluster, agents: &[String]) {
    let agent = agents.iter().find(|it| host_of(&cluster.agent(it)) != 1).unwrap();
    for entry in [1, 2] {
        cluster.point_at(&[entry]);
        let said = cluster.cli(&["agent", "send", agent, "look", "--file=/dev/null"]);
        assert!(said.err.contains("BUILD_TOO_OLD"), "{said:?}");
    }
    cluster.point_at(&[1, 2, 3]);
}

fn separate_fleets(cluster: &Cluster, agents: &[String]) {
    let before = processes(cluster, agents);
    assert!(cluster.cli(&["status"]).out.contains("FLEETS_NOT_SEPARATED"));
    cluster.ok(&["access", "separate-fleets"]);
    let bind = "/usr/bin/python3 -Sc \"from socket import *; \
                socket(type=SOCK_DGRAM).bind(('', 7400))\" || echo refused";
    until(30, "the separation", || (shell(cluster, &agents[0], bind) == "refused").then_some(()));
    assert_eq!(processes(cluster, agents), before, "after the separation of fleets");
}

fn upgrade_node_by_node(hosts: Cluster, commit: &str) {
    let mut upgrade = Upgrade::begin(hosts, commit);
    upgrade.upgrade(1);
    assert_old_nodes_refuse_files(&upgrade.cluster, &upgrade.agents);
    upgrade.go_back(1);
    upgrade.lose_leaders_of_both_releases();
    upgrade.upgrade_old_nodes();
    separate_fleets(&upgrade.cluster, &upgrade.agents);
    upgrade.finish();
}

#[test]
fn a_cluster_of_the_second_release_is_upgraded_node_by_node() {
    upgrade_node_by_node(Cluster::hosts(NODES), SECOND_RELEASE);
}

#[test]
fn a_cluster_of_the_third_release_is_upgraded_node_by_node() {
    upgrade_node_by_node(Cluster::hosts(NODES).timers("change_trial_ms = 500"), THIRD_RELEASE);
}

#[test]
fn a_cluster_of_the_fourth_release_is_upgraded_node_by_node() {
    upgrade_from(FOURTH_RELEASE);
}

#[test]
fn a_cluster_of_the_fifth_release_is_upgraded_node_by_node() {
    upgrade_from(FIFTH_RELEASE);
}

#[test]
fn checks_of_ports_get_along_with_the_second_release() {
    let old = release(SECOND_RELEASE);
    let mut cluster = Cluster::hosts(3);
    cluster.install(1, &old);
    let mut cluster = cluster.form(1, "default");
    let joined = cluster.join(2, &cluster.token(&["--role", "worker"]));
    assert!(joined.code == 0 && joined.err.contains("runs an earlier release"), "{joined:?}");
    cluster.start(2);
    let ready = cluster.on(2, &["node", "wait-ready", "--timeout", "60"], "");
    assert_eq!(ready.code, 0, "{ready:?}");
    let examined = cluster.on(2, &["doctor"], "");
    assert!(examined.code == 0 && examined.out.contains("earlier release"), "{examined:?}");
    cluster.install(3, &old);
    assert_eq!(cluster.join(3, &cluster.token(&["--role", "worker"])).code, 0);
    cluster.start(3);
    let ready = ["node", "get", "n3"];
    until(60, "n3", || cluster.ok(&ready).contains("active").then_some(()));

    // The new programs are installed on the leader, and its previous daemon still runs.
    cluster.install(1, &binary());
    let waited = cluster.on(1, &["node", "wait-ready", "--timeout", "0"], "");
    assert!(waited.code == 7 && waited.err.contains("an earlier release"), "{waited:?}");
    let rule = cluster.shell(2, "ip rule add to 10.87.0.3 ipproto 6 dport 7402 prohibit");
    assert_eq!(rule.code, 0, "{rule:?}");
    cluster.end(1, "TERM");
    cluster.start(1);
    // The one true finding shows that the leader has checked all nodes.
    let status = until(60, "the blocked port", || {
        Some(cluster.cli(&["status"]).out).filter(|status| status.contains("[PORT_BLOCKED]"))
    });
    assert!(status.contains("(n3) at 10.87.0.3:7402"), "{status}");
    assert!(
        status.matches("[PORT_BLOCKED]").count() == 1 && !status.contains("CLOCKS"),
        "{status}"
    );
}

#[test]
fn grants_and_routes_name_the_node_of_the_second_release() {
    let old = release(SECOND_RELEASE);
    let mut cluster = Cluster::hosts(NODES);
    (1..=NODES).for_each(|host| cluster.install(host, &old));
    let mut cluster = cluster.form(NODES, "default");
    let version = cluster.ok(&["version"]);
    let version = version.trim().strip_prefix("fleet-cluster ").unwrap();
    (1..NODES).for_each(|host| install(&mut cluster, host, &binary(), version));
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    cluster.ok(&["agent", "create", "f/b", "--runtime", "command", "--", "cat"]);
    let new_commands = [
        "access grant app --role viewer",
        "fleet update f --route main:api=openai,url=http://10.87.0.254:8086",
        "agent update f/a --network local",
        "fleet update f --caller f",
        "agent update f/a --description sleeps",
        "task submit f/b hello",
        "schedule create f/s f/b --cron @daily hello",
    ];
    for command in new_commands {
        let said = cluster.cli(&command.split(' ').collect::<Vec<_>>());
        assert!(said.code != 0 && said.err.contains("n4"), "{command}: {said:?}");
    }
    assert_nodes_work_together(&cluster, "f/guest");
    assert!(cluster.ok(&["top"]).contains("2 of 2 agents run"));
    install(&mut cluster, NODES, &binary(), version);
    for command in new_commands {
        cluster.ok(&command.split(' ').collect::<Vec<_>>());
    }
    assert!(cluster.ok(&["audit"]).contains("CreateGrant"));
}
