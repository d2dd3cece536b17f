//! Stores which keepers have every acknowledged write of the agents on one node.
//!
//! The node itself names the keepers, and releases no acknowledgement that a listed keeper lacks.
//! It may repeat a call whose outcome it never learns, so a stamp keeps an earlier list from
//! replacing a later one.

use alloc::vec::Vec;

use fleet_types::{AgentId, Epoch, Generation, NodeId, Timestamp, limits::EVICTIONS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Agent, CopyList},
    rejection::Rejection,
    state::State,
};

/// The new list of one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewList {
    /// The agent.
    pub agent: AgentId,
    /// Generation of the agent.
    pub generation: Generation,
    /// The keepers that have every acknowledged write.
    pub nodes: Vec<NodeId>,
}

/// Replaces the lists of several agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetCopyLists {
    /// The node of the agents.
    pub node: NodeId,
    /// Epoch of that node.
    pub epoch: Epoch,
    /// Number that rises with each call of the node in this epoch.
    pub stamp: u64,
    /// The lists. The command ignores those that it does not [accept](Self::accepts).
    pub lists: Vec<NewList>,
}

impl SetCopyLists {
    fn list_of(&self, new: &NewList) -> CopyList {
        CopyList {
            generation: new.generation,
            epoch: self.epoch,
            stamp: self.stamp,
            nodes: new.nodes.clone(),
            ..CopyList::default()
        }
    }

    /// Returns whether the agent still runs in its newest HOME on this node, and has no later list.
    pub fn accepts(&self, agent: &Agent, new: &NewList) -> bool {
        let placement = agent.placement.as_ref().filter(|it| it.node == self.node);
        let order = |list: &CopyList| (list.generation, list.epoch, list.stamp);
        agent.generation == new.generation
            && placement.is_some_and(|it| it.home_lost == Timestamp(0))
            && agent.writes().list.as_ref().map(order)
                < Some((new.generation, self.epoch, self.stamp))
    }

    /// Returns whether the state has a list of this command.
    pub fn is_stored(&self, state: &State, new: &NewList) -> bool {
        state.agent(&new.agent).is_some_and(|it| it.writes().list == Some(self.list_of(new)))
    }
}

impl Apply for SetCopyLists {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if state.require_epoch(self.node, self.epoch)?.is_revoked {
            return Err(Rejection::StaleEpoch { node: self.node, current: self.epoch });
        }
        if self.lists.len() > EVICTIONS_MAX {
            return Err(Rejection::LimitReached { what: "agents", limit: EVICTIONS_MAX });
        }
        // A single node never has copies, so that is no news.
        let has_others = state.nodes().len() > 1;
        for new in &self.lists {
            if state.agent(&new.agent).is_some_and(|agent| self.accepts(agent, new)) {
                state.change_writes(&new.agent, |writes| {
                    writes.are_uncopied = new.nodes.is_empty() && has_others;
                    writes.list = Some(self.list_of(new));
                });
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}
