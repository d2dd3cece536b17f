//! Asks agents to leave their nodes.
//!
//! Each agent stops first. When its node has confirmed that, the agent gets its next placement.
//! Agents that have moved since the leader's decision are ignored.

use alloc::vec::Vec;

use fleet_types::{AgentId, Generation, NodeId, Timestamp, limits::EVICTIONS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Cause, EventKind, Lifecycle},
    rejection::Rejection,
    state::{Moment, State},
};

/// An agent that must leave its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// The agent.
    pub agent: AgentId,
    /// Its generation. If the agent has another generation by now, it is ignored.
    pub generation: Generation,
    /// Node that it should move to, if that node has room when the agent has stopped.
    pub to: Option<NodeId>,
}

/// Asks several agents to leave their nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvictAgents {
    /// The agents. Those that are already leaving or being deleted are ignored.
    pub agents: Vec<Eviction>,
    /// Reason for the moves.
    pub cause: Cause,
}

impl Apply for EvictAgents {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if self.agents.len() > EVICTIONS_MAX {
            return Err(Rejection::LimitReached { what: "evictions", limit: EVICTIONS_MAX });
        }
        let now = context.now();
        for eviction in &self.agents {
            let agent = state.agent(&eviction.agent);
            if agent.is_some_and(|agent| agent.generation == eviction.generation) {
                match self.cause {
                    Cause::Choice => choose(state, &eviction.agent, eviction.to, now),
                    cause => evict(state, &eviction.agent, eviction.to, cause, now),
                }
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Stores an operator's choice of a node, and moves the agent if it is on another node.
fn choose(state: &mut State, id: &AgentId, to: Option<NodeId>, now: Moment) {
    let Some(mut agent) = state.agent(id).cloned() else { return };
    let Some(placement) = agent.placement.as_mut() else { return };
    placement.chosen = to;
    let must_move: bool = to.is_some() && !placement.is_chosen();
    // The revision stays, because the choice does not concern the agent's host.
    state.put_agent(agent);
    if must_move {
        evict(state, id, to, Cause::Operator, now);
    }
}

/// Passes an operator's choice on to the new placement of an agent that has reached the node.
pub(crate) fn keep_choice(state: &mut State, id: &AgentId, chosen: NodeId) {
    let Some(mut agent) = state.agent(id).cloned() else { return };
    let Some(placement) = agent.placement.as_mut().filter(|it| it.node == chosen) else { return };
    placement.chosen = Some(chosen);
    state.put_agent(agent);
}

/// Asks an agent to leave its node, unless it is already leaving or being deleted.
pub(crate) fn evict(
    state: &mut State,
    id: &AgentId,
    to: Option<NodeId>,
    cause: Cause,
    now: Moment,
) {
    let Some(mut agent) = state.agent(id).cloned() else { return };
    let Some(placement) = agent.placement.as_mut() else { return };
    if placement.evicting || agent.lifecycle != Lifecycle::Live {
        return;
    }
    let node = placement.node;
    (placement.evicting, placement.next) = (true, to);
    agent.revision = now.revision;
    state.put_agent(agent);
    state.record_event(now, Some(node), Some(id.clone()), EventKind::AgentEvicted { cause });
}

/// Lets an agent stay that was asked to leave.
pub(crate) fn keep(state: &mut State, id: &AgentId, now: Moment) {
    let Some(mut agent) = state.agent(id).cloned() else { return };
    let Some(placement) = agent.placement.as_mut().filter(|p| p.evicting) else { return };
    if agent.lifecycle != Lifecycle::Live {
        return;
    }
    let node = placement.node;
    (placement.evicting, placement.next, placement.taken_by) = (false, None, None);
    placement.chosen.take_if(|chosen| *chosen != node);
    // A host that still lacks the HOME reports the loss again.
    placement.home_lost = Timestamp(0);
    agent.revision = now.revision;
    state.put_agent(agent);
    state.record_event(now, Some(node), Some(id.clone()), EventKind::AgentKept);
}
