//! Starts a round soon after an agent has written a file.
//!
//! Some channels, such as WhatsApp, acknowledge a message where the node cannot hold the
//! acknowledgement back. An early round shortens the time in which a lost node loses a message.
//! The round replaces the keeper's next regular round, so an idle agent causes no further work.

use std::{sync::Arc, time::Duration};

use fleet_home::Round;
use tokio::time::{Instant, sleep};

use crate::homes::table::NodeHomes;

/// Pause between two looks for writes.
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
    pub(super) earliest: Instant,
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

impl NodeHomes {
    /// Starts a round for the written HOME that has waited longest. Returns the following pause.
    fn start_early_round(&self) -> Option<Duration> {
        self.serving.written().into_iter().find_map(|(round, agent, reader)| {
            let generation: u64 = self.home_label(&agent)?.generation;
            let is_started: bool = self.demands.is_keeper(&agent, reader)
                && self.demands.start_round(&(agent, generation));
            is_started.then_some(round.node_pause)
        })
    }

    /// Starts rounds after writes, for as long as the daemon runs.
    pub(crate) async fn follow_writes(self: Arc<Self>) {
        loop {
            sleep(self.start_early_round().unwrap_or(LOOK)).await;
        }
    }
}
