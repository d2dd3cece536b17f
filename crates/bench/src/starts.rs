//! Measures the start of a real gateway, and the time from its node's death to its next answer.
//!
//! The same gateway runs with and without the tuning, in turns with a gateway started by hand.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Result;
use cluster_tests::{Cluster, host_of, until};

use crate::{
    costs::process_seconds,
    gateways::{self, BOT_BY_HAND, ByHand, Question, Undo, agent, await_channel, cpu_seconds},
    median,
};

/// The bot whose webhook the stand-in tries until it accepts.
const BOT: u32 = 1_000;

/// Processor time of a start with its first answer, and the customer's wait, both in seconds.
type Figures = (f64, f64);

/// Returns the processor time of the gateway since its start.
fn used_seconds(cluster: &Cluster) -> Result<f64> {
    let name: String = agent(BOT);
    process_seconds(&cluster.agent_group(host_of(&cluster.agent(&name)), &name.replace('/', ".")))
}

/// Prints the processor time of a start on the same node and on another node.
pub(crate) fn compare_nodes(binary: &Path, turns: usize) -> Result<()> {
    let _mounted: Undo = gateways::install()?;
    let cluster: &Cluster = &open(binary)?;
    let start = |command: &str| {
        cluster.ok(&["agent", command, &agent(BOT), "--now", "--timeout", "10m"]);
        await_channel(cluster, BOT);
        used_seconds(cluster).inspect(|seconds| eprintln!("{command}: {seconds:.1} CPU-s"))
    };
    // The second start of a new HOME may still migrate, and would flatter the ratio.
    start("restart")?;
    let pairs = (0..turns).map(|_| Ok((start("restart")?, start("move")?)));
    let (same, other): (Vec<f64>, Vec<f64>) = pairs.collect::<Result<_>>()?;
    let [same, other]: [f64; 2] = [same, other].map(median);
    println!("\nstart until the channel is connected, in CPU-s; medians of {turns}\n");
    println!("| on the same node | on another node | ratio |\n|---|---|---|");
    println!("| {same:.1} | {other:.1} | {:.2} |", other / same);
    Ok(())
}

/// Kills the node of the gateway just before a customer writes.
fn lose_node(cluster: &mut Cluster, tuning: &str) -> Result<Figures> {
    let name = agent(BOT);
    let lost = host_of(&cluster.agent(&name));
    // The new setting must take effect with the start elsewhere, so the old node restarts first.
    cluster.ok(&[
        "agent",
        "update",
        &name,
        "--env",
        &format!("GATEWAY_TUNING={tuning}"),
        "--timeout",
        "10m",
    ]);
    await_channel(cluster, BOT);
    let since = Instant::now();
    until(120, "a copy of HOME", || {
        let copies = cluster.agent(&name)["homeCopies"].as_array()?.clone();
        let ages = copies.iter().filter_map(|copy| copy["ageMs"].as_str()?.parse::<u64>().ok());
        ages.filter(|age| *age > 0)
            .any(|age| Duration::from_millis(age) < since.elapsed())
            .then_some(())
    });
    let others: Vec<u32> = (1..=3).filter(|host| *host != lost).collect();
    cluster.point_at(&others);
    cluster.power_off(lost);
    let waited = Question::send(cluster, None)?.answered()?;
    let figures = (used_seconds(cluster)?, waited);
    cluster.mend(lost);
    cluster.start(lost);
    cluster.wait_active(3);
    Ok(figures)
}

fn by_hand(cluster: &Cluster) -> Result<Figures> {
    let gateway = ByHand::start(cluster)?;
    let waited = gateway.start_seconds + Question::send(cluster, Some(BOT_BY_HAND))?.answered()?;
    Ok((cpu_seconds(&gateway.group)?, waited))
}

/// Starts the gateway and gives it a session, because a gateway with a session starts more threads.
fn open(binary: &Path) -> Result<Cluster> {
    cluster_tests::use_binary(binary);
    let cluster: Cluster = gateways::open_shop(3, "timers = { change_trial_ms = 1000 }")?;
    gateways::create(&cluster, BOT, true, &[]);
    await_channel(&cluster, BOT);
    Question::send(&cluster, None)?.answered()?;
    Ok(cluster)
}

pub(crate) fn run(binary: &Path, turns: usize) -> Result<()> {
    let _mounted = gateways::install()?;
    let mut cluster: Cluster = open(binary)?;
    // This gateway gets a session first, too.
    by_hand(&cluster)?;
    let mut rows: [Vec<Figures>; 3] = Default::default();
    for _ in 0..turns {
        rows[0].push(by_hand(&cluster)?);
        rows[1].push(lose_node(&mut cluster, "off")?);
        rows[2].push(lose_node(&mut cluster, &gateways::all_parts()?)?);
        eprintln!("{rows:.1?}");
    }
    println!("\nstart and first answer of a gateway with a session; medians of {turns}\n");
    println!("| gateway | CPU-s | to by hand | until the answer, s | to without tuning |");
    println!("|---|---|---|---|---|");
    let rows = rows.map(|row| {
        (median(row.iter().map(|it| it.0).collect()), median(row.iter().map(|it| it.1).collect()))
    });
    let names = ["by hand, from its launch", "without tuning, from the kill", "from the kill"];
    for (name, (cpu, wait)) in names.into_iter().zip(rows) {
        println!(
            "| {name} | {cpu:.1} | {:.2} | {wait:.1} | {:.2} |",
            cpu / rows[0].0,
            wait / rows[1].1
        );
    }
    Ok(())
}
