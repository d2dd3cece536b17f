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

use crate::scale::Scale;

/// A benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum What {
    /// Time from the death of a node to the start of its agents on other nodes
    NodeLost,
    /// Memory, processor time, writes and answers of real gateways that doze and sleep
    Density,
    /// Memory and answers of real nanobots with Telegram, also after the death of a node
    Nanobots,
    /// Memory, answers and idle cost of real nanobots that stop when idle
    Resting,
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
    /// Folder with the packages of an earlier release, or with its programs, for compare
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
    /// Duration of each load in compare and commits, in seconds
    #[arg(long, default_value_t = 3, default_value_if("tiny", "true", "1"))]
    seconds: u64,
    /// Repetitions of compare, commits and resting; medians count
    #[arg(long, default_value_t = 3, default_value_if("tiny", "true", "1"))]
    turns: usize,
    /// Number of kills for node-lost
    #[arg(long, default_value_t = 10, default_value_if("tiny", "true", "1"))]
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
    if let Some(group) = args.one_turn {
        return comparison::print_turn(group, &binary, &args);
    }
    if args.what.is_empty() && args.earlier.is_none() {
        what.retain(|it| *it != What::Compare);
    }
    let mut failed: Vec<What> = Vec::new();
    for what in what {
        if let Err(error) = run(what, &binary, &args) {
            eprintln!("Error: {error:#}");
            failed.push(what);
        }
    }
    ensure!(failed.is_empty(), "these benchmarks failed or missed a goal: {failed:?}");
    Ok(())
}

fn run(what: What, binary: &Path, args: &Args) -> Result<()> {
    let scale: Scale = args.scale();
    match what {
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
        What::Commits => commits::run(binary, args)?,
        What::Interfaces => interfaces::run(binary, &args.agents, scale)?,
        What::Nomad => nomad::run(binary, &args.nomad, scale)?,
        What::Neighbours => neighbours::run(binary, scale)?,
        What::Crowd => crowd::run(binary, scale)?,
        What::Compare => comparison::run(args)?,
        What::NodeLost => node_lost::run(binary, args.kills, &args.profiles, scale)?,
    }
    Ok(())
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
