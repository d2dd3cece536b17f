//! Measures how long agents still execute after their lease has expired, while every core is busy.

use std::{fs, path::Path, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, oracle, until};

use crate::scale::Scale;

/// Longest time until all agents run, in seconds.
const STARTING: u64 = 900;
/// Time for which the cores are busy before the renewals stop.
const BUSY: Duration = Duration::from_secs(3);
/// Longest remaining duration of a lease of the default profile, in seconds.
const LEASE: u64 = 10;
/// Limit for the 99.9th percentile, in milliseconds.
const LATE_MS_MAX: f64 = 20.0;

/// Runs more agents than the cores can serve, and stops their daemon, so that nobody renews the
/// lease. Returns how long each agent executed after the end of the lease, in milliseconds.
fn turn(agents: u32) -> Result<Vec<f64>> {
    let mut cluster = Cluster::formed(1, "default");
    cluster.ok(&["fleet", "create", "f"]);
    let (stamping, go) = (cluster.stamping(), cluster.shared().join("go"));
    for number in 0..agents {
        let name = format!("f/a{number}");
        let create = ["agent", "create", &name, "--runtime", "exec", "--ports", "1", "--no-wait"];
        let command = ["--", &stamping[0], &stamping[1], &go.to_string_lossy()];
        cluster.ok(&[&create[..], &command[..]].concat());
    }
    let stamps = cluster.stamps();
    until(STARTING, "every agent stamping", || {
        (oracle::runs(&stamps).len() >= agents as usize).then_some(())
    });
    fs::write(&go, "")?;
    // From here on the agents have much more work than the cores can do. Give the load time to
    // build up.
    std::thread::sleep(BUSY);
    cluster.signal(1, "STOP");
    let deadline_ms = until(LEASE, "a lease", || cluster.lease_deadline(1));
    until(LEASE, "the end of the lease", || (!cluster.populated(1)).then_some(()));
    cluster.signal(1, "CONT");
    let past = |run: &oracle::Run| run.last_ns as f64 / 1e6 - deadline_ms as f64;
    Ok(oracle::runs(&stamps).iter().map(past).collect())
}

pub(crate) fn run(binary: &Path, agents: u32, scale: Scale) -> Result<()> {
    let turns: u32 = scale.pick(3, 1);
    println!("\ntime from the deadline to the last instruction of {agents} agents on busy cores\n");
    println!("| agents | turns | p50 ms | p99.9 ms | max ms |");
    println!("|---|---|---|---|---|");
    cluster_tests::use_binary(binary);
    let mut past = Vec::new();
    for _ in 0..turns {
        past.extend(turn(agents)?);
    }
    past.sort_by(f64::total_cmp);
    let at = |permille: usize| past.get(past.len() * permille / 1_000).copied().unwrap_or(f64::NAN);
    let most = past.last().copied().unwrap_or(f64::NAN);
    println!("| {agents} | {turns} | {:.1} | {:.1} | {most:.1} |", at(500), at(999));
    ensure!(scale.passes(at(999) <= LATE_MS_MAX), "agents end too late");
    Ok(())
}
