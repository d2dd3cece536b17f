//! Chooses the nodes that keep copies of HOMEs.
//!
//! A keeper stays until it lacks room, lags, falls sick, or balance moves the copy. A new keeper
//! must have room for the whole HOME. A drained node keeps copies while no other node can.
//! The newest copy tells the size of a HOME, but after a refusal
//! the agent's node measures the HOME.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fleet_core::{
    Agent, HomeMode, Node, NodeReport, NodeStatus, Schedulable, State,
    scheduler::{failover::new_keepers, keepers, rating::Objection},
};
use fleet_home::permission::{self, Permission};
use fleet_proto::{
    convert::host::state_number,
    host::{HomeReport, HomeSource},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Generation, NodeId, Timestamp};
use tokio::time::Instant;

use super::{
    Inner, REPORT_MAX, WISH_MAX, bursts::is_burst, index::NodesByAgent, orders::Orders, room::Rooms,
};

pub(super) fn is_up(state: &State, node: NodeId) -> bool {
    state.nodes().get(&node).is_some_and(|node| node.status == NodeStatus::Active)
}

/// Returns the live node with the newest HOME of an agent, if the agent's HOME is to be copied.
pub(super) fn source(state: &State, agent: &Agent) -> Option<NodeId> {
    let follows = agent.spec.wants.home.mode() != HomeMode::Local;
    let node = match &agent.placement {
        Some(placement) => placement.node,
        None => agent.former.filter(|(_, generation)| *generation > Generation(0))?.0,
    };
    (follows && !agent.is_ending() && is_up(state, node)).then_some(node)
}

/// Returns whether the log lists a node as having every acknowledged write of an agent.
pub fn is_listed(agent: &Agent, node: NodeId) -> bool {
    agent.writes().list.as_ref().is_some_and(|list| list.nodes.contains(&node))
}

/// Chooses the nodes that keep copies.
struct Choice<'a, 'b> {
    state: &'a State,
    secret: &'b [u8],
    known: &'b Inner,
    now: Timestamp,
    orders: Orders,
    with_orders: NodesByAgent,
    /// The lasting keeper of each agent.
    chosen: BTreeMap<AgentId, NodeId>,
    /// Bytes that first copies will take on each node.
    promised: BTreeMap<NodeId, u64>,
    /// Agents whose HOMEs each node is to measure.
    measured: BTreeMap<NodeId, BTreeSet<AgentId>>,
    /// Agents for whose HOMEs no node has room, with the sizes in bytes.
    too_large: BTreeMap<AgentId, u64>,
}

impl<'a> Choice<'a, '_> {
    /// Makes a node the lasting keeper of an agent.
    fn appoint(&mut self, keeper: NodeId, agent: &Agent, source: NodeId) {
        self.chosen.insert(agent.id.clone(), keeper);
        self.order(keeper, agent, source);
    }

    /// Orders a further copy, unless the node has that order already.
    fn order_once(&mut self, keeper: NodeId, agent: &Agent, source: NodeId) {
        if !self.with_orders.of(&agent.id).contains(&keeper) {
            self.order(keeper, agent, source);
        }
    }

    fn order(&mut self, keeper: NodeId, agent: &Agent, source: NodeId) {
        if !self.has_copy(keeper, agent) {
            *self.promised.entry(keeper).or_default() += self.size(agent, source);
        }
        if self.known.rooms.has_refused(keeper, &agent.id) {
            self.measured.entry(source).or_default().insert(agent.id.clone());
        }
        let order = self.known.order_for(self.state, self.secret, agent, source, keeper);
        self.orders.entry(keeper).or_default().insert(agent.id.clone(), order);
        self.with_orders.add(&agent.id, keeper);
    }

    /// Returns whether a node may keep copies of HOMEs on `source`, if the node has the room.
    fn may_keep(&self, node: NodeId, source: NodeId) -> bool {
        node != source && is_up(self.state, node)
    }

    fn is_drained(&self, node: NodeId) -> bool {
        self.state.nodes().get(&node).is_some_and(|it| it.schedulable == Schedulable::Draining)
    }

    /// Returns whether the held acknowledgements of an agent have waited for a node in vain.
    fn has_failed(&self, node: NodeId, agent: &Agent) -> bool {
        let Inner { succession, setbacks, .. } = self.known;
        let is_present: bool = succession.chosen.get(&agent.id) == Some(&node);
        is_present && setbacks.stuck.contains(&agent.id)
            || succession.is_previous(&agent.id, node)
                && setbacks.ways.is_late(&agent.id, node, self.now)
    }

    fn objection(&self, node: NodeId, agent: &Agent, source: NodeId) -> Option<Objection> {
        self.known.setbacks.ways.rate(self.state, agent, Some(source), node, self.now)
    }

    fn is_flawless(&self, node: NodeId, agent: &Agent, source: NodeId) -> bool {
        !self.is_drained(node) && self.objection(node, agent, source).is_none()
    }

    /// Returns whether a node has a complete copy of an agent's HOME.
    fn has_copy(&self, node: NodeId, agent: &Agent) -> bool {
        let is_copy = |it: &HomeReport| it.is_copy && it.uid == agent.uid && it.generation > 0;
        self.known
            .hosts
            .get(&node)
            .and_then(|host| host.homes.get(&agent.id))
            .is_some_and(|all| all.iter().any(is_copy))
    }

    /// Returns the size of a HOME in bytes, as far as the leader knows.
    fn size(&self, agent: &Agent, source: NodeId) -> u64 {
        let of_copy = || {
            self.known
                .of_name(&agent.id)
                .filter(|it| it.report.is_copy && it.report.generation > 0)
                .min_by_key(|it| it.age_ms)
                .map_or(0, |it| it.report.bytes)
        };
        self.known.rooms.home_bytes(source, &agent.id).unwrap_or_else(of_copy)
    }

    /// Returns whether a node is short of room, or had none for the agent's last update.
    fn lacks_room(&self, node: NodeId, agent: &Agent) -> bool {
        self.state.nodes().get(&node).is_some_and(is_full)
            || self.known.rooms.has_refused(node, &agent.id)
    }

    /// Returns whether a HOME of `bytes` fits on a node, and can still grow a little.
    fn fits(&self, node: NodeId, agent: &Agent, bytes: u64) -> bool {
        // Changes of a copy need their room twice, in the journal and in the files.
        let more: u64 = if self.has_copy(node, agent) { bytes } else { bytes / 8 };
        let needed: u64 = bytes
            .saturating_add(more)
            .saturating_add(self.promised.get(&node).copied().unwrap_or(0));
        !self.lacks_room(node, agent)
            && self.known.rooms.available(node).is_none_or(|it| needed < it)
    }

    /// Orders a copy for an agent without a keeper, or whose `present` keeper is a poor one.
    ///
    /// The `preferred` node comes first, and then the node with the fewest copies for its size. A
    /// node with an objection gets a copy only if all other nodes are worse.
    fn replace(
        &mut self,
        agent: &Agent,
        source: NodeId,
        present: Option<NodeId>,
        preferred: Option<NodeId>,
    ) {
        let rooms: &Rooms = &self.known.rooms;
        let awaits_size: bool =
            rooms.available(source).is_some() && rooms.home_bytes(source, &agent.id).is_none();
        if let Some(keeper) = present.filter(|it| awaits_size && rooms.has_refused(*it, &agent.id))
        {
            return self.appoint(keeper, agent, source);
        }
        let bytes: u64 = self.size(agent, source);
        let suits = |node: &NodeId| self.may_keep(*node, source) && self.fits(*node, agent, bytes);
        let nodes = || self.state.nodes().keys().copied();
        let rank = |node: &NodeId| {
            let copies = self.orders.get(node).map_or(0, BTreeMap::len);
            let objection = self.objection(*node, agent, source);
            // A drained node is about to stop, so only a present fault makes another node worse.
            let obstacle =
                objection.filter(|it| matches!(it, Objection::Unasked | Objection::Unreachable));
            let flaws =
                (obstacle, self.has_failed(*node, agent), self.is_drained(*node), objection);
            (flaws, present != Some(*node), keepers::rank(self.state, *node, copies))
        };
        let emptiest = || nodes().filter(suits).min_by_key(rank);
        let preferred =
            preferred.filter(|node| suits(node) && self.is_flawless(*node, agent, source));
        let next: Option<NodeId> = preferred.or_else(emptiest);
        // An old copy is better than none, and small changes may still fit.
        let staying: Option<NodeId> = present.filter(|it| self.has_copy(*it, agent));
        let is_behind: bool = staying.is_none_or(|it| rooms.has_refused(it, &agent.id));
        if next.is_none() && is_behind && nodes().any(|node| self.may_keep(node, source)) {
            self.measured.entry(source).or_default().insert(agent.id.clone());
            self.too_large.insert(agent.id.clone(), bytes);
        }
        if let Some(keeper) = next.or(staying) {
            self.appoint(keeper, agent, source);
        }
    }

    /// Orders one copy of each HOME. Returns whether the copies of empty HOMEs wait for a burst.
    fn order_all(&mut self) -> bool {
        let now: Timestamp = self.now;
        let mut empty: Vec<(&Agent, NodeId)> = Vec::new();
        let state: &State = self.state;
        let mut missing: BTreeMap<NodeId, Vec<(&Agent, Option<NodeId>)>> = BTreeMap::new();
        for agent in state.agents().values() {
            let Some(source) = source(state, agent) else { continue };
            if !self.known.has_arrived(agent) {
                // Its keepers still have the HOME of the previous node, which the host may need.
                continue;
            }
            let suits = |node: &NodeId| self.may_keep(*node, source);
            let chosen = self.known.succession.chosen.get(&agent.id);
            let others = || self.known.present_keepers(agent).into_iter().find(suits);
            match chosen.copied().filter(suits).or_else(others) {
                Some(keeper)
                    if !self.lacks_room(keeper, agent)
                        && self.is_flawless(keeper, agent, source) =>
                {
                    self.appoint(keeper, agent, source);
                }
                None if self.known.is_new_and_empty(agent, now) => empty.push((agent, source)),
                present => missing.entry(source).or_default().push((agent, present)),
            }
        }
        let postpones: bool = !empty.is_empty() && is_burst(state, now);
        if !postpones {
            for (agent, source) in empty {
                missing.entry(source).or_default().push((agent, None));
            }
        }
        for (source, agents) in missing {
            let next: BTreeMap<AgentId, NodeId> =
                new_keepers(state, source, &self.chosen).into_iter().collect();
            for (agent, present) in agents {
                self.replace(agent, source, present, next.get(&agent.id).copied());
            }
        }
        postpones
    }

    /// Gives a few agents new keepers for balance.
    fn spread(&mut self) {
        let limit = self.known.succession.free_moves();
        if limit == 0 {
            return;
        }
        let state = self.state;
        let present = self.chosen.clone();
        keepers::moves(state, &present, limit, |agent, to| {
            let source = source(state, agent).filter(|source| {
                !state.nodes()[source].health.is_sick()
                    && self.known.succession.is_settled(&agent.id)
                    && self.objection(to, agent, *source).is_none()
                    && self.known.succession.chosen.get(&agent.id) == present.get(&agent.id)
                    && self.has_copy(present[&agent.id], agent)
                    && self.fits(to, agent, self.size(agent, *source))
            });
            let Some(source) = source else { return false };
            tracing::info!(agent = %agent.id, node.id = to.0, "moving the copy of a HOME for balance");
            self.appoint(to, agent, source);
            true
        });
    }

    /// Lets replaced keepers go on with their copies, and returns them with their agents.
    fn order_previous(&mut self) -> Vec<(&'a Agent, NodeId)> {
        let succession = &self.known.succession;
        let replaced = succession.chosen.iter().filter(|(id, it)| self.chosen.get(id) != Some(it));
        let mut previous: BTreeMap<&AgentId, NodeId> = replaced.map(|(id, it)| (id, *it)).collect();
        // After two changes in a row, only the first keeper is known to have a current copy.
        previous.extend(succession.previous_keepers());
        let order = |(id, keeper): (&AgentId, NodeId)| {
            self.chosen.get(id).filter(|next| **next != keeper)?;
            let agent = self.state.agent(id)?;
            let source = source(self.state, agent).filter(|source| *source != keeper)?;
            let can_serve = is_up(self.state, keeper)
                && (self.has_copy(keeper, agent) || self.known.held(agent).is_some())
                && !self.lacks_room(keeper, agent);
            can_serve.then(|| self.order_once(keeper, agent, source))?;
            Some((agent, keeper))
        };
        previous.into_iter().filter_map(order).collect()
    }
}

/// Returns whether the disk with a node's HOMEs is nearly full.
pub(super) fn is_full(node: &Node) -> bool {
    node.report.as_ref().is_some_and(NodeReport::is_short_of_disk)
}

/// Returns the message with which `reader` may fetch an agent's HOME from the node `source`.
pub fn home_source(
    state: &State,
    secret: &[u8],
    agent: &Agent,
    source: NodeId,
    reader: NodeId,
) -> Option<HomeSource> {
    let generation = agent.generation.0;
    let permission = Permission { agent: &agent.id, uid: agent.uid, generation, reader };
    let generation_min = fleet_core::scheduler::homes::generation_min(agent, reader);
    let refuses_damage = agent.writes().accepted != agent.generation;
    let own = agent.placement.as_ref().filter(|placement| placement.node == reader);
    Some(HomeSource {
        generation_min,
        number_min: own.map(|placement| state_number(placement.home_number)),
        refuses_damage,
        given_up: Some(state_number(agent.writes().given_up)),
        ..permit(state, secret, source, &permission)?
    })
}

/// Returns the message that carries a permission to read a HOME on the node `source`.
pub(super) fn permit(
    state: &State,
    secret: &[u8],
    source: NodeId,
    permission: &Permission<'_>,
) -> Option<HomeSource> {
    let generation = permission.generation;
    Some(HomeSource {
        node_id: source.0,
        address: state.nodes().get(&source)?.address.api.clone(),
        generation,
        generation_min: None,
        refuses_damage: true,
        given_up: None,
        number_min: None,
        permission: permission.sign(&permission::key(secret, source)),
    })
}

impl Inner {
    /// Returns whether an agent's HOME is on the node on which the agent is placed. After a move
    /// the host first fetches the HOME, and after a takeover the host first installs its copy.
    pub(super) fn has_arrived(&self, agent: &Agent) -> bool {
        let placement = agent.placement.as_ref();
        let Some(placement) = placement.filter(|it| it.home.is_some() || it.expects_home) else {
            return true;
        };
        let reported = self.hosts.get(&placement.node).and_then(|host| host.homes.get(&agent.id));
        reported.into_iter().flatten().any(|report| {
            !report.is_copy && report.uid == agent.uid && report.generation == agent.generation.0
        })
    }

    /// Returns the nodes that keep a copy of a name already. Nodes with an order come first, and
    /// then nodes that report a copy: those in the log's list, and then the newest.
    fn present_keepers(&self, agent: &Agent) -> Vec<NodeId> {
        let mut copies: Vec<_> = self.of_name(&agent.id).filter(|it| it.report.is_copy).collect();
        copies.sort_by_key(|it| {
            let number = (it.report.epoch, it.report.round);
            (it.report.generation, is_listed(agent, it.node), number, u64::MAX - it.age_ms, it.node)
        });
        let reported = copies.iter().rev().map(|it| it.node);
        self.with_orders.of(&agent.id).iter().copied().chain(reported).collect()
    }

    /// Returns whether each live node has reported, or has had the time to report.
    fn has_heard_all(&mut self, state: &State) -> bool {
        let is_heard = |node: &Node| {
            self.hosts.contains_key(&node.id)
                || self.awaited.get(&node.id).is_some_and(|it| it.elapsed() >= REPORT_MAX)
        };
        let up = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
        if up.clone().all(is_heard) {
            return true;
        }
        for node in up {
            self.awaited.entry(node.id).or_insert_with(Instant::now);
        }
        false
    }

    /// Chooses the keepers of all agents. Calls the nodes whose orders have changed, and those that
    /// make copies for planned moves.
    ///
    /// Returns whether the choice is settled, so that only a change needs another one.
    pub(super) fn choose(&mut self, state: &State, secret: &[u8]) -> bool {
        self.wishes.retain(|(id, _), wish| {
            wish.last.elapsed() < WISH_MAX && state.agent(id).is_some_and(|it| wish.is_for(it))
        });
        self.forget_removed_histories(state);
        self.note_drains(state);
        if !self.has_heard_all(state) {
            // Copies that are not reported yet may exist already.
            return false;
        }
        self.note_setbacks(state);
        self.finish_successions(state);
        let mut choice = Choice {
            state,
            secret,
            known: self,
            now: clock::cluster_now(),
            orders: BTreeMap::new(),
            with_orders: NodesByAgent::default(),
            chosen: BTreeMap::new(),
            promised: BTreeMap::new(),
            measured: BTreeMap::new(),
            too_large: BTreeMap::new(),
        };
        let has_postponed: bool = choice.order_all();
        choice.spread();
        let previous = choice.order_previous();
        let last_updates = self.last_updates(state, secret);
        let is_waiting = has_postponed || !previous.is_empty() || !last_updates.is_empty();
        for (keeper, agent, order) in last_updates {
            choice.with_orders.add(&agent, keeper);
            choice.orders.entry(keeper).or_default().insert(agent, order.into());
        }
        let mut called = BTreeSet::new();
        for (id, to) in self.wishes.keys() {
            let Some(agent) = state.agent(id) else { continue };
            let Some(source) = source(state, agent).filter(|source| source != to) else { continue };
            called.insert(*to);
            choice.order_once(*to, agent, source);
            if let Some(copy) = choice.orders.entry(*to).or_default().get_mut(id).map(Arc::make_mut)
            {
                // The move waits for the copy alone.
                copy.lacking.clear();
                copy.is_urgent = true;
            }
        }
        let nodes: BTreeSet<NodeId> =
            self.orders.keys().chain(choice.orders.keys()).copied().collect();
        called.extend(nodes.into_iter().filter(|it| self.orders.get(it) != choice.orders.get(it)));
        let Choice { orders, with_orders, chosen, measured, too_large, .. } = choice;
        let has_new_orders = !called.is_empty();
        self.succession.note_choice(chosen, previous);
        self.orders = orders;
        self.with_orders = with_orders;
        self.burst.note_choice(state, has_postponed);
        self.rooms.measured = measured;
        self.rooms.too_large = too_large;
        called.extend(self.rooms.urgent_nodes(state));
        called.extend(self.name_keepers(state, has_new_orders));
        called.iter().for_each(|node| self.calls.entry(*node).or_default().notify_one());
        !is_waiting
            && !self.setbacks.are_pending()
            && called.is_empty()
            && self.rooms.measured.is_empty()
    }
}
