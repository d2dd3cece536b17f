//! Customers write while one node at a time fails: `cargo xtask chaos --customers`.
//!
//! `shop` sets the cluster up, and `run` injects the `faults`. `world` fills the `record` with the
//! experience of the customers, and the `verdict` reads nothing else.

mod faults;
mod record;
mod report;
mod run;
mod shop;
mod verdict;
mod world;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use cluster_tests::Cluster;
use rand_chacha::ChaCha8Rng;

use self::{faults::Fault, record::Channel, run::Run, shop::Runtime};
use crate::Args;

const NODES: u32 = 3;

#[derive(clap::Args)]
#[group(requires = "customers")]
#[command(next_help_heading = "With --customers")]
pub struct Options {
    /// Kind of the agents
    #[arg(long, default_value = "cheap")]
    runtime: Runtime,
    /// Channels, each with its own agent [default: all; for gateways polling,webhook]
    #[arg(long, value_delimiter = ',')]
    channels: Vec<Channel>,
    /// Inject only these faults, always on an agent's node and until the agent has moved
    #[arg(long, value_delimiter = ',', value_name = "FAULTS")]
    only: Vec<Fault>,
    /// Go on with further faults until customers have sent this many messages
    #[arg(long, default_value_t = 0)]
    messages: usize,
    /// Messages a minute on each channel, besides those around a fault [default: 100; gateways 0]
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=6_000))]
    rate: Option<u32>,
    /// Before the faults, time this many acknowledgements and copies on each channel
    #[arg(long, default_value_t = 0, value_name = "MESSAGES")]
    measure: u32,
    /// Folder with the programs that each node runs until its first upgrade
    #[arg(long, value_name = "FOLDER", value_parser = crate::folder_of_programs)]
    upgrade_from: Option<PathBuf>,
    /// Give the nodes no disks of their own, so that a power loss ends only processes
    #[arg(long)]
    keep_page_cache: bool,
    /// Save the timeline and the logs here [default: failed/ beside the programs, after a failure]
    #[arg(long, value_name = "FOLDER")]
    logs: Option<PathBuf>,
}

impl Options {
    /// Returns whether the route has a fallback, which earlier releases would refuse.
    fn has_fallback(&self) -> bool {
        self.upgrade_from.is_none()
    }
}

/// Runs the faults, prints the figures, and fails if a promise to customers is broken.
pub fn run(args: &Args, rng: &mut ChaCha8Rng, mutant: Option<&'static str>) -> Result<()> {
    let hosts: Cluster = Cluster::hosts(NODES).plant(mutant);
    let cluster: Cluster = shop::form(hosts, &args.shop, args.profile.of_cluster().0)?;
    let mut run: Run = Run::new(cluster, args)?;
    let outcome: Result<()> = run.perform(rng);
    let mut broken: Vec<String> = report::print_verdicts(&run);
    broken.extend(outcome.err().map(|error| format!("{error:#}")));
    if !broken.is_empty() || args.shop.logs.is_some() {
        report::save_logs(&run, args.shop.logs.clone())?;
    }
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    println!("\nno promise is broken");
    Ok(())
}
