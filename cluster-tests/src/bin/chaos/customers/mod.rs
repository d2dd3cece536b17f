//! Customers write while one node at a time fails: `cargo xtask chaos --customers`.
//!
//! In reading order, in which each part uses only earlier ones:
//!
//! - `record` has the experience of the customers. `world` fills it, and the `verdict` reads
//!   nothing else.
//! - `nodes`, `faults`, `cases`, `plan` and `runtime` have the things among which `options` choose.
//! - `shop` sets the cluster up. `run` injects the faults, and `services` those of the chat
//!   services. `report` prints the figures.
//! - `upgrade` comes before the faults, and `guests` tries the bots after them.
//! - `sick` replaces the faults by lasting ones, and `soak` adds all other kinds of work.
//!   `soak/day` combines all of these.

mod cases;
mod faults;
mod guests;
mod nodes;
mod options;
mod plan;
mod record;
mod report;
mod run;
mod runtime;
mod services;
mod shop;
mod sick;
mod soak;
mod upgrade;
mod verdict;
mod world;

use anyhow::{Result, ensure};
use cluster_tests::Cluster;
use rand_chacha::ChaCha8Rng;

pub use self::options::Options;
use self::{nodes::NODES, run::Run, soak::Soak};
use crate::args::Args;

/// Runs the faults, prints the figures, and fails if a promise to customers is broken.
pub fn run(args: &Args, options: &Options, rng: &mut ChaCha8Rng) -> Result<()> {
    if let Some(cases) = &options.sick {
        return sick::run(args, options, cases, rng);
    }
    if options.is_bad_day() {
        return soak::run_bad_day(args, options, rng);
    }
    if options.soak {
        // A busy disk commits too few entries for the log to reach its limit.
        cluster_tests::keep_files_in_memory();
    }
    let hosts: Cluster = Cluster::hosts(NODES).plant(args.mutant());
    let cluster: Cluster = shop::form(hosts, options, args.profile.of_cluster().0)?;
    let mut run: Run = Run::new(cluster, args, options)?;
    let mut soak: Option<Soak> = options.soak.then(|| Soak::open(&run)).transpose()?;
    let outcome: Result<()> = run.perform(rng, |run, rng| {
        if options.upgrade_from.is_some() {
            upgrade::roll(run, rng)?;
        }
        match &mut soak {
            Some(soak) => soak.torment(run, rng),
            None => run.torment(rng),
        }
    });
    let mut broken: Vec<String> = report::print_verdicts(&run);
    if options.guests.is_some() && outcome.is_ok() {
        broken.extend(guests::Guests::judge(&run));
    }
    broken.extend(outcome.err().map(|error| format!("{error:#}")));
    broken.extend(soak.iter().flat_map(Soak::print_verdict));
    if !broken.is_empty() || options.logs.is_some() {
        report::save_logs(&run, options.logs.clone())?;
    }
    // The restore comes last, because restored bots would answer old messages again.
    if let Some(Err(error)) = soak.map(|it| it.restore(&mut run.cluster)) {
        broken.push(format!("the restore: {error:#}"));
    }
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    println!("\nno promise is broken");
    Ok(())
}
