//! The faults of a worse day that meet another fault. Two of the three voters always run.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use cluster_tests::Cluster;
use fleet_proto::v1::{Node, node::State};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::customers::{
    nodes::{API_PAUSE, NODES},
    run::Run,
};

const CLOCK_SHIFT_SECONDS: i64 = 1_800;
const SYNC_DELAY: Duration = Duration::from_millis(120);
/// Time for which the second of two lost nodes stays away, which is long enough for its fence.
const SECOND_ABSENCE: Duration = Duration::from_secs(20);

/// A fault of one node that lasts while a mishap hits another node.
#[derive(Clone, Copy, Debug)]
pub enum Companion {
    /// The daemon was killed and started again just before, so it knows only its disk.
    FreshDaemon,
    ClockBehind,
    SlowDisk,
    ClockAhead,
}

/// The companions of consecutive mishaps. Their number is odd, so that failures meet each of them.
pub const COMPANIONS: [Option<Companion>; 5] = [
    Some(Companion::FreshDaemon),
    Some(Companion::ClockAhead),
    Some(Companion::ClockBehind),
    None,
    Some(Companion::SlowDisk),
];

impl Companion {
    pub fn begin(self, cluster: &mut Cluster, node: u32) {
        match self {
            Self::FreshDaemon => {
                cluster.end(node, "KILL");
                cluster.start(node);
            }
            Self::ClockBehind => cluster.shift_clock(node, -CLOCK_SHIFT_SECONDS),
            Self::ClockAhead => cluster.shift_clock(node, CLOCK_SHIFT_SECONDS),
            Self::SlowDisk => cluster.delay_syncs(node, SYNC_DELAY),
        }
    }

    pub fn end(cluster: &Cluster, node: u32) {
        cluster.shift_clock(node, 0);
        cluster.delay_syncs(node, Duration::ZERO);
    }
}

fn cut_power(run: &mut Run, node: u32) -> Result<()> {
    let placements = run.wait("placements", API_PAUSE, || run.placements())?;
    run.world.note(&format!("n{node} loses its power; agents: {placements:?}"));
    run.count_hits(node, &placements);
    run.cluster.cut_power(&[node]);
    Ok(())
}

/// Boots a node with an image of its HOMEs that lacks the latest answers.
///
/// The node returns at once or after its agents have left, so that it may still have their orders.
pub fn put_old_disk_in(run: &mut Run, node: u32, rng: &mut ChaCha8Rng) -> Result<()> {
    let image = run.cluster.save_disk(node, "fleets");
    run.await_service()?;
    run.send_round()?;
    cut_power(run, node)?;
    run.cluster.put_disk_back(node, "fleets", &image);
    let left: Result<()> = if rng.random() { run.await_departure(node) } else { Ok(()) };
    run.cluster.power_on(node);
    let repaired: Instant = Instant::now();
    left.and_then(|()| run.await_service())?;
    run.await_safety(repaired)
}

/// Cuts the power of a node, and of the heir of its bots as soon as the first node votes again.
pub fn lose_the_heir(run: &mut Run, node: u32) -> Result<()> {
    let before = run.wait("placements", API_PAUSE, || run.placements())?;
    let (bot, _) = before.iter().find(|(_, own)| **own == node).context("the node has no bot")?;
    run.send_round()?;
    cut_power(run, node)?;
    let left: Result<()> = run.await_departure(node);
    run.cluster.power_on(node);
    left?;
    let is_active = |it: &Node| it.state() == State::Active && it.votes;
    run.wait("the first node's return", API_PAUSE, || {
        let nodes: Vec<Node> = run.cluster.nodes()?;
        (nodes.iter().filter(|it| is_active(it)).count() == NODES as usize).then_some(())
    })?;
    let heir: u32 = run.wait("placements", API_PAUSE, || run.placements())?[bot];
    run.send_round()?;
    cut_power(run, heir)?;
    // A bot without a whole copy waits for its node, so no event would end this wait.
    thread::sleep(SECOND_ABSENCE);
    run.cluster.power_on(heir);
    let repaired: Instant = Instant::now();
    run.await_service()?;
    run.await_safety(repaired)
}
