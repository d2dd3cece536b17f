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

use crate::{gateways::cpu_seconds, median};

/// Number of messages that arrive at once.
const BURST: usize = 20;
/// Time over which the idle load is measured. The copies of HOMEs catch up meanwhile.
const IDLE: Duration = Duration::from_secs(20);
/// Number of bots whose customers are in a conversation when their node dies.
const IN_USE: u32 = 3;
/// Time for which the other bots of that node have had no message.
const UNUSED: Duration = Duration::from_secs(60);

fn row(title: &str, figure: &str) {
    println!("| {title} | {figure} |");
}

fn row_of_waits(title: &str, waits: Vec<f64>) {
    let count: usize = waits.len();
    let longest: f64 = waits.iter().copied().fold(0.0, f64::max);
    row(title, &format!("median {:.2} s, longest {longest:.2} s, of {count}", median(waits)));
}

/// Returns the memory of a control group's processes in MB, with their share of common pages.
fn megabytes(group: &Path) -> Result<f64> {
    let mut sum: f64 = 0.0;
    for pid in fs::read_to_string(group.join("cgroup.procs"))?.lines() {
        for line in fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?.lines() {
            if let Some(("Pss" | "SwapPss", size)) = line.split_once(':') {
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
        bots.cluster.mend(node);
        bots.cluster.start(node);
        bots.cluster.wait_active(3);
    }
    row_of_waits("node with one agent killed, until the answer", waits);
    Ok(())
}

/// Kills a node with `count` bots that all have a conversation, while the youngest are in use.
fn lose_bots_in_use(bots: &mut Nanobots, count: u32) -> Result<()> {
    let all: Vec<u32> = (0..count).collect();
    bots.grow_on_first_node(count)?;
    ask_in_turn(bots, &all)?;
    thread::sleep(UNUSED);
    // A manifest creates its agents in the order of their names.
    let mut by_age = all.clone();
    by_age.sort_by_key(|bot| agent(*bot));
    let (unused, in_use) = by_age.split_at((count - IN_USE) as usize);
    bots.ask(in_use)?;
    // The last answers must reach the copies, because the bots would repeat these turns otherwise.
    thread::sleep(IDLE / 4);
    let killed = Instant::now();
    let title = format!("node with {count} agents killed, until the {IN_USE} in use answer");
    row_of_waits(&title, lose(bots, 1, in_use)?);
    bots.ask(unused)?;
    row("until all others answer, too", &format!("{:.0} s", killed.elapsed().as_secs_f64()));
    // The nodes share the machine's cores, so a node without such an agent slows the other node.
    let nodes: Vec<String> = in_use.iter().map(|bot| format!("n{}", bots.node_of(*bot))).collect();
    row("new nodes of the agents in use", &nodes.join(", "));
    Ok(())
}

pub(crate) fn run(binary: &Path, count: u32, lost: u32, turns: usize) -> Result<()> {
    ensure!(count == 0 || count >= 3, "--nanobots {count}: each of the three nodes needs an agent");
    ensure!(lost > IN_USE, "--lost-nanobots {lost}: state more than the {IN_USE} agents in use");
    cluster_tests::use_binary(binary);
    println!("\n| {lost} nanobots with Telegram on one of three nodes | |\n|---|---|");
    lose_bots_in_use(&mut Nanobots::start()?, lost)?;
    if count == 0 {
        return Ok(());
    }
    println!("\n| {count} nanobots with Telegram on three nodes | |\n|---|---|");
    if turns > 0 {
        lose_single_agent(&mut Nanobots::start()?, turns)?;
    }

    let mut bots: Nanobots = Nanobots::start()?;
    let all: Vec<u32> = (0..count).collect();
    let began: Instant = Instant::now();
    bots.grow(count)?;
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
    let node: u32 = bots.node_of(count - 2);
    row_of_waits("full node killed, until its agents answer", lose(&mut bots, node, &all)?);
    Ok(())
}
