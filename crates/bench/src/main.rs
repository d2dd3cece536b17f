//! Benchmarks of the release binary and its alternatives, all run on the same machine.
//!
//! `cargo xtask bench` runs them. The figures in `docs/internals/benchmarks.md` come from here.
#![forbid(unsafe_code)]
#![allow(clippy::print_stderr, clippy::print_stdout, reason = "figures go to standard output")]

mod app;
mod builds;
mod chats;
mod commits;
mod comparison;
mod costs;
mod crowd;
mod density;
mod etcd;
mod failover;
mod fleet;
mod gateways;
mod hosting;
mod interfaces;
mod load;
mod nanobots;
mod neighbours;
mod node_lost;
mod nomad;
mod resting;
mod scale;
mod tls;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use fleet_types::LeaseProfile;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::scale::Scale;

/// A benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum What {
    /// Agents created and placed per second, compared with etcd puts per second
    Throughput,
    /// Time from the death of the leader to the next acknowledged write, compared with etcd
    Failover,
    /// Time from the death of a node to the start of its agents on other nodes
    NodeLost,
    /// Memory, processor time, writes and answers of real gateways that doze and sleep
    Density,
    /// Memory and answers of real nanobots with Telegram, also after the death of a node
    Nanobots,
    /// Memory, answers and idle cost of real nanobots that stop when idle
    Resting,
    /// Idle cost of three nodes, and running agents created until they are ready and copied
    Hosting,
    /// Chats a second whose answers wait for the copy of HOME
    Chats,
    /// Commits and reads of PostgreSQL that wait for the copy, against its synchronous standby
    Commits,
    /// Times of the command line, gRPC, JSON and the page, by the number of agents
    Interfaces,
    /// Start, own memory, idle cost and failover of sleeping processes, compared with Nomad
    Nomad,
    /// Acknowledgements of a quiet fleet beside noisy fleets, and the memory for the largest HOME
    Neighbours,
    /// One chat to each of 1,000 resting agents, and `status`, across the loss of the leader
    Crowd,
    /// The main figures of this build against those of --earlier, in alternating turns
    Compare,
}

/// Measures the release binary and its alternatives
#[derive(Parser)]
#[command(name = "cargo xtask bench")]
struct Args {
    /// Benchmarks to run [default: all]
    what: Vec<What>,
    /// Folder with the programs to measure [default: those of the packages]
    #[arg(long, env = "FLEET_BIN_DIR", value_name = "FOLDER")]
    programs: PathBuf,
    /// Folder with the programs of an earlier release; for compare, better with its packages
    #[arg(long, value_name = "FOLDER")]
    earlier: Option<PathBuf>,
    /// Rows of compare
    #[arg(long, value_delimiter = ',', default_value = "creates,hosting,chats,nanobot")]
    rows: Vec<comparison::Group>,
    #[arg(long, hide = true)]
    one_turn: Option<comparison::Group>,
    /// Use tiny sizes and check no goal for time or memory, to see that the benchmarks work
    #[arg(long)]
    tiny: bool,
    /// Duration of the load for each number of clients, in seconds
    #[arg(long, default_value_t = 3, default_value_if("tiny", "true", "1"))]
    seconds: u64,
    /// Numbers of concurrent clients
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256])]
    #[arg(default_value_if("tiny", "true", "2"))]
    clients: Vec<usize>,
    /// Repetitions of compare, throughput, commits and resting; medians count
    #[arg(long, default_value_t = 3, default_value_if("tiny", "true", "1"))]
    turns: usize,
    /// Number of kills for failover; node-lost makes two fewer
    #[arg(long, default_value_t = 12, default_value_if("tiny", "true", "1"))]
    kills: u32,
    /// Lease profiles for node-lost
    #[arg(long, value_delimiter = ',', default_values_t = [LeaseProfile::Default])]
    profiles: Vec<LeaseProfile>,
    /// Duration of the rest in density, in minutes
    #[arg(long, default_value_t = 10, default_value_if("tiny", "true", "1"))]
    minutes: u64,
    /// Number of gateways for density
    #[arg(long, default_value_t = 4, default_value_if("tiny", "true", "2"))]
    gateways: u32,
    /// Memory of these gateways, in MiB; the default is so little that the node trims all it can
    #[arg(long, default_value_t = 320)]
    memory_mib: u64,
    /// Number of single messages for each of these gateways after its first answer
    #[arg(long, default_value_t = 2, default_value_if("tiny", "true", "1"))]
    rounds: usize,
    /// Leave the heartbeat of these gateways on, which is a turn every 30 minutes
    #[arg(long)]
    heartbeats: bool,
    /// Number of agents for nanobots; 0 leaves out their rows
    #[arg(long, default_value_t = 6, default_value_if("tiny", "true", "3"))]
    nanobots: u32,
    /// Put all of these agents on one node, and kill no node
    #[arg(long)]
    on_one_node: bool,
    /// Number of agents on the node that nanobots kills before guests write to three of them
    #[arg(long, default_value_t = 6, default_value_if("tiny", "true", "4"))]
    lost_nanobots: u32,
    /// Numbers of agents for interfaces, each in a cluster of its own
    #[arg(long, value_delimiter = ',', default_values_t = [200, 2_000, 10_000])]
    #[arg(default_value_if("tiny", "true", "40"))]
    agents: Vec<usize>,
    #[command(flatten)]
    nomad: nomad::Options,
    #[command(flatten)]
    commits: commits::Options,
    #[command(flatten)]
    resting: resting::Options,
}

impl Args {
    fn scale(&self) -> Scale {
        if self.tiny { Scale::Tiny } else { Scale::Full }
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    let missing = || format!("--programs: {} has no fleet-cluster", args.programs.display());
    let binary: PathBuf =
        args.programs.join("fleet-cluster").canonicalize().with_context(missing)?;
    let mut what =
        if args.what.is_empty() { What::value_variants().to_vec() } else { args.what.clone() };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    if let Some(group) = args.one_turn {
        return comparison::print_turn(group, &binary, &args, &runtime);
    }
    if args.what.is_empty() && args.earlier.is_none() {
        what.retain(|it| *it != What::Compare);
    }
    let mut failed: Vec<What> = Vec::new();
    for what in what {
        if let Err(error) = run(what, &binary, &args, &runtime) {
            eprintln!("Error: {error:#}");
            failed.push(what);
        }
    }
    ensure!(failed.is_empty(), "these benchmarks failed or missed a goal: {failed:?}");
    Ok(())
}

fn run(what: What, binary: &Path, args: &Args, runtime: &Runtime) -> Result<()> {
    let scale: Scale = args.scale();
    match what {
        What::Throughput => runtime.block_on(throughput(binary, args))?,
        What::Failover => runtime.block_on(failover::run(binary, args.kills))?,
        What::Density => {
            let Args { gateways, memory_mib, rounds, heartbeats: has_heartbeats, .. } = *args;
            let minutes = args.minutes;
            density::run(
                binary,
                &density::Size { gateways, memory_mib, rounds, minutes, has_heartbeats },
            )?;
        }
        What::Nanobots => nanobots::run(binary, args)?,
        What::Resting => resting::run(binary, &args.resting, args.turns, scale)?,
        What::Hosting => hosting::run(binary, args.earlier.as_deref(), scale)?,
        What::Chats => chats::run(binary, args.earlier.as_deref(), args.seconds, scale)?,
        What::Commits => commits::run(binary, args)?,
        What::Interfaces => interfaces::run(binary, &args.agents, scale)?,
        What::Nomad => nomad::run(binary, &args.nomad, scale)?,
        What::Neighbours => neighbours::run(binary, scale)?,
        What::Crowd => crowd::run(binary, scale)?,
        What::Compare => comparison::run(args)?,
        What::NodeLost => {
            node_lost::run(binary, args.kills.saturating_sub(2).max(1), &args.profiles, scale)?;
        }
    }
    Ok(())
}

async fn throughput(binary: &Path, args: &Args) -> Result<()> {
    let &Args { seconds, turns, .. } = args;
    println!(
        "\ncreate-and-place against etcd puts of 256 bytes; fsync on, mutual TLS but where plain; \
         medians of {turns}\n"
    );
    println!(
        "| clients | fleet-cluster /s | p50 ms | p99 ms | etcd /s | p50 ms | p99 ms | ratio \
         | plain etcd /s | p50 ms | p99 ms | ratio |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|---|");
    for &clients in &args.clients {
        let (mut ours, mut etcd, mut plain) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..turns {
            let cluster = fleet::Cluster::start(binary).await.context("our cluster")?;
            let client = cluster.leader().await?;
            ours.push(load::run(clients, seconds, |k| client.writer(k)).await?);
            drop(cluster);
            etcd.push(etcd_puts(clients, seconds, Some(tls::Tls::new()?)).await?);
            plain.push(etcd_puts(clients, seconds, None).await?);
        }
        print!("| {clients} | {}", load::median(&ours));
        for other in [etcd, plain] {
            // Compare measurements that were made one after the other, because the speed of the
            // machine changes over time.
            let ratios = ours.iter().zip(&other).map(|(ours, other)| ours.rate / other.rate);
            print!(" | {} | {:.2}", load::median(&other), median(ratios.collect()));
        }
        println!(" |");
    }
    Ok(())
}

async fn etcd_puts(clients: usize, seconds: u64, tls: Option<tls::Tls>) -> Result<load::Figures> {
    let cluster = etcd::Cluster::start(tls).await.context("the etcd cluster")?;
    let client = cluster.leader().await?;
    load::run(clients, seconds, |k| client.writer(k)).await
}

/// Creates a temporary folder in `TMPDIR` or `/var/tmp`.
///
/// The folder is never in `/tmp`, because a daemon refuses folders there.
fn temporary_folder() -> Result<TempDir> {
    let usual: PathBuf = std::env::temp_dir();
    let parent: &Path = if usual.starts_with("/tmp") { Path::new("/var/tmp") } else { &usual };
    Ok(TempDir::with_prefix_in("fleet-bench-", parent)?)
}

/// Returns the median.
fn median(mut ms: Vec<f64>) -> f64 {
    ms.sort_by(f64::total_cmp);
    let Some(upper) = ms.get(ms.len() / 2) else { return f64::NAN };
    upper.midpoint(ms[(ms.len() - 1) / 2])
}
