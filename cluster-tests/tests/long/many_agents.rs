//! Placement of two hundred agents. Their starts take both cores, and would starve other tests.

use std::time::{Duration, Instant};

use cluster_tests::{Cluster, until};
use serde_json::Value;

#[test]
fn two_hundred_agents_on_one_node_share_no_port() {
    let cluster = Cluster::formed(1, "fast");
    let agent = |n| format!("      a{n}: {{runtime: exec, command: [/bin/sleep, infinity]}}\n");
    let agents: String = (1..=200).map(agent).collect();
    let manifest = format!("fleets:\n  f:\n    agents:\n{agents}");
    let applied = cluster.cli_with(&["apply", "-f", "-"], &manifest);
    assert_eq!(applied.code, 0, "{applied:?}");
    let ready = until(120, "two hundred agents ready", || {
        let agents = cluster.json(&["agent", "list"])["agents"].as_array().cloned()?;
        let all = agents.iter().all(|agent| agent["state"] == "STATE_READY");
        (all && agents.len() == 200).then_some(agents)
    });
    let mut taken = std::collections::BTreeSet::new();
    for agent in ready {
        let block = &agent["placement"]["portBlock"];
        let base = block["base"].as_u64().unwrap();
        for port in base..base + block["size"].as_u64().unwrap() {
            assert!(taken.insert(port), "port {port} of {} is another's", agent["name"]);
        }
    }
    assert_eq!(taken.len(), 200 * 16);
    let ports = &cluster.json(&["port", "list"])[0];
    assert_eq!((&ports["owned"], &ports["quarantined"]), (&3200.into(), &0.into()));
}

/// Waits until all agents are ready. Returns the number of agents on each of `hosts`.
fn spread(cluster: &Cluster, hosts: &[&str]) -> Vec<u64> {
    until(120, "two hundred agents ready", || {
        let agents = cluster.json(&["agent", "list"])["agents"].as_array().cloned()?;
        (agents.iter().all(|agent| agent["state"] == "STATE_READY")).then_some(())
    });
    let agents = |name: &&str| cluster.json(&["node", "get", name])["node"]["agents"].clone();
    hosts.iter().map(|name| agents(name).as_u64().unwrap_or(0)).collect()
}

/// Returns the number of agents on a node, according to the plan for its loss.
fn to_lose(cluster: &Cluster, name: &str) -> usize {
    let plan = cluster.json(&["node", "plan-loss", name]);
    plan["losses"].as_array().map_or(0, Vec::len)
}

#[test]
fn five_nodes_share_two_hundred_agents_through_a_loss_a_return_and_a_drain() {
    const ALL: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
    let mut cluster = Cluster::formed(5, "fast");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    let agent = |n| format!("      a{n}: {{runtime: exec, command: [/bin/sleep, infinity]}}\n");
    let agents: String = (1..=200).map(agent).collect();
    let manifest = format!("fleets:\n  f:\n    agents:\n{agents}");
    let applied = cluster.cli_with(&["apply", "-f", "-"], &manifest);
    assert_eq!(applied.code, 0, "{applied:?}");
    assert_eq!(spread(&cluster, &ALL), [40; 5]);
    let explained = cluster.ok(&["agent", "explain", "f/a1"]);
    assert!(explained.contains("the agent is here, besides 39 others"), "{explained}");
    assert_eq!(explained.matches("the agent could run here").count(), 4, "{explained}");

    let leader = cluster.leader();
    let (lost, name) = if leader == 5 { (4, "n4") } else { (5, "n5") };
    let plan = cluster.json(&["node", "plan-loss", name]);
    let losses = plan["losses"].as_array().unwrap().clone();
    assert_eq!(losses.len(), 40, "{plan}");
    let one = losses[0]["agent"].as_str().unwrap().trim_start_matches("fleets/");
    let one = one.replace("/agents/", "/");
    let known = |it: &Value| it["after"] != Value::Null && it["readyAfter"] != Value::Null;
    assert!(losses.iter().all(|it| it["nodeDisplayName"] != "" && known(it)), "{plan}");
    cluster.power_off(lost);
    until(60, "the node fenced", || {
        let node = cluster.json(&["node", "get", name]);
        (node["node"]["state"] == "STATE_FENCED").then_some(())
    });
    let rest: Vec<&str> = ALL.into_iter().filter(|other| *other != name).collect();
    assert_eq!(spread(&cluster, &rest), [50; 4]);
    for it in losses {
        let agent = it["agent"].as_str().unwrap().trim_start_matches("fleets/");
        let now = cluster.agent(&agent.replace("/agents/", "/"));
        assert_eq!(now["placement"]["nodeDisplayName"], it["nodeDisplayName"], "as was shown");
    }

    let explained = cluster.ok(&["agent", "explain", &one]);
    assert!(explained.contains("the lease of the old node ran out"), "{explained}");
    assert!(explained.contains("NOT_UP"), "{explained}");
    assert_eq!(to_lose(&cluster, rest[0]), 50);

    cluster.power_on(lost);
    cluster.wait_active(5);
    let explained = cluster.ok(&["agent", "explain", &one]);
    assert!(explained.contains("it is less full now than the agent's node"), "{explained}");
    assert_eq!(to_lose(&cluster, name), 0, "nothing is there yet");
    let plan = cluster.json(&["rebalance", "--dry-run"]);
    let [now, after] = ["imbalancePercent", "imbalanceAfterPercent"].map(|key| plan[key].as_u64());
    assert!(after < now, "{plan}");
    let moves = plan["moves"].as_array().unwrap().clone();
    assert!(moves.len() >= 36 && moves.iter().all(|it| it["toDisplayName"] == name), "{plan}");
    cluster.ok(&["rebalance", "--moves", "100"]);
    until(120, "the moves carried out", || {
        let plan = cluster.json(&["rebalance", "--dry-run"]);
        let node = cluster.json(&["node", "get", name]);
        let all = node["node"]["agents"].as_u64() == Some(moves.len() as u64);
        (all && plan["moves"] == Value::Array(Vec::new())).then_some(())
    });
    let even = spread(&cluster, &ALL);
    // Small agents are even enough once no two nodes differ by more than a tenth of the mean.
    assert!(even.iter().max().unwrap() - even.iter().min().unwrap() <= 4, "{even:?}");

    cluster.ok(&["node", "drain", "n3", "--at-once", "10"]);
    let even = spread(&cluster, &ALL);
    assert!(
        even[2] == 0 && even.iter().filter(|n| (48..=52).contains(*n)).count() == 4,
        "{even:?}"
    );
    let explained = cluster.ok(&["agent", "explain", "f/a1"]);
    assert!(explained.contains("NOT_OPEN"), "{explained}");
    let moved = moves[0]["agent"].as_str().unwrap().trim_start_matches("fleets/");
    let explained = cluster.ok(&["agent", "explain", &moved.replace("/agents/", "/")]);
    assert!(explained.contains("moved (an operator moves it)"), "{explained}");
    let plan = cluster.ok(&["node", "plan-loss", "n1"]);
    assert!(!plan.contains("no other node suits the agent"), "{plan}");
}

#[test]
fn the_lists_of_a_thousand_agents_follow_a_lost_keeper_in_few_entries() {
    let mut cluster = Cluster::formed(3, "default");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    // A cordoned node takes no agents, and a drained one keeps no copies either.
    cluster.ok(&["node", "cordon", "n2"]);
    cluster.ok(&["node", "drain", "n3"]);
    let manifest = "fleets: {f: {agents: {a: {count: 1000, runtime: exec, ports: 1,
        command: [/bin/sleep, infinity]}}}}";
    let applied = cluster.cli_with(&["apply", "-f", "-", "--allow-overcommit"], manifest);
    assert_eq!(applied.code, 0, "{applied:?}");
    let await_copies = |cluster: &Cluster, hosts: &[u32]| {
        let has_copy = |number, host| {
            cluster.folder(host, &format!("fleets/.homes/f/a-{number}/copy.json")).exists()
        };
        let is_kept = |number| hosts.iter().any(|host| has_copy(number, *host));
        until(240, "all copies", || (1..=1_000).all(is_kept).then_some(()));
        // The lists are complete once the log has stood still for longer than their longest pause.
        let mut last = (0, Instant::now());
        until(120, "a quiet log", || {
            let index = cluster.status()?.applied_index;
            last = if index == last.0 { last } else { (index, Instant::now()) };
            (last.1.elapsed() > Duration::from_secs(12)).then_some(index)
        })
    };
    let before = await_copies(&cluster, &[2]);
    cluster.ok(&["node", "uncordon", "n3"]);
    cluster.power_off(2);
    cluster.point_at(&[1, 3]);
    let entries = await_copies(&cluster, &[3]) - before;
    println!("{entries} entries, with those of the fence");
    assert!(entries <= 30, "{entries} entries");
}
