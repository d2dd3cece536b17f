//! Does all kinds of work side by side, and injects faults meanwhile.

use std::{
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow};
use clap::ValueEnum;
use cluster_tests::{Cluster, read_checkout};
use rand::{RngExt, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;

use super::{
    backups::{self, Backups},
    changes, crowd,
    desk::{self, Desk},
    levels::{LEVEL_RUN, SURVIVOR},
    rows,
    samples::{self, Samples},
    schedule, tasks, writes,
};
use crate::customers::{faults::Fault, nodes::NODES, report, run::Run};

const SAMPLES_BETWEEN_FAULTS: u32 = 4;
const SAMPLE_PAUSE: Duration = Duration::from_secs(5);

pub struct Soak {
    pub desk: Desk,
    pub backups: Backups,
    pub samples: Samples,
    pub length: Duration,
}

/// Returns the node for a fault.
///
/// The survivor is cut off only in the first half, because a deposed leader drops its tables.
fn victim(fault: Fault, is_first_half: bool, rng: &mut ChaCha8Rng) -> u32 {
    let may_hit_survivor: bool = match fault {
        Fault::CutOff | Fault::CutFromPeers => is_first_half,
        Fault::Drain => true,
        _ => false,
    };
    if may_hit_survivor && rng.random() { SURVIVOR } else { rng.random_range(SURVIVOR + 1..=NODES) }
}

fn other_leader(cluster: &Cluster) -> Option<u32> {
    samples::leader(&cluster.status()?).filter(|leader| *leader != SURVIVOR)
}

/// Injects a fault, and then hits other leaders until the survivor leads again.
fn strike(run: &mut Run, fault: Fault, node: u32, rng: &mut ChaCha8Rng) -> Result<()> {
    run.strike(fault, Some(node), rng)?;
    // A daemon that stops in order hands the lead to the first voter, which is the survivor.
    for fault in [Fault::PowerLoss, Fault::Upgrade] {
        if let Some(leader) = other_leader(&run.cluster) {
            run.strike(fault, Some(leader), rng)?;
        }
    }
    Ok(())
}

/// Reports the daemons that have ended by themselves, and starts them again.
pub fn revive(cluster: &mut Cluster, desk: &Desk) {
    for node in 1..=NODES {
        if let Some(code) = cluster.daemon_ended(node) {
            desk.check("daemons", Err(anyhow!("n{node} has ended with the code {code}")));
            cluster.start(node);
        }
    }
}

impl Soak {
    /// Creates the further agents, sets the backup target, and fills the audit.
    pub fn open(run: &Run) -> Result<Self> {
        let desk: Desk = Desk::new(run);
        let length: Duration = Duration::from_secs(60 * run.args.minutes);
        desk.run_with(&["secret", "set", "lab/key"], "0")?;
        desk.run_with(&["apply", "-"], &read_checkout("cluster-tests/agents/customers/soak.yaml"))?;
        if run.options.soak {
            writes::fill_audit(&desk, length)?;
        }
        if run.options.worse {
            rows::open(&desk)?;
            crowd::open(&desk)?;
        }
        let backups: Backups = Backups::open(&desk)?;
        let samples: Samples = Samples::open(&report::log_folder(run.options.logs.clone())?)?;
        Ok(Self { desk, backups, samples, length })
    }

    /// Injects faults while all kinds of work go on. A failure does not end the run.
    pub fn torment(&mut self, run: &mut Run, rng: &mut ChaCha8Rng) -> Result<()> {
        let desk: &Desk = &self.desk;
        let backups: &mut Backups = &mut self.backups;
        let samples: &mut Samples = &mut self.samples;
        let length: Duration = self.length;
        let first_minute: i64 = schedule::start(desk)?;
        let began: Instant = Instant::now();
        let end: Instant = began + length;
        thread::scope(|scope| {
            scope.spawn(|| tasks::work(desk, end));
            scope.spawn(|| changes::work(desk, desk::PATIENCE, end));
            scope.spawn(|| writes::work(desk, end));
            scope.spawn(|| backups.work(desk, backups::PERIOD, end));
            let mut faults: Vec<Fault> = Vec::new();
            while Instant::now() < end {
                let Some(fault) = faults.pop() else {
                    faults = Fault::value_variants().to_vec();
                    // This fault chooses its node itself, and might hit the survivor.
                    faults.retain(|it| *it != Fault::ServiceAndPowerLoss);
                    faults.shuffle(rng);
                    continue;
                };
                let node: u32 = victim(fault, began.elapsed() < length / 2, rng);
                desk.check(&format!("{fault:?} of n{node}"), strike(run, fault, node, rng));
                for _ in 0..SAMPLES_BETWEEN_FAULTS {
                    thread::sleep(SAMPLE_PAUSE);
                    revive(&mut run.cluster, desk);
                    desk.check("samples", samples.take(&mut run.cluster, began.elapsed()));
                }
            }
        });
        desk.check("schedule", schedule::judge(desk, first_minute));
        desk.check("tasks", tasks::judge(desk, &desk.finished_tasks()));
        desk.check("writes", writes::judge(desk, desk.version.load(Ordering::Relaxed)));
        Ok(())
    }

    /// Prints the figures, and returns the broken promises.
    pub fn print_verdict(&self) -> Vec<String> {
        let mut broken: Vec<String> = self.desk.print_verdict();
        let grown: Vec<String> = self.samples.print_verdict(self.length);
        if self.length >= LEVEL_RUN {
            broken.extend(grown);
        } else {
            println!("growth fails only a run of {} minutes or more", LEVEL_RUN.as_secs() / 60);
        }
        broken
    }

    /// Ends all nodes, and restores the last backup from the time of the faults.
    pub fn restore(self, cluster: &mut Cluster) -> Result<()> {
        self.backups.restore(&self.desk, cluster)
    }
}
