//! Development tasks of the project. See `cargo xtask --help`.
#![allow(clippy::print_stderr, clippy::print_stdout, reason = "a chore reports on standard output")]

mod architecture;
mod check;
mod dependencies;
mod folders;
mod gen_proto;
mod simulate;
mod test;
mod tidy;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Parser;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "The project's own chores")]
enum Chore {
    /// Runs the linters, the unit tests and the transcripts of the manual. Changes nothing.
    Check {
        /// Skip the tests.
        #[arg(long)]
        no_tests: bool,
    },
    /// Builds the programs and runs tests. Cluster tests need root.
    Test(test::Args),
    /// Formats the code and regenerates what is generated.
    Fix,
    /// Regenerates the Rust of proto/.
    GenProto,
    /// Runs simulated worlds.
    Sim(simulate::Args),
    /// Runs real daemons under random faults and asks the agents whether two of them ever ran at
    /// once.
    Chaos {
        /// Arguments of the program; --help lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Measures the release build and compares it with alternatives.
    Bench {
        /// Arguments of the program; --help lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
}

fn main() -> Result<()> {
    // Use the checkout in which cargo was called. If several checkouts share a target directory,
    // this binary may have been built in another one.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").context("run it by `cargo xtask`")?;
    let root = PathBuf::from(package).join("../..").canonicalize()?;
    match Chore::parse() {
        Chore::Check { no_tests } => check::run(&root, no_tests),
        Chore::Test(args) => test::run(&root, &args),
        Chore::Fix => check::fix(&root),
        Chore::GenProto => gen_proto::write(&root),
        Chore::Sim(args) => simulate::run(&args),
        Chore::Chaos { args } => check::chaos(&root, &args),
        Chore::Bench { args } => check::bench(&root, &args),
    }
}
