//! The rolling upgrade of `--upgrade-from`, with the steps of the upgrade guide.
//!
//! If `--only` names the power loss, a node of each release loses its power during the upgrade. All
//! other faults come afterwards.

use std::{
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, binary};
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

use super::{
    faults::Fault,
    nodes::{API_PAUSE, NODES, operate},
    record::Channel,
    run::Run,
};

/// Time for which customers write to each mix of releases.
const STAGE: Duration = Duration::from_secs(10);

fn version_of(cluster: &Cluster, node: u32) -> Option<String> {
    let name: String = format!("n{node}");
    Some(cluster.nodes()?.into_iter().find(|it| it.display_name == name)?.version)
}

/// Returns the version to which a node has last raised its apply rules.
fn raised_rules(cluster: &Cluster, node: u32) -> Option<u32> {
    let path: PathBuf = cluster.folder(node, "data").join("raft/rules-raised");
    fs::read_to_string(path).ok()?.split_whitespace().next()?.parse().ok()
}

/// Upgrades all nodes in a random order, and waits until they have raised their apply rules.
pub fn roll(run: &mut Run, rng: &mut ChaCha8Rng) -> Result<()> {
    let printed: String = operate(&run.cluster, &["version"], "")?;
    let new: &str = printed.trim().trim_start_matches("fleet-cluster ");
    let mut nodes: Vec<u32> = (1..=NODES).collect();
    nodes.shuffle(rng);
    let victims: [u32; 2] = [nodes[0], nodes[nodes.len() - 1]];
    for (step, node) in nodes.into_iter().enumerate() {
        thread::sleep(STAGE);
        let old: String = run.wait("a version", API_PAUSE, || version_of(&run.cluster, node))?;
        ensure!(old != new, "--upgrade-from has version {new}, too; name an earlier release");
        let leader: u32 = run.cluster.leader();
        println!("n{node} goes from {old} to {new}, n{leader} leads: {}", run.totals());
        run.cluster.install(node, &binary());
        run.strike(Fault::Upgrade, Some(node), rng)?;
        run.wait(&format!("n{node} to report {new}"), API_PAUSE, || {
            version_of(&run.cluster, node).filter(|version| version == new)
        })?;
        if let Some(victim) =
            victims.get(step).filter(|_| run.options.only.contains(&Fault::PowerLoss))
        {
            run.strike(Fault::PowerLoss, Some(*victim), rng)?;
        }
    }
    let rules: Vec<u32> = run.wait("new apply rules on all nodes", API_PAUSE, || {
        (1..=NODES).map(|node| raised_rules(&run.cluster, node)).collect()
    })?;
    println!("the nodes have the apply rules {rules:?}: {}", run.totals());
    thread::sleep(STAGE);
    if run.channels.contains(&Channel::Chat) {
        // A command-line agent keeps the old runner until its restart.
        operate(&run.cluster, &["agent", "restart", &Channel::Chat.agent()], "")?;
    }
    run.await_service()?;
    run.await_safety(Instant::now())
}
