//! Keeps the orders to erase the files of deleted agents, until all nodes have followed them.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{AgentId, NodeId};

use crate::{model::Purge, state::State};

impl State {
    /// Returns the purges that some node has not confirmed yet.
    pub fn purges(&self) -> &BTreeMap<AgentId, Purge> {
        &self.tables.purges
    }

    /// Returns whether the nodes may erase now, because the purged agent has stopped and is gone.
    pub fn is_due(&self, purge: &Purge) -> bool {
        self.agent(&purge.agent).is_none_or(|agent| agent.uid >= purge.below_uid)
    }

    /// Returns whether the files that the agent with `uid` left under a name are to be erased.
    pub fn is_purged(&self, agent: &AgentId, uid: u32) -> bool {
        self.purges().get(agent).is_some_and(|purge| uid < purge.below_uid)
            || self.is_of_purged_fleet(&agent.fleet, uid)
    }

    /// Stores a purge, or forgets a purge that waits for no node any more.
    pub(crate) fn put_purge(&mut self, purge: Purge) {
        if purge.nodes.is_empty() {
            self.tables.purges.remove(&purge.agent);
        } else {
            self.tables.purges.insert(purge.agent.clone(), purge);
        }
    }

    /// Stops to wait for a node that was removed, while the allowance lasts.
    pub(super) fn forget_purges_on(&mut self, node: NodeId) {
        let waiting = self.purges().values().filter(|purge| purge.nodes.contains(&node));
        for mut purge in waiting.take(self.allowance()).cloned().collect::<Vec<_>>() {
            self.spend(1);
            purge.nodes.remove(&node);
            self.put_purge(purge);
        }
    }
}
