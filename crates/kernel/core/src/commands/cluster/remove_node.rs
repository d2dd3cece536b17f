//! Removes a node for good. Its number is never reused.

use alloc::string::ToString;

use fleet_types::NodeId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{EventKind, NodeStatus, Role},
    rejection::Rejection,
    state::{State, placing, quorum},
};

/// Forgets a node for good.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoveNode {
    /// The node.
    pub node: NodeId,
}

impl Apply for RemoveNode {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let node = state.require_node(self.node)?;
        if node.role == Role::Voter {
            quorum::check_quorum(state, self.node, &[])?;
        }
        let agents = state.placed_on(self.node).len();
        if agents > 0 {
            return Err(Rejection::NodeNotEmpty { node: self.node, agents });
        }
        if node.status == NodeStatus::Active {
            return Err(Rejection::NodeActive(self.node));
        }
        let recovery = state.cluster().map(|cluster| &cluster.recovery);
        if recovery
            .is_some_and(|it| it.awaited.contains(&self.node) || it.lapsed.contains(&self.node))
        {
            return Err(Rejection::NodeMayRun(self.node));
        }
        // While failover is paused, agents wait for exactly this node. Otherwise any node will do
        // for them.
        let holds = !placing::is_failover_allowed(state, 0);
        let agents = if holds { state.held_for(self.node).count() } else { 0 };
        if agents > 0 {
            return Err(Rejection::NodeAwaited { node: self.node, agents });
        }
        let name = node.name.to_string();
        state.remove_node(self.node);
        state.record_event(context.now(), Some(self.node), None, EventKind::NodeRemoved { name });
        Ok(Outcome::Done(context.revision))
    }
}
