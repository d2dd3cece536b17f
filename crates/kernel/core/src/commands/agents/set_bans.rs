//! Stores which kinds of agents fail on a node.

use alloc::vec::Vec;

use fleet_types::NodeId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Ban, BanCount},
    rejection::Rejection,
    rules::{RULES_OF_CRASHES, needed_if},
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
    fn min_rules(&self) -> u32 {
        let mut bans = self.bans.iter().chain(self.counts.iter().map(|it| &it.latest));
        needed_if(bans.any(|it| it.witness.is_some()), RULES_OF_CRASHES)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut node = state.require_node(self.node)?.clone();
        node.health.bans.clone_from(&self.bans);
        node.health.ban_counts.clone_from(&self.counts);
        node.revision = context.revision;
        state.put_node(node);
        Ok(Outcome::Done(context.revision))
    }
}
