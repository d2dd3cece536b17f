//! Measures real nanobots with `idle: stop`, whose guests write through Telegram's webhook.
//!
//! Every answer must recall all earlier messages of its guest, and must arrive once.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use cluster_tests::nanobots::{Nanobots, WANTED_BYTES, agent};

use crate::{
    median,
    nanobots::{WANTED, row, row_of_waits},
    scale::Scale,
};

const IDLE_AFTER_S: u32 = 3;
/// Number of guests who write at once while each bot answers.
const AT_ONCE: usize = 8;
const SAMPLE_PAUSE: Duration = Duration::from_secs(1);
/// The unit of the processor times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// A part of the benchmark, with a cluster of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Many bots on one node, which each answer after a rest, and their idle cost
    Many,
    /// The first answer after a rest, against a start with its first answer
    First,
    /// More guests at once than the node has room for bots
    Crowd,
    /// The death of a node with resting bots
    Loss,
}

/// The options of this benchmark.
#[derive(clap::Args)]
#[group(id = "resting_options")]
pub(crate) struct Options {
    /// Parts of resting
    #[arg(long, value_delimiter = ',', default_value = "many,first,crowd,loss")]
    resting: Vec<Part>,
    /// Number of bots for the part many
    #[arg(long, default_value_t = 100, default_value_if("tiny", "true", "2"))]
    resting_bots: u32,
    /// Memory for these bots, in MB
    #[arg(long, default_value_t = 3_500)]
    resting_mb: u64,
    /// Number of bots for the part crowd, each with one guest
    #[arg(long, default_value_t = 200, default_value_if("tiny", "true", "3"))]
    crowd: u32,
    /// Number of these bots for which the node has memory
    #[arg(long, default_value_t = 30, default_value_if("tiny", "true", "2"))]
    room: u32,
    /// Number of bots on the node that the part loss kills
    #[arg(long, default_value_t = 300, default_value_if("tiny", "true", "4"))]
    lost_resting: u32,
}

/// The use of a node by its agents and its daemon.
#[derive(Clone, Copy, Default)]
struct Use {
    running: usize,
    megabytes: f64,
}

/// Returns the memory that only one process has, in MB.
pub(crate) fn private_megabytes(pid: &str) -> Option<f64> {
    let status: String = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let size: &str = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(size.trim_end_matches("kB").trim().parse::<f64>().ok()? * 1024.0 / 1e6)
}

fn present_use(groups: &[PathBuf], daemon: u32) -> Use {
    let read = |group: &PathBuf| fs::read_to_string(group.join("cgroup.procs")).ok();
    let running: Vec<String> = groups.iter().filter_map(read).filter(|it| !it.is_empty()).collect();
    let of_bots: f64 = running.iter().flat_map(|it| it.lines()).filter_map(private_megabytes).sum();
    let of_daemon: f64 = private_megabytes(&daemon.to_string()).unwrap_or_default();
    Use { running: running.len(), megabytes: of_bots + of_daemon }
}

fn groups_on(bots: &Nanobots, node: u32, count: u32) -> Vec<PathBuf> {
    (0..count).map(|bot| bots.cluster.agent_group(node, &agent(bot).replace('/', "."))).collect()
}

/// Prints the largest use of node 1 during some work.
fn watch<T>(
    bots: &mut Nanobots,
    count: u32,
    work: impl FnOnce(&mut Nanobots) -> Result<T>,
) -> Result<T> {
    let groups: Vec<PathBuf> = groups_on(bots, 1, count);
    let daemon: u32 = bots.cluster.daemon_pid(1);
    let (working, ended) = mpsc::channel::<()>();
    let sampler = thread::spawn(move || {
        let mut most = Use::default();
        while ended.recv_timeout(SAMPLE_PAUSE) == Err(RecvTimeoutError::Timeout) {
            let now: Use = present_use(&groups, daemon);
            most.running = most.running.max(now.running);
            most.megabytes = most.megabytes.max(now.megabytes);
        }
        most
    });
    let result: T = work(bots)?;
    drop(working);
    let most: Use = sampler.join().expect("the sampler does not panic");
    row("most bots that ran at once", &most.running.to_string());
    row("most private memory of these bots and the daemon", &format!("{:.0} MB", most.megabytes));
    Ok(result)
}

/// Creates bots on node 1, which answer one message and then rest.
fn fill(bots: &mut Nanobots, count: u32) -> Result<()> {
    let began = Instant::now();
    // Telegram keeps the messages until each bot has its webhook, which saves a start.
    (0..count).try_for_each(|bot| bots.send(bot).map(drop))?;
    bots.on_first_node(|bots| bots.apply(count, |_, spec| Nanobots::let_rest(spec, IDLE_AFTER_S)))?;
    bots.await_answers()?;
    bots.await_rest()?;
    row("until all have answered once and rest", &format!("{:.0?}", began.elapsed()));
    Ok(())
}

/// Returns the processor time of the three daemons, in seconds.
fn daemon_seconds(bots: &mut Nanobots) -> Result<f64> {
    let mut ticks: f64 = 0.0;
    for node in 1..=3 {
        let stat = fs::read_to_string(format!("/proc/{}/stat", bots.cluster.daemon_pid(node)))?;
        let fields = stat.rsplit_once(')').context("no name of a program")?.1.split_whitespace();
        ticks += fields.skip(11).take(2).flat_map(str::parse::<f64>).sum::<f64>();
    }
    Ok(ticks / TICKS_PER_SECOND)
}

fn many(options: &Options, scale: Scale) -> Result<()> {
    let &Options { resting_bots: count, resting_mb, .. } = options;
    println!("\n| {count} resting nanobots on one node with {resting_mb} MB | |\n|---|---|");
    let bots = &mut Nanobots::with_webhooks(Some(resting_mb * 1_000_000))?;
    let all: Vec<u32> = (0..count).collect();
    let waits: Vec<f64> = watch(bots, count, |bots| {
        fill(bots, count)?;
        Ok(all.chunks(AT_ONCE).map(|some| bots.ask(some)).collect::<Result<Vec<_>>>()?.concat())
    })?;
    row_of_waits(&format!("answers after a rest, {AT_ONCE} at once"), waits);
    bots.await_rest()?;
    bots.cluster.ok(&["node", "may-stop", "n1", "--wait", "20m"]);

    let began = Instant::now();
    let before: f64 = daemon_seconds(bots)?;
    thread::sleep(Duration::from_secs(scale.pick(60, 1)));
    let cores: f64 = (daemon_seconds(bots)? - before) / began.elapsed().as_secs_f64();
    row("idle cost of the three daemons", &format!("{:.1} % of a core", cores * 100.0));
    let at_rest: Use = present_use(&groups_on(bots, 1, count), bots.cluster.daemon_pid(1));
    row("private memory of the daemon at rest", &format!("{:.0} MB", at_rest.megabytes));
    ensure!(at_rest.running == 0, "{} bots have started without a call", at_rest.running);
    ensure!(all.iter().all(|bot| bots.node_of(*bot) == 1), "bots have left their node");
    Ok(())
}

/// Compares bot 0, which rests, with bot 1, which polls and is started by its owner.
fn first(turns: usize) -> Result<()> {
    println!("\n| one nanobot | |\n|---|---|");
    let bots = &mut Nanobots::with_webhooks(None)?;
    bots.on_first_node(|bots| {
        bots.apply(2, |bot, spec| {
            if bot == 0 {
                Nanobots::let_rest(spec, IDLE_AFTER_S);
            }
        })
    })?;
    bots.ask(&[0, 1])?;
    let mut after_rest: Vec<f64> = Vec::new();
    let mut after_start: Vec<f64> = Vec::new();
    for _ in 0..turns {
        bots.cluster.ok(&["agent", "stop", &agent(1)]);
        bots.await_rest()?;
        after_rest.extend(bots.ask(&[0])?);
        bots.await_rest()?;
        bots.send(1)?;
        bots.cluster.ok(&["agent", "start", &agent(1), "--no-wait"]);
        after_start.extend(bots.await_answers()?);
    }
    let ratios = after_rest.iter().zip(&after_start).map(|(rest, start)| rest / start);
    let ratio: f64 = median(ratios.collect());
    row_of_waits("first answer after a rest", after_rest);
    row_of_waits("start of a polling bot, with its first answer", after_start);
    row("ratio", &format!("{ratio:.2}"));
    Ok(())
}

fn crowd(count: u32, room: u32) -> Result<()> {
    println!("\n| {count} guests write to {count} bots, with room for {room} | |\n|---|---|");
    // A node keeps a sixteenth of its memory free.
    let bytes: u64 = (u64::from(room) * WANTED_BYTES + WANTED_BYTES / 2) / 15 * 16;
    let bots = &mut Nanobots::with_webhooks(Some(bytes))?;
    fill(bots, count)?;
    let all: Vec<u32> = (0..count).collect();
    row_of_waits("answers", watch(bots, count, |bots| bots.ask(&all))?);
    bots.await_rest()
}

fn loss(count: u32) -> Result<()> {
    println!("\n| a node with {count} resting bots is killed | |\n|---|---|");
    let bots = &mut Nanobots::with_webhooks(None)?;
    fill(bots, count)?;
    bots.cluster.ok(&["node", "may-stop", "n1", "--wait", "20m"]);
    let killed = Instant::now();
    bots.kill(1);
    let before: f64 = killed.elapsed().as_secs_f64();
    let groups: Vec<PathBuf> = [2, 3].map(|node| groups_on(bots, node, count)).concat();
    let waits: Vec<f64> = bots.ask(&Vec::from_iter(count - WANTED..count))?;
    let running: usize = present_use(&groups, 0).running;
    let title: String = format!("until the answers to {WANTED} guests");
    row_of_waits(&title, waits.into_iter().map(|wait| before + wait).collect());
    row("bots that run then", &running.to_string());
    bots.await_rest()
}

pub(crate) fn run(binary: &Path, options: &Options, turns: usize, scale: Scale) -> Result<()> {
    let &Options { resting_bots, crowd: guests, room, lost_resting, .. } = options;
    ensure!(resting_bots > 0, "--resting-bots 0: state at least 1");
    ensure!(room > 0 && guests > room, "--room {room}: state from 1 to less than --crowd {guests}");
    ensure!(lost_resting > WANTED, "--lost-resting {lost_resting}: state more than {WANTED}");
    cluster_tests::use_binary(binary);
    options.resting.iter().try_for_each(|part| match part {
        Part::Many => many(options, scale),
        Part::First => first(turns),
        Part::Crowd => crowd(guests, room),
        Part::Loss => loss(lost_resting),
    })
}
