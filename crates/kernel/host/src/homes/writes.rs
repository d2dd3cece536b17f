//! Starts a round soon after an agent has written a file.
//!
//! Some channels, such as WhatsApp, acknowledge a message where the node cannot hold the
//! acknowledgement back. An early round shortens the time in which a lost node loses a message.
//! The round replaces the keeper's next regular round, so an idle agent causes no further work.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_home::Round;
use fleet_types::{AgentId, NodeId};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use crate::homes::table::NodeHomes;

/// Pause before each look at the written HOMEs. An acknowledgement often follows a write within
/// this time, and its round serves both.
const LOOK: Duration = Duration::from_millis(200);
/// Shortest pause between a round and a round for further writes of the same agent.
const PAUSE_MIN: Duration = Duration::from_millis(600);
/// That pause as a multiple of the previous round's cost.
const AGENT_PAUSE_PER_COST: u32 = 15;
/// Pause between the rounds for writes of any two agents, as a multiple of a round's processor
/// time. These rounds therefore take at most a tenth of a core for reading.
const NODE_PAUSE_PER_COST: u32 = 10;
/// Limits of that pause. The lower limit stands for the work of the disks and of the keeper.
const NODE_PAUSE_MIN: Duration = Duration::from_millis(50);
const NODE_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The times for a round that a write starts. They follow from the cost of the previous round.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EarlyRound {
    earliest: Instant,
    node_pause: Duration,
}

impl EarlyRound {
    pub(crate) fn after(round: &Round) -> Self {
        let pause: Duration = round.cpu.max(round.frozen) * AGENT_PAUSE_PER_COST;
        Self {
            earliest: Instant::now() + pause.max(PAUSE_MIN),
            node_pause: (round.cpu * NODE_PAUSE_PER_COST).clamp(NODE_PAUSE_MIN, NODE_PAUSE_MAX),
        }
    }
}

/// The copies whose HOMEs were written since the last look.
#[derive(Default)]
pub(super) struct WrittenHomes {
    copies: Mutex<BTreeSet<(AgentId, NodeId)>>,
    added: Notify,
}

impl WrittenHomes {
    /// Returns the function that adds a copy.
    pub(super) fn reporter(self: &Arc<Self>, copy: (AgentId, NodeId)) -> impl FnOnce() + use<> {
        let written = self.clone();
        move || {
            written.copies.lock().expect("no holder panics").insert(copy);
            written.added.notify_one();
        }
    }
}

impl NodeHomes {
    /// Starts a round for the `written` HOME that has waited longest, and removes the copies that
    /// lack no write any more. Returns the following pause.
    fn start_early_round(&self, written: &mut BTreeSet<(AgentId, NodeId)>) -> Option<Duration> {
        let now = Instant::now();
        let mut due = BTreeSet::new();
        written.retain(|copy| {
            let round = self.serving.early_round(copy);
            due.extend(round.filter(|it| it.earliest <= now).map(|it| (it, copy.clone())));
            round.is_some()
        });
        due.into_iter().find_map(|(round, (agent, reader))| {
            let generation: u64 = self.home_label(&agent)?.generation;
            let is_started: bool = self.demands.is_keeper(&agent, reader)
                && self.demands.start_round(&(agent, generation));
            is_started.then_some(round.node_pause)
        })
    }

    /// Starts rounds after writes, for as long as the daemon runs.
    pub(crate) async fn follow_writes(self: Arc<Self>) {
        let reported = &self.serving.written;
        let mut written = BTreeSet::new();
        loop {
            if written.is_empty() {
                reported.added.notified().await;
                sleep(LOOK).await;
            }
            written.append(&mut reported.copies.lock().expect("no holder panics"));
            sleep(self.start_early_round(&mut written).unwrap_or(LOOK)).await;
        }
    }
}
