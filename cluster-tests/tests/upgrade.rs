//! A running cluster of the last release is upgraded node by node, as the upgrade guide says.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use cluster_tests::{Cluster, binary, host_of, oracle, release, until};
use serde_json::Value;

use self::settings::Settings;
use crate::{entries::open_entry, grants::grant};

mod settings;

/// Commit of the last release.
pub const LAST_RELEASE: &str = "2d8ede4";
/// Version of the apply rules of the last release.
const LAST_RULES: u32 = 13;
/// Number of nodes. Three of them vote, and the last one is a worker.
const NODES: u32 = 4;

/// Creates an agent of each class on each node, with a secret and with its name in its HOME.
fn create_agents(cluster: &Cluster) -> Vec<String> {
    assert_eq!(cluster.cli_with(&["secret", "set", "f/key"], "first").code, 0);
    let [picky, spare] = settings::routes();
    cluster.ok(&["fleet", "create", "f", "--secret", "key", &picky, &spare]);
    let [program, stamps] = cluster.stamping();
    let mut agents = Vec::new();
    for class in ["strict", "sticky", "pinned"] {
        for number in 1..=NODES {
            let agent = format!("f/{class}{number}");
            let create = ["agent", "create", &agent, "--runtime", "exec", "--class", class];
            // The margins of the default leases exceed a second, so rarer stamps show an overlap.
            let rest =
                ["--env=STAMP_PAUSE_MS=25", "--secret-env", "KEY=key", "--", &program, &stamps];
            cluster.ok(&[&create[..], &rest].concat());
            shell(cluster, &agent, &format!("echo {agent} > note"));
            agents.push(agent);
        }
    }
    agents
}

pub fn shell(cluster: &Cluster, agent: &str, script: &str) -> String {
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
fn install(cluster: &mut Cluster, host: u32, programs: &Path, version: &str) {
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
fn assert_nodes_work_together(cluster: &Cluster, agent: &str) {
    cluster.create_sleeper(agent);
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("luggage"), "packed").unwrap();
    cluster.ok(&["agent", "home", "import", agent, home.path().to_str().unwrap()]);
    let first = host_of(&cluster.agent(agent));
    for step in 0..NODES {
        let next = (first + step) % NODES + 1;
        cluster.ok(&["agent", "move", agent, &format!("n{next}")]);
        assert_eq!(cluster.wait_ready(agent, u64::from(step) + 2, 60), next);
        for entry in 1..=NODES {
            // A worker of this build leaves the call to a voter.
            cluster.point_at(&[entry, entry % NODES + 1]);
            assert_eq!(shell(cluster, agent, "cat luggage"), "packed", "through n{entry}");
        }
    }
    cluster.point_at(&[1, 2, 3]);
    cluster.ok(&["agent", "delete", agent]);
}

/// Holds elections until `host` leads, because a busy machine may have changed the leader.
fn let_lead(cluster: &mut Cluster, host: u32) {
    // Each election is a draw, so the host may need many.
    until(240, &format!("n{host} as the leader"), || {
        let leader = cluster.leader();
        if leader != host {
            cluster.end(leader, "KILL");
            cluster.start(leader);
            cluster.wait_active(NODES);
        }
        (leader == host).then_some(())
    });
}

fn voters_without(host: u32) -> [u32; 2] {
    [host % 3 + 1, (host + 1) % 3 + 1]
}

/// Cuts a voter off until one of its strict agents runs elsewhere. The agents of the other nodes
/// must keep their processes.
///
/// The voter keeps its power, so that an agent would run twice if the leader fenced too early.
fn lose_voter(cluster: &Cluster, host: u32, agents: &[String]) {
    let (lost, sound): (Vec<String>, Vec<String>) =
        agents.iter().cloned().partition(|it| host_of(&cluster.agent(it)) == host);
    let moving = lost.iter().find(|it| it.contains("strict")).unwrap();
    let before = processes(cluster, &sound);
    let generation: u64 = until(30, "a copy of the HOME", || {
        let agent = cluster.agent(moving);
        agent["homeCopies"].get(0)?;
        agent["generation"].as_str()?.parse().ok()
    });
    cluster.cut(host);
    cluster.point_at(&voters_without(host));
    assert_ne!(cluster.wait_ready(moving, generation + 1, 60), host);
    cluster.mend(host);
    cluster.wait_active(NODES);
    cluster.point_at(&[1, 2, 3]);
    assert_eq!(processes(cluster, &sound), before, "after the loss of n{host}");
}

#[test]
fn a_running_cluster_is_upgraded_node_by_node() {
    let hosts = Cluster::hosts(NODES).timers("change_trial_ms = 500");
    let mut upgrade = Upgrade::begin(hosts);
    upgrade.lose_leaders_of_both_releases();
    upgrade.upgrade_old_nodes();
    upgrade.finish();
}

/// Lets a host join through a voter, and checks that the host has got the state as a snapshot.
fn join_by_snapshot(cluster: &mut Cluster, host: u32, through: u32) {
    let joined = cluster.join_at(host, &cluster.token(&[]), &format!("10.87.0.{through}:7400"));
    assert_eq!(joined.code, 0, "{joined:?}");
    cluster.start(host);
    until(60, &format!("the vote of n{host}"), || {
        cluster.nodes()?.into_iter().find(|it| it.display_name == format!("n{host}") && it.votes)
    });
    let snapshots = fs::read_dir(cluster.folder(host, "data").join("raft/snapshots"));
    assert_eq!(snapshots.unwrap().count(), 1, "snapshots of n{host}");
}

/// Lets `host` lead, and checks that it has all fleets.
///
/// A leader hands over to the voter with the lowest id, so two of three voters could pass the lead
/// back and forth for ever. Therefore the third voter is down during the handover.
fn assert_leads_with(cluster: &mut Cluster, host: u32, voters: &[u32], fleets: &[&str]) {
    until(180, &format!("n{host} as the leader"), || {
        let leader = cluster.leader();
        if leader == host {
            return Some(());
        }
        let third = voters.iter().copied().find(|it| ![host, leader].contains(it));
        if let Some(third) = third {
            cluster.end(third, "TERM");
            // The third voter misses this entry, so it cannot win an election either.
            cluster.token(&[]);
        }
        cluster.end(leader, "TERM");
        if let Some(third) = third {
            cluster.start(third);
            cluster.leader();
        }
        cluster.start(leader);
        None
    });
    fleets.iter().for_each(|fleet| drop(cluster.ok(&["fleet", "get", fleet])));
}

#[test]
fn voters_of_both_releases_send_each_other_snapshots() {
    let old = release(LAST_RELEASE);
    let mut cluster = Cluster::hosts(4);
    [1, 2, 4].into_iter().for_each(|host| cluster.set_program(host, &old));
    let mut cluster = cluster.form(1, "default");
    cluster.ok(&["fleet", "create", "early"]);

    // A restored voter has no log, so each later voter needs a snapshot.
    let backup = cluster.shared().join("cluster.backup");
    let backup = backup.to_str().unwrap();
    cluster.ok(&["backup", "export-state", backup]);
    let code = cluster.on(1, &["backup", "code"], "").out;
    cluster.power_off(1);
    let restore = ["restore", backup, "--advertise", "10.87.0.2", "--name", "n2", "--no-start"];
    fs::remove_file(cluster.context()).unwrap();
    let said = cluster.on_with(2, &[], &restore, &format!("{}\nn1\ndone\n", code.trim()));
    assert_eq!(said.code, 0, "{said:?}");
    cluster.start(2);
    cluster.wait_active(1);

    join_by_snapshot(&mut cluster, 3, 2);
    cluster.point_at(&[2, 3]);
    assert_leads_with(&mut cluster, 3, &[2, 3], &["early"]);
    cluster.ok(&["fleet", "create", "late"]);
    join_by_snapshot(&mut cluster, 4, 3);
    cluster.point_at(&[2, 3, 4]);
    assert_leads_with(&mut cluster, 4, &[2, 3, 4], &["early", "late"]);

    // This build opens the snapshot and the log that the release has stored.
    cluster.end(4, "KILL");
    cluster.set_program(4, &binary());
    cluster.start(4);
    cluster.wait_active(3);
    assert_leads_with(&mut cluster, 4, &[2, 3, 4], &["early", "late"]);
}

/// A running cluster on its way from the last release to the present build.
struct Upgrade {
    cluster: Cluster,
    agents: Vec<String>,
    settings: Settings,
    old_program: PathBuf,
    old_version: String,
    new_version: String,
    /// The nodes that run the release.
    old_nodes: BTreeSet<u32>,
}

impl Upgrade {
    /// Forms a cluster of the last release, with agents on each node and with three settings on.
    fn begin(mut cluster: Cluster) -> Self {
        let old_program = release(LAST_RELEASE);
        (1..=NODES).for_each(|host| cluster.install(host, &old_program));
        open_entry(&cluster);
        let cluster = cluster.form(NODES, "default");
        cluster.ok(&["placement", "set", "--rebalance", "false"]);
        Self {
            agents: create_agents(&cluster),
            settings: Settings::turn_on(&cluster),
            old_program,
            old_version: until(30, "the nodes", || cluster.nodes()).remove(0).version,
            new_version: cluster.ok(&["version"]).trim().replace("fleet-cluster ", ""),
            old_nodes: (1..=NODES).collect(),
            cluster,
        }
    }

    fn have_rules_risen(&self) -> bool {
        self.cluster.folder(1, "data").join("raft/rules-raised").exists()
    }

    /// Installs the present build on a node. All agents must keep their processes.
    fn upgrade(&mut self, host: u32) {
        assert!(!self.have_rules_risen(), "the installer could not go back before n{host} is new");
        let before = processes(&self.cluster, &self.agents);
        install(&mut self.cluster, host, &binary(), &self.new_version);
        self.old_nodes.remove(&host);
        assert_eq!(processes(&self.cluster, &self.agents), before, "after the upgrade of n{host}");
    }

    /// Installs the release again, as an operator may while a voter has the old version.
    fn go_back(&mut self, host: u32) {
        let before = processes(&self.cluster, &self.agents);
        install(&mut self.cluster, host, &self.old_program, &self.old_version);
        self.old_nodes.insert(host);
        assert_eq!(processes(&self.cluster, &self.agents), before, "after n{host} went back");
    }

    fn assert_nodes_work_together(&self, guest: &str) {
        let before = processes(&self.cluster, &self.agents);
        assert_nodes_work_together(&self.cluster, guest);
        assert_eq!(processes(&self.cluster, &self.agents), before, "after the moves of {guest}");
    }

    /// The last release masks no log, so a new leader must not pass such a log on.
    fn assert_old_nodes_show_operators_no_log(&self) {
        let operator: PathBuf = grant(&self.cluster, "ops", &["--role", "operator"]);
        for agent in &self.agents {
            let is_old: bool = self.old_nodes.contains(&host_of(&self.cluster.agent(agent)));
            let said = self.cluster.cli(&[
                "--context",
                operator.to_str().unwrap(),
                "agent",
                "logs",
                agent,
            ]);
            assert_eq!(
                (said.code != 0, said.err.contains("LOG_HIDDEN")),
                (is_old, is_old),
                "{said:?}"
            );
        }
    }

    /// Loses an old leader beside two new voters, and then a new leader beside two old voters, so
    /// that each release fences a leader of the other release.
    fn lose_leaders_of_both_releases(&mut self) {
        let old_leader = self.cluster.leader();
        let [first, second] = voters_without(old_leader);
        self.upgrade(first);
        self.upgrade(second);
        self.assert_nodes_work_together("f/guest");
        self.upgrade(NODES);
        let_lead(&mut self.cluster, old_leader);
        self.settings.assert_pending(&self.cluster);
        lose_voter(&self.cluster, old_leader, &self.agents);

        let new_leader = if self.cluster.leader() == first { first } else { second };
        self.go_back(if new_leader == first { second } else { first });
        let_lead(&mut self.cluster, new_leader);
        self.assert_nodes_work_together("f/visitor");
        self.assert_old_nodes_show_operators_no_log();
        self.settings.assert_pending(&self.cluster);
        lose_voter(&self.cluster, new_leader, &self.agents);
    }

    /// Upgrades the remaining voters, of which the last one raises the rules.
    fn upgrade_old_nodes(&mut self) {
        while let Some(&host) = self.old_nodes.last() {
            self.upgrade(host);
        }
        // The entry that raises the rules can reach n1 after the last voter has become active.
        until(30, "the mark of the new rules on n1", || {
            (self.have_rules_risen() == (fleet_core::rules::RULES > LAST_RULES)).then_some(())
        });
        self.settings.assert_migrated(&self.cluster);
    }

    /// Restarts all agents, cuts the power of a node, and checks that no agent has ever run twice.
    fn finish(self) {
        let Self { mut cluster, agents, .. } = self;
        // The old `fleet-init` still runs, and starts the agents with their new secret.
        assert_eq!(cluster.cli_with(&["secret", "set", "f/key"], "second").code, 0);
        for (pid, _) in processes(&cluster, &agents) {
            let variables = fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
            assert!(variables.split('\0').any(|variable| variable == "KEY=second"));
        }

        // Strict agents come first, and two of them have never lost their nodes.
        let lost = agents.iter().find(|it| cluster.agent(it)["generation"] == "1").unwrap();
        until(30, "a copy of the HOME", || cluster.agent(lost)["homeCopies"].get(0).cloned());
        let host = host_of(&cluster.agent(lost));
        cluster.power_off(host);
        cluster.point_at(&[host % 3 + 1]);
        assert_ne!(cluster.wait_ready(lost, 2, 60), host);
        cluster.power_on(host);
        for agent in &agents {
            cluster.wait_ready_anywhere(agent, 60);
            assert_eq!(shell(&cluster, agent, "cat note"), *agent);
        }
        let runs = oracle::runs(&cluster.stamps());
        assert!(runs.len() > 2 * agents.len(), "the agents have recorded {} runs", runs.len());
        let found = oracle::overlaps(&runs);
        assert!(found.is_empty(), "{}", found[0]);
    }
}
