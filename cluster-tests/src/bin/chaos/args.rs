//! The arguments that all modes share.

use std::{
    path::{self, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use clap::{ValueEnum, builder::ArgPredicate::IsPresent};

#[derive(clap::Args)]
pub struct Args {
    /// Duration of the faults, in minutes
    #[arg(long, default_value_t = 10)]
    pub minutes: u64,
    /// Number of faults, in place of a duration
    #[arg(long, conflicts_with = "minutes")]
    faults: Option<u32>,
    /// Cut the power, empty and fill disks, damage backups, and check the HOME at every start
    #[arg(long)]
    pub homes: bool,
    /// Send numbered messages while one node at a time fails, and count the answers
    #[arg(long, conflicts_with_all = ["homes", "agents"])]
    pub customers: bool,
    /// Folder with the programs under test [default: the folder of this program]
    #[arg(long, value_name = "FOLDER", value_parser = folder_of_programs)]
    pub programs: Option<PathBuf>,
    /// Seed that determines the faults and their times [default: random]
    #[arg(long)]
    pub seed: Option<u64>,
    /// Number of agents
    #[arg(long, default_value_t = 12)]
    pub agents: u32,
    /// Lease profile; the length and the frequency of faults depend on it; `default` with --sick
    /// and --bad-day
    #[arg(long, default_value = "fast")]
    #[arg(default_value_ifs(["sick", "bad_day"].map(|it| (it, IsPresent, "default"))))]
    pub profile: Profile,
    /// Name of a deliberate mistake that the test must detect; see fleet-mutants
    #[arg(long)]
    mutant: Option<String>,
}

impl Args {
    /// Returns the mistake for `Cluster::plant`.
    pub fn mutant(&self) -> Option<&'static str> {
        self.mutant.clone().map(|mutant| &*mutant.leak())
    }

    /// Returns whether a run has had enough faults.
    pub fn is_over(&self, count: u32, started: Instant) -> bool {
        match self.faults {
            Some(faults) => count >= faults,
            None => started.elapsed() >= Duration::from_secs(60 * self.minutes),
        }
    }
}

pub fn folder_of_programs(text: &str) -> Result<PathBuf> {
    let folder: PathBuf = path::absolute(text)?;
    ensure!(folder.join("fleet-cluster").is_file(), "{} has no fleet-cluster", folder.display());
    Ok(folder.canonicalize()?)
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Profile {
    Default,
    Fast,
    Aggressive,
}

impl Profile {
    /// Returns the name of the profile, and how long a node must be silent before the leader fences
    /// it.
    pub fn of_cluster(self) -> (&'static str, Duration) {
        let (name, w_ms) = match self {
            Self::Default => ("default", 6_700),
            Self::Fast => ("fast", 3_550),
            Self::Aggressive => ("aggressive", 1_150),
        };
        (name, Duration::from_millis(w_ms))
    }
}
