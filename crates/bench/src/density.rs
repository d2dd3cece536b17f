//! Measures real gateways at rest on one node, beside a gateway that is started by hand.
//!
//! Half of the gateways doze and poll Telegram. The others sleep behind webhooks. Each gets one
//! message an hour. After half of the time, up to twenty get a message at the same moment.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, cgroup_root};
use serde_json::Value;

use crate::{
    gateways::{
        self, BOT_BY_HAND, ByHand, Question, Undo, agent, await_channel, cpu_seconds, shell,
    },
    median,
};

/// Swap for each gateway, in MiB.
const SWAP_MIB: u32 = 1_000;

/// Least memory that the kernel enforces, too, in MiB. A start could not succeed in less.
const ENFORCED_MIB_MIN: u64 = 4_096;

/// Pause between two measurements.
const SAMPLE_PAUSE: Duration = Duration::from_secs(10);

/// Longest time until all gateways rest after their first answers.
const SETTLING_MAX: Duration = Duration::from_secs(300);

/// Most gateways that get a message at the same moment.
const BURST_MAX: usize = 20;

/// Number of gateways that get a session before the measurement. Each other gateway gets its
/// session with its message of the hour, and counts in the figures of a gateway from then on.
const FIRST_SESSIONS: u32 = 4;

/// Size of the benchmark.
pub(crate) struct Size {
    pub(crate) gateways: u32,
    /// Memory of all gateways together, in MiB.
    pub(crate) memory_mib: u64,
    pub(crate) minutes: u64,
    /// True if the gateways keep OpenClaw's heartbeat, which is a turn every 30 minutes.
    pub(crate) has_heartbeats: bool,
}

fn sleeps(bot: u32) -> bool {
    bot.is_multiple_of(2)
}

/// Returns the number of an agent's bot.
fn bot_of(agent: &Value) -> Option<u32> {
    agent["name"].as_str()?.rsplit_once("/a")?.1.parse().ok()
}

/// Reads a number of the API, whose large numbers are texts.
fn number(value: &Value) -> f64 {
    value.as_f64().or_else(|| value.as_str()?.parse().ok()).unwrap_or(0.0)
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn agents(cluster: &Cluster) -> Vec<Value> {
    cluster.json(&["agent", "list"])["agents"].as_array().cloned().unwrap_or_default()
}

fn node(cluster: &Cluster) -> Value {
    cluster.json(&["node", "get", "n1"])["node"].clone()
}

fn turn_swap_on(gateways: u32) -> Result<Undo> {
    let file = format!("/var/tmp/fleet-bench-{}.swap", std::process::id());
    let undo = Undo(format!("swapoff {file} || true; rm -f {file}"));
    let mib = SWAP_MIB * gateways.max(16);
    shell(&format!(
        "umask 077; fallocate -l {mib}M {file}; mkswap {file} >/dev/null; swapon {file}"
    ))?;
    Ok(undo)
}

/// Makes the kernel keep all agents of the node within `mib`.
fn enforce(cluster: &Cluster, mib: u64) -> Result<()> {
    let class = cluster.agent_group(1, "");
    let class = class.strip_prefix(cgroup_root())?.display();
    shell(&format!(
        "echo {mib}M >/sys/fs/cgroup/memory/{class}/memory.limit_in_bytes || echo {mib}M >/sys/fs/cgroup/{class}/memory.max"
    ))
}

/// Starts the gateways, and gives the first of them a session.
fn open(cluster: &Cluster, size: &Size) -> Result<()> {
    // The swap of the benchmark is smaller than the swap that placement would ask for.
    cluster.ok(&["placement", "set", "--memory-percent", "400"]);
    if !size.has_heartbeats {
        let config = r#"{"agents": {"defaults": {"heartbeat": {"every": "0m"}}}}"#;
        cluster.ok(&["fleet", "update", "shop", "--config", config]);
    }
    let began = Instant::now();
    for bot in 1..=size.gateways {
        let idle = if sleeps(bot) { "sleep" } else { "doze" };
        gateways::create(cluster, bot, sleeps(bot), &["--idle", idle]);
    }
    // The node starts the sleepers last.
    let (sleepers, dozers): (Vec<u32>, Vec<u32>) =
        (1..=size.gateways).partition(|bot| sleeps(*bot));
    for (started, bot) in (1..).zip(dozers.into_iter().chain(sleepers)) {
        await_channel(cluster, bot);
        if bot <= FIRST_SESSIONS {
            Question::send(cluster, Some(bot))?.answered()?;
        }
        let seconds = began.elapsed().as_secs();
        eprintln!("{started} of {} gateways have started after {seconds} s", size.gateways);
    }
    let end = Instant::now() + SETTLING_MAX;
    let rests = |agent: &Value| agent["load"]["rest"] != "REST_UNSPECIFIED";
    while agents(cluster).iter().filter(|it| rests(it)).count() * 10 < size.gateways as usize * 9
        && Instant::now() < end
    {
        std::thread::sleep(SAMPLE_PAUSE);
    }
    // The node trims the last gateways now.
    std::thread::sleep(3 * SAMPLE_PAUSE);
    Ok(())
}

/// Measurements while the gateways rest.
#[derive(Default)]
struct Watched {
    dozing_bytes: Vec<f64>,
    asleep_bytes: Vec<f64>,
    all_bytes: Vec<f64>,
    /// Shares of a core in each minute: of each gateway that may doze, and of the gateway by hand.
    cores: [Vec<f64>; 2],
    /// Bytes a second that the machine has written to swap in each minute.
    written: Vec<f64>,
    answers: Vec<Result<f64>>,
    /// Times of the answers to the messages that were sent at the same moment.
    burst: Vec<Result<f64>>,
}

/// The counters of processor time and of writes at one moment.
struct Counters {
    at: Instant,
    cpu_seconds: [Vec<f64>; 2],
    written_bytes: f64,
}

impl Counters {
    fn read(cluster: &Cluster, size: &Size, by_hand: &ByHand) -> Result<Self> {
        let dozers = (1..=size.gateways).filter(|bot| !sleeps(*bot));
        let dozers =
            dozers.map(|bot| cpu_seconds(&cluster.agent_group(1, &agent(bot).replace('/', "."))));
        let cpu_seconds = [dozers.collect::<Result<_>>()?, vec![cpu_seconds(&by_hand.group)?]];
        let written_bytes = number(&node(cluster)["memory"]["swapWrittenBytes"]);
        Ok(Self { at: Instant::now(), cpu_seconds, written_bytes })
    }
}

impl Watched {
    /// Notes the writes of a minute, and the processor time of the first `dozers` dozers.
    fn note_minute(&mut self, before: &Counters, after: &Counters, dozers: usize) {
        let seconds = (after.at - before.at).as_secs_f64();
        for (kind, shares) in self.cores.iter_mut().enumerate() {
            let pairs = before.cpu_seconds[kind].iter().zip(&after.cpu_seconds[kind]).take(dozers);
            shares.extend(pairs.map(|(before, after)| (after - before) / seconds));
        }
        self.written.push((after.written_bytes - before.written_bytes) / seconds);
    }
}

fn watch(cluster: &Cluster, size: &Size, by_hand: &ByHand) -> Result<Watched> {
    let mut watched = Watched::default();
    let mut questions: Vec<Question> = Vec::new();
    let mut burst: Vec<Question> = Vec::new();
    let mut counters = Counters::read(cluster, size, by_hand)?;
    let began = Instant::now();
    eprintln!("the gateways rest; the measurement takes {} minutes", size.minutes);

    while began.elapsed().as_secs() < size.minutes * 60 {
        let due = u32::try_from(began.elapsed().as_secs() * u64::from(size.gateways) / 3_600)? + 1;
        let sessions = due.max(FIRST_SESSIONS);
        if due as usize > questions.len() {
            questions.push(Question::send(cluster, Some((due - 1) % size.gateways + 1))?);
        }
        if burst.is_empty() && began.elapsed().as_secs() >= size.minutes * 60 / 2 {
            // The first gateways have their sessions, and rest again.
            let bots = (1..=size.gateways).take(BURST_MAX);
            burst = bots.map(|bot| Question::send(cluster, Some(bot))).collect::<Result<_>>()?;
            eprintln!("{} gateways have got a message at once", burst.len());
        }
        let all = agents(cluster);
        let memory = |agent: &Value| number(&agent["load"]["memoryBytes"]);
        let bytes = |rest: &'static str| {
            let resting = all.iter().filter(move |it| it["load"]["rest"] == rest);
            resting.filter(|it| bot_of(it).is_some_and(|bot| bot <= sessions)).map(memory)
        };
        watched.dozing_bytes.extend(bytes("REST_DOZING"));
        watched.asleep_bytes.extend(bytes("REST_ASLEEP"));
        watched.all_bytes.push(all.iter().map(memory).sum());
        std::thread::sleep(SAMPLE_PAUSE);
        if counters.at.elapsed() >= Duration::from_secs(60) {
            let next = Counters::read(cluster, size, by_hand)?;
            watched.note_minute(&counters, &next, sessions.div_ceil(2) as usize);
            counters = next;
        }
    }
    watched.answers = questions.into_iter().map(Question::answered).collect();
    watched.burst = burst.into_iter().map(Question::answered).collect();

    Ok(watched)
}

/// Prints the times of answers, and returns the number of messages without an answer.
fn print_answers(what: &str, answers: Vec<Result<f64>>) -> usize {
    let sent = answers.len();
    let answered =
        answers.into_iter().filter_map(|it| it.inspect_err(|error| eprintln!("{error}")).ok());
    let seconds: Vec<f64> = answered.collect();
    let (count, slowest) = (seconds.len(), seconds.iter().copied().fold(0.0, f64::max));
    if sent > 0 {
        println!(
            "| {what} | {count} of {sent}; median {:.1} s, slowest {slowest:.1} s | |",
            median(seconds)
        );
    }
    sent - count
}

/// Asks single gateways. Returns the number of messages without an answer.
fn wake(cluster: &Cluster, size: &Size) -> Result<usize> {
    let mut lost = 0;
    for (what, first) in [("first answer after a doze", 1), ("first answer from sleep", 2)] {
        let bots = (first..=size.gateways).step_by(2).take(2);
        let ask = |bot| {
            // The previous gateway works on for a moment after its answer.
            std::thread::sleep(SAMPLE_PAUSE);
            Question::send(cluster, Some(bot))?.answered()
        };
        lost += print_answers(what, bots.map(ask).collect());
    }
    Ok(lost)
}

pub(crate) fn run(binary: &Path, size: &Size) -> Result<()> {
    cluster_tests::use_binary(binary);
    let _mounted = gateways::install()?;
    let _swap = turn_swap_on(size.gateways)?;
    let cluster =
        gateways::open_shop(1, &format!("swap = 'any'\nmemory_bytes = '{}M'", size.memory_mib))?;
    if size.memory_mib >= ENFORCED_MIB_MIN {
        enforce(&cluster, size.memory_mib)?;
    }
    let by_hand = ByHand::start(&cluster)?;
    Question::send(&cluster, Some(BOT_BY_HAND))?.answered()?;
    open(&cluster, size)?;
    let before = node(&cluster);
    let watched = watch(&cluster, size, &by_hand)?;
    let daily = mean(&watched.written) * 86_400.0 / f64::from(size.gateways);

    println!(
        "\n{} gateways in {} MiB for {} minutes\n",
        size.gateways, size.memory_mib, size.minutes
    );
    println!("| figure | in the cluster | by hand |\n|---|---|---|");
    println!(
        "| memory of a dozing gateway, mean | {:.0} MB | {:.0} MB |",
        mean(&watched.dozing_bytes) / 1e6,
        by_hand.memory_bytes()? / 1e6
    );
    println!(
        "| memory of a sleeping gateway, mean | {:.0} MB | |",
        mean(&watched.asleep_bytes) / 1e6
    );
    println!(
        "| memory of all gateways, most | {:.0} MB | |",
        watched.all_bytes.iter().copied().fold(0.0, f64::max) / 1e6
    );
    let quiet = watched.cores.clone().map(median);
    let with_turns = watched.cores.each_ref().map(|shares| mean(shares));
    for (what, [dozer, hand]) in [("median minute", quiet), ("mean with turns", with_turns)] {
        let ratio = dozer / hand;
        println!(
            "| share of a core, {what} | {:.1} % ({ratio:.2}) | {:.1} % |",
            dozer * 100.0,
            hand * 100.0
        );
    }
    println!("| written to swap, for a gateway and a day | {:.1} GB | |", daily / 1e9);
    print_answers(
        "first answer by hand",
        vec![Question::send(&cluster, Some(BOT_BY_HAND))?.answered()],
    );
    drop(by_hand);
    let lost = print_answers("answers meanwhile", watched.answers)
        + print_answers("answers to messages at once", watched.burst)
        + wake(&cluster, size)?;
    eprintln!("{}", cluster.cli(&["status"]).out);
    let restarted = agents(&cluster).iter().filter(|agent| number(&agent["starts"]) > 1.0).count();
    println!("| gateways that were started again | {restarted} | |");
    ensure!(node(&cluster)["epoch"] == before["epoch"], "the node has missed its lease");
    ensure!(
        lost + restarted == 0,
        "{lost} messages have no answer, and {restarted} gateways were started again"
    );
    Ok(())
}
