//! Real daemons under random faults: `cargo xtask chaos`.
//!
//! The agents record when they execute. The records show whether two copies of an agent ever
//! executed at the same time. A seed determines the faults and their times, but not how the machine
//! reacts to them.
//!
//! With `--homes`, the faults aim at the agents' files instead; see `homes.rs`. With `--customers`,
//! the answers to numbered messages count; see `customers`.
#![allow(
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "the verdict goes to standard output"
)]

mod customers;
mod disaster;
mod homes;
mod losses;
mod target;

use std::{
    collections::BTreeMap,
    fmt::Debug,
    fs,
    path::{self, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum, builder::ArgPredicate::IsPresent};
use cluster_tests::{Cluster, oracle, until};
use nix::{
    sys::time::{TimeSpec, TimeValLike},
    time::{ClockId, clock_gettime, clock_settime},
};
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

const HOSTS: u32 = 4;
/// Classes of the agents, in turn. Strict agents are the most frequent, because only they quickly
/// move to other nodes.
const CLASSES: [&str; 4] = ["strict", "sticky", "strict", "pinned"];
/// Pause between two checks whether a fault is due.
const STEP: Duration = Duration::from_millis(20);
/// Longest time until all agents are ready after the faults end, in seconds.
const HEALING: u64 = 120;

/// Runs real daemons under random faults
#[derive(Parser)]
#[command(name = "cargo xtask chaos")]
struct Args {
    /// Duration of the faults, in minutes
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Number of faults, in place of a duration
    #[arg(long, conflicts_with = "minutes")]
    faults: Option<u32>,
    /// Cut the power, empty and fill disks, damage backups, and check the HOME at every start
    #[arg(long)]
    homes: bool,
    /// Send numbered messages while one node at a time fails, and count the answers
    #[arg(long, conflicts_with_all = ["homes", "agents"])]
    customers: bool,
    /// Folder with the programs under test [default: the folder of this program]
    #[arg(long, value_name = "FOLDER", value_parser = folder_of_programs)]
    programs: Option<PathBuf>,
    /// Seed that determines the faults and their times [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Number of agents
    #[arg(long, default_value_t = 12)]
    agents: u32,
    /// Lease profile; the length and the frequency of faults depend on it; `default` with --sick
    /// and --bad-day
    #[arg(long, default_value = "fast")]
    #[arg(default_value_ifs(["sick", "bad_day"].map(|it| (it, IsPresent, "default"))))]
    profile: Profile,
    /// Name of a deliberate mistake that the test must detect; see fleet-mutants
    #[arg(long)]
    mutant: Option<String>,
    #[command(flatten)]
    shop: customers::Options,
}

impl Args {
    /// Returns whether a run has had enough faults.
    fn is_over(&self, count: u32, started: Instant) -> bool {
        match self.faults {
            Some(faults) => count >= faults,
            None => started.elapsed() >= Duration::from_secs(60 * self.minutes),
        }
    }
}

fn folder_of_programs(text: &str) -> Result<PathBuf> {
    let folder: PathBuf = path::absolute(text)?;
    ensure!(folder.join("fleet-cluster").is_file(), "{} has no fleet-cluster", folder.display());
    Ok(folder.canonicalize()?)
}

#[derive(Clone, Copy, ValueEnum)]
enum Profile {
    Default,
    Fast,
    Aggressive,
}

impl Profile {
    /// Returns the name of the profile, and how long a node must be silent before the leader fences
    /// it.
    fn of_cluster(self) -> (&'static str, Duration) {
        let (name, w_ms) = match self {
            Self::Default => ("default", 6_700),
            Self::Fast => ("fast", 3_550),
            Self::Aggressive => ("aggressive", 1_150),
        };
        (name, Duration::from_millis(w_ms))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    KillDaemon,
    PauseDaemon,
    PauseEverything,
    KillGuard,
    ReplaceGuard,
    PowerOff,
    Cut,
    Part,
    Silence,
    Starve,
    SetClock,
    /// The host loses everything that it has not written to its disks.
    CutPower,
    /// Like `CutPower`, on all hosts at once.
    CutAllPower,
    /// Like `CutPower`, and the host returns with a new disk for HOMEs.
    EmptyDisk,
    /// The operator deletes an agent and creates it again.
    CreateAgain,
    /// The backup target loses an object.
    LoseObject,
    /// The backup target has no byte free.
    FillTarget,
}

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

/// A fault that is active.
struct Going {
    fault: Fault,
    host: u32,
    other: u32,
    until: Instant,
    spinners: Vec<Child>,
}

/// Number of seconds by which the wall clock is set forward and later back. Leases do not use this
/// clock. All hosts share the clock, because they share one kernel.
const SET: i64 = 1_800;

fn set_clock(seconds: i64) -> Result<()> {
    let now = clock_gettime(ClockId::CLOCK_REALTIME)?;
    Ok(clock_settime(ClockId::CLOCK_REALTIME, now + TimeSpec::seconds(seconds))?)
}

fn spinner() -> Result<Child> {
    let mut command = Command::new("sh");
    Ok(command.args(["-c", "while :; do :; done"]).stdin(Stdio::null()).spawn()?)
}

fn begin(cluster: &mut Cluster, fault: Fault, host: u32, other: u32) -> Result<Vec<Child>> {
    match fault {
        Fault::KillDaemon => drop(cluster.end(host, "KILL")),
        Fault::PauseDaemon => cluster.signal(host, "STOP"),
        Fault::PauseEverything => {
            // Stop the keepers last, because a stopped keeper might leave a guard half started.
            cluster.signal_guards(host, "STOP");
            cluster.signal(host, "STOP");
            cluster.signal_keepers(host, "STOP");
        }
        Fault::KillGuard => cluster.signal_guards(host, "KILL"),
        Fault::ReplaceGuard => cluster.signal_guards(host, "HUP"),
        Fault::PowerOff => cluster.power_off(host),
        Fault::Cut => cluster.cut(host),
        Fault::Part => cluster.part(host, other),
        Fault::Silence => cluster.silence(host, other),
        Fault::SetClock => set_clock(SET)?,
        Fault::CutPower => cluster.cut_power(&[host]),
        Fault::CutAllPower => cluster.cut_power(&Vec::from_iter(1..=HOSTS)),
        Fault::EmptyDisk => {
            cluster.cut_power(&[host]);
            cluster.replace_disk(host, "fleets");
        }
        Fault::CreateAgain => homes::ask_to_create_again(),
        Fault::LoseObject => target::ask_to_lose_object(),
        Fault::FillTarget => target::fill(cluster)?,
        Fault::Starve => return (0..40).map(|_| spinner()).collect(),
    }
    Ok(Vec::new())
}

fn power_on(cluster: &mut Cluster, host: u32) {
    cluster.mend(host);
    cluster.start(host);
}

fn end(cluster: &mut Cluster, mut going: Going) -> Result<()> {
    let (host, other) = (going.host, going.other);
    match going.fault {
        Fault::KillDaemon => cluster.start(host),
        Fault::PauseDaemon => cluster.signal(host, "CONT"),
        Fault::PauseEverything => {
            cluster.signal_keepers(host, "CONT");
            cluster.signal(host, "CONT");
            cluster.signal_guards(host, "CONT");
        }
        Fault::PowerOff | Fault::CutPower | Fault::EmptyDisk => power_on(cluster, host),
        Fault::CutAllPower => (1..=HOSTS).for_each(|host| power_on(cluster, host)),
        Fault::Cut => cluster.mend(host),
        Fault::Part => cluster.unpart(host, other),
        Fault::Silence => cluster.unsilence(host, other),
        Fault::SetClock => set_clock(-SET)?,
        Fault::FillTarget => target::make_room(cluster)?,
        Fault::KillGuard
        | Fault::ReplaceGuard
        | Fault::Starve
        | Fault::CreateAgain
        | Fault::LoseObject => {}
    }
    for spinner in &mut going.spinners {
        spinner.kill()?;
        spinner.wait()?;
    }
    Ok(())
}

/// Returns whether a fault may begin on `host` beside the active faults.
///
/// At most two faults are active, and at most one per host. The wall clock is never set twice,
/// because all hosts share it.
fn may_begin(fault: Fault, host: u32, going: &[Going]) -> bool {
    let allows = |active: &Going| {
        let is_twice = fault == Fault::SetClock && active.fault == fault;
        let is_everywhere = [fault, active.fault].contains(&Fault::CutAllPower);
        !is_twice && !is_everywhere && active.host != host && active.other != host
    };
    going.len() < 2 && going.iter().all(allows)
}

/// Begins and ends random `faults` for as long as `args` say. Returns how often each fault
/// occurred. No fault begins while `pause_after` returns true for the number of faults so far.
fn torment(
    cluster: &mut Cluster,
    rng: &mut ChaCha8Rng,
    faults: &[Fault],
    args: &Args,
    mut pause_after: impl FnMut(u32) -> bool,
) -> Result<BTreeMap<Fault, u32>> {
    let (mut counts, mut going, started) = (BTreeMap::new(), Vec::<Going>::new(), Instant::now());
    let (_, w) = args.profile.of_cluster();
    let is_over = |counts: &BTreeMap<Fault, u32>| args.is_over(counts.values().sum(), started);
    let mut next = started;
    let mut emptied = started;
    while !is_over(&counts) || !going.is_empty() {
        thread::sleep(STEP);
        let now = Instant::now();
        while let Some(over) = going.iter().position(|going| going.until <= now) {
            end(cluster, going.swap_remove(over))?;
        }
        if now < next || is_over(&counts) || pause_after(counts.values().sum()) {
            continue;
        }
        let fault = *faults.choose(rng).expect("there are faults");
        let (host, apart) = (rng.random_range(1..=HOSTS), rng.random_range(1..HOSTS));
        let other = (host + apart - 1) % HOSTS + 1;
        let lasts = w.mul_f64(rng.random_range(0.05..2.5));
        let is_early = fault == Fault::EmptyDisk && now < emptied + homes::EMPTYING_PAUSE;
        if !is_early && may_begin(fault, host, &going) {
            next = now + w.mul_f64(rng.random_range(0.1..1.5));
            if fault == Fault::EmptyDisk {
                emptied = now;
            }
            eprintln!(
                "{:7.2} s  {fault:?} on host {host} for {:.2} s",
                started.elapsed().as_secs_f64(),
                lasts.as_secs_f64()
            );
            let spinners = begin(cluster, fault, host, other)?;
            going.push(Going { fault, host, other, until: now + lasts, spinners });
            *counts.entry(fault).or_default() += 1;
        }
    }
    Ok(counts)
}

fn print_counts(counts: &BTreeMap<impl Debug, u32>) {
    println!("\n| fault | times |\n|---|---|");
    counts.iter().for_each(|(fault, times)| println!("| {fault:?} | {times} |"));
}

fn main() -> Result<()> {
    let args = Args::parse();
    cluster_tests::use_binary(&match &args.programs {
        Some(folder) => folder.join("fleet-cluster"),
        None => std::env::current_exe()?.with_file_name("fleet-cluster"),
    });
    let seed = args.seed.unwrap_or_else(rand::random);
    println!("seed {seed}");
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mutant = args.mutant.clone().map(|mutant| &*mutant.leak());
    if args.customers {
        return customers::run(&args, &mut rng, mutant).with_context(|| format!("seed {seed}"));
    }
    if args.homes {
        return homes::run(&args, &mut rng, mutant).with_context(|| format!("seed {seed}"));
    }
    let (profile, _) = args.profile.of_cluster();
    let mut cluster = Cluster::hosts(HOSTS).plant(mutant).form(HOSTS, profile);
    cluster.ok(&["fleet", "create", "f"]);
    let stamping = cluster.stamping();
    for number in 1..=args.agents {
        let name = format!("f/a{number}");
        let class = CLASSES[number as usize % CLASSES.len()];
        let create = ["agent", "create", &name, "--runtime", "exec", "--class", class, "--"];
        cluster
            .ok(&create.into_iter().chain(stamping.each_ref().map(|s| &**s)).collect::<Vec<_>>());
    }
    let counts = torment(&mut cluster, &mut rng, &FAULTS, &args, |_| false)?;
    let stamps = cluster.stamps();
    let overlaps = oracle::overlaps(&oracle::runs(&stamps));
    ensure!(overlaps.is_empty(), "two copies at once: {}; seed {seed}", overlaps[0]);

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
    ensure!(overlaps.is_empty(), "two copies at once: {}; seed {seed}", overlaps[0]);
    ensure!(broken == 0, "{broken} agents found a broken HOME; seed {seed}");
    Ok(())
}
