//! The options of `--customers`.

use std::path::PathBuf;

use clap::{ValueEnum, builder::ArgPredicate::IsPresent};

use super::{
    cases::{Case, Role},
    faults::Fault,
    plan::Mishap,
    record::Channel,
    runtime::Runtime,
};
use crate::args::folder_of_programs;

/// The way in which the bots are defined.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Definition {
    /// With the keys below `bot`
    Keys,
    /// With the runtime's own configuration, which must fail the run
    Raw,
}

#[derive(clap::Args)]
#[group(requires = "customers")]
#[command(next_help_heading = "With --customers")]
pub struct Options {
    /// Kind of the agents
    #[arg(long, default_value = "cheap", default_value_if("bad_day", IsPresent, "openclaw"))]
    pub runtime: Runtime,
    /// Channels, each with its own agent [default: the first four; for gateways polling,webhook]
    #[arg(long, value_delimiter = ',')]
    pub channels: Vec<Channel>,
    /// Inject only these faults, always on an agent's node and until the agent has moved
    #[arg(long, value_delimiter = ',', value_name = "FAULTS")]
    pub only: Vec<Fault>,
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
    pub guests: Option<Definition>,
    /// Time in which no guest writes, and no bot may write either
    #[arg(long, requires = "guests", default_value_t = 0, value_name = "SECONDS")]
    pub idle: u64,
    /// Length of the fault service-away
    #[arg(long, default_value_t = 10, value_name = "SECONDS")]
    pub away: u64,
    /// Go on with further faults until customers have sent this many messages
    #[arg(long, default_value_t = 0)]
    pub messages: usize,
    /// Messages a minute on each channel, besides those around a fault [default: 100; gateways 0]
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=6_000))]
    pub rate: Option<u32>,
    /// Before the faults, time this many acknowledgements and copies on each channel
    #[arg(long, default_value_t = 0, value_name = "MESSAGES")]
    pub measure: u32,
    /// Start with the programs in this folder, and upgrade node by node before the faults
    #[arg(long, value_name = "FOLDER", value_parser = folder_of_programs)]
    pub upgrade_from: Option<PathBuf>,
    /// Add tasks, schedules, changes and backups; from 60 minutes on, fail if the daemons grow
    #[arg(long, conflicts_with_all = ["upgrade_from", "faults", "only", "messages"])]
    pub soak: bool,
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
    pub sick: Option<Vec<Case>>,
    /// Roles in which the sick node runs each case
    #[arg(long, requires = "sick", value_delimiter = ',', default_value = "leader,follower")]
    pub roles: Vec<Role>,
    /// Length of a sick case that must move nothing
    #[arg(long, requires = "sick", default_value_t = 30, value_name = "SECONDS")]
    pub watch: u64,
    /// Idle agents beside the bots of a sick case; 0 skips the wait for an even spread
    #[arg(long, requires = "sick", default_value_t = 26, value_name = "COUNT")]
    pub idle_agents: u8,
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
    pub bad_day: Option<Vec<Mishap>>,
    /// Let faults overlap, and add more faults, resting and noisy agents, approvals and databases
    #[arg(long, requires = "bad_day")]
    pub worse: bool,
    /// Nanobots of a bad day, beside the bots of --runtime and --channels
    #[arg(long, requires = "bad_day", default_value_t = 30, value_name = "COUNT")]
    pub nanobots: u8,
    /// Give the nodes no disks of their own, so that a power loss ends only processes
    #[arg(long)]
    pub keep_page_cache: bool,
    /// Save the timeline and the logs here [default: failed/ beside the programs, after a failure]
    #[arg(long, value_name = "FOLDER")]
    pub logs: Option<PathBuf>,
}

impl Options {
    pub fn is_bad_day(&self) -> bool {
        self.bad_day.is_some()
    }
}
