//! Makes backups under faults, rehearses the restore of each, and really restores the last backup.

use std::{
    fs,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use cluster_tests::Cluster;

use super::{
    desk::{Desk, Job, insist, rounds},
    tasks, writes,
};
use crate::disaster::burn_and_restore;

pub const PERIOD: Duration = Duration::from_secs(170);

/// The work that was acknowledged before a backup began.
struct Promised {
    jobs: Vec<Job>,
    version: u64,
}

pub struct Backups {
    location: String,
    password: String,
    latest: Option<Promised>,
}

impl Backups {
    /// Sets the target, and waits for the first backup.
    pub fn open(desk: &Desk) -> Result<Self> {
        let location: String = format!("{}/backups", desk.shared.display());
        fs::create_dir(&location)?;
        let password: String = desk.run(&["backup", "to", &location, "--allow-own-disk"])?;
        Ok(Self { location, password, latest: None })
    }

    fn back_up(&mut self, desk: &Desk) -> Result<()> {
        let promised: Promised =
            Promised { jobs: desk.finished_tasks(), version: desk.version.load(Ordering::Relaxed) };
        // A fault may spoil an attempt, if the command says so.
        insist(|| {
            desk.run(&["backup", "now"]).inspect_err(|error| {
                desk.say(&format!("{error:#}"));
                desk.count("backups that reported a failure", 1);
            })
        })?;
        self.latest = Some(promised);
        let check: &[&str] = &["backup", "check", "--from", &self.location, "--password-file=-"];
        desk.run_with(check, &self.password)?;
        desk.say("a backup has passed its rehearsal");
        desk.count("backups that passed a rehearsal", 1);
        Ok(())
    }

    /// Makes backups until `end`.
    pub fn work(&mut self, desk: &Desk, period: Duration, end: Instant) {
        rounds(period, end).for_each(|_| desk.check("backups", self.back_up(desk)));
    }

    /// Restores the cluster on a new machine, and fails if work from before the backup is missing.
    pub fn restore(&self, desk: &Desk, cluster: &mut Cluster) -> Result<()> {
        let promised: &Promised = self.latest.as_ref().context("no backup has succeeded")?;
        burn_and_restore(cluster, &self.location, &self.password)?;
        tasks::judge(desk, &promised.jobs)?;
        writes::judge(desk, promised.version)?;
        println!(
            "the restored cluster has all {} tasks and {} writes from before its backup",
            promised.jobs.len(),
            promised.version
        );
        Ok(())
    }
}
