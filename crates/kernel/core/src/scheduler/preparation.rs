//! Remembers the planned moves that have not begun, and finds those that make no progress.
//!
//! A move first waits for a current copy, and then for an idle moment. Either may never come, so a
//! stalled move must not keep the moves behind it from the pace of a drain.

use alloc::collections::BTreeMap;

use fleet_types::{AgentId, NodeId};

use crate::scheduler::moves::{Plan, Wait};

/// Wait after which an obstacle stalls a move, in milliseconds. It allows for a host's answer about
/// work, and for a second attempt at a copy.
const STALLED_MS: u64 = 3_000;

/// The reason why a planned move cannot begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The copy on the next node is on its way.
    Copy,
    /// The copy fails, or takes longer than its size explains.
    FailingCopy,
    /// The agent works, or its host has yet to say so.
    Work,
}

/// The order in which moves with failing copies get scarce room. They take turns, because only a
/// further attempt shows that a copy works again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    Trying,
    Waiting,
    Failed,
}

#[derive(Clone, Copy, Debug)]
struct Preparation {
    to: NodeId,
    since_ms: u64,
    stall: Option<Obstacle>,
    turn: Turn,
}

/// The moves of the last plan that have not begun.
#[derive(Debug, Default)]
pub struct Preparations(BTreeMap<AgentId, Preparation>);

impl Preparations {
    /// Returns a memory without moves.
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Takes the `moves` of a plan that have not begun. Each has its next node, and its obstacle;
    /// none for a stalled move that could begin now, and that competes again in the next plan.
    pub fn replace(
        &mut self,
        plan: &Plan,
        moves: impl IntoIterator<Item = (AgentId, NodeId, Option<Obstacle>)>,
        now_ms: u64,
    ) {
        let follow = |(agent, to, obstacle): (AgentId, NodeId, Option<Obstacle>)| {
            let known: Option<&Preparation> = obstacle.and(self.0.get(&agent));
            let since_ms: u64 = known.map_or(now_ms, |it| it.since_ms);
            let stall: Option<Obstacle> = match obstacle {
                // A further attempt is no progress yet, also on another node.
                Some(Obstacle::Copy) => known.and_then(|it| it.stall),
                _ => obstacle.filter(|_| now_ms.saturating_sub(since_ms) >= STALLED_MS),
            };
            let has_failed: bool = obstacle == Some(Obstacle::FailingCopy);
            let turn: Turn = if has_failed { Turn::Failed } else { Turn::Trying };
            (agent, Preparation { to, since_ms, stall, turn })
        };
        // A failing copy that has lost its room must not take the room back as a new move.
        let without_room = plan.waits.iter().filter(|it| it.2 == Wait::NoRoom);
        let still_failing = without_room
            .filter(|it| self.stall(&it.1) == Some(Obstacle::FailingCopy))
            .map(|it| (it.1.clone(), Preparation { turn: Turn::Waiting, ..self.0[&it.1] }));
        self.0 = moves.into_iter().map(follow).chain(still_failing).collect();
    }

    /// Returns the node that gets the copy for an agent's move.
    pub(super) fn next_node(&self, agent: &AgentId) -> Option<NodeId> {
        Some(self.0.get(agent)?.to)
    }

    pub(super) fn turn(&self, agent: &AgentId) -> Option<Turn> {
        Some(self.0.get(agent)?.turn)
    }

    /// Returns the obstacle that has stalled an agent's move.
    pub(super) fn stall(&self, agent: &AgentId) -> Option<Obstacle> {
        self.0.get(agent)?.stall
    }
}
