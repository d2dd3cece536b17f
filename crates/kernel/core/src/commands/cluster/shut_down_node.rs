//! Records that the machine of a node shuts down, and asks agents to leave the node.
//!
//! The node takes no agents until it registers again. Its setting for placements does not change,
//! so that the node opens by itself after the boot, unless an operator has closed the node.

use alloc::vec::Vec;

use fleet_types::{Epoch, NodeId, limits::EVICTIONS_MAX};

use crate::{
    commands::{Apply, Context, Eviction, Outcome, agents::evict_agents},
    model::{Agent, Cause},
    rejection::Rejection,
    state::State,
};

/// Closes a node whose machine shuts down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShutDownNode {
    /// The node.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// Agents that move to other nodes. The command ignores agents that have moved since.
    pub agents: Vec<Eviction>,
}

impl Apply for ShutDownNode {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut node = state.require_epoch(self.node, self.epoch)?.clone();
        if self.agents.len() > EVICTIONS_MAX {
            return Err(Rejection::LimitReached { what: "evictions", limit: EVICTIONS_MAX });
        }
        node.is_shut_down = true;
        node.revision = context.revision;
        state.put_node(node);
        for Eviction { agent, generation, to } in &self.agents {
            if state.agent(agent).is_some_and(|it: &Agent| it.generation == *generation) {
                evict_agents::evict(state, agent, *to, Cause::Shutdown, context.now());
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}
