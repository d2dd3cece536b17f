//! Two machines and a witness, on real nodes and with the default timers.

use cluster_tests::{Cluster, host_of, read_checkout, until};

/// The hosts of an agent and of its newest copy.
struct Place {
    node: u32,
    keeper: u32,
}

/// Creates groups of three idle agents with the request of a nanobot.
fn create_groups(cluster: &Cluster, groups: usize) {
    let agent = "{runtime: exec, command: [/bin/sleep, infinity], count: 3}";
    let agents: String = (0..groups).map(|group| format!("      g{group}: {agent}\n")).collect();
    let manifest =
        format!("fleets:\n  f:\n    wants: {{memory_bytes: 130M}}\n    agents:\n{agents}");
    let applied = cluster.cli_with(&["apply", "-f", "-"], &manifest);
    assert_eq!(applied.code, 0, "{applied:?}");
}

/// Returns the places of all agents, if all are ready and have exactly one current copy.
fn places(cluster: &Cluster) -> Option<Vec<Place>> {
    let place = |agent: &serde_json::Value| {
        let age_ms =
            |copy: &serde_json::Value| copy["ageMs"].as_str().map_or(0, |ms| ms.parse().unwrap());
        let copies: Vec<_> =
            agent["homeCopies"].as_array()?.iter().filter(|it| age_ms(it) < 15_000).collect();
        let [copy] = copies[..] else { return None };
        let keeper = copy["nodeDisplayName"].as_str()?[1..].parse().ok()?;
        (agent["state"] == "STATE_READY").then(|| Place { node: host_of(agent), keeper })
    };
    cluster.agents()?.iter().map(place).collect()
}

/// Returns the numbers of agents, and then of copies, on the three hosts.
fn counts(places: &[Place]) -> [[usize; 3]; 2] {
    [
        [1, 2, 3].map(|host| places.iter().filter(|it| it.node == host).count()),
        [1, 2, 3].map(|host| places.iter().filter(|it| it.keeper == host).count()),
    ]
}

/// Cuts the power of a host, and waits until its agents are ready where `plan-loss` has said.
fn lose(cluster: &mut Cluster, host: u32) {
    until(90, "a copy of each agent", || places(cluster));
    let plan = until(30, "the reports of all nodes", || {
        let plan = cluster.json(&["node", "plan-loss", &format!("n{host}")]);
        (!plan.to_string().contains("ask again")).then_some(plan)
    });
    cluster.power_off(host);
    let agents = until(90, "the failover", || {
        let agents = cluster.agents()?;
        agents
            .iter()
            .all(|it| it["state"] == "STATE_READY" && host_of(it) != host)
            .then_some(agents)
    });
    for loss in plan["losses"].as_array().unwrap() {
        let agent = agents.iter().find(|agent| agent["name"] == loss["agent"]).unwrap();
        assert_eq!(agent["placement"]["nodeDisplayName"], loss["nodeDisplayName"], "{loss}");
    }
}

fn bring_back(cluster: &mut Cluster, host: u32) {
    cluster.power_on(host);
    cluster.wait_active(3);
}

#[test]
fn two_machines_and_a_witness_work_as_the_manual_says() {
    let cluster = Cluster::hosts(3);
    cluster.configure(3, "memory_bytes = 1_000_000_000\nlabels = { witness = \"true\" }\n");
    let mut cluster = cluster.form(3, "default");
    let manual = read_checkout("docs/guides/install.md");
    let (_, section) = manual.split_once("## Two machines and a witness").unwrap();
    let section = section.split("\n## ").next().unwrap();
    for line in section.lines().filter_map(|line| line.strip_prefix("fleet-cluster ")) {
        cluster.ok(&line.split_whitespace().take_while(|word| *word != "#").collect::<Vec<_>>());
    }
    create_groups(&cluster, 2);
    let await_even = |cluster: &Cluster| {
        until(180, "an even spread", || places(cluster).filter(|it| counts(it) == [[3, 3, 0]; 2]));
        until(60, "a status without problems", || {
            (cluster.cli(&["status"]).code == 0).then_some(())
        });
    };
    await_even(&cluster);
    cluster.power_off(3);
    bring_back(&mut cluster, 3);
    lose(&mut cluster, 1);
    assert!(cluster.agents().unwrap().iter().all(|agent| host_of(agent) == 2));
    bring_back(&mut cluster, 1);
    await_even(&cluster);
    assert!(cluster.nodes().unwrap().iter().all(|node| node.votes));
}
