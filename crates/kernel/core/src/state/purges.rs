//! Keeps the orders to erase the files of deleted agents, until all nodes have followed them.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{AgentId, NodeId};

use crate::{
    model::{Agent, NodeStatus, Purge},
    rules::RULES_OF_EARLY_PURGES,
    state::State,
};

impl State {
    /// Returns the purges that some node has not confirmed yet.
    pub fn purges(&self) -> &BTreeMap<AgentId, Purge> {
        &self.tables.purges
    }

    /// Returns whether an agent is on a node without a lease, which confirms no stop.
    pub(crate) fn is_on_dead_node(&self, agent: &Agent) -> bool {
        let node = agent.placement.as_ref().and_then(|it| self.nodes().get(&it.node));
        node.is_some_and(|node| node.status != NodeStatus::Active)
    }

    /// Returns whether a node may erase now under these rules, because the purged agent is gone or
    /// is on another node that is dead.
    pub fn is_due(&self, purge: &Purge, node: NodeId, rules: u32) -> bool {
        self.agent(&purge.agent).is_none_or(|agent| {
            let is_elsewhere = agent.placement.as_ref().is_some_and(|it| it.node != node);
            agent.uid >= purge.below_uid
                || rules >= RULES_OF_EARLY_PURGES && is_elsewhere && self.is_on_dead_node(agent)
        })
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
