//! Deletes an agent, and orders all nodes to erase all states of the HOME of its name.
//!
//! The order stays in the state until each node has confirmed it, so that it also reaches a node
//! that is down now. A later agent of the same name is not affected.

use alloc::vec::Vec;

use fleet_types::{AgentId, Epoch, NodeId};

use crate::{
    commands::{Apply, Context, DeleteAgent, Outcome, hosting::shares},
    model::{NodeStatus, Purge},
    rejection::Rejection,
    state::State,
};

/// Deletes the agent of a name, if there is one, and erases all files of that name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PurgeHome {
    /// The name.
    pub agent: AgentId,
}

impl Apply for PurgeHome {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let below_uid = state.cluster().ok_or(Rejection::NoCluster)?.next_uid;
        let fleet = &self.agent.fleet;
        let own = || state.purges().keys().filter(|it| it.fleet == *fleet).count() + 1;
        shares::PURGES.check(state, context.rules, fleet, state.purges().len() + 1, own)?;
        if state.agent(&self.agent).is_some() {
            DeleteAgent { agent: self.agent.clone() }.with_webhooks(state, context)?;
        }
        state.take_home(&self.agent);
        state.purge_from_backups(&self.agent, context.revision);
        let nodes = state.nodes().values().filter(|node| node.status != NodeStatus::Joining);
        let nodes = nodes.map(|node| node.id).collect();
        let agent = self.agent.clone();
        state.put_purge(Purge { agent, below_uid, nodes, revision: context.revision });
        Ok(Outcome::Done(context.revision))
    }
}

/// Records that a node has erased the files of some names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfirmPurged {
    /// Node that confirms.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// The names, each with the [`Purge::below_uid`] that the node followed.
    pub purged: Vec<(AgentId, u32)>,
}

impl Apply for ConfirmPurged {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_epoch(self.node, self.epoch)?;
        for (agent, below_uid) in &self.purged {
            let purge = state.purges().get(agent);
            let purge = purge.filter(|it| {
                it.below_uid == *below_uid && state.is_due(it, self.node, context.rules)
            });
            if let Some(mut purge) = purge.cloned() {
                purge.nodes.remove(&self.node);
                state.put_purge(Purge { revision: context.revision, ..purge });
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}
