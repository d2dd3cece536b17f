//! Stores which kinds of agents fail on a node.

use alloc::vec::Vec;

use fleet_types::NodeId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Ban, BanCount},
    rejection::Rejection,
    state::State,
};

/// Replaces the bans of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetBans {
    /// The node.
    pub node: NodeId,
    /// All its bans.
    pub bans: Vec<Ban>,
    /// The numbers of its present and recent bans.
    pub counts: Vec<BanCount>,
}

impl Apply for SetBans {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut node = state.require_node(self.node)?.clone();
        node.health.bans.clone_from(&self.bans);
        node.health.ban_counts.clone_from(&self.counts);
        node.revision = context.revision;
        state.put_node(node);
        Ok(Outcome::Done(context.revision))
    }
}
