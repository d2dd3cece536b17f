//! Takes the lease from a node that renews it, but that other nodes cannot call.
//!
//! From this entry on, no leader renews the lease, the node cannot register, and the lists of its
//! agents stay as they are. The usual fence follows, under whichever leader, and loses no
//! acknowledged write.

use fleet_types::{AgentClass, Epoch, NodeId};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Agent, Desired, Lifecycle, NodeStatus},
    rejection::Rejection,
    state::State,
};

/// Returns whether the log shows that the end of its node's lease costs an agent no acknowledged
/// write.
pub fn is_safe_to_fence(agent: &Agent) -> bool {
    let is_copied = match &agent.writes().list {
        Some(list) => list.generation.0 == 0 || !list.nodes.is_empty(),
        // An agent from before release 0.7.0 that has never run gets no list.
        None => agent.desired == Desired::Stopped && !agent.writes().are_uncopied,
    };
    is_copied || agent.spec.class != AgentClass::Strict || agent.lifecycle != Lifecycle::Live
}

/// Revokes the lease of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokeLease {
    /// The node.
    pub node: NodeId,
    /// Epoch whose lease ends.
    pub epoch: Epoch,
}

impl Apply for RevokeLease {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut node = state.require_epoch(self.node, self.epoch)?.clone();
        // The node may have emptied a list since the leader decided. The leader then decides again.
        let are_safe =
            state.placed_on(self.node).filter_map(|id| state.agent(id)).all(is_safe_to_fence);
        if node.status == NodeStatus::Active && are_safe {
            node.is_revoked = true;
            node.revision = context.revision;
            state.put_node(node);
        }
        Ok(Outcome::Done(context.revision))
    }
}
