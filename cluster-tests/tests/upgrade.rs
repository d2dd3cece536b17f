//! A running cluster of the last release is upgraded node by node, as the upgrade guide says.

use std::{fs, path::Path};

use cluster_tests::{Cluster, binary, host_of, oracle, release, until};
use serde_json::Value;

/// Number of nodes. Three of them vote, and the last one is a worker.
pub const NODES: u32 = 4;

/// Creates an agent of each class on each node, with a secret and with its name in its HOME.
fn create_agents(cluster: &Cluster) -> Vec<String> {
    assert_eq!(cluster.cli_with(&["secret", "set", "f/key"], "first").code, 0);
    cluster.ok(&["fleet", "create", "f", "--secret", "key"]);
    let [program, stamps] = cluster.stamping();
    let mut agents = Vec::new();
    for class in ["strict", "sticky", "pinned"] {
        for number in 1..=NODES {
            let agent = format!("f/{class}{number}");
            let create = ["agent", "create", &agent, "--runtime", "exec", "--class", class];
            let rest = ["--secret-env", "KEY=key", "--", &program, &stamps];
            cluster.ok(&[&create[..], &rest].concat());
            shell(cluster, &agent, &format!("echo {agent} > note"));
            agents.push(agent);
        }
    }
    agents
}

fn shell(cluster: &Cluster, agent: &str, script: &str) -> String {
    cluster.ok(&["agent", "exec", agent, "--", "sh", "-c", script]).trim().to_owned()
}

/// Returns the process and the generation of each agent, once all agents are ready.
fn processes(cluster: &Cluster, agents: &[String]) -> Vec<(Value, Value)> {
    let process = |name: &String| {
        // A new leader has no reports for a moment, so one answer must have both facts.
        let agent =
            until(60, name, || Some(cluster.agent(name)).filter(|it| it["state"] == "STATE_READY"));
        (agent["pid"].clone(), agent["generation"].clone())
    };
    agents.iter().map(process).collect()
}

/// Installs programs on a node as `scripts/install` does, and waits until the node reports
/// `version`.
pub fn install(cluster: &mut Cluster, host: u32, programs: &Path, version: &str) {
    cluster.install(host, programs);
    cluster.signal_guards(host, "HUP");
    assert_eq!(cluster.end(host, "TERM"), Some(0));
    cluster.start(host);
    until(60, &format!("n{host} with version {version}"), || {
        let name = format!("n{host}");
        cluster.nodes()?.into_iter().find(|it| it.display_name == name && it.version == version)
    });
    cluster.wait_active(NODES);
}

/// Checks that old and new nodes work together. A new agent visits every node with its HOME, and
/// commands reach the agent through every node.
pub fn assert_nodes_work_together(cluster: &Cluster, agent: &str) {
    cluster.create_sleeper(agent);
    shell(cluster, agent, "echo packed > luggage");
    let first = host_of(&cluster.agent(agent));
    for step in 0..NODES {
        let next = (first + step) % NODES + 1;
        cluster.ok(&["agent", "move", agent, &format!("n{next}")]);
        assert_eq!(cluster.wait_ready(agent, u64::from(step) + 2, 60), next);
        for entry in 1..=NODES {
            cluster.point_at(&[entry]);
            assert_eq!(shell(cluster, agent, "cat luggage"), "packed", "through n{entry}");
        }
    }
    cluster.point_at(&[1, 2, 3]);
    cluster.ok(&["agent", "delete", agent]);
}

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

#[test]
fn a_running_cluster_is_upgraded_node_by_node() {
    let hosts = Cluster::hosts(NODES).timers("change_trial_ms = 500");
    upgrade_node_by_node(hosts, "a9bab24", "0.3.0");
}

/// Forms a cluster of the release `commit`, whose programs report `old_version`, and upgrades it.
pub fn upgrade_node_by_node(mut cluster: Cluster, commit: &str, old_version: &str) {
    let old = release(commit);
    (1..=NODES).for_each(|host| cluster.install(host, &old));
    let mut cluster = cluster.form(NODES, "default");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    let agents = create_agents(&cluster);
    let before = processes(&cluster, &agents);
    let version = cluster.ok(&["version"]);
    let version = version.trim().strip_prefix("fleet-cluster ").unwrap();

    // An operator may go back as long as a voter has the old version.
    install(&mut cluster, 1, &binary(), version);
    assert_old_nodes_refuse_files(&cluster, &agents);
    install(&mut cluster, 1, &old, old_version);
    assert_eq!(processes(&cluster, &agents), before, "after going back");
    let raised = cluster.folder(1, "data").join("raft/rules-raised");
    for host in [1, NODES, 2, 3] {
        assert!(!raised.exists(), "the installer could not go back before n{host} is upgraded");
        install(&mut cluster, host, &binary(), version);
        assert_nodes_work_together(&cluster, &format!("f/guest{host}"));
        assert_eq!(processes(&cluster, &agents), before, "after the upgrade of n{host}");
    }

    assert!(raised.exists(), "the installer would go back to a release that lacks the rules");
    assert!(cluster.cli(&["status"]).out.contains("FLEETS_NOT_SEPARATED"));
    cluster.ok(&["access", "separate-fleets"]);
    let bind = "/usr/bin/python3 -Sc \"from socket import *; \
                socket(type=SOCK_DGRAM).bind(('', 7400))\" || echo refused";
    until(30, "the separation", || (shell(&cluster, &agents[0], bind) == "refused").then_some(()));
    assert_eq!(processes(&cluster, &agents), before, "after the separation of fleets");

    // The old `fleet-init` still runs, and starts the agents with their new secret.
    assert_eq!(cluster.cli_with(&["secret", "set", "f/key"], "second").code, 0);
    for (pid, _) in processes(&cluster, &agents) {
        let variables = fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
        assert!(variables.split('\0').any(|variable| variable == "KEY=second"));
    }

    let lost = agents[0].as_str();
    until(30, "a copy of the HOME", || cluster.agent(lost)["homeCopies"].get(0).cloned());
    let host = host_of(&cluster.agent(lost));
    cluster.power_off(host);
    cluster.point_at(&[host % 3 + 1]);
    assert_ne!(cluster.wait_ready(lost, 2, 60), host);
    cluster.mend(host);
    cluster.start(host);
    for agent in &agents {
        cluster.wait_ready_anywhere(agent, 60);
        assert_eq!(shell(&cluster, agent, "cat note"), *agent);
    }
    let found = oracle::overlaps(&oracle::runs(&cluster.stamps()));
    assert!(found.is_empty(), "{}", found[0]);
}
