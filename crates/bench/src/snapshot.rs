//! Measures how much slower writes get while a new follower joins and receives a snapshot.
//!
//! In production the follower has a machine of its own. Here it must not take cores or disk time
//! from the other nodes, so its data is in memory and it runs only on idle cores.
//!
//! The other nodes and the writers run with real-time priority. Otherwise the kernel gives a
//! process with the idle policy a whole slice (2.8 ms) before it runs waiting processes, and
//! several writes fit into that time.
//!
//! By default the kernel reserves a twentieth of each second for ordinary processes, and lets a
//! real-time process run for 100 ms before the next one. The benchmark removes the reserve and
//! shortens the slice.

use std::{
    fmt, fs,
    path::Path,
    process::{self, Command},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::MissedTickBehavior;

use crate::{
    batch, fleet,
    restart::{Used, cpu_seconds},
    scale::Scale,
    workers::Workers,
};

/// Numbers of agents before the follower joins. The largest number leaves room for the agents that
/// the writers create.
const SIZES: [usize; 3] = [10_000, 100_000, 980_000];
/// Numbers of concurrent writers.
const CLIENTS: [usize; 2] = [1, 4];
/// Time between two writes of a writer.
///
/// Writers without a pause would use the whole machine. A virtual machine's host then takes the
/// cores away for 10 ms of every 100 ms, and the benchmark would measure that.
const PACE: Duration = Duration::from_millis(5);
/// Time for which the writers run before the follower joins.
const BEFORE: Duration = Duration::from_secs(8);
/// Number of clusters per row. The row contains the writes of all of them.
const TURNS: usize = 3;
/// Directory for the follower's data, in memory.
const MEMORY: &str = "/dev/shm";
/// Ticks per second in `/proc/stat` (`USER_HZ`).
const TICKS: f64 = 100.0;
/// Pause between two checks whether the follower votes.
const LOOK: Duration = Duration::from_millis(50);

/// Kernel settings for real-time processes, and the values for this benchmark.
///
/// The first setting is the part of each second that real-time processes may use, in microseconds;
/// -1 allows all of it. The second setting is the time slice in milliseconds; 1 is the minimum.
const REAL_TIME: [(&str, &str); 2] = [
    ("/proc/sys/kernel/sched_rt_runtime_us", "-1"),
    ("/proc/sys/kernel/sched_rr_timeslice_ms", "1"),
];

/// Runs this process and its children with real-time priority as long as this value exists.
struct RealTime {
    /// Previous values of the kernel settings.
    before: [String; REAL_TIME.len()],
}

/// Sets the scheduling policy of all threads of this process. Returns whether the kernel allowed
/// the change.
fn run_as(policy: &str, priority: &str) -> Result<bool> {
    let this = process::id().to_string();
    let done =
        Command::new("chrt").args(["--all-tasks", policy, "--pid", priority, &this]).status();
    Ok(done?.success())
}

impl RealTime {
    fn begin() -> Result<Self> {
        let [runtime, slice] = REAL_TIME.map(|(path, _)| fs::read_to_string(path).context(path));
        let begun = Self { before: [runtime?, slice?] };
        for (path, value) in REAL_TIME {
            fs::write(path, value).context(path)?;
        }
        ensure!(run_as("--rr", "1")?, "cannot get real-time priority: run as root");
        Ok(begun)
    }
}

impl Drop for RealTime {
    fn drop(&mut self) {
        if !run_as("--other", "0").unwrap_or(false) {
            eprintln!("cannot leave real-time priority");
        }
        for ((path, value), before) in REAL_TIME.iter().zip(&self.before) {
            if let Err(error) = fs::write(path, before) {
                eprintln!("cannot restore {path}: still {value}, was {}: {error}", before.trim());
            }
        }
    }
}

/// Time at which a write was answered, and its duration in milliseconds.
type Sample = (Instant, f64);

/// Returns the processor time that the virtual machine's host has given to others so far, in
/// seconds. See `proc_stat(5)`.
fn stolen_seconds() -> Result<f64> {
    let stat = fs::read_to_string("/proc/stat")?;
    let ticks = stat.split_ascii_whitespace().nth(8).context("no stolen time in /proc/stat")?;
    Ok(ticks.parse::<f64>()? / TICKS)
}

/// Returns the size of a node's newest snapshot, in bytes.
fn snapshot(data: &Path) -> Option<u64> {
    let files = fs::read_dir(data.join("raft/snapshots")).ok()?.flatten();
    let whole = files.filter(|file| file.path().extension().is_some_and(|e| e == "snapshot"));
    whole.filter_map(|file| Some(file.metadata().ok()?.len())).max()
}

async fn write(api: fleet::Writer, name: String, stop: Arc<AtomicBool>) -> Result<Vec<Sample>> {
    let (mut api, mut took) = (api, Vec::new());
    let mut ticks = tokio::time::interval(PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        let before = Instant::now();
        api.create(format!("{name}-{}", took.len())).await?;
        took.push((Instant::now(), before.elapsed().as_secs_f64() * 1_000.0));
    }
    Ok(took)
}

/// Runs the writers until `stop` has finished.
async fn under_load(
    api: &fleet::Api,
    clients: usize,
    name: &str,
    stop: impl Future<Output = Result<()>>,
) -> Result<Vec<Sample>> {
    let flag = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..clients)
        .map(|n| tokio::spawn(write(api.writer(n), format!("{name}{n}"), flag.clone())))
        .collect();
    let stopped = stop.await;
    flag.store(true, Ordering::Relaxed);
    let mut all = Vec::new();
    for writer in writers {
        all.extend(writer.await??);
    }
    stopped.map(|()| all)
}

/// Durations of writes in milliseconds, in ascending order.
#[derive(Default)]
struct Figures(Vec<f64>);

impl Figures {
    /// Adds the writes that were answered between `from` and `to`.
    fn add(&mut self, all: &[Sample], from: Instant, to: Instant) {
        let within = all.iter().filter(|(at, _)| (from..to).contains(at));
        self.0.extend(within.map(|(_, ms)| *ms));
        self.0.sort_by(f64::total_cmp);
    }

    /// Returns the duration that `permille` thousandths of the writes did not exceed.
    fn at(&self, permille: usize) -> f64 {
        self.0.get(self.0.len() * permille / 1_000).copied().unwrap_or(f64::NAN)
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max = self.0.last().copied().unwrap_or(f64::NAN);
        write!(f, "{} | {:.2} | {:.2} | {max:.1}", self.0.len(), self.at(500), self.at(990))
    }
}

/// Results of several clusters.
#[derive(Default)]
struct Row {
    alone: Figures,
    meanwhile: Figures,
    /// Ratio of the 99th percentiles with and without the joining follower, for each cluster.
    ratios: Vec<String>,
    bytes: u64,
    /// Total time until the followers voted, processor time that the followers used, and processor
    /// time that the virtual machine's host took away, all in seconds.
    took: f64,
    used: f64,
    stolen: f64,
}

/// Prints how a joining follower slows down the writers.
pub(crate) async fn run(binary: &Path, scale: Scale) -> Result<()> {
    let _real_time: Option<RealTime> = (scale == Scale::Full).then(RealTime::begin).transpose()?;
    let turns: usize = scale.pick(TURNS, 1);
    println!("\na new follower is sent a snapshot while agents are made, fsync on\n");
    println!(
        "| agents | snapshot MiB | clients | writes alone | p50 ms | p99 ms | max ms \
         | follows after ms | its use of a core | the host's | writes meanwhile | p50 ms | p99 ms \
         | max ms | p99 to alone | of each cluster |"
    );
    println!("{}|", "|---".repeat(16));
    for &agents in scale.pick::<&[usize]>(&SIZES, &[1_000]) {
        for &clients in scale.rows(&CLIENTS) {
            let mut row = Row::default();
            for _ in 0..turns {
                row.add(binary, agents, clients, scale).await?;
            }
            let Row { alone, meanwhile, ratios, bytes, took, used, stolen } = row;
            println!(
                "| {agents} | {:.1} | {clients} | {alone} | {:.0} | {:.2} | {:.2} | {meanwhile} \
                 | {:.2} | {} |",
                bytes as f64 / f64::from(1 << 20),
                took * 1_000.0 / turns as f64,
                used / took,
                stolen / took,
                meanwhile.at(990) / alone.at(990),
                ratios.join(", "),
            );
        }
    }
    Ok(())
}

impl Row {
    /// Runs one more cluster and adds its results.
    async fn add(
        &mut self,
        binary: &Path,
        agents: usize,
        clients: usize,
        scale: Scale,
    ) -> Result<()> {
        let mut cluster = fleet::Cluster::start_of(binary, 2).await?;
        let api = cluster.leader().await?;
        let _workers = Workers::for_agents(&cluster, agents).await?;
        let calls = stream::iter(batch::batches(agents).enumerate());
        let calls = calls.map(|(n, batch)| {
            let mut client = api.agents(n);
            async move { client.batch_create_agents(batch).await }
        });
        calls.buffer_unordered(4).try_collect::<Vec<_>>().await?;
        // Write until the log is truncated, because only then does a new follower need the
        // snapshot. That takes 20,000 entries, so the follower of a tiny run gets the log instead.
        let leader = cluster.data(cluster.leader_node().await?);
        while snapshot(&leader).is_none() {
            api.writer(0).stop("a0-0").await?;
            if scale == Scale::Tiny {
                break;
            }
        }

        let (first, data) = (cluster.channel(0)?, tempfile::tempdir_in(MEMORY)?);
        let began = Instant::now();
        let (mut joined, mut follows) = (began, began);
        let join = async {
            tokio::time::sleep(BEFORE).await;
            let node = cluster.add_aside(data.path(), scale).await?;
            joined = Instant::now();
            let stolen = stolen_seconds()?;
            while cluster.voters(&first).await != Some(3) {
                tokio::time::sleep(LOOK).await;
            }
            follows = Instant::now();
            self.stolen += stolen_seconds()? - stolen;
            self.used += cpu_seconds(&[cluster.pid(node)?], &Used::new())?;
            Ok(())
        };
        let all = under_load(&api, clients, "w", join).await?;
        self.took += (follows - joined).as_secs_f64();
        self.bytes = snapshot(&leader).or(scale.pick(None, Some(0))).context("a snapshot")?;

        let (mut alone, mut meanwhile) = (Figures::default(), Figures::default());
        alone.add(&all, began, began + BEFORE);
        meanwhile.add(&all, joined, follows);
        self.ratios.push(format!("{:.2}", meanwhile.at(990) / alone.at(990)));
        self.alone.add(&all, began, began + BEFORE);
        self.meanwhile.add(&all, joined, follows);
        Ok(())
    }
}
