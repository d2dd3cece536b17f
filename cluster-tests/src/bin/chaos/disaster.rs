//! The end of a run of `--homes`: all nodes are lost, and a new machine restores the cluster.

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Said, until};

use crate::{
    common::HEALING,
    losses::{self, Start},
    target::Target,
};

/// Returns the checksum of the file that an agent writes only once.
fn keepsake(cluster: &Cluster, agent: &str) -> String {
    until(HEALING, &format!("the keepsake of {agent}"), || {
        let said: Said = cluster.cli(&["agent", "exec", agent, "--", "sha256sum", "keepsake"]);
        (said.code == 0).then_some(said.out)
    })
}

fn starts(cluster: &Cluster, agent: &str) -> Vec<Start> {
    let file: String = format!("{}.log", agent.trim_start_matches("f/"));
    losses::starts(&fs::read_to_string(cluster.shared().join(file)).unwrap_or_default())
}

/// Ends all nodes, and restores the latest backup on a new machine.
pub fn burn_and_restore(cluster: &mut Cluster, location: &str, password: &str) -> Result<()> {
    let new_host: u32 = u32::try_from(cluster.hosts.len())? + 1;
    let mut typed: String = format!("{password}\n");
    let mut workers: Vec<String> = Vec::new();
    for node in until(HEALING, "the list of nodes", || cluster.nodes()) {
        if node.votes {
            typed.push_str(&format!("{}\n", node.display_name));
        } else {
            workers.push(node.display_name);
        }
    }
    typed.push_str("done\n");
    (1..new_host).for_each(|host| cluster.power_off(host));
    fs::remove_file(cluster.context())?;
    cluster.add_hosts(new_host);
    let address: String = format!("10.87.0.{new_host}");
    let name: String = format!("n{new_host}");
    let restore: &[&str] = &["restore", "--no-start", "--from", location];
    let machine: &[&str] = &["--advertise", &address, "--name", &name];
    let said: Said = cluster.on_with(new_host, &[], &[restore, machine].concat(), &typed);
    ensure!(said.code == 0, "the restore failed: {}", said.err);
    cluster.start(new_host);
    for worker in workers {
        until(HEALING, &format!("{worker} confirmed dead"), || {
            let confirm: &[&str] = &["node", "confirm-dead", &worker, "--i-have-powered-it-off"];
            (cluster.cli(confirm).code == 0).then_some(())
        });
    }
    Ok(())
}

/// Backs the stopped agents up, restores them elsewhere, and fails unless they lack nothing.
pub fn strike(cluster: &mut Cluster, target: &mut Target, agents: &[String]) -> Result<()> {
    let keepsakes: Vec<String> = agents.iter().map(|agent| keepsake(cluster, agent)).collect();
    for agent in agents {
        cluster.ok(&["agent", "stop", agent]);
    }
    target.back_up_last()?;
    burn_and_restore(cluster, &target.location, &target.password)?;
    for (agent, expected) in agents.iter().zip(keepsakes) {
        let earlier: usize = starts(cluster, agent).len();
        let start: Start = until(HEALING, &format!("the start of {agent}"), || {
            cluster.cli(&["agent", "start", agent, "--no-wait"]);
            cluster.cli(&["agent", "home", "accept", "--fleet", "f"]);
            starts(cluster, agent).into_iter().nth(earlier)
        });
        ensure!(start.is_sound && start.lost.is_none(), "{agent} after the restore: {start:?}");
        ensure!(keepsake(cluster, agent) == expected, "{agent} has another keepsake");
    }
    println!("{} agents are restored with all their commits and files", agents.len());
    Ok(())
}
