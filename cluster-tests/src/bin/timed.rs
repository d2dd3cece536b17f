//! Runs one test for nextest, and adds its result and its times to `$FLEET_REPORTS/tests.tsv`.
//!
//! A counter of the kernel gives the processor time, because all descendants inherit the counter.
//! `wait` would miss killed daemons, and a control group would miss the agents that leave it.

use std::{
    env,
    os::unix::process::CommandExt,
    process::{Command, ExitCode, ExitStatus},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use cluster_tests::report;
use perf_event::{Builder, Counter, events::Software};

/// Returns a running counter of nanoseconds, or `None` if the kernel offers none.
fn count_processor_time() -> Option<Counter> {
    let mut builder: Builder<'_> = Builder::new().kind(Software::TASK_CLOCK);
    builder.inherit(true);
    let mut counter: Counter = builder.build().ok()?;
    counter.enable().ok().map(|()| counter)
}

fn main() -> Result<ExitCode> {
    let words: Vec<String> = env::args().skip(1).collect();
    let mut test = Command::new(words.first().context("usage: timed PROGRAM ARGUMENT...")?);
    test.args(&words[1..]);
    // nextest also lists the tests through this program.
    let Some(name) = words.iter().skip_while(|word| *word != "--exact").nth(1) else {
        return Err(test.exec().into());
    };
    // A test that is killed keeps this line as its last one.
    report::add("tests.tsv", &format!("{name}\tunfinished\t0\t0"));
    let counter: Option<Counter> = count_processor_time();
    let began: Instant = Instant::now();
    let status: ExitStatus = test.status()?;
    let wall: f64 = began.elapsed().as_secs_f64();
    let nanoseconds: u64 = counter.and_then(|mut it| it.read().ok()).unwrap_or(0);
    let processor: f64 = Duration::from_nanos(nanoseconds).as_secs_f64();
    let result: &str = if status.success() { "passed" } else { "failed" };
    report::add("tests.tsv", &format!("{name}\t{result}\t{wall:.1}\t{processor:.1}"));
    let code: i32 = status.code().with_context(|| format!("the test has ended with {status}"))?;
    Ok(u8::try_from(code)?.into())
}
