//! Measures the answers of real gateways that rest on one node, and the cost of their rest.
//!
//! Half of the gateways doze and poll Telegram. The others sleep behind webhooks. Each gives its
//! first answer after its start, and a later answer in each round. Then half of them get a message
//! at the same moment. Last, all rest beside a gateway that is started by hand.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
    thread::{self, ScopedJoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, cgroup_root};
use serde_json::Value;

use crate::{
    costs::{Costs, numbers, written_bytes},
    gateways::{self, BOT_BY_HAND, ByHand, Question, Undo, agent, cpu_seconds, shell},
    median,
};

/// Swap for each gateway, in MiB. Linux writes unchanged pages again once swap is half full.
const SWAP_MIB: u32 = 1_920;

/// Room that the swap leaves on its disk, in MiB.
const DISK_RESERVE_MIB: u32 = 8_192;

/// Further room on that disk for the HOME of each gateway, in MiB.
const HOME_MIB: u32 = 100;

/// Least memory that the kernel enforces, too, in MiB. A start could not succeed in less.
const ENFORCED_MIB_MIN: u64 = 3_072;

/// Time without work after which a gateway rests. The default would double the length of a round.
const IDLE_AFTER: Duration = Duration::from_secs(20);

/// Least time between two answers of a gateway, so that OpenClaw's timers of one minute expire.
const REST_MIN: Duration = Duration::from_secs(65);

/// Time after which the benchmark goes on without a gateway that has not started.
const START_MAX: Duration = Duration::from_secs(300);

/// Pause between two looks at a starting gateway.
const START_POLL: Duration = Duration::from_secs(2);

/// Time for which a gateway works on after its reply.
const AFTERMATH: Duration = Duration::from_secs(2);

/// Pause between two measurements.
const SAMPLE_PAUSE: Duration = Duration::from_secs(5);

/// Bytes written to swap between two measurements below which the node has finished trimming.
const SETTLED_BYTES: f64 = 20e6;

/// Longest wait until all gateways rest and are trimmed.
const SETTLING_MAX: Duration = Duration::from_secs(50);

/// Most gateways that get a message at the same moment.
const BURST_MAX: u32 = 20;

/// Size of the benchmark.
pub(crate) struct Size {
    pub(crate) gateways: u32,
    /// Memory of all gateways together, in MiB.
    pub(crate) memory_mib: u64,
    /// Number of single messages for each gateway after its first answer.
    pub(crate) rounds: usize,
    /// Length of the final rest; 0 leaves the rest out.
    pub(crate) minutes: u64,
    /// True if the gateways keep OpenClaw's heartbeat, which is a turn every 30 minutes.
    pub(crate) has_heartbeats: bool,
}

/// The figures of one answer.
struct Answer {
    /// Time from the message to the reply.
    seconds: f64,
    /// Processor time of the gateway.
    cpu_seconds: f64,
    major_faults: f64,
    /// Memory of the gateway before the message.
    memory_bytes: f64,
}

/// The node with the gateways.
struct Node {
    cluster: Cluster,
    daemon_pid: u32,
    opened_at: Instant,
    /// Time of the last answer of each bot that has answered all its messages.
    answered_at: Mutex<BTreeMap<u32, Instant>>,
}

fn sleeps(bot: u32) -> bool {
    bot.is_multiple_of(2)
}

/// Reads a number of the API, whose large numbers are texts.
fn number(value: &Value) -> f64 {
    value.as_f64().or_else(|| value.as_str()?.parse().ok()).unwrap_or(0.0)
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn largest(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

fn turn_swap_on(gateways: u32) -> Result<Undo> {
    let file = format!("/var/tmp/fleet-bench-{}.swap", std::process::id());
    let undo = Undo(format!("swapoff {file} || true; rm -f {file}"));
    let mib = SWAP_MIB * gateways.max(3);
    let reserve_mib: u32 = DISK_RESERVE_MIB + HOME_MIB * gateways;
    shell(&format!(
        "room=$(($(df -m --output=avail /var/tmp | tail -1) - {reserve_mib})); umask 077; \
         fallocate -l $((room < {mib} ? room : {mib}))M {file}; \
         mkswap {file} >/dev/null; swapon {file}"
    ))?;
    let made_mib: u64 = std::fs::metadata(&file)?.len() >> 20;
    if made_mib < u64::from(mib) {
        println!(
            "/var/tmp has room for only {made_mib} of {mib} MiB of swap. Answers write twice as \
             much once the swap is half full."
        );
    }
    Ok(undo)
}

/// Returns the file of the memory controller for a control group, by its names in version 1 and 2.
fn memory_file(group: &Path, [first, second]: [&str; 2]) -> Result<PathBuf> {
    let below: &Path = group.strip_prefix(cgroup_root())?;
    let file: PathBuf = Path::new("/sys/fs/cgroup/memory").join(below).join(first);
    Ok(if file.exists() { file } else { group.join(second) })
}

/// Calls `ask` for each bot, with one thread for each of the `queues`.
fn side_by_side<'a>(
    queues: impl Iterator<Item = &'a [u32]>,
    ask: impl Fn(u32) -> Result<Answer> + Sync,
) -> Vec<Result<Answer>> {
    thread::scope(|scope| {
        let threads: Vec<ScopedJoinHandle<'_, Vec<Result<Answer>>>> =
            queues.map(|bots| scope.spawn(|| bots.iter().copied().map(&ask).collect())).collect();
        threads.into_iter().flat_map(|it| it.join().expect("a command has failed")).collect()
    })
}

impl Node {
    fn open(size: &Size) -> Result<Self> {
        let settings: String = format!(
            "swap = 'any'\nmemory_bytes = '{}M'\ntimers = {{ idle_after_ms = {} }}",
            size.memory_mib,
            IDLE_AFTER.as_millis()
        );
        let mut cluster: Cluster = gateways::open_shop(1, &settings)?;
        if size.memory_mib >= ENFORCED_MIB_MIN {
            let names: [&str; 2] = ["memory.limit_in_bytes", "memory.max"];
            let limit: PathBuf = memory_file(&cluster.agent_group(1, ""), names)?;
            std::fs::write(limit, format!("{}M", size.memory_mib))?;
        }
        // The node may have less memory or swap than placement would ask for.
        cluster.ok(&["placement", "set", "--memory-percent", "400"]);
        if !size.has_heartbeats {
            let config = r#"{"agents": {"defaults": {"heartbeat": {"every": "0m"}}}}"#;
            cluster.ok(&["fleet", "update", "shop", "--config", config]);
        }
        Ok(Self {
            daemon_pid: cluster.daemon_pid(1),
            cluster,
            opened_at: Instant::now(),
            answered_at: Mutex::default(),
        })
    }

    fn answered_at(&self) -> MutexGuard<'_, BTreeMap<u32, Instant>> {
        self.answered_at.lock().expect("no holder panics")
    }

    fn agents(&self) -> Vec<Value> {
        self.cluster.json(&["agent", "list"])["agents"].as_array().cloned().unwrap_or_default()
    }

    fn get(&self) -> Value {
        self.cluster.json(&["node", "get", "n1"])["node"].clone()
    }

    fn group(&self, bot: u32) -> PathBuf {
        self.cluster.agent_group(1, &agent(bot).replace('/', "."))
    }

    fn costs(&self) -> Result<Costs> {
        Costs::read(&self.cluster.agent_group(1, ""), self.daemon_pid)
    }

    /// Starts a gateway, and measures its first answer.
    fn start(&self, bot: u32) -> Result<Answer> {
        let idle: &str = if sleeps(bot) { "sleep" } else { "doze" };
        gateways::create(&self.cluster, bot, sleeps(bot), &["--idle", idle]);
        let began: Instant = Instant::now();
        loop {
            let seen: Value = self.cluster.agent(&agent(bot));
            if seen["channels"][0]["state"] == "STATE_CONNECTED" {
                return self.ask(bot);
            }
            ensure!(
                began.elapsed() < START_MAX,
                "no connected channel after {START_MAX:?}: {seen}"
            );
            thread::sleep(START_POLL);
        }
    }

    /// Waits until all these bots have had no message for [`REST_MIN`].
    fn await_rest(&self, bots: &[u32]) {
        let latest: Option<Instant> =
            bots.iter().filter_map(|bot| self.answered_at().get(bot).copied()).max();
        thread::sleep(latest.map_or(Duration::ZERO, |at| REST_MIN.saturating_sub(at.elapsed())));
    }

    /// Measures a later answer. Skips a gateway that has failed, so that its timeout passes once.
    fn ask_again(&self, bot: u32) -> Result<Answer> {
        self.await_rest(&[bot]);
        self.answered_at()
            .remove(&bot)
            .with_context(|| format!("{} has failed before", agent(bot)))?;
        self.ask(bot)
    }

    fn ask(&self, bot: u32) -> Result<Answer> {
        let group: PathBuf = self.group(bot);
        let counts: PathBuf = memory_file(&group, ["memory.stat"; 2])?;
        let charge: PathBuf = memory_file(&group, ["memory.usage_in_bytes", "memory.current"])?;
        let memory_bytes: f64 = std::fs::read_to_string(charge)?.trim().parse()?;
        let faults_before: f64 = numbers(&counts, "pgmajfault")?[0];
        let cpu_before: f64 = cpu_seconds(&group)?;
        let seconds: f64 = Question::send(&self.cluster, bot)?.answered().context(agent(bot))?;
        thread::sleep(AFTERMATH);
        self.answered_at().insert(bot, Instant::now());
        let answer: Answer = Answer {
            seconds,
            cpu_seconds: cpu_seconds(&group)? - cpu_before,
            major_faults: numbers(&counts, "pgmajfault")?[0] - faults_before,
            memory_bytes,
        };
        eprintln!(
            "{} s: {} has answered after {seconds:.1} s, for {:.1} core-s and {} major faults",
            self.opened_at.elapsed().as_secs(),
            agent(bot),
            answer.cpu_seconds,
            answer.major_faults
        );
        Ok(answer)
    }

    /// Waits until all gateways rest and are trimmed. Returns false if that takes too long.
    fn settle(&self) -> Result<bool> {
        let began: Instant = Instant::now();
        thread::sleep(IDLE_AFTER + SAMPLE_PAUSE);
        while began.elapsed() < SETTLING_MAX {
            let agents: Vec<Value> = self.agents();
            let count = |rest: &str| agents.iter().filter(|it| it["load"]["rest"] == rest).count();
            // Among many dozers, timers always keep a few awake.
            let all_rest: bool = count("REST_ASLEEP") == agents.len() / 2
                && count("REST_DOZING") * 3 >= agents.len();
            let before: f64 = written_bytes()?;
            thread::sleep(SAMPLE_PAUSE);
            if all_rest && written_bytes()? - before < SETTLED_BYTES {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Prints a row with the costs from the first message until all gateways rest again. Returns
    /// the times of the answers in seconds, and adds the other messages to `lost`.
    fn measure(
        &self,
        what: &str,
        lost: &mut usize,
        ask: impl FnOnce() -> Vec<Result<Answer>>,
    ) -> Result<Vec<f64>> {
        let before: Costs = self.costs()?;
        let results: Vec<Result<Answer>> = ask();
        let remark: &str = if self.settle()? { "" } else { " (the node did not settle)" };
        let costs: Costs = self.costs()? - before;
        let sent: usize = results.len();
        let report = |it: Result<Answer>| it.inspect_err(|error| eprintln!("{error:#}")).ok();
        let answers: Vec<Answer> = results.into_iter().filter_map(report).collect();
        *lost += sent - answers.len();
        let all = |figure: fn(&Answer) -> f64| answers.iter().map(figure).collect::<Vec<f64>>();
        let seconds: Vec<f64> = all(|it| it.seconds);
        let shares: [String; 4] = [costs.agents, costs.daemon, costs.kernel, costs.machine]
            .map(|time| format!("{:.1}", time / sent as f64));
        println!(
            "| {what}{remark} | {} of {sent} | {:.1} | {:.1} | {:.0} | {:.0} | {:.1} | {} | {:.0} |",
            answers.len(),
            median(seconds.clone()),
            largest(&seconds),
            mean(&all(|it| it.memory_bytes)) / 1e6,
            median(all(|it| it.major_faults)),
            mean(&all(|it| it.cpu_seconds)),
            shares.join(" | "),
            costs.written_bytes / sent as f64 / 1e6
        );
        Ok(seconds)
    }

    /// Prints the table of answers, and returns the number of messages without an answer.
    fn measure_answers(&self, size: &Size) -> Result<usize> {
        println!(
            "Costs are means for one answer. The last five columns count until all gateways rest \
             again.\n\n| answers | answered | median, s | slowest, s | MB before | major faults, \
             median | core-s: gateway | all gateways | daemon | kernel | machine | MB to swap |\n{}|",
            "|---".repeat(12)
        );
        let mut lost: usize = 0;
        let bots: Vec<u32> = (1..=size.gateways).collect();
        let queues = bots.chunks(bots.len().div_ceil(thread::available_parallelism()?.get()));
        let start = || side_by_side(queues, |bot| self.start(bot));
        self.measure("first; totals include the start", &mut lost, start)?;
        let mut later: Vec<f64> = Vec::new();
        let (sleepers, dozers): (Vec<u32>, Vec<u32>) =
            bots.iter().copied().partition(|bot| sleeps(*bot));
        for answer in 2..size.rounds + 2 {
            // The node learns the pages of a gateway from its first answer out of swap.
            let rows: Vec<(&str, &Vec<u32>)> = match answer {
                2 => vec![("all, before read-ahead", &bots)],
                _ => vec![("dozers", &dozers), ("sleepers", &sleepers)],
            };
            for (kind, asked) in rows {
                self.await_rest(&asked[..1]);
                let what: String = format!("answer {answer} of {kind}");
                let ask = || asked.iter().map(|bot| self.ask_again(*bot)).collect();
                later.extend(self.measure(&what, &mut lost, ask)?);
            }
        }
        let burst: &[u32] = &bots[..(size.gateways / 2).clamp(2, BURST_MAX) as usize];
        self.await_rest(burst);
        let ask = || side_by_side(burst.chunks(1), |bot| self.ask_again(bot));
        self.measure("at once", &mut lost, ask)?;
        println!(
            "\nmedian of {} later single answers: {:.1} s",
            later.len(),
            median(later.clone())
        );
        Ok(lost)
    }

    /// Prints the memory, the processor time and the writes of gateways without messages.
    fn measure_rest(&self, size: &Size) -> Result<()> {
        let by_hand: ByHand = ByHand::start(&self.cluster)?;
        let ask_by_hand = || Question::send(&self.cluster, BOT_BY_HAND)?.answered();
        ask_by_hand()?;
        thread::sleep(IDLE_AFTER);
        let dozers = (1..=size.gateways).filter(|bot| !sleeps(*bot));
        let counters = || -> Result<[f64; 3]> {
            let times: Vec<f64> =
                dozers.clone().map(|bot| cpu_seconds(&self.group(bot))).collect::<Result<_>>()?;
            Ok([mean(&times), cpu_seconds(&by_hand.group)?, written_bytes()?])
        };
        let before: [f64; 3] = counters()?;
        let began: Instant = Instant::now();
        let mut loads: Vec<Value> = Vec::new();
        while began.elapsed().as_secs() < size.minutes * 60 {
            loads.extend(self.agents().iter().map(|agent| agent["load"].clone()));
            thread::sleep(2 * SAMPLE_PAUSE);
        }
        let after: [f64; 3] = counters()?;
        let [dozer, hand, written]: [f64; 3] =
            std::array::from_fn(|at| (after[at] - before[at]) / began.elapsed().as_secs_f64());
        let megabytes = |rest: &str| {
            let resting = loads.iter().filter(|load| load["rest"] == rest);
            mean(&Vec::from_iter(resting.map(|load| number(&load["memoryBytes"])))) / 1e6
        };
        let hand_mb: f64 = by_hand.memory_bytes()? / 1e6;
        let daily_gb: f64 = written * 86_400.0 / f64::from(size.gateways) / 1e9;
        println!(
            "\n| {} minutes of rest | in the cluster | by hand |\n|---|---|---|",
            size.minutes
        );
        println!("| memory of a dozer | {:.0} MB | {hand_mb:.0} MB |", megabytes("REST_DOZING"));
        println!("| memory of a sleeper | {:.0} MB | |", megabytes("REST_ASLEEP"));
        println!("| share of a core, dozer | {:.1} % | {:.1} % |", dozer * 100.0, hand * 100.0);
        println!("| written to swap, for a gateway and a day | {daily_gb:.1} GB | |");
        println!("| next answer | {:.1} s | {:.1} s |", self.ask(1)?.seconds, ask_by_hand()?);
        Ok(())
    }
}

pub(crate) fn run(binary: &Path, size: &Size) -> Result<()> {
    ensure!(size.gateways >= 2, "--gateways {} is too few: state at least 2", size.gateways);
    cluster_tests::use_binary(binary);
    let _mounted = gateways::install()?;
    let _swap = turn_swap_on(size.gateways)?;
    let node: Node = Node::open(size)?;
    let before: Value = node.get();
    println!(
        "\n{} gateways in {} MiB, which rest after {IDLE_AFTER:?} without work",
        size.gateways, size.memory_mib
    );
    let lost: usize = node.measure_answers(size)?;
    if size.minutes > 0 {
        node.measure_rest(size)?;
    }
    let after: Value = node.get();
    let [used, swap]: [f64; 2] =
        ["swapUsedBytes", "swapBytes"].map(|field| number(&after["memory"][field]) / 1e9);
    println!("\nswap in use: {used:.1} of {swap:.1} GB");
    eprintln!("{}", node.cluster.cli(&["status"]).out);
    let restarted = node.agents().iter().filter(|agent| number(&agent["starts"]) > 1.0).count();
    ensure!(after["epoch"] == before["epoch"], "the node has missed its lease");
    ensure!(
        lost + restarted == 0,
        "{lost} messages have no answer, and {restarted} gateways were started again"
    );
    Ok(())
}
