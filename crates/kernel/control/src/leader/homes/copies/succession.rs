//! Replaces the keeper of an agent without a gap.
//!
//! The previous keeper goes on updating its copy until the new keeper has a current one. If the new
//! copy fails, the previous keeper takes over again. No step deletes a copy.

use std::{collections::BTreeMap, time::Duration};

use fleet_core::{Agent, State};
use fleet_types::{AgentId, Generation, NodeId};
use tokio::time::Instant;

use super::{
    Copies, Inner,
    keepers::{is_full, is_up},
};

/// Number of copies that move for balance at the same time.
const AT_ONCE: usize = 4;
/// Largest age of a new copy that relieves the previous keeper, in milliseconds.
const CURRENT_MS: u64 = 10_000;
/// Longest wait for a new copy, and for one whose keeper reports a problem.
const COPYING_MAX: Duration = Duration::from_secs(1_800);
const FAILING_MAX: Duration = Duration::from_secs(15);
/// Time for which a copy does not move for balance after a failure.
const FAILED_PAUSE: Duration = Duration::from_secs(600);
/// Pause after a plan without moves, because a plan visits every agent.
const PLAN_PAUSE: Duration = Duration::from_secs(15);

/// A keeper that waits for its successor.
struct Previous {
    node: NodeId,
    placement: (u32, Generation),
    since: Instant,
}

/// The keepers of all agents, and the changes that are under way.
#[derive(Default)]
pub(super) struct Succession {
    /// The lasting keeper of each agent. Previous keepers and planned moves have further orders.
    pub(super) chosen: BTreeMap<AgentId, NodeId>,
    previous: BTreeMap<AgentId, Previous>,
    /// Agents whose new copies have failed, with the times.
    failed: BTreeMap<AgentId, Instant>,
    /// Set when the rebalance allows a plan.
    may_spread: bool,
    /// Time of the last plan without moves.
    even_at: Option<Instant>,
}

impl Succession {
    /// Returns how many copies may begin to move for balance now.
    pub(super) fn free_moves(&self) -> usize {
        let is_due = self.may_spread && self.even_at.is_none_or(|at| at.elapsed() >= PLAN_PAUSE);
        if is_due { AT_ONCE.saturating_sub(self.previous.len()) } else { 0 }
    }

    /// Returns whether the copy of an agent is neither moving nor has just failed to move.
    pub(super) fn is_settled(&self, agent: &AgentId) -> bool {
        !self.previous.contains_key(agent) && !self.failed.contains_key(agent)
    }

    /// Returns whether a node waits for its successor as the keeper of an agent.
    pub(super) fn is_previous(&self, agent: &AgentId, node: NodeId) -> bool {
        self.previous.get(agent).is_some_and(|it| it.node == node)
    }

    /// Returns the agents whose previous keepers still have orders, with these keepers.
    pub(super) fn previous_keepers(&self) -> impl Iterator<Item = (&AgentId, NodeId)> {
        self.previous.iter().map(|(id, previous)| (id, previous.node))
    }

    /// Stores new keepers, and the `previous` keepers that keep their orders for now.
    pub(super) fn note_choice(
        &mut self,
        chosen: BTreeMap<AgentId, NodeId>,
        previous: Vec<(&Agent, NodeId)>,
    ) {
        if self.free_moves() > 0 && previous.is_empty() {
            self.even_at = Some(Instant::now());
        }
        self.may_spread = false;
        self.chosen = chosen;
        let known = std::mem::take(&mut self.previous);
        for (agent, node) in previous {
            let since = known.get(&agent.id).map_or_else(Instant::now, |it| it.since);
            let placement = (agent.uid, agent.generation);
            self.previous.insert(agent.id.clone(), Previous { node, placement, since });
        }
    }
}

impl Inner {
    /// Relieves the previous keepers whose successors have current copies, and undoes the changes
    /// that have failed.
    pub(super) fn finish_successions(&mut self, state: &State) {
        self.succession.failed.retain(|_, at| at.elapsed() < FAILED_PAUSE);
        for (id, previous) in std::mem::take(&mut self.succession.previous) {
            let agent = state.agent(&id).filter(|it| (it.uid, it.generation) == previous.placement);
            let next = self.succession.chosen.get(&id).copied();
            let Some((agent, next)) = agent.zip(next) else { continue };
            let waited = previous.since.elapsed();
            let copy =
                self.of(&id, agent.uid).into_iter().find(|it| it.node == next && it.report.is_copy);
            let fails = copy.as_ref().is_some_and(|it| !it.report.problem.is_empty());
            let is_current = copy.is_some_and(|it| {
                it.report.generation == agent.generation.0
                    && it.age_ms <= CURRENT_MS
                    && Duration::from_millis(it.age_ms) <= waited
            });
            let timeout = if fails { FAILING_MAX } else { COPYING_MAX };
            let lacks_room =
                self.rooms.has_refused(next, &id) || state.nodes().get(&next).is_some_and(is_full);
            if !is_up(state, next) || lacks_room || waited >= timeout {
                if waited >= timeout {
                    self.setbacks.add(&id, next);
                }
                self.succession.chosen.insert(id.clone(), previous.node);
                self.succession.failed.insert(id, Instant::now());
            } else if fails || !is_current {
                self.call(next);
                self.succession.previous.insert(id, previous);
            }
        }
    }
}

impl Copies {
    /// Lets the next choice of keepers move a few copies for balance.
    pub(in crate::leader) fn allow_spreading(&self) {
        let succession = &mut self.inner().succession;
        succession.may_spread = true;
        if succession.free_moves() > 0 {
            self.look_needed.notify_one();
        }
    }
}
