//! Admits a node that shows a valid join token.
//!
//! The number of the node is its log index, so it is never reused.

use alloc::string::String;

use fleet_types::{NodeId, NodeName, TokenId, limits::NODES_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{EventKind, Node, NodeAddress, Role},
    rejection::Rejection,
    state::State,
};

/// Admits a node that shows a join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdmitNode {
    /// Id of the token.
    pub token: TokenId,
    /// SHA-256 of the secret that the node showed.
    pub secret_sha256: [u8; 32],
    /// Name that the node asks for.
    pub name: NodeName,
    /// Addresses of its listeners.
    pub address: NodeAddress,
    /// Id of its data directory.
    pub storage: String,
}

impl Apply for AdmitNode {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { revision, at, .. } = context;
        let token = state.tokens().get(&self.token).ok_or(Rejection::TokenUnknown)?;
        if token.secret_sha256 != self.secret_sha256 {
            return Err(Rejection::TokenUnknown);
        }
        if token.expires < at {
            return Err(Rejection::TokenExpired);
        }
        // A node that did not receive the answer asks again with the same data directory. It is the
        // same node.
        if let Some(node) = state
            .nodes()
            .values()
            .find(|n| n.storage == self.storage && n.token.as_ref() == Some(&self.token))
        {
            return Ok(Outcome::NodeAdmitted { node: node.id, role: node.role });
        }
        if token.uses_left == 0 {
            return Err(Rejection::TokenUsedUp);
        }
        if state.nodes().values().any(|n| n.name == self.name) {
            return Err(Rejection::NodeNameTaken(self.name.clone()));
        }
        if state.nodes().len() >= NODES_MAX {
            return Err(Rejection::LimitReached { what: "nodes", limit: NODES_MAX });
        }
        let voters = state.nodes().values().filter(|n| n.role == Role::Voter).count();
        let role = match token.role {
            Role::Voter if voters < usize::from(state.placement_policy().voters) => Role::Voter,
            Role::Voter | Role::Worker => Role::Worker,
        };
        // All commands of one log entry have the same index, so only one of them can admit a node.
        let id = NodeId(revision.0);
        if state.nodes().contains_key(&id) {
            return Err(Rejection::NodeNumberTaken(id));
        }
        let may_vote = token.role == Role::Voter;
        let mut token = token.clone();
        token.uses_left -= 1;
        token.revision = revision;
        state.put_token(token);
        let node = Node::new_voter(id, &self.name, &self.address, &self.storage, at, revision);
        state.put_node(Node { role, may_vote, token: Some(self.token.clone()), ..node });
        state.record_event(context.now(), Some(id), None, EventKind::NodeAdmitted { role });
        Ok(Outcome::NodeAdmitted { node: id, role })
    }
}
