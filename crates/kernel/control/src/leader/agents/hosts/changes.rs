//! Tells each session with a host which changed records concern its host.
//!
//! Sessions do not wake for every log entry. Otherwise each change would cost as much as there are
//! nodes, and a cluster may have thousands.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use fleet_core::{
    Fleet, Key, Role, State,
    model::{ModelApi, ModelRoute, Provider, split_fallback},
};
use fleet_proto::{
    convert::{api::voter, models},
    providers,
    v1::{self, Member},
};
use fleet_types::{AgentId, FleetName, NodeId, RouteName};
use tokio::sync::{
    Notify,
    broadcast::error::{RecvError, TryRecvError},
    watch,
};

use crate::leader::{
    GATHER, Leader,
    driver::{Duty, Next, Rhythm},
};

pub(super) const RHYTHM: Rhythm = Rhythm::new("orders for hosts", &[]);

/// Changed records that a session has not processed yet.
#[derive(Default)]
pub(super) struct ChangeQueue {
    keys: Mutex<BTreeSet<Key>>,
    added: Notify,
    /// Gives the same signal to the exchange of model routes.
    pub(super) for_routes: Notify,
}

impl ChangeQueue {
    fn post(&self, keys: Vec<Key>) {
        self.keys.lock().expect("no holder panics").extend(keys);
        self.added.notify_one();
        self.for_routes.notify_one();
    }

    /// Returns the records that changed since the last call.
    pub(super) fn take(&self) -> BTreeSet<Key> {
        std::mem::take(&mut *self.keys.lock().expect("no holder panics"))
    }

    /// Waits until there may be changed records.
    pub(super) async fn changed(&self) {
        self.added.notified().await;
    }
}

/// Delivers changed records to the sessions, and tells all of them of new voters and removed nodes.
pub(super) struct ChangeRouter {
    queues: Mutex<BTreeMap<NodeId, Arc<ChangeQueue>>>,
    members: watch::Sender<Vec<Member>>,
    /// Changes when nodes may have been removed.
    removals: watch::Sender<()>,
    /// True if parked agents are tried again, and true if certificates are ended.
    settings: watch::Sender<(bool, bool)>,
}

/// Returns the voters, through which hosts reach the cluster.
pub(in crate::leader) fn members(state: &State) -> Vec<Member> {
    let voters = state.nodes().values().filter(|node| node.role == Role::Voter);
    voters.map(|node| voter(node.id, &node.address)).collect()
}

/// Returns the node of every placed agent.
fn places(state: &State) -> BTreeMap<AgentId, NodeId> {
    let nodes = state.nodes().keys();
    nodes.flat_map(|node| state.placed_on(*node).map(|id| (id.clone(), *node))).collect()
}

/// Returns the fleets whose agents may delegate.
fn callers(state: &State) -> BTreeSet<FleetName> {
    state.fleets().values().flat_map(|fleet| fleet.models.callers.iter().cloned()).collect()
}

/// Adds the agents to `keys` whose fleets have gained or lost the right to delegate.
fn add_callers(state: &State, known: &mut BTreeSet<FleetName>, keys: &mut BTreeSet<Key>) {
    if keys.iter().any(|key| matches!(key, Key::Fleet(_))) {
        let before = std::mem::replace(known, callers(state));
        let agents = before.symmetric_difference(known).flat_map(|it| state.fleet_agents(it));
        keys.extend(agents.map(|agent| Key::Agent(agent.id.clone())));
    }
}

/// Returns the address of the provider on whose features the agents of a route can rely.
///
/// Many servers of OpenAI's format know only chat completions, and gateways use the Responses API
/// of OpenAI and DeepSeek. So a route to these two has no address if it may fall back to another
/// server, unless the route states its provider or `model` needs that API.
pub(super) fn provider<'a>(fleet: &Fleet, route: &'a ModelRoute, model: &str) -> Option<&'a str> {
    if let Some(usual) = providers::url_of(&route.options.provider) {
        return Some(usual);
    }
    let Provider::Url(url) = &route.provider else { return None };
    let has_same_server = |fallback: &String| {
        let name: Option<RouteName> = split_fallback(fallback).0.parse().ok();
        let other: Option<&ModelRoute> = name.and_then(|name| fleet.models.routes.get(&name));
        other.is_none_or(|other| other.provider == route.provider)
    };
    let is_reliable: bool = route.api != ModelApi::OpenAi
        || !matches!(providers::at(url), Some("openai" | "deepseek"))
        || providers::needs_responses(model)
        || route.options.fallback.iter().all(has_same_server);
    is_reliable.then_some(url)
}

/// The routes that have a [`provider`], each with its address.
type Providers = BTreeSet<(FleetName, RouteName, String)>;

fn providers(state: &State) -> Providers {
    let mut all: Providers = Providers::new();
    for fleet in state.fleets().values() {
        for (name, route) in &fleet.models.routes {
            let url: Option<&str> = provider(fleet, route, "");
            all.extend(url.map(|url| (fleet.name.clone(), name.clone(), url.to_owned())));
        }
    }
    all
}

/// Adds the agents to `keys` whose models have got another provider.
fn add_rerouted(state: &State, known: &mut Providers, keys: &mut BTreeSet<Key>) {
    if keys.iter().any(|key| matches!(key, Key::Fleet(_))) {
        let before: Providers = std::mem::replace(known, providers(state));
        for (fleet, route, _) in before.symmetric_difference(known) {
            let agents = state.fleet_agents(fleet);
            let agents = agents.filter(|agent| agent.spec.route().as_ref() == Some(route));
            keys.extend(agents.map(|agent| Key::Agent(agent.id.clone())));
        }
    }
}

/// The TCP routes of the fleets that have any.
type TcpRoutes = BTreeMap<FleetName, BTreeMap<String, v1::ModelRoute>>;

fn tcp_routes(state: &State) -> TcpRoutes {
    let all = state.fleets().iter().map(|(name, it)| (name, models::tcp_routes(&it.models)));
    all.filter(|it| !it.1.is_empty()).map(|(name, routes)| (name.clone(), routes)).collect()
}

/// Adds the agents to `keys` whose fleets have got other TCP routes.
fn add_tcp_clients(state: &State, known: &mut TcpRoutes, keys: &mut BTreeSet<Key>) {
    if keys.iter().any(|key| matches!(key, Key::Fleet(_))) {
        let before: TcpRoutes = std::mem::replace(known, tcp_routes(state));
        let fleets = before.keys().chain(known.keys());
        let changed = fleets.filter(|it| before.get(*it) != known.get(*it));
        let agents = changed.flat_map(|it| state.fleet_agents(it));
        keys.extend(agents.map(|agent| Key::Agent(agent.id.clone())));
    }
}

/// Returns whether orders for a host may follow from a record.
fn may_concern_hosts(key: &Key) -> bool {
    matches!(
        key,
        Key::Agent(_) | Key::Node(_) | Key::Fleet(_) | Key::Secret(..) | Key::Quarantine(..)
    )
}

/// Returns the keys of all records that may concern a host.
fn all(state: &State) -> Vec<Key> {
    let nodes = state.nodes().keys();
    let quarantined = nodes.flat_map(|node| state.quarantined(*node));
    let quarantined = quarantined.map(|kept| Key::Quarantine(kept.node, kept.block.base));
    let agents = state.agents().keys().cloned().map(Key::Agent);
    let nodes = state.nodes().keys().copied().map(Key::Node);
    agents.chain(nodes).chain(quarantined).collect()
}

impl ChangeRouter {
    pub(super) fn new() -> Self {
        Self {
            queues: Mutex::default(),
            members: watch::channel(Vec::new()).0,
            removals: watch::channel(()).0,
            settings: watch::Sender::default(),
        }
    }

    /// Opens a queue for a node's session. An earlier queue of the node gets no more changes.
    pub(super) fn open(&self, node: NodeId) -> Arc<ChangeQueue> {
        let queue = Arc::new(ChangeQueue::default());
        self.queues.lock().expect("no holder panics").insert(node, queue.clone());
        queue
    }

    /// Closes the queue of a node that no longer has a session.
    pub(super) fn close(&self, node: NodeId) {
        self.queues.lock().expect("no holder panics").remove(&node);
    }

    /// Returns a receiver for the list of voters, which follows its changes.
    pub(super) fn members(&self) -> watch::Receiver<Vec<Member>> {
        self.members.subscribe()
    }

    /// Returns a receiver that changes when nodes may have been removed.
    pub(super) fn removals(&self) -> watch::Receiver<()> {
        self.removals.subscribe()
    }

    /// Returns a receiver that changes with the settings of the cluster that all hosts get.
    pub(super) fn settings(&self) -> watch::Receiver<(bool, bool)> {
        self.settings.subscribe()
    }

    fn note_settings(&self, state: &State) {
        let now = (state.retries_parked(), state.certificates_ended().is_some());
        self.settings.send_if_modified(|before| std::mem::replace(before, now) != now);
    }

    fn post(&self, node: NodeId, keys: Vec<Key>) {
        if let Some(queue) = self.queues.lock().expect("no holder panics").get(&node) {
            queue.post(keys);
        }
    }

    /// Posts changed records to the sessions of the nodes that they concern.
    ///
    /// `placed` holds the node of each agent after the last delivery, so that the node that an
    /// agent has left hears of the change too. An agent leaves a node only after that node's
    /// session has reported its end, or when the session itself ends, so no departure goes
    /// unnoticed. Returns the agents that were deleted.
    fn deliver<'a>(
        &self,
        state: &State,
        keys: &'a BTreeSet<Key>,
        placed: &mut BTreeMap<AgentId, NodeId>,
    ) -> Vec<&'a AgentId> {
        let mut deleted: Vec<&AgentId> = Vec::new();
        // A host must get the agents of a lost node in one message, to start them in order of need.
        let mut by_node: BTreeMap<NodeId, Vec<Key>> = BTreeMap::new();
        let mut add = |node: NodeId, key: &Key| by_node.entry(node).or_default().push(key.clone());
        for key in keys {
            match key {
                Key::Agent(id) => {
                    let agent = state.agent(id);
                    let now = agent.and_then(|agent| agent.placement.as_ref()).map(|p| p.node);
                    let before = match now {
                        Some(now) => placed.insert(id.clone(), now),
                        None => placed.remove(id),
                    };
                    let left: Option<NodeId> = before.filter(|_| before != now);
                    left.into_iter().chain(now).for_each(|node| add(node, key));
                    deleted.extend(agent.is_none().then_some(id));
                }
                Key::Quarantine(node, _) => add(*node, key),
                // The value reaches the hosts with the assignments of the agents that get it.
                Key::Secret(fleet, name) => {
                    let is_named = |of: &Fleet| state.is_secret_named(of, name);
                    if state.fleets().get(fleet).is_some_and(is_named) {
                        let agents = state.fleet_agents(fleet);
                        let placed = agents.filter_map(|it| Some((&it.id, it.placement.as_ref()?)));
                        placed.for_each(|(id, at)| add(at.node, &Key::Agent(id.clone())));
                    }
                }
                Key::Node(id) => {
                    add(*id, key);
                    if !state.nodes().contains_key(id) {
                        self.removals.send_replace(());
                    }
                    let now = members(state);
                    self.members.send_if_modified(|before| {
                        let news = *before != now;
                        *before = now;
                        news
                    });
                }
                _ => {}
            }
        }
        by_node.into_iter().for_each(|(node, keys)| self.post(node, keys));
        deleted
    }

    /// Delivers changes for as long as Raft runs.
    pub(super) async fn run(self: Arc<Self>, leader: Leader, mut duty: Duty) {
        let mut changes = leader.raft.changes();
        let (mut placed, first) = leader.raft.read(|state| (places(state), members(state)));
        self.members.send_replace(first);
        let mut known_callers = leader.raft.read(callers);
        let mut known_providers: Providers = leader.raft.read(providers);
        let mut known_tcp_routes: TcpRoutes = leader.raft.read(tcp_routes);
        loop {
            leader.raft.read(|state| self.note_settings(state));
            let Some(received) = duty.rest_or(Next::Change, changes.recv()).await else { continue };
            let mut next = match received {
                Ok(changed) => Ok(changed),
                Err(RecvError::Lagged(count)) => Err(TryRecvError::Lagged(count)),
                Err(RecvError::Closed) => return,
            };
            tokio::time::sleep(GATHER).await;
            let mut keys: Vec<Key> = Vec::new();
            let mut has_lagged: bool = false;
            loop {
                match next {
                    Ok(changed) => {
                        keys.extend(changed.iter().filter(|it| may_concern_hosts(it)).cloned())
                    }
                    Err(TryRecvError::Lagged(_)) => has_lagged = true,
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
                next = changes.try_recv();
            }
            // Some changes were missed. Deliver every record that exists, and every agent that
            // was placed before and may be gone.
            if has_lagged {
                self.removals.send_replace(());
                keys.extend(placed.keys().cloned().map(Key::Agent).chain(leader.raft.read(all)));
            }
            let mut keys: BTreeSet<Key> = keys.into_iter().collect();
            leader.raft.read(|state| {
                add_callers(state, &mut known_callers, &mut keys);
                add_rerouted(state, &mut known_providers, &mut keys);
                add_tcp_clients(state, &mut known_tcp_routes, &mut keys);
                for deleted in self.deliver(state, &keys, &mut placed) {
                    leader.observed.forget_agent(deleted);
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_core::{Agent, Evidence, Placement, Record};
    use fleet_types::{PortBlock, Timestamp};

    use super::*;
    use crate::test_records::agent;

    #[test]
    fn only_the_previous_and_the_new_host_of_an_agent_get_the_change() {
        let block = PortBlock { base: 20_000, size: 1 };
        let placement = Placement::new(NodeId(2), block, Evidence::First, Timestamp(0));
        let moved = Agent { placement: Some(placement), pending: None, ..agent(0) };
        let id = moved.id.clone();
        let state = State::restore([Record::Agent(Box::new(moved))]);
        let router = ChangeRouter::new();
        let queues = [1, 2, 3].map(|node| router.open(NodeId(node)));
        let mut placed = BTreeMap::from([(id.clone(), NodeId(1))]);
        router.deliver(&state, &BTreeSet::from([Key::Agent(id.clone())]), &mut placed);
        assert_eq!(queues.map(|queue| queue.take().len()), [1, 1, 0]);
        assert_eq!(placed, BTreeMap::from([(id, NodeId(2))]));
    }
}
