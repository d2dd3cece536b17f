//! Records that a node has returned with writes which the present HOME of an agent lacks.

use alloc::vec::Vec;

use fleet_types::{AgentId, Generation, NodeId, StateNumber, limits::EVICTIONS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Agent, EventKind},
    rejection::Rejection,
    state::State,
};

/// A HOME or a copy with writes that the agent has gone on without.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewerState {
    /// The agent.
    pub agent: AgentId,
    /// Present generation of the agent.
    pub generation: Generation,
    /// The node that has the state.
    pub node: NodeId,
    /// Number of the state.
    pub number: StateNumber,
    /// True if the agent may have acknowledged the writes, and no failover has named that loss.
    pub is_loss: bool,
}

impl NewerState {
    /// Returns whether the record of the agent has yet to learn of this state.
    pub fn is_news(&self, agent: &Agent) -> bool {
        agent.generation == self.generation && agent.writes().given_up < self.number
    }
}

/// Records newer states. From then on, the present HOMEs may replace them as copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoteNewerStates {
    /// The states. The command ignores those that are no news.
    pub states: Vec<NewerState>,
}

impl Apply for NoteNewerStates {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if self.states.len() > EVICTIONS_MAX {
            return Err(Rejection::LimitReached { what: "agents", limit: EVICTIONS_MAX });
        }
        for newer in &self.states {
            if !state.agent(&newer.agent).is_some_and(|agent| newer.is_news(agent)) {
                continue;
            }
            state.change_writes(&newer.agent, |writes| {
                writes.given_up = newer.number;
                writes.newer_on = Some(newer.node);
                writes.loss = newer.is_loss.then_some((newer.node, context.at)).or(writes.loss);
            });
            let agent = Some(newer.agent.clone());
            state.record_event(context.now(), Some(newer.node), agent, EventKind::NewerStateFound);
        }
        Ok(Outcome::Done(context.revision))
    }
}
