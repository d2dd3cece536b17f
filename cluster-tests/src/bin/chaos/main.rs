//! Real daemons under random faults: `cargo xtask chaos`.
//!
//! A seed determines the faults and their times, but not how the machine reacts to them. There are
//! three modes:
//!
//! - `overlaps` looks for two copies of one agent.
//! - `homes` aims the faults at the agents' files, with `--homes`.
//! - `customers` counts the answers to numbered messages, with `--customers`.
//!
//! The first two get their faults from `torment`.
#![allow(
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "the verdict goes to standard output"
)]

mod args;
mod common;
mod customers;
mod disaster;
mod homes;
mod losses;
mod overlaps;
mod target;
mod torment;

use anyhow::{Context, Result};
use clap::Parser;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use crate::args::Args;

/// Runs real daemons under random faults
#[derive(Parser)]
#[command(name = "cargo xtask chaos")]
struct CommandLine {
    #[command(flatten)]
    args: Args,
    #[command(flatten)]
    options: customers::Options,
}

fn main() -> Result<()> {
    let CommandLine { args, options } = CommandLine::parse();
    cluster_tests::use_binary(&match &args.programs {
        Some(folder) => folder.join("fleet-cluster"),
        None => std::env::current_exe()?.with_file_name("fleet-cluster"),
    });
    let seed = args.seed.unwrap_or_else(rand::random);
    println!("seed {seed}");
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let outcome: Result<()> = if args.customers {
        customers::run(&args, &options, &mut rng)
    } else if args.homes {
        homes::run(&args, &mut rng)
    } else {
        overlaps::run(&args, &mut rng)
    };
    outcome.with_context(|| format!("seed {seed}"))
}
