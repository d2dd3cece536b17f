//! Measures real nanobots that poll a stand-in for Telegram: memory, answers, and lost nodes.
//!
//! The model answers at once. Every answer must recall all earlier messages of its customer.

use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::nanobots::{Nanobots, agent};

use crate::{Args, comparison::Row, gateways::cpu_seconds, median};

/// Number of messages that arrive at once.
const BURST: usize = 20;
/// Time over which the idle load is measured. The copies of HOMEs catch up meanwhile.
const IDLE: Duration = Duration::from_secs(20);
/// Number of bots whose guests write after the death of their node.
pub(crate) const WANTED: u32 = 3;
/// Time for which the bots of that node have had no message.
const UNUSED: Duration = Duration::from_secs(60);

pub(crate) fn row(title: &str, figure: &str) {
    println!("| {title} | {figure} |");
}

pub(crate) fn row_of_waits(title: &str, waits: Vec<f64>) {
    let count: usize = waits.len();
    let longest: f64 = waits.iter().copied().fold(0.0, f64::max);
    row(title, &format!("median {:.2} s, longest {longest:.2} s, of {count}", median(waits)));
}

/// Returns the memory of a control group's processes in MB, with their share of common pages.
fn megabytes(group: &Path) -> Result<f64> {
    sum_of_memory(group, ["Pss", "SwapPss"])
}

fn private_megabytes(group: &Path) -> Result<f64> {
    sum_of_memory(group, ["Anonymous", "Swap"])
}

fn sum_of_memory(group: &Path, kinds: [&str; 2]) -> Result<f64> {
    let mut sum: f64 = 0.0;
    for pid in fs::read_to_string(group.join("cgroup.procs"))?.lines() {
        for line in fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?.lines() {
            if let Some((_, size)) = line.split_once(':').filter(|it| kinds.contains(&it.0)) {
                sum += size.trim_end_matches("kB").trim().parse::<f64>()? * 1024.0 / 1e6;
            }
        }
    }
    ensure!(sum > 0.0, "{} has no process", group.display());
    Ok(sum)
}

/// Returns the mean of a figure over the control groups of bots.
fn mean(bots: &Nanobots, all: &[u32], figure: fn(&Path) -> Result<f64>) -> Result<f64> {
    let mut sum: f64 = 0.0;
    for bot in all {
        let group: PathBuf =
            bots.cluster.agent_group(bots.node_of(*bot), &agent(*bot).replace('/', "."));
        sum += figure(&group).with_context(|| agent(*bot))?;
    }
    Ok(sum / all.len() as f64)
}

fn ask_in_turn(bots: &mut Nanobots, all: &[u32]) -> Result<Vec<f64>> {
    Ok(all.iter().map(|bot| bots.ask(&[*bot])).collect::<Result<Vec<Vec<f64>>>>()?.concat())
}

/// Kills a node, writes to each of its bots, and returns the seconds from the kill to the answers.
fn lose(bots: &mut Nanobots, node: u32, all: &[u32]) -> Result<Vec<f64>> {
    let lost: Vec<u32> = all.iter().copied().filter(|bot| bots.node_of(*bot) == node).collect();
    let killed: Instant = Instant::now();
    bots.kill(node);
    let before: f64 = killed.elapsed().as_secs_f64();
    Ok(bots.ask(&lost)?.into_iter().map(|wait| before + wait).collect())
}

fn lose_single_agent(bots: &mut Nanobots, turns: usize) -> Result<()> {
    bots.grow(1)?;
    let mut waits: Vec<f64> = Vec::new();
    for _ in 0..turns {
        bots.ask(&[0])?;
        thread::sleep(IDLE / 4);
        let node: u32 = bots.node_of(0);
        waits.extend(lose(bots, node, &[0])?);
        bots.cluster.power_on(node);
        bots.cluster.wait_active(3);
    }
    row_of_waits("node with one agent killed, until the answer", waits);
    Ok(())
}

/// Kills a node with `count` quiet bots, and writes to those that would start last.
fn lose_quiet_bots(bots: &mut Nanobots, count: u32) -> Result<()> {
    bots.grow_on_first_node(count)?;
    // The youngest bots with the oldest use start last. A manifest creates agents by their names.
    let mut last_first: Vec<u32> = (0..count).collect();
    last_first.sort_by_key(|bot| std::cmp::Reverse(agent(*bot)));
    ask_in_turn(bots, &last_first)?;
    thread::sleep(UNUSED);
    let (wanted, others) = last_first.split_at(WANTED as usize);
    let killed = Instant::now();
    let title =
        format!("node with {count} agents killed, until the last {WANTED} of the queue answer");
    row_of_waits(&title, lose(bots, 1, wanted)?);
    bots.ask(others)?;
    row("until all others answer, too", &format!("{:.0} s", killed.elapsed().as_secs_f64()));
    // The nodes share the machine's cores, so a node without such an agent slows the other node.
    let nodes: Vec<String> = wanted.iter().map(|bot| format!("n{}", bots.node_of(*bot))).collect();
    row("new nodes of these agents", &nodes.join(", "));
    Ok(())
}

/// Measures the memory of `count` bots, and their starts after the loss of their node.
pub(crate) fn measure_failover(runtime: &'static str, count: u32) -> Result<Vec<Row>> {
    let all: Vec<u32> = (0..count).collect();
    let bots = &mut Nanobots::for_guests(runtime)?;
    bots.grow_on_first_node(count)?;
    (0..3).try_for_each(|_| bots.ask(&all).map(drop))?;
    let memory = mean(bots, &all, private_megabytes)?;
    // The last answers must reach the copies, because the bots would repeat these turns otherwise.
    thread::sleep(IDLE / 4);
    let wait = median(lose(bots, 1, &all)?);
    Ok(vec![
        (
            format!("{runtime}: start with first answer, processor seconds"),
            mean(bots, &all, cpu_seconds)?,
        ),
        (format!("{runtime}: node killed until the answer, s"), wait),
        (format!("{runtime}: private memory after three answers, MB"), memory),
    ])
}

pub(crate) fn run(binary: &Path, args: &Args) -> Result<()> {
    let &Args { nanobots: count, lost_nanobots: lost, turns, on_one_node, .. } = args;
    ensure!(count == 0 || count >= 3, "--nanobots {count}: each of the three nodes needs an agent");
    ensure!(lost > WANTED, "--lost-nanobots {lost}: state more than the {WANTED} with guests");
    cluster_tests::use_binary(binary);
    let start = || Nanobots::for_guests("nanobot");
    if !on_one_node {
        println!("\n| {lost} nanobots with Telegram on one of three nodes | |\n|---|---|");
        lose_quiet_bots(&mut start()?, lost)?;
    }
    if count == 0 {
        return Ok(());
    }
    let place = if on_one_node { "one node" } else { "three nodes" };
    println!("\n| {count} nanobots with Telegram on {place} | |\n|---|---|");
    if turns > 0 && !on_one_node {
        lose_single_agent(&mut start()?, turns)?;
    }

    let mut bots: Nanobots = start()?;
    let all: Vec<u32> = (0..count).collect();
    let began: Instant = Instant::now();
    if on_one_node { bots.grow_on_first_node(count) } else { bots.grow(count) }?;
    row("until all are connected", &format!("{:.0} s", began.elapsed().as_secs_f64()));
    row("processor time until then, each", &format!("{:.2} s", mean(&bots, &all, cpu_seconds)?));
    row("memory before any answer, each", &format!("{:.0} MB", mean(&bots, &all, megabytes)?));
    let (burst, rest): (&[u32], &[u32]) = all.split_at(BURST.min(all.len() / 2));
    row_of_waits("first answers, at once", bots.ask(burst)?);
    row_of_waits("first answers, in turn", ask_in_turn(&mut bots, rest)?);
    row_of_waits("later answers, in turn", ask_in_turn(&mut bots, &all)?);
    row_of_waits("later answers, at once", bots.ask(burst)?);
    row("memory after the answers, each", &format!("{:.0} MB", mean(&bots, &all, megabytes)?));

    let began: Instant = Instant::now();
    let before: f64 = mean(&bots, &all, cpu_seconds)?;
    thread::sleep(IDLE);
    let seconds: f64 = began.elapsed().as_secs_f64();
    let used: f64 = mean(&bots, &all, cpu_seconds)? - before;
    row("idle cores, each", &format!("{:.4}", used / seconds));
    if on_one_node {
        ensure!(all.iter().all(|bot| bots.node_of(*bot) == 1), "bots have left their node");
        return Ok(());
    }
    let node: u32 = bots.node_of(count - 2);
    row_of_waits("full node killed, until its agents answer", lose(&mut bots, node, &all)?);
    Ok(())
}
