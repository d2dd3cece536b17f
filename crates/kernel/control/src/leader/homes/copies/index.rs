//! Finds the few nodes that concern an agent, without a visit to all nodes.

use std::collections::BTreeMap;

use fleet_types::{AgentId, NodeId};

/// Some nodes for each agent.
#[derive(Default)]
pub(super) struct NodesByAgent(BTreeMap<AgentId, Vec<NodeId>>);

impl NodesByAgent {
    /// Returns the nodes of an agent, in the order of their numbers.
    pub(super) fn of(&self, agent: &AgentId) -> &[NodeId] {
        self.0.get(agent).map_or(&[], Vec::as_slice)
    }

    pub(super) fn add(&mut self, agent: &AgentId, node: NodeId) {
        let nodes = self.0.entry(agent.clone()).or_default();
        if let Err(position) = nodes.binary_search(&node) {
            nodes.insert(position, node);
        }
    }

    /// Follows a node that had the agents in `old`, and now has those in `new`.
    pub(super) fn update<T>(
        &mut self,
        node: NodeId,
        old: &BTreeMap<AgentId, T>,
        new: &BTreeMap<AgentId, T>,
    ) {
        if old.keys().eq(new.keys()) {
            return;
        }
        for agent in old.keys().filter(|it| !new.contains_key(it)) {
            let Some(nodes) = self.0.get_mut(agent) else { continue };
            nodes.retain(|it| *it != node);
            if nodes.is_empty() {
                self.0.remove(agent);
            }
        }
        new.keys().filter(|it| !old.contains_key(it)).for_each(|agent| self.add(agent, node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_follows_each_node_and_forgets_agents_without_nodes() {
        let [a, b]: [AgentId; 2] = ["f/a", "f/b"].map(|it| it.parse().unwrap());
        let only = |agent: &AgentId| BTreeMap::from([(agent.clone(), ())]);
        let mut index = NodesByAgent::default();
        index.update(NodeId(2), &BTreeMap::new(), &only(&a));
        index.update(NodeId(1), &BTreeMap::new(), &only(&a));
        assert_eq!(index.of(&a), [NodeId(1), NodeId(2)]);
        index.update(NodeId(1), &only(&a), &only(&b));
        assert_eq!([index.of(&a), index.of(&b)], [[NodeId(2)], [NodeId(1)]]);
        index.update(NodeId(2), &only(&a), &BTreeMap::new());
        assert_eq!(index.0.len(), 1);
    }
}
