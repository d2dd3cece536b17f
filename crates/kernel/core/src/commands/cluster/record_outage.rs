//! Records a time without a majority, and the agents whose leases it has outlasted.

use alloc::vec::Vec;

use fleet_types::{AgentId, LeaseTiming, NodeId, Timestamp};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Agent, Desired, EventKind, Node, NodeStatus, Placement},
    rejection::Rejection,
    state::State,
};

/// Most agents that get an event of their own, so that the entry does not delay the first leases.
const AGENT_EVENTS_MAX: usize = 10_000;

/// Records a time in which no leader had a majority. A repeated command changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordOutage {
    /// Time at which the majority was back.
    pub ended: Timestamp,
    /// Shortest possible length of the outage, in milliseconds.
    pub length_ms: u64,
    /// Length of a strict lease, in milliseconds.
    pub lease_ms: u64,
}

impl RecordOutage {
    /// Returns the node on which the outage has ended an agent; none if the agent did not run, or
    /// if its lease has lasted.
    fn ended_on(&self, state: &State, agent: &Agent) -> Option<NodeId> {
        let placement: &Placement = agent.placement.as_ref()?;
        let node: &Node = state.nodes().get(&placement.node)?;
        let is_parked: bool = placement.parked.as_deref().is_some_and(|it| it.0 == agent.revision);
        let ran: bool = agent.desired == Desired::Running
            && node.status == NodeStatus::Active
            && placement.placed < self.ended
            && !is_parked;
        let held_ms: u64 = node.hold.map_or(0, |hold| hold.lease_ms);
        let lease_ms: u64 = agent.spec.class.lease_ms(self.lease_ms).max(held_ms);
        (ran && LeaseTiming::holder_ms_of(lease_ms) <= self.length_ms).then_some(node.id)
    }
}

impl Apply for RecordOutage {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let length_ms: u64 = self.length_ms;
        if state.outages_since(self.ended).any(|known| known.length_ms == length_ms) {
            return Ok(Outcome::Done(context.revision));
        }
        let ended: Vec<(NodeId, AgentId)> = state
            .agents()
            .values()
            .filter_map(|agent| Some((self.ended_on(state, agent)?, agent.id.clone())))
            .collect();
        let agents: u64 = u64::try_from(ended.len()).unwrap_or(u64::MAX);
        state.record_event(context.now(), None, None, EventKind::Outage { length_ms, agents });
        for (node, agent) in ended.into_iter().take(AGENT_EVENTS_MAX) {
            let what: EventKind = EventKind::AgentEnded { outage_ms: length_ms };
            state.record_event(context.now(), Some(node), Some(agent), what);
        }
        Ok(Outcome::Done(context.revision))
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::AgentClass;

    use super::*;
    use crate::{
        commands::{Admission, HoldChange, HoldNode, Operation, apply},
        model::AgentSpec,
        tests::fixtures::{NOW, PLAIN, Size, asking, cluster, command, create, fleet},
    };

    #[test]
    fn an_outage_ends_the_agents_whose_leases_it_outlasts() {
        let size = Size { ports: 399, memory_gib: 8, rack: 0, version: 1 };
        let (mut state, nodes) = cluster(&[size; 2]);
        for (node, class) in nodes.iter().flat_map(|node| AgentClass::ALL.map(|it| (*node, it))) {
            let (name, spec) = (format!("{class}{node}"), AgentSpec { class, ..asking(PLAIN) });
            create(&mut state, 2_000, fleet(0), &name, Some(node), spec, Admission::Unchecked)
                .unwrap();
        }
        let hold = HoldNode { node: nodes[1], change: HoldChange::Set { lease_ms: 30_000 } };
        apply(&mut state, 2_001, &command(Operation::HoldNode(hold))).unwrap();
        for (length_ms, agents) in [(6_000, 1), (30_000, 2), (86_400_000, 4)] {
            let before = state.events().len() as u64;
            let ended = NOW.plus_ms(length_ms);
            let outage = RecordOutage { ended, length_ms, lease_ms: 6_000 };
            let record = crate::Command { at: ended, ..command(Operation::RecordOutage(outage)) };
            apply(&mut state, length_ms, &record).unwrap();
            apply(&mut state, length_ms + 1, &record).unwrap();
            assert!(state.outages_since(ended).map(|it| it.agents).eq([agents]));
            assert_eq!(state.events().len() as u64, before + 1 + agents);
        }
    }
}
