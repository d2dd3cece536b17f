//! A simulated leader: which nodes it has heard, since when it leads, and which commands it
//! proposes.
//!
//! Several leaders may exist at once. The world lets only the newest one commit.

use std::collections::{BTreeMap, BTreeSet};

use fleet_core::{
    Agent, ConfirmStopped, Desired, Evidence, Lifecycle, Node, NodeStatus, Operation, State,
    is_failover_allowed,
    scheduler::{failover::fence, pending::place, planner::Planner},
};
use fleet_types::{AgentClass, AgentId, Epoch, Generation, LeaseTiming, NodeId};

/// Returns whether a host should run an agent that is placed on it.
pub(crate) fn should_run(agent: &Agent) -> bool {
    let stays = agent.placement.as_ref().is_some_and(|placement| !placement.evicting);
    stays && agent.desired == Desired::Running && agent.lifecycle == Lifecycle::Live
}

/// A node that believes to be the leader.
pub(crate) struct Leader {
    pub(crate) term: u64,
    /// True time of the last round that a quorum answered.
    pub(crate) confirmed_ms: u64,
    /// Latest time, on this leader's clock, at which an earlier leader may have granted a lease.
    predecessors_ms: u64,
    /// Time on this leader's clock before which it fences no node.
    patient_until_ms: u64,
    rate_permille: u64,
    heard_ms: BTreeMap<NodeId, (Epoch, u64)>,
    dying: BTreeSet<(NodeId, Epoch)>,
}

impl Leader {
    /// Creates a leader that is elected at true time `now_ms`.
    ///
    /// Its voters last answered an earlier leader `ago_ms` before. The new leader fences no node
    /// for `patience_ms`.
    pub(crate) fn new(
        term: u64,
        now_ms: u64,
        ago_ms: u64,
        rate_permille: u64,
        patience_ms: u64,
    ) -> Self {
        let now = now_ms * rate_permille / 1_000;
        let surely_ago = ago_ms * (1_000 - LeaseTiming::WAITER_MARGIN_PERMILLE) / 1_000;
        Self {
            term,
            confirmed_ms: now_ms,
            predecessors_ms: now.saturating_sub(surely_ago),
            patient_until_ms: now + patience_ms,
            rate_permille,
            heard_ms: BTreeMap::new(),
            dying: BTreeSet::new(),
        }
    }

    fn clock(&self, now_ms: u64) -> u64 {
        now_ms * self.rate_permille / 1_000
    }

    /// Records a renewal that arrived at true time `now_ms`. Returns `false` if the leader must not
    /// grant the lease.
    pub(crate) fn hears(&mut self, state: &State, node: NodeId, epoch: Epoch, now_ms: u64) -> bool {
        let current = state.nodes().get(&node);
        let active = current.is_some_and(|n| n.epoch == epoch && n.status == NodeStatus::Active);
        if !active || self.dying.contains(&(node, epoch)) {
            return false;
        }
        self.confirmed_ms = now_ms;
        self.heard_ms.insert(node, (epoch, self.clock(now_ms)));
        true
    }

    /// Returns a command that fences a node which has been silent for the whole fencing delay, if
    /// there is such a node.
    pub(crate) fn fence(
        &mut self,
        state: &State,
        timing: &LeaseTiming,
        now_ms: u64,
    ) -> Option<Operation> {
        let now = self.clock(now_ms);
        if now < self.patient_until_ms {
            return None;
        }
        let active = state.nodes().values().filter(|n| n.status == NodeStatus::Active);
        for node in active {
            let waited_ms = self.waited_ms(node, now);
            if waited_ms >= timing.fence_after_ms() {
                self.dying.insert((node.id, node.epoch));
                let evidence = Evidence::LeaseExpired { waited_ms };
                let feared = self.feared_lost(state, timing, now);
                let fence =
                    fence(state, node.id, node.epoch, evidence, AgentClass::Strict, feared, None);
                return Some(Operation::FenceNode(fence));
            }
        }
        None
    }

    /// Returns how long the leader has not heard a node, at `now` on the leader's clock.
    fn waited_ms(&self, node: &Node, now: u64) -> u64 {
        let heard = self.heard_ms.get(&node.id).filter(|(epoch, _)| *epoch == node.epoch);
        now.saturating_sub(heard.map_or(0, |(_, at)| *at).max(self.predecessors_ms))
    }

    /// Returns the number of active nodes that the leader has not heard for half of the fencing
    /// delay.
    fn feared_lost(&self, state: &State, timing: &LeaseTiming, now: u64) -> usize {
        let active = state.nodes().values().filter(|n| n.status == NodeStatus::Active);
        let waited = active.map(|node| self.waited_ms(node, now));
        waited.filter(|waited_ms| *waited_ms >= timing.fence_after_ms() / 2).count()
    }

    /// Returns a command that places waiting agents, if there are any.
    pub(crate) fn place(
        &self,
        state: &State,
        timing: &LeaseTiming,
        now_ms: u64,
    ) -> Option<Operation> {
        let feared = self.feared_lost(state, timing, self.clock(now_ms));
        let place = place(state, None, 100, !is_failover_allowed(state, feared));
        (!place.moves.is_empty()).then_some(Operation::PlaceAgents(place))
    }

    /// Returns a command that records the stop of an agent, if `node` reports a stop that the
    /// leader awaits.
    pub(crate) fn confirm(
        &self,
        state: &State,
        node: NodeId,
        stopped: &[(AgentId, Generation)],
    ) -> Option<Operation> {
        stopped.iter().find_map(|(id, generation)| {
            let agent = state.agent(id)?;
            let placement = agent.placement.as_ref()?;
            let awaited = placement.evicting || agent.lifecycle == Lifecycle::Deleting;
            if placement.node != node || agent.generation != *generation || !awaited {
                return None;
            }
            let mut planner = Planner::beside_moves(state);
            Some(Operation::ConfirmStopped(ConfirmStopped {
                agent: id.clone(),
                generation: *generation,
                node,
                epoch: state.nodes().get(&node)?.epoch,
                next: planner.arrive(agent),
                has_not_arrived: false,
                home_number: fleet_types::StateNumber::default(),
            }))
        })
    }
}
