//! Gives a node a vote, or takes it. The leader then changes the members of Raft accordingly.
//!
//! If an operator took the vote, only an operator can give it back. If an operator gives a vote
//! while enough nodes vote, the node becomes a candidate that may replace the next lost voter.

use fleet_types::NodeId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{EventKind, NodeStatus, Role, RoleCause},
    rejection::Rejection,
    state::{
        State,
        quorum::{check_quorum, has_enough_voters},
    },
};

/// Gives a node a vote, or takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetRole {
    /// The node.
    pub node: NodeId,
    /// The new role.
    pub role: Role,
    /// Reason for the change.
    pub cause: RoleCause,
}

impl Apply for SetRole {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let mut node = state.require_node(self.node)?.clone();
        match self.role {
            Role::Voter if node.status != NodeStatus::Active => {
                return Err(Rejection::NodeNotActive(self.node));
            }
            Role::Worker if node.role == Role::Voter => check_quorum(state, self.node, &[])?,
            Role::Voter | Role::Worker => {}
        }
        // The decision of an operator also binds the leader later.
        let by_operator = self.cause == RoleCause::Operator;
        let may_vote = if by_operator { self.role == Role::Voter } else { node.may_vote };
        // While enough nodes vote, the node only becomes a candidate.
        let waits = by_operator && has_enough_voters(state);
        let role = if waits && self.role == Role::Voter { node.role } else { self.role };
        if (node.role, node.may_vote) == (role, may_vote) {
            return Ok(Outcome::Done(revision));
        }
        let changes = node.role != role;
        (node.role, node.may_vote, node.revision) = (role, may_vote, revision);
        state.put_node(node);
        if changes {
            let what = EventKind::RoleChanged { role, cause: self.cause };
            state.record_event(context.now(), Some(self.node), None, what);
        }
        Ok(Outcome::Done(revision))
    }
}
