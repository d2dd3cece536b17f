//! The default mode, which looks for two copies of one agent.
//!
//! The agents record when they execute. The records show whether two copies of an agent ever
//! executed at the same time.

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, oracle, until};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use crate::{
    args::Args,
    common::{HEALING, print_counts},
    torment::{Fault, HOSTS, torment},
};

/// Classes of the agents, in turn. Strict agents are the most frequent, because only they quickly
/// move to other nodes.
const CLASSES: [&str; 4] = ["strict", "sticky", "strict", "pinned"];
const FAULTS: [Fault; 11] = [
    Fault::KillDaemon,
    Fault::PauseDaemon,
    Fault::PauseEverything,
    Fault::KillGuard,
    Fault::ReplaceGuard,
    Fault::PowerOff,
    Fault::Cut,
    Fault::Part,
    Fault::Silence,
    Fault::Starve,
    Fault::SetClock,
];

/// Runs the faults, and fails if an agent has run twice or has found a broken HOME.
pub fn run(args: &Args, rng: &mut ChaCha8Rng) -> Result<()> {
    let (profile, _) = args.profile.of_cluster();
    let mut cluster = Cluster::hosts(HOSTS).plant(args.mutant()).form(HOSTS, profile);
    cluster.ok(&["fleet", "create", "f"]);
    let stamping = cluster.stamping();
    for number in 1..=args.agents {
        let name = format!("f/a{number}");
        let class = CLASSES[number as usize % CLASSES.len()];
        let create = ["agent", "create", &name, "--runtime", "exec", "--class", class, "--"];
        cluster
            .ok(&create.into_iter().chain(stamping.each_ref().map(|s| &**s)).collect::<Vec<_>>());
    }
    let counts = torment(&mut cluster, rng, &FAULTS, args, |_| false)?;
    let stamps = cluster.stamps();
    let overlaps = oracle::overlaps(&oracle::runs(&stamps));
    ensure!(overlaps.is_empty(), "two copies at once: {}", overlaps[0]);

    cluster.point_at(&(1..=HOSTS).collect::<Vec<_>>());
    let mut takeovers = 0;
    for number in 1..=args.agents {
        let name = format!("f/a{number}");
        takeovers += until(HEALING, &format!("{name} ready"), || {
            let said =
                cluster.cli(&["agent", "get", &name, "-o", "json", "--connect-timeout", "2"]);
            let agent = &serde_json::from_str::<Value>(&said.out).ok()?["agent"];
            let generation = agent["generation"].as_str()?.parse::<u64>().ok()?;
            (agent["state"] == "STATE_READY").then_some(generation - 1)
        });
    }
    let runs = oracle::runs(&stamps);
    let overlaps = oracle::overlaps(&runs);
    let homes = fs::read_to_string(stamps.with_extension("homes"))?;
    let broken = homes.matches(" broken ").count();
    print_counts(&counts);
    println!(
        "\n{takeovers} placements elsewhere, {} processes, {} overlaps, {broken} broken HOMEs of {}",
        runs.len(),
        overlaps.len(),
        homes.lines().count()
    );
    ensure!(overlaps.is_empty(), "two copies at once: {}", overlaps[0]);
    ensure!(broken == 0, "{broken} agents found a broken HOME");
    Ok(())
}
