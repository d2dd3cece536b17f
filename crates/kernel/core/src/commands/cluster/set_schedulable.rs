//! Opens, cordons or drains a node.
//!
//! A drain with a pace leaves it to the leader to ask agents to leave, a few at a time. A drain
//! without a pace asks all agents at once. When a drain ends early, agents that have not stopped
//! yet may stay. Strict agents must leave nevertheless if the node cannot stop them in time.

use alloc::vec::Vec;

use fleet_types::{AgentClass, AgentId, NodeId};

use crate::{
    commands::{Apply, Context, Outcome, agents::evict_agents},
    model::{Agent, Cause, Drain, EventKind, NodeStatus, Schedulable, accepts_agents},
    rejection::Rejection,
    state::State,
};

/// Opens, cordons or drains a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetSchedulable {
    /// The node.
    pub node: NodeId,
    /// The new setting.
    pub schedulable: Schedulable,
    /// Pace of the drain; none if all agents must leave at once.
    pub drain: Option<Drain>,
}

impl Apply for SetSchedulable {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let now = context.now();
        let mut node = state.require_node(self.node)?.clone();
        let draining = self.schedulable == Schedulable::Draining;
        let others =
            state.nodes().values().any(|other| other.id != self.node && accepts_agents(other));
        if draining && !others && state.placed_on(self.node).len() > 0 {
            return Err(Rejection::NowhereToGo(self.node));
        }
        // A node that is down cannot confirm that its agents have stopped.
        if draining && node.status != NodeStatus::Active && state.placed_on(self.node).len() > 0 {
            return Err(Rejection::NodeNotActive(self.node));
        }
        let drained = node.schedulable == Schedulable::Draining;
        let unfit = node.report.as_ref().is_some_and(|report| !report.unfit.is_empty());
        node.schedulable = self.schedulable;
        if self.schedulable == Schedulable::Open {
            node.health.end_probation(now.at);
            node.health.bans.clear();
        }
        node.drain = self.drain.filter(|_| draining);
        node.revision = revision;
        state.put_node(node);
        let schedulable = self.schedulable;
        state.record_event(now, Some(self.node), None, EventKind::NodeScheduling { schedulable });
        let agents: Vec<AgentId> = state.placed_on(self.node).cloned().collect();
        for id in agents {
            match self.schedulable {
                Schedulable::Draining if self.drain.is_none() => {
                    evict_agents::evict(state, &id, None, Cause::Drain, now);
                }
                Schedulable::Open | Schedulable::Cordoned if drained => {
                    let strict = |agent: &Agent| agent.spec.class == AgentClass::Strict;
                    if !(unfit && state.agent(&id).is_some_and(strict)) {
                        evict_agents::keep(state, &id, now);
                    }
                }
                _ => {}
            }
        }
        Ok(Outcome::Done(revision))
    }
}
