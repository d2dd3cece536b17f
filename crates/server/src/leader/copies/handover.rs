//! Tells whether other nodes have the HOMEs of a node that goes away, or that has gone.

use fleet_core::{Agent, LostHome, ReportHomesLost, State};
use fleet_proto::convert::host::parse_agent;
use fleet_types::NodeId;

use super::{
    Copies, Found,
    keepers::{is_up, source},
};

impl Copies {
    /// Returns the node with the newest copy of an agent's present HOME.
    pub(crate) fn keeper(&self, agent: &Agent) -> Option<NodeId> {
        let is_current =
            |found: &Found| found.report.is_copy && found.report.generation == agent.generation.0;
        let copies = self.of(agent).into_iter().filter(is_current);
        copies.min_by_key(|found| found.age_ms).map(|found| found.node)
    }

    /// Counts the HOMEs that other nodes have yet to fetch from a node whose agents all ended
    /// `stopped_ms` milliseconds ago.
    ///
    /// A copy that fails does not count, because waiting would not mend it.
    pub(crate) fn count_unsaved(&self, state: &State, from: NodeId, stopped_ms: u64) -> usize {
        let placed = state.placed_on(from).filter_map(|id| state.agent(id));
        let is_leaving = |agent: &&Agent| agent.placement.as_ref().is_some_and(|it| it.evicting);
        let mut unsaved = placed.filter(is_leaving).count() + self.count_fetching(state, from);
        let inner = self.inner();
        let keepers = inner.orders.iter().filter(|(keeper, _)| is_up(state, **keeper));
        for (keeper, orders) in keepers {
            let keys = orders.iter().filter_map(|order| order.agent.as_ref());
            let ids = keys.filter_map(|key| parse_agent(&key.fleet, &key.agent).ok());
            let is_saved = |found: &Found| {
                let is_last = found.report.r#final && found.age_ms <= stopped_ms;
                found.node == *keeper && (is_last || !found.report.problem.is_empty())
            };
            let awaited = ids
                .filter_map(|id| state.agent(&id))
                .filter(|agent| source(state, agent) == Some(from))
                .filter(|agent| !inner.of(&agent.id, agent.uid).iter().any(is_saved))
                .count();
            if awaited > 0 {
                inner.call(*keeper);
            }
            unsaved += awaited;
        }
        unsaved
    }

    /// Returns the agents on `node` whose HOMEs were still on their way when their previous node
    /// was lost.
    ///
    /// Such an agent cannot start, so the leader must choose another state of its HOME.
    pub(in crate::leader) fn stranded(&self, state: &State, node: NodeId) -> Vec<LostHome> {
        let inner = self.inner();
        let stranded = |agent: &Agent| {
            let placement = agent.placement.as_ref()?;
            let is_stranded = !is_up(state, placement.home?)
                && !inner.has_arrived(agent)
                && ReportHomesLost::is_news(agent, node, agent.generation);
            let generation = agent.generation;
            is_stranded.then(|| LostHome {
                agent: agent.id.clone(),
                generation,
                left: placement.placed,
            })
        };
        state.placed_on(node).filter_map(|id| state.agent(id)).filter_map(stranded).collect()
    }
}
