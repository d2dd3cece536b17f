//! Implements `cargo xtask test`.

use std::{
    env,
    num::NonZero,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use anyhow::{Context, Result};
use clap::Parser;

use crate::check::{TESTED, cargo};

/// Number of slots for each core. `.config/nextest.toml` says how many slots a test takes.
const SLOTS_PER_CORE: usize = 5;

/// Arguments of `cargo xtask test`.
#[derive(Parser)]
pub struct Args {
    /// Run the tests that are too slow for every run, instead of the others.
    #[arg(long)]
    long: bool,
    /// Run only the examples in comments.
    #[arg(long, conflicts_with_all = ["long", "filter"])]
    doc: bool,
    /// Parts of test names, like `failover::`, and further arguments of `cargo nextest run`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    filter: Vec<String>,
}

/// Builds the programs and runs the chosen tests. A run without a filter includes the examples in
/// comments.
pub fn run(root: &Path, args: &Args) -> Result<()> {
    let mut chosen: Vec<&str> = args.filter.iter().map(String::as_str).collect();
    if args.long {
        chosen.extend(["--profile", "long"]);
    }
    if !args.doc {
        nextest(root, &chosen)?;
    }
    if chosen.is_empty() {
        // `--doc` would compile every library again, also with `doctest = false`. Only the names of
        // examples match this filter.
        cargo(root, &[&["test", "--quiet"], &TESTED[..], &["--", "(line"]].concat(), &[])?;
    }
    Ok(())
}

/// Builds the programs and the tests. Returns the folder of the programs.
pub fn build(root: &Path) -> Result<PathBuf> {
    cargo(root, &["build-tests"], &[])?;
    Ok(env::current_exe()?.parent().context("no folder of the programs")?.to_owned())
}

/// Replaces this process by a program of the tests' build.
pub fn run_program(root: &Path, program: &str, args: &[String]) -> Result<()> {
    let path: PathBuf = build(root)?.join(program);
    Err(Command::new(&path).args(args).exec()).with_context(|| path.display().to_string())
}

/// Builds the programs, and runs nextest with the arguments `chosen`.
///
/// Only slow tests take their programs from `FLEET_BIN_DIR`, because the other tests need the
/// planted mistakes of this build.
pub fn nextest(root: &Path, chosen: &[&str]) -> Result<()> {
    let built: PathBuf = build(root)?;
    let is_long: bool = chosen.windows(2).any(|pair| pair == ["--profile", "long"]);
    let runner: String = format!("target.'cfg(unix)'.runner = [{:?}]", built.join("timed"));
    let programs: PathBuf = env::var_os("FLEET_BIN_DIR")
        .filter(|folder| is_long && !folder.is_empty())
        .map_or(built, PathBuf::from);
    let programs: &str = programs.to_str().context("the build folder's name is not UTF-8")?;
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let threads = env::var("NEXTEST_TEST_THREADS");
    let threads = threads.unwrap_or_else(|_| (cores * SLOTS_PER_CORE).to_string());
    // Unit tests that need root are marked as ignored, so that plain `cargo test` leaves them out.
    let run = ["nextest", "run", "--run-ignored", "all", "--config", &runner];
    let variables = [("FLEET_BIN_DIR", programs), ("NEXTEST_TEST_THREADS", threads.as_str())];
    cargo(root, &[&run[..], &TESTED, chosen].concat(), &variables)
}
