//! Development tasks of the project. See `cargo xtask --help`.
#![allow(clippy::print_stderr, clippy::print_stdout, reason = "a chore reports on standard output")]

mod architecture;
mod check;
mod dependencies;
mod folders;
mod gen_proto;
mod test;
mod tidy;

use std::{
    env,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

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
        /// Skip the linters of scripts and protos.
        #[arg(long)]
        no_scripts: bool,
    },
    /// Builds the programs and the tests.
    Build,
    /// Builds the documentation of the code, and fails on a broken link.
    Doc,
    /// Builds the programs and runs tests. Cluster tests need root.
    Test(test::Args),
    /// Formats the code and regenerates what is generated.
    Fix,
    /// Regenerates the Rust of proto/.
    GenProto,
    /// Runs simulated worlds.
    #[command(disable_help_flag = true)]
    Sim {
        /// Arguments of the program; --help lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Runs real daemons under random faults and asks the agents whether two of them ever ran at
    /// once.
    Chaos {
        /// Arguments of the program; --help lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Measures the programs of the packages, and compares them with alternatives.
    Bench {
        /// Arguments of the program; --help lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
}

/// Replaces this process by the same chore in the copy of the sources that CI builds, too.
fn continue_in_build_tree(root: &Path) -> Result<()> {
    let script: &str = r#". scripts/lib/common.sh && need_build_tools && exec cargo xtask "$@""#;
    let mut command: Command = check::command(root.join("cluster-tests/tools/in-build-tree"));
    command.args(["bash", "-ec", script, "xtask"]).args(env::args_os().skip(1));
    Err(command.exec()).context("cluster-tests/tools/in-build-tree did not start")
}

fn main() -> Result<()> {
    // Use the checkout in which cargo was called. If several checkouts share a target directory,
    // this binary may have been built in another one.
    let package = env::var_os("CARGO_MANIFEST_DIR").context("run it by `cargo xtask`")?;
    let root = PathBuf::from(package).join("../../..").canonicalize()?;
    let chore: Chore = Chore::parse();
    let stays_in_checkout: bool = matches!(chore, Chore::Fix | Chore::GenProto);
    if !stays_in_checkout && env::var_os("FLEET_IN_BUILD_TREE").is_none() {
        return continue_in_build_tree(&root);
    }
    match chore {
        Chore::Check { no_tests, no_scripts } => check::run(&root, no_tests, no_scripts),
        Chore::Build => test::build(&root).map(drop),
        Chore::Doc => check::doc(&root),
        Chore::Test(args) => test::run(&root, &args),
        Chore::Fix => check::fix(&root),
        Chore::GenProto => gen_proto::write(&root),
        Chore::Sim { args } => test::run_program(&root, "simulate", &args),
        Chore::Chaos { args } => test::run_program(&root, "chaos", &args),
        Chore::Bench { args } => check::bench(&root, &args),
    }
}
