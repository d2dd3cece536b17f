//! Builds the order for a copy, and keeps the order for as long as its facts stay the same.

use std::{collections::BTreeMap, sync::Arc};

use fleet_core::{Agent, State, scheduler::homes::generation_min};
use fleet_proto::{
    convert::host::{agent_key, state_number},
    host::{HomeSource, KeptCopy},
};
use fleet_types::{AgentId, NodeId};

use super::{Inner, home_source};

/// The copies that each node is to keep.
pub(super) type Orders = BTreeMap<NodeId, BTreeMap<AgentId, Arc<KeptCopy>>>;

impl Inner {
    /// Returns the order with which `keeper` copies an agent's HOME from the node `from`.
    pub(super) fn order_for(
        &self,
        state: &State,
        secret: &[u8],
        agent: &Agent,
        from: NodeId,
        keeper: NodeId,
    ) -> Arc<KeptCopy> {
        let home_bytes = self.rooms.home_bytes(from, &agent.id).unwrap_or(0);
        let lacking = self.lacking(state, secret, agent, keeper);
        let is_same_source = |it: &HomeSource| {
            (it.node_id, it.generation) == (from.0, agent.generation.0)
                && state.nodes().get(&from).is_some_and(|node| node.address.api == it.address)
                && it.generation_min == generation_min(agent, keeper)
                && it.given_up == Some(state_number(agent.writes().given_up))
                && it.refuses_damage == (agent.writes().accepted != agent.generation)
        };
        let present = self.orders.get(&keeper).and_then(|orders| orders.get(&agent.id));
        let unchanged = present.filter(|it| {
            (it.uid, it.home_bytes, it.is_urgent) == (agent.uid, home_bytes, false)
                && it.runtime == agent.spec.runtime.as_str()
                && it.lacking == lacking
                && it.source.as_ref().is_some_and(is_same_source)
        });
        unchanged.cloned().unwrap_or_else(|| {
            Arc::new(KeptCopy {
                home_bytes,
                agent: Some(agent_key(&agent.id)),
                uid: agent.uid,
                source: home_source(state, secret, agent, from, keeper),
                runtime: agent.spec.runtime.to_string(),
                is_urgent: false,
                lacking,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Generation;

    use super::*;
    use crate::test_records::{NODE, agent, state};

    #[test]
    fn only_a_change_of_its_facts_builds_an_order_again() {
        let state = state();
        let order = |inner: &Inner, agent| inner.order_for(&state, b"key", &agent, NODE, NodeId(2));
        let mut inner = Inner::default();
        let first = order(&inner, agent(0));
        inner.orders.entry(NodeId(2)).or_default().insert(agent(0).id, first.clone());
        assert!(Arc::ptr_eq(&first, &order(&inner, Agent { restarts: 1, ..agent(0) })));
        for changed in
            [Agent { uid: 1, ..agent(0) }, Agent { generation: Generation(2), ..agent(0) }]
        {
            assert_eq!(order(&inner, changed.clone()), order(&Inner::default(), changed));
        }
    }
}
