//! Reacts to another program that listens on an agent's ports.
//!
//! The ports are quarantined, and the agent gets other ports on the same node if possible.
//! Otherwise the agent is asked to leave the node. A pinned agent cannot leave, so it stays, and an
//! event records the problem.

use alloc::string::String;

use fleet_types::{AgentClass, AgentId, Epoch, Generation, NodeId};

use crate::{
    capacity::asked,
    commands::{Apply, Context, Outcome, agents::evict_agents},
    constraints::matches,
    model::{Agent, Cause, EventKind, Evidence, Lifecycle, accepts_agents},
    rejection::Rejection,
    state::State,
};

/// Blocks ports that another program listens on, and gives their agent other ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantinePorts {
    /// Agent that cannot use its ports.
    pub agent: AgentId,
    /// Generation of the agent.
    pub generation: Generation,
    /// Node that reports.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// Description of the other program.
    pub by: String,
}

impl Apply for QuarantinePorts {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_epoch(self.node, self.epoch)?;
        let agent = state.require_agent(&self.agent)?;
        let placement = agent.placement.as_ref().filter(|placement| placement.node == self.node);
        let Some(placement) = placement.filter(|_| agent.generation == self.generation) else {
            let current = agent.generation;
            return Err(Rejection::StaleGeneration { agent: self.agent.clone(), current });
        };
        let now = context.now();
        match remedy(state, agent, &self.by) {
            None => {}
            Some(Remedy::Nothing) => {
                let what =
                    EventKind::PortsQuarantined { block: placement.block, by: self.by.clone() };
                state.record_event(now, Some(self.node), Some(self.agent.clone()), what);
            }
            Some(Remedy::Others) => {
                note(state, agent.clone(), &self.by);
                state.unplace(&self.agent, Evidence::ConfirmedEmpty, now);
                state.place(&self.agent, Some(self.node), now);
            }
            Some(Remedy::Leave) => {
                note(state, agent.clone(), &self.by);
                evict_agents::evict(state, &self.agent, None, Cause::PortsTaken, now);
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Notes on the placement that `by` listens on the ports, so that they are quarantined for that
/// reason when the agent leaves them.
fn note(state: &mut State, mut agent: Agent, by: &str) {
    if let Some(placement) = agent.placement.as_mut() {
        placement.taken_by = Some(by.into());
    }
    state.put_agent(agent);
}

/// Remedy for an agent whose ports another program uses.
enum Remedy {
    /// Only an event. The agent can neither move nor get other ports.
    Nothing,
    /// Other ports on the same node.
    Others,
    /// Another node.
    Leave,
}

/// Returns the remedy, or none if the problem is solved or already recorded.
fn remedy(state: &State, agent: &Agent, by: &str) -> Option<Remedy> {
    let placement = agent.placement.as_ref().filter(|placement| !placement.evicting)?;
    if agent.lifecycle == Lifecycle::Deleting {
        return None;
    }
    let (node, spec) = (state.nodes().get(&placement.node)?, &agent.spec);
    let fits = state.room(placement.node).cloned().is_some_and(|mut room| {
        room.disown(spec, placement.block);
        room.has(asked(spec))
    });
    match fits && accepts_agents(node) && matches(node, spec.as_ref().into()) {
        true => Some(Remedy::Others),
        false if spec.class == AgentClass::Pinned => {
            let is_news = !state.has_reported_taken_ports(&agent.id, by);
            is_news.then_some(Remedy::Nothing)
        }
        false => Some(Remedy::Leave),
    }
}

/// Returns whether the report would change anything.
pub(crate) fn is_news(state: &State, agent: &Agent, by: &str) -> bool {
    remedy(state, agent, by).is_some()
}
