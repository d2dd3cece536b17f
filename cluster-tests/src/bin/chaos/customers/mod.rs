//! Customers write while one node at a time fails: `cargo xtask chaos --customers`.
//!
//! `shop` sets the cluster up, and `run` injects the `faults`. `world` fills the `record` with the
//! experience of the customers, and the `verdict` reads nothing else. `upgrade` comes before the
//! faults, and `soak` adds all other kinds of work. `sick` replaces the faults by lasting ones.
//! `services` has the faults of the chat services. `guests` tries the bots after the faults.
//! `soak/day` combines all of these.

mod faults;
mod guests;
mod record;
mod report;
mod run;
mod services;
mod shop;
mod sick;
mod soak;
mod upgrade;
mod verdict;
mod world;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::builder::ArgPredicate::IsPresent;
use cluster_tests::Cluster;
use rand_chacha::ChaCha8Rng;

use self::{faults::Fault, record::Channel, run::Run, shop::Runtime, soak::Soak};
use crate::Args;

const NODES: u32 = 3;

#[derive(clap::Args)]
#[group(requires = "customers")]
#[command(next_help_heading = "With --customers")]
pub struct Options {
    /// Kind of the agents
    #[arg(long, default_value = "cheap", default_value_if("bad_day", IsPresent, "openclaw"))]
    runtime: Runtime,
    /// Channels, each with its own agent [default: the first four; for gateways polling,webhook]
    #[arg(long, value_delimiter = ',')]
    channels: Vec<Channel>,
    /// Inject only these faults, always on an agent's node and until the agent has moved
    #[arg(long, value_delimiter = ',', value_name = "FAULTS")]
    only: Vec<Fault>,
    /// Fail if a guest reads other words than the model's or the apology, or reaches another guest
    #[arg(
        long,
        num_args = 0..=1,
        default_missing_value = "keys",
        default_value_if("bad_day", IsPresent, "keys"),
        value_name = "DEFINITION",
        requires = "runtime",
        conflicts_with_all = ["sick", "upgrade_from"]
    )]
    guests: Option<guests::Definition>,
    /// Time in which no guest writes, and no bot may write either
    #[arg(long, requires = "guests", default_value_t = 0, value_name = "SECONDS")]
    idle: u64,
    /// Length of the fault service-away
    #[arg(long, default_value_t = 10, value_name = "SECONDS")]
    away: u64,
    /// Go on with further faults until customers have sent this many messages
    #[arg(long, default_value_t = 0)]
    messages: usize,
    /// Messages a minute on each channel, besides those around a fault [default: 100; gateways 0]
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=6_000))]
    rate: Option<u32>,
    /// Before the faults, time this many acknowledgements and copies on each channel
    #[arg(long, default_value_t = 0, value_name = "MESSAGES")]
    measure: u32,
    /// Start with the programs in this folder, and upgrade node by node before the faults
    #[arg(long, value_name = "FOLDER", value_parser = crate::folder_of_programs)]
    upgrade_from: Option<PathBuf>,
    /// Add tasks, schedules, changes and backups; from 60 minutes on, fail if the daemons grow
    #[arg(long, conflicts_with_all = ["upgrade_from", "faults", "only", "messages"])]
    soak: bool,
    /// In place of faults, make the bots' node sick, in a new cluster for each case [default: all]
    #[arg(
        long,
        num_args = 0..,
        value_delimiter = ',',
        value_name = "CASES",
        conflicts_with_all = [
            "soak", "upgrade_from", "faults", "minutes", "only", "messages", "keep_page_cache",
        ]
    )]
    sick: Option<Vec<sick::Case>>,
    /// Roles in which the sick node runs each case
    #[arg(long, requires = "sick", value_delimiter = ',', default_value = "leader,follower")]
    roles: Vec<sick::Role>,
    /// Length of a sick case that must move nothing
    #[arg(long, requires = "sick", default_value_t = 30, value_name = "SECONDS")]
    watch: u64,
    /// Idle agents beside the bots of a sick case; 0 skips the wait for an even spread
    #[arg(long, requires = "sick", default_value_t = 26, value_name = "COUNT")]
    idle_agents: u8,
    /// Serve guests with many real bots, through faults, sicknesses, edits, tasks and backups
    ///
    /// A list of faults and cases replaces the day's plan: each comes once, without pauses.
    #[arg(
        long,
        num_args = 0..,
        value_delimiter = ',',
        value_name = "FAULTS",
        conflicts_with_all = [
            "soak", "sick", "guests", "upgrade_from", "faults", "only", "messages",
            "keep_page_cache",
        ]
    )]
    bad_day: Option<Vec<soak::Mishap>>,
    /// Let faults overlap, and add old disks, wrong clocks, resting bots, approvals and databases
    #[arg(long, requires = "bad_day")]
    worse: bool,
    /// Nanobots of a bad day, beside the bots of --runtime and --channels
    #[arg(long, requires = "bad_day", default_value_t = 30, value_name = "COUNT")]
    nanobots: u8,
    /// Give the nodes no disks of their own, so that a power loss ends only processes
    #[arg(long)]
    keep_page_cache: bool,
    /// Save the timeline and the logs here [default: failed/ beside the programs, after a failure]
    #[arg(long, value_name = "FOLDER")]
    logs: Option<PathBuf>,
}

impl Options {
    fn is_bad_day(&self) -> bool {
        self.bad_day.is_some()
    }
}

/// Runs the faults, prints the figures, and fails if a promise to customers is broken.
pub fn run(args: &Args, rng: &mut ChaCha8Rng, mutant: Option<&'static str>) -> Result<()> {
    if let Some(cases) = &args.shop.sick {
        return sick::run(args, cases, rng, mutant);
    }
    if args.shop.is_bad_day() {
        return soak::run_bad_day(args, rng, mutant);
    }
    if args.shop.soak {
        // A busy disk commits too few entries for the log to reach its limit.
        cluster_tests::keep_files_in_memory();
    }
    let hosts: Cluster = Cluster::hosts(NODES).plant(mutant);
    let cluster: Cluster = shop::form(hosts, &args.shop, args.profile.of_cluster().0)?;
    let mut run: Run = Run::new(cluster, args)?;
    let mut soak: Option<Soak> = args.shop.soak.then(|| Soak::open(&run, args)).transpose()?;
    let outcome: Result<()> = run.perform(rng, |run, rng| match &mut soak {
        Some(soak) => soak.torment(run, rng),
        None => run.torment(rng),
    });
    let mut broken: Vec<String> = report::print_verdicts(&run);
    if args.shop.guests.is_some() && outcome.is_ok() {
        broken.extend(guests::Guests::judge(&run));
    }
    broken.extend(outcome.err().map(|error| format!("{error:#}")));
    broken.extend(soak.iter().flat_map(Soak::print_verdict));
    if !broken.is_empty() || args.shop.logs.is_some() {
        report::save_logs(&run, args.shop.logs.clone())?;
    }
    // The restore comes last, because restored bots would answer old messages again.
    if let Some(Err(error)) = soak.map(|it| it.restore(&mut run.cluster)) {
        broken.push(format!("the restore: {error:#}"));
    }
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    println!("\nno promise is broken");
    Ok(())
}
