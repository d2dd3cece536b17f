//! Knows the room on the nodes' disks, and tells a node that needs room which of its files other
//! nodes have, too.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{Agent, State};
use fleet_home::is_same_state;
use fleet_proto::{
    convert::host::agent_key,
    host::{DiskRoom, Dispensable, Point, RoomOrders},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};
use tokio::time::Instant;

use super::{
    BEHIND_MS, Copies, Found, Inner,
    keepers::{is_full, is_listed, is_up, source},
};

/// Largest age of a report that shows that a node has some files.
const EVIDENCE_MAX: Duration = Duration::from_secs(7);
/// The same for a HOME whose only copy may be dropped.
const LIVE_MAX: Duration = Duration::from_millis(1_500);
/// Time for which only one node may drop earlier states of an agent. Two nodes could otherwise each
/// drop a state because the other node has the state.
const TURN: Duration = Duration::from_secs(20);
/// Time after which the hosts no longer follow the orders of a previous leader, and have reported
/// the results.
const TAKEOVER: Duration = Duration::from_secs(12);

/// The leader's knowledge of the room on disks.
#[derive(Default)]
pub(super) struct Rooms {
    reports: BTreeMap<NodeId, DiskRoom>,
    /// Time of the first report to this leader.
    since: Option<Instant>,
    /// Agents whose HOMEs each node is to measure.
    pub(super) measured: BTreeMap<NodeId, BTreeSet<AgentId>>,
    /// Agents for whose HOMEs no other node has room, with the sizes in bytes.
    pub(super) too_large: BTreeMap<AgentId, u64>,
    /// The node that was last allowed to drop earlier states of an agent, and the time.
    turns: BTreeMap<AgentId, (NodeId, Instant)>,
}

impl Rooms {
    /// Returns the bytes that the cluster may write on a node; none if the node does not tell.
    pub(super) fn available(&self, node: NodeId) -> Option<u64> {
        self.reports.get(&node).map(|room| room.available_bytes)
    }

    /// Returns whether a node had no room for the last update of an agent's copy.
    pub(super) fn has_refused(&self, node: NodeId, agent: &AgentId) -> bool {
        let refused = |room: &DiskRoom| {
            room.refused
                .iter()
                .any(|it| it.agent == agent.agent.as_str() && it.fleet == agent.fleet.as_str())
        };
        self.reports.get(&node).is_some_and(refused)
    }

    /// Returns whether a node has no room for further earlier states.
    pub(super) fn refuses_states(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|room| room.refuses_states)
    }

    /// Returns the size of a HOME in bytes, if its node has measured the HOME.
    pub(super) fn home_bytes(&self, node: NodeId, agent: &AgentId) -> Option<u64> {
        let room: &DiskRoom = self.reports.get(&node).filter(|it| !it.home_bytes.is_empty())?;
        room.home_bytes.get(&agent.to_string()).copied()
    }

    /// Forgets removed nodes. Returns the nodes that must not wait for the next regular call,
    /// because they are short of room or the leader waits for the size of a HOME.
    pub(super) fn urgent_nodes(&mut self, state: &State) -> Vec<NodeId> {
        self.reports.retain(|node, _| state.nodes().contains_key(node));
        self.turns.retain(|_, (_, at)| at.elapsed() < TURN);
        let is_urgent = |node: &NodeId| {
            state.nodes().get(node).is_some_and(is_full)
                // A host follows only orders that come soon after its report.
                || self.reports.get(node).is_some_and(|room| room.wants_room)
                || self
                    .measured
                    .get(node)
                    .into_iter()
                    .flatten()
                    .any(|id| self.home_bytes(*node, id).is_none())
        };
        self.reports.keys().copied().filter(is_urgent).collect()
    }

    /// Returns whether `node` may drop earlier states of an agent now, and keeps others from that.
    fn take_turn(&mut self, node: NodeId, agent: &AgentId) -> bool {
        let is_free: bool = self.since.is_some_and(|since| since.elapsed() >= TAKEOVER)
            && self.turns.get(agent).is_none_or(|(last, at)| *last == node || at.elapsed() >= TURN);
        if is_free {
            self.turns.insert(agent.clone(), (node, Instant::now()));
        }
        is_free
    }
}

impl Inner {
    /// Returns whether a node is up and has reported within `age_max`.
    pub(super) fn has_reported(&self, state: &State, node: NodeId, age_max: Duration) -> bool {
        is_up(state, node) && self.hosts.get(&node).is_some_and(|it| it.at.elapsed() <= age_max)
    }

    /// Returns whether another node can be relied on for the files in its last report.
    fn is_witness(&self, state: &State, other: NodeId, node: NodeId) -> bool {
        let stays: bool = state
            .nodes()
            .get(&other)
            .is_some_and(|it| it.schedulable != fleet_core::Schedulable::Draining);
        other != node && stays && self.has_reported(state, other, EVIDENCE_MAX)
    }

    /// Returns the earlier states of an agent on `node` that another node has, too.
    fn shared_states(&self, state: &State, node: NodeId, agent: &Agent) -> Vec<Point> {
        let is_placed_here: bool = agent.placement.as_ref().is_some_and(|it| it.node == node);
        // A former keeper deletes its hourly and daily states together with its copy.
        let former: Vec<NodeId> = self
            .of_name(&agent.id)
            .filter(|it| {
                it.node != node && it.report.is_copy && !self.is_ordered(it.node, &agent.id)
            })
            .map(|it| it.node)
            .collect();
        let is_elsewhere = |point: &&Point| {
            let is_periodic: bool =
                ["hourly-", "daily-"].iter().any(|it| point.name.starts_with(it));
            let retains = |other: &&NodeId| !(is_periodic && former.contains(other));
            self.with_states
                .of(&agent.id)
                .iter()
                .filter(retains)
                .filter(|other| self.is_witness(state, **other, node))
                .any(|other| {
                    self.states_on(state, *other, &agent.id).any(|it| is_same_state(it, point))
                })
        };
        self.states_on(state, node, &agent.id)
            // A return to an older version looks for its state only on the agent's own node.
            .filter(|point| !(is_placed_here && point.name.starts_with("upgrade-")))
            .filter(is_elsewhere)
            .cloned()
            .collect()
    }

    /// Describes the files of an agent that `node` can do without; none if there are no such files.
    fn dispensable(&mut self, state: &State, node: NodeId, agent: &Agent) -> Option<Dispensable> {
        let mut points: Vec<Point> = self.shared_states(state, node, agent);
        if !points.is_empty() && !self.rooms.take_turn(node, &agent.id) {
            points.clear();
        }
        let mut found: Vec<Found> = self.of(&agent.id, agent.uid);
        found.retain(|it| {
            it.report.generation == agent.generation.0 && self.is_witness(state, it.node, node)
        });
        // The copy is the last good state if the HOME is damaged, or behind that copy.
        let is_behind = || {
            self.known_states(state, &agent.id, clock::cluster_now()).iter().any(|it| it.is_behind)
        };
        let is_sound_home = |it: &Found| !it.report.is_copy && !it.report.is_damaged;
        let home: Option<NodeId> = source(state, agent)
            .filter(|home| found.iter().any(|it| it.node == *home && is_sound_home(it)))
            .filter(|_| !is_behind());
        let is_current = |it: &Found| {
            it.report.is_copy && it.age_ms <= BEHIND_MS && self.is_ordered(it.node, &agent.id)
        };
        let is_superseded: bool = home.is_some()
            && found.iter().any(is_current)
            && !self.is_ordered(node, &agent.id)
            && !is_listed(agent, node);
        let has_live_home: bool = home.is_some_and(|home| self.has_reported(state, home, LIVE_MAX));
        (is_superseded || has_live_home || !points.is_empty()).then(|| Dispensable {
            agent: Some(agent_key(&agent.id)),
            uid: agent.uid,
            generation: agent.generation.0,
            is_superseded,
            has_live_home,
            points,
        })
    }

    /// Returns whether a node is to keep a copy of an agent's HOME.
    pub(super) fn is_ordered(&self, node: NodeId, agent: &AgentId) -> bool {
        self.with_orders.of(agent).contains(&node)
    }
}

impl Copies {
    /// Stores the report of a host on its disk.
    pub(in crate::leader) fn report_room(&self, node: NodeId, room: Option<DiskRoom>) {
        let rooms: &mut Rooms = &mut self.inner().rooms;
        rooms.since.get_or_insert_with(Instant::now);
        let is_short = |it: &DiskRoom| it.wants_room || it.refuses_states || !it.refused.is_empty();
        if rooms.reports.remove(&node).iter().chain(&room).any(is_short) {
            self.look_needed.notify_one();
        }
        rooms.reports.extend(room.map(|room| (node, room)));
    }

    /// Returns the last report of a node on the disk of its HOMEs.
    pub fn room_of(&self, node: NodeId) -> Option<DiskRoom> {
        self.inner().rooms.reports.get(&node).cloned()
    }

    /// Returns the agents for whose HOMEs no other node has room, with the sizes in bytes.
    pub fn too_large(&self) -> BTreeMap<AgentId, u64> {
        self.inner().rooms.too_large.clone()
    }

    /// Returns the HOMEs that a host is to measure, and the files that the host may drop.
    pub(in crate::leader) fn room_orders(&self, state: &State, node: NodeId) -> RoomOrders {
        let inner: &mut Inner = &mut self.inner();
        let mut names: BTreeSet<AgentId> = BTreeSet::new();
        if inner.rooms.reports.get(&node).is_some_and(|room| room.wants_room) {
            names
                .extend(inner.hosts.get(&node).into_iter().flat_map(|it| it.homes.keys().cloned()));
            names.extend(
                inner.histories.get(&node).into_iter().flat_map(|it| it.states.keys().cloned()),
            );
        }
        RoomOrders {
            stamp: inner.rooms.reports.get(&node).map_or(0, |room| room.stamp),
            measured: inner
                .rooms
                .measured
                .get(&node)
                .into_iter()
                .flatten()
                .map(agent_key)
                .collect(),
            dispensable: names
                .iter()
                .filter_map(|id| inner.dispensable(state, node, state.agent(id)?))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_one_node_at_a_time_may_drop_the_states_of_an_agent() {
        let mut rooms = Rooms { since: Some(Instant::now()), ..Rooms::default() };
        let mut may = |node| rooms.take_turn(NodeId(node), &"f/a".parse().unwrap());
        assert!(!may(1), "another node may have an order of the previous leader");
        tokio::time::advance(TAKEOVER).await;
        assert!(may(1) && !may(2) && may(1));
        tokio::time::advance(TURN).await;
        assert!(may(2) && !may(1));
    }
}
