//! Knows the earlier states of HOMEs on each node, and lets them follow the copies.
//!
//! The keeper of a HOME fetches the earlier states that only other nodes have. These nodes retain
//! their own states, so that no step of the move deletes anything.

use std::collections::BTreeMap;

use fleet_core::{Agent, NodeStatus, Schedulable, State};
use fleet_home::{is_same_state, retained};
use fleet_proto::{
    convert::host::parse_agent,
    host::{EarlierStates, Histories, Point},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};

use super::{
    Copies, Inner,
    keepers::{home_source, is_full, is_up, source},
};

/// The earlier states that a host has reported.
#[derive(Default)]
pub(super) struct NodeHistories {
    /// The host's number for this report.
    version: u64,
    pub(super) states: BTreeMap<AgentId, Vec<Point>>,
}

impl Inner {
    /// Forgets the earlier states on nodes that have left the cluster.
    pub(super) fn forget_removed_histories(&mut self, state: &State) {
        for (node, last) in self.histories.extract_if(.., |id, _| !state.nodes().contains_key(id)) {
            self.with_states.update(node, &last.states, &BTreeMap::new());
        }
    }

    /// Returns the earlier states of a name on `node`, without those of purged agents.
    pub(super) fn states_on<'a>(
        &'a self,
        state: &'a State,
        node: NodeId,
        id: &'a AgentId,
    ) -> impl Iterator<Item = &'a Point> {
        let states = self.histories.get(&node).and_then(|it| it.states.get(id));
        states.into_iter().flatten().filter(|point| !state.is_purged(id, point.uid))
    }

    /// Returns the nodes that are up and report earlier states of a name.
    fn holders<'a>(&'a self, state: &'a State, id: &AgentId) -> impl Iterator<Item = NodeId> + 'a {
        self.with_states.of(id).iter().copied().filter(|node| is_up(state, *node))
    }

    /// Returns the earlier states of an agent that `keeper` lacks, with the nodes that have them.
    pub(super) fn lacking(
        &self,
        state: &State,
        secret: &[u8],
        agent: &Agent,
        keeper: NodeId,
    ) -> Vec<EarlierStates> {
        let id = &agent.id;
        let others = || self.holders(state, id).filter(|node| *node != keeper);
        if self.rooms.refuses_states(keeper)
            || others().all(|node| self.states_on(state, node, id).next().is_none())
        {
            return Vec::new();
        }
        let all = self.holders(state, id).flat_map(|node| self.states_on(state, node, id));
        let mut wanted = retained(all, clock::cluster_now());
        wanted.retain(|it| !self.states_on(state, keeper, id).any(|own| is_same_state(own, it)));
        let from = |node: NodeId| {
            let has = |it: &mut &Point| self.states_on(state, node, id).any(|point| point == *it);
            let points: Vec<Point> = wanted.extract_if(.., has).cloned().collect();
            let source = || home_source(state, secret, agent, node, keeper);
            (!points.is_empty()).then(|| EarlierStates { source: source(), points })
        };
        others().filter_map(from).collect()
    }

    /// Returns the names with an earlier state that `node` has, and no other node that is up.
    fn only_on(&self, state: &State, node: NodeId) -> Vec<AgentId> {
        let has_own = |id: &&AgentId| {
            let others = || self.holders(state, id).filter(|other| *other != node);
            let elsewhere = || others().flat_map(|other| self.states_on(state, other, id));
            let wanted =
                retained(elsewhere().chain(self.states_on(state, node, id)), clock::cluster_now());
            wanted.iter().any(|it| !elsewhere().any(|other| is_same_state(other, it)))
        };
        let names = self.histories.get(&node).into_iter().flat_map(|it| it.states.keys());
        names.filter(has_own).cloned().collect()
    }
}

impl Copies {
    /// Returns the number of the last report on earlier states that a host has sent; 0 for none.
    pub(in crate::leader) fn histories_version(&self, node: NodeId) -> u64 {
        self.inner().histories.get(&node).map_or(0, |known| known.version)
    }

    /// Stores the report of a host on its earlier states.
    pub(in crate::leader) fn report_histories(&self, node: NodeId, report: Histories) {
        let states = report.agents.into_iter().filter_map(|history| {
            let key = history.agent?;
            Some((parse_agent(&key.fleet, &key.agent).ok()?, history.points))
        });
        let new: BTreeMap<AgentId, Vec<Point>> = states.collect();
        let Inner { histories, with_states, .. } = &mut *self.inner();
        if report.base != 0 && histories.get(&node).is_none_or(|it| it.version != report.base) {
            // The leader has lost the base during the call, and asks again with the next call.
            return;
        }
        let known: &mut NodeHistories = histories.entry(node).or_default();
        let old: BTreeMap<AgentId, Vec<Point>> = match report.base {
            0 => std::mem::take(&mut known.states),
            _ => new.keys().filter_map(|id| known.states.remove_entry(id)).collect(),
        };
        if old != new {
            with_states.update(node, &old, &new);
            self.look_needed.notify_one();
        }
        known.version = report.version;
        known.states.extend(new);
    }

    /// Returns the names that would lose earlier states with `node`; none if the node has not
    /// reported to this leader.
    pub fn states_only_on(&self, state: &State, node: NodeId) -> Option<Vec<AgentId>> {
        let inner = self.inner();
        inner.histories.contains_key(&node).then(|| inner.only_on(state, node))
    }

    /// Counts the agents whose earlier states are still on their way from a drained node to a new
    /// keeper.
    pub(super) fn count_following(&self, state: &State, from: NodeId) -> usize {
        if !is_up(state, from) {
            return 0;
        }
        let inner = self.inner();
        let keepers = state.nodes().values().filter(|node| {
            node.status == NodeStatus::Active
                && node.schedulable != Schedulable::Draining
                && !is_full(node)
                && inner.histories.contains_key(&node.id)
        });
        let keepers: Vec<NodeId> = keepers.map(|node| node.id).collect();
        let can_follow = |id: &&AgentId| {
            let Some(agent) = state.agent(id) else { return false };
            let refuses =
                |node: NodeId| inner.rooms.refuses_states(node) && inner.is_ordered(node, id);
            let fails = inner.rooms.too_large.contains_key(*id)
                || inner.succession.chosen.get(*id) == Some(&from)
                || inner.of_name(id).any(|it| !it.report.problem.is_empty() || refuses(it.node));
            let has_keeper = |source: NodeId| keepers.iter().any(|keeper| *keeper != source);
            !fails && source(state, agent).is_some_and(has_keeper)
        };
        let following = inner.only_on(state, from).iter().filter(can_follow).count();
        if following > 0 {
            // Somebody waits for the drain, and so for the next reports.
            keepers.iter().for_each(|keeper| inner.call(*keeper));
        }
        following
    }
}
