//! Checks that slow disks, long distances and starved daemons cost no agent its lease.

use std::{path::Path, thread::sleep, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster,
    elections::{LeaderLoss, count_ended},
    until,
};

use crate::median;

/// The processor time of a starved daemon, in thousandths of a core.
const STARVED_MILLICORES: u32 = 100;
/// Time for which the slow cluster works before it loses its leader.
const SETTLE: Duration = Duration::from_secs(2);
/// Pause between two writes to the starved cluster.
const WRITE_PAUSE: Duration = Duration::from_secs(5);

/// Options of the benchmark `elections`.
#[derive(clap::Args)]
#[group(id = "elections")]
pub(crate) struct Options {
    /// Delays of each sync for elections, in milliseconds; one for each row
    #[arg(long, value_delimiter = ',', default_values_t = [250, 0])]
    sync_ms: Vec<u64>,
    /// Round trips between the voters for elections, in milliseconds; one for each row
    #[arg(long, value_delimiter = ',', default_values_t = [0, 150])]
    round_trip_ms: Vec<u64>,
}

/// Kills the leader of a new cluster `kills` times for each row.
pub(crate) fn run(binary: &Path, options: &Options, kills: u32) -> Result<()> {
    ensure!(
        options.sync_ms.len() == options.round_trip_ms.len(),
        "--sync-ms and --round-trip-ms need the same number of values"
    );
    cluster_tests::use_binary(binary);
    println!("\nleader killed, default profile, {kills} tries each\n");
    println!("| sync ms | round trip ms | agents of sound nodes that ended | failover p50 s |");
    println!("|---|---|---|---|");
    let mut all_ended: usize = 0;
    for (sync_ms, round_trip_ms) in options.sync_ms.iter().zip(&options.round_trip_ms) {
        let try_once = |kill: u32| {
            let sync = Duration::from_millis(*sync_ms);
            let mut cluster = Cluster::slowed(sync, Duration::from_millis(*round_trip_ms));
            // The kills cover all moments between two renewals.
            sleep(SETTLE + Duration::from_secs(1) * kill / kills);
            cluster.lose_leader()
        };
        let losses: Vec<LeaderLoss> = (0..kills).map(try_once).collect();
        let ended: usize = losses.iter().map(|loss| loss.ended).sum();
        let bystanders: usize = losses.iter().map(|loss| loss.bystanders).sum();
        let failover: f64 = median(losses.iter().map(|it| it.failover.as_secs_f64()).collect());
        println!("| {sync_ms} | {round_trip_ms} | {ended} of {bystanders} | {failover:.1} |");
        all_ended += ended;
    }
    ensure!(all_ended == 0, "agents of sound nodes have ended");
    Ok(())
}

/// Gives each daemon a tenth of a core, writes for `minutes`, and then kills the leader.
pub(crate) fn starve(binary: &Path, minutes: u64) -> Result<()> {
    cluster_tests::use_binary(binary);
    let mut cluster = Cluster::slowed(Duration::ZERO, Duration::ZERO);
    let agents = cluster.wait_all_ready(None);
    let before = until(10, "the status", || cluster.status());
    (1..=3).for_each(|host| cluster.limit_processor(host, Some(STARVED_MILLICORES)));
    for write in 0..60 * minutes / WRITE_PAUSE.as_secs() {
        sleep(WRITE_PAUSE);
        cluster.ok(&["fleet", "create", &format!("f{write}")]);
    }
    let after = until(10, "the status", || cluster.status());
    let nodes = before.nodes.iter().zip(&after.nodes);
    let fenced: usize = nodes.filter(|(before, after)| before.epoch != after.epoch).count();
    let ended: usize = count_ended(&agents, &cluster.wait_all_ready(None));
    let loss: LeaderLoss = cluster.lose_leader();
    println!("\neach daemon has a tenth of a core\n");
    println!(
        "| minutes | elections | nodes fenced | agents ended | others ended with the leader |"
    );
    println!("|---|---|---|---|---|");
    println!("| {minutes} | {} | {fenced} | {ended} | {} |", after.term - before.term, loss.ended);
    ensure!(fenced + ended + loss.ended == 0, "live nodes have lost their leases");
    Ok(())
}
