//! Tells whether other nodes have the HOMEs of a node that goes away, or that has gone.

use std::time::Duration;

use fleet_core::{Agent, LostHome, ReportHomesLost, Schedulable, State, model::Home};
use fleet_home::permission::Permission;
use fleet_proto::{convert::host::agent_key, host::KeptCopy};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};
use tokio::time::Instant;

use super::{
    Copies, Found, Inner,
    keepers::{is_up, permit, source},
};

impl Inner {
    /// Notes the start of each new drain, and forgets the drains that have ended.
    pub(super) fn note_drains(&mut self, state: &State) {
        let drained = state.nodes().values().filter(|it| it.schedulable == Schedulable::Draining);
        let start = |node: NodeId| self.drains.get(&node).copied().unwrap_or_else(Instant::now);
        self.drains = drained.map(|node| (node.id, start(node.id))).collect();
    }

    /// Returns the HOMEs of deleted agents on `node` whose copies lack the last changes, each with
    /// the report on its newest copy.
    fn outdated_copies<'a>(
        &'a self,
        state: &'a State,
        node: NodeId,
    ) -> impl Iterator<Item = (&'a Home, Found)> {
        let names = self.hosts.get(&node).into_iter().flat_map(|host| host.homes.keys());
        let deleted = names.filter(|id| state.agent(id).is_none());
        deleted.filter_map(move |id| {
            let home = state.deleted_home(id).filter(|home| home.node == node)?;
            let mut found = self.of(id, home.last.uid);
            found.retain(|it| is_up(state, it.node) && !state.is_purged(id, it.report.uid));
            let is_last = |it: &Found| it.report.generation == home.last.generation.0;
            found.iter().find(|it| it.node == node && !it.report.is_copy && is_last(it))?;
            let copies = found.into_iter().filter(|it| it.node != node && it.report.is_copy);
            let copy = copies.max_by_key(|it| (it.report.generation, u64::MAX - it.age_ms))?;
            let deleted_ms = clock::cluster_now().0.saturating_sub(home.left.0);
            let is_saved = is_last(&copy) && copy.report.r#final && copy.age_ms <= deleted_ms;
            (!is_saved).then_some((home, copy))
        })
    }

    /// Returns the orders with which keepers fetch the last changes of deleted agents, each with
    /// its keeper and its agent.
    pub(super) fn last_updates(
        &self,
        state: &State,
        secret: &[u8],
    ) -> Vec<(NodeId, AgentId, KeptCopy)> {
        let outdated = self.hosts.keys().flat_map(|node| self.outdated_copies(state, *node));
        let order = |(home, copy): (&Home, Found)| {
            let (uid, reader) = (home.last.uid, copy.node);
            let permission =
                Permission { agent: &home.agent, uid, generation: home.last.generation.0, reader };
            let agent = Some(agent_key(&home.agent));
            // The state has forgotten the runtime, whose definition names the files to skip.
            let earlier = self.orders.get(&reader).and_then(|orders| orders.get(&home.agent));
            let runtime = earlier.map(|it| it.runtime.clone()).unwrap_or_default();
            let source = permit(state, secret, home.node, &permission);
            (
                reader,
                home.agent.clone(),
                KeptCopy { agent, uid, source, runtime, ..KeptCopy::default() },
            )
        };
        outdated.map(order).collect()
    }
}

impl Copies {
    /// Counts the HOMEs for which the drain of a node still waits.
    ///
    /// The count is at least 1 until all hosts have reported since the start of the drain, because
    /// an older report may lack an earlier state, or name a problem that has ended.
    pub fn count_awaited_by_drain(&self, state: &State, from: NodeId) -> usize {
        let awaited = self.count_fetching(state, from)
            + self.count_following(state, from)
            + self.count_deleted(state, from);
        let mut inner = self.inner();
        inner.note_drains(state);
        let start = inner.drains.get(&from).filter(|_| is_up(state, from));
        let stale = inner.hosts.iter().filter(|(_, it)| start.is_some_and(|start| it.at < *start));
        let stale = stale.inspect(|(node, _)| inner.call(**node)).count();
        awaited.max(usize::from(stale > 0))
    }

    /// Counts the deleted agents whose last changes a keeper still fetches from a node.
    fn count_deleted(&self, state: &State, from: NodeId) -> usize {
        let inner = self.inner();
        let outdated = inner.outdated_copies(state, from);
        let fetching = outdated.filter(|(_, copy)| copy.report.problem.is_empty());
        let fetching = fetching.inspect(|(_, copy)| inner.call(copy.node)).count();
        // A report from before the latest deletion may lack that HOME or its copy.
        let latest = state.homes().filter(|home| home.node == from).map(|home| home.left).max();
        let Some(since_ms) = latest.and_then(|left| clock::cluster_now().0.checked_sub(left.0))
        else {
            return fetching;
        };
        let since = Duration::from_millis(since_ms);
        let stale = inner.hosts.iter().filter(|(_, reported)| reported.at.elapsed() > since);
        let stale = stale.inspect(|(node, _)| inner.call(**node)).count();
        fetching.max(usize::from(stale > 0))
    }

    /// Returns the names without a node of which `node` has a newer state than any other node that
    /// is up.
    pub fn newest_only_on(&self, state: &State, node: NodeId) -> Vec<AgentId> {
        let inner = self.inner();
        let is_best_here = |id: &&AgentId| {
            let best = |is_here: bool| {
                let found = inner.of_name(id).filter(|it| (it.node == node) == is_here);
                let reports = found.map(|it| it.report).filter(|it| it.generation > 0);
                let kept = reports.filter(|it| !state.is_purged(id, it.uid));
                kept.map(|it| (it.uid, it.generation, !it.is_copy || it.r#final)).max()
            };
            state.agent(id).is_none_or(|agent| agent.placement.is_none())
                && best(true) > best(false)
        };
        let names = inner.hosts.get(&node).into_iter().flat_map(|host| host.homes.keys());
        names.filter(is_best_here).cloned().collect()
    }

    /// Returns the node with the newest copy of an agent's present HOME.
    pub fn keeper(&self, agent: &Agent) -> Option<NodeId> {
        let is_current =
            |found: &Found| found.report.is_copy && found.report.generation == agent.generation.0;
        let copies = self.of(agent).into_iter().filter(is_current);
        copies.min_by_key(|found| found.age_ms).map(|found| found.node)
    }

    /// Counts the HOMEs that other nodes have yet to fetch from a node whose agents all ended
    /// `stopped_ms` milliseconds ago.
    ///
    /// A copy that fails does not count, because waiting would not mend it.
    pub fn count_unsaved(&self, state: &State, from: NodeId, stopped_ms: u64) -> usize {
        let placed = state.placed_on(from).filter_map(|id| state.agent(id));
        let is_leaving = |agent: &&Agent| agent.placement.as_ref().is_some_and(|it| it.evicting);
        let mut unsaved = placed.filter(is_leaving).count()
            + self.count_fetching(state, from)
            + self.count_deleted(state, from);
        let inner = self.inner();
        let keepers = inner.orders.iter().filter(|(keeper, _)| is_up(state, **keeper));
        for (keeper, orders) in keepers {
            let is_saved = |found: &Found| {
                let is_last = found.report.r#final && found.age_ms <= stopped_ms;
                found.node == *keeper && (is_last || !found.report.problem.is_empty())
            };
            let awaited = orders
                .keys()
                .filter_map(|id| state.agent(id))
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
            let placement = agent.placement.as_ref().filter(|it| it.node == node)?;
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
        let arriving = inner.arriving.get(&node).into_iter().flatten();
        arriving.filter_map(|id| state.agent(id)).filter_map(stranded).collect()
    }
}
