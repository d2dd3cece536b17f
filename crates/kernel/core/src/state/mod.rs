//! Holds all records, and changes them so that records and index always agree.
//!
//! `tables.rs` lists the tables of records, and `table.rs` notes which records have changed.
//! `visits.rs` counts the records that readers visit.
//! `placing.rs` decides how an agent gets and loses its placement; read it next. `quorum.rs`
//! decides whether enough nodes vote, `quarantine.rs` which ports agents cannot have, `events.rs`
//! what is remembered, and `home_source.rs` with which HOME an agent continues. `secrets.rs` keeps
//! encrypted secrets. `recovery.rs` continues a cluster that lost its majority, and `restored.rs`
//! keeps a restore from undoing a protection. `tasks/` keeps tasks and schedules, and `webhooks.rs`
//! the requests that wait for their agents.
//!
//! Commands call the methods that change the state. Everybody else reads.
//!
//! May import: `rules`, `rejection`, `model`, `constraints`, `capacity`, `index`.

mod access;
pub(crate) mod audit;
mod backups;
mod bundles;
pub(crate) mod changes;
pub(crate) mod digest;
pub(crate) mod events;
pub(crate) mod fleet_draft;
pub mod headroom;
mod holdings;
pub(crate) mod home_source;
pub(crate) mod homes;
mod leftovers;
mod notifiers;
pub mod placing;
mod purges;
pub(crate) mod quarantine;
pub(crate) mod quorum;
pub mod recovery;
mod restored;
pub(crate) mod sealed;
pub(crate) mod secrets;
mod site;
mod table;
mod tables;
pub(crate) mod tasks;
mod tenancies;
pub(crate) mod usage;
mod visits;
mod webhooks;

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet, VecDeque},
    string::String,
    vec::Vec,
};

use fleet_types::{
    AgentId, Epoch, FleetName, NodeId, RequestId, Revision, Timestamp, TokenId,
    limits::{
        HOMES_REMEMBERED_MAX, REQUESTS_REMEMBERED_MAX, REQUESTS_REMEMBERED_MIN,
        REQUESTS_REMEMBERED_MS,
    },
};

use crate::{
    capacity::{BuddyAllocator, NodeCapacity, Totals},
    index::Index,
    model::{
        Agent, Cluster, EventGroup, EventKind, Fleet, Home, JoinToken, Key, Lifecycle, Node,
        NodeStatus, PendingReason, PlacementPolicy, PurgeStage, Record, RequestRecord,
    },
    rejection::Rejection,
    rules::{RULES, RULES_OF_DESCENT, RULES_OF_HOMES},
    state::{
        events::GroupEvents, holdings::Holdings, leftovers::Leftovers, table::Table,
        tables::Tables, tasks::TaskIndex, webhooks::WebhookSizes,
    },
};

/// The replicated state. Anyone may read it, but only commands change it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    tables: Tables,
    // The following fields are derived from the records and never stored.
    request_order: BTreeMap<u64, RequestId>,
    requests_by_fleet: Holdings<u64, REQUESTS_REMEMBERED_MAX>,
    events_by_kind: BTreeMap<EventGroup, GroupEvents>,
    homes_by_fleet: Holdings<(Revision, AgentId), HOMES_REMEMBERED_MAX>,
    homes_by_age: BTreeSet<(Revision, AgentId)>,
    audit_by_caller: BTreeMap<String, VecDeque<u64>>,
    purging: BTreeSet<FleetName>,
    task_index: TaskIndex,
    webhook_sizes: WebhookSizes,
    leftovers: Leftovers,
    index: Index,
    #[cfg(feature = "planted")]
    accepts_stale_epochs: bool,
}

/// Time and revision of a command. The records that it changes carry both.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) at: Timestamp,
    pub(crate) revision: Revision,
}

impl State {
    /// Rebuilds a state from its records, which may come in any order.
    pub fn restore(records: impl IntoIterator<Item = Record>) -> Self {
        let mut state = Self { tables: Tables::restore(records), ..Self::default() };
        let requests = state.tables.requests.values();
        state.request_order = requests.map(|it| (it.serial, it.id.clone())).collect();
        state.homes_by_age = state.homes().map(|it| (it.revision, it.agent.clone())).collect();
        for (serial, id) in &state.request_order {
            id.fleet().iter().for_each(|fleet| state.requests_by_fleet.insert(fleet, *serial));
        }
        for key in &state.homes_by_age {
            state.homes_by_fleet.insert(&key.1.fleet, key.clone());
        }
        for event in state.tables.events.values() {
            state.events_by_kind.entry(event.what.group()).or_default().push(event);
        }
        for (serial, entry) in state.tables.audit.iter() {
            state.audit_by_caller.entry(entry.note.caller.clone()).or_default().push_back(*serial);
        }
        let purges = state.tables.tenancies.values().filter(|it| it.stage != PurgeStage::Idle);
        state.purging = purges.map(|it| it.fleet.clone()).collect();
        state.task_index = TaskIndex::of(&state.tables);
        state.tables.webhooks.values().for_each(|it| state.webhook_sizes.note(it, true));
        state.leftovers = Leftovers::of(&state);
        let policy = state.placement_policy();
        for node in state.tables.nodes.values() {
            state.index.put_node(None, node, &policy);
        }
        for agent in state.tables.agents.values() {
            state.index.add_agent(&agent.id, &agent.spec, &state.tables.nodes);
            let Some(placement) = &agent.placement else {
                state.index.unplaced.insert(agent.id.clone());
                continue;
            };
            if placement.evicting {
                state.index.leaving.insert(agent.id.clone());
            }
            if let Some(room) = state.index.rooms.get_mut(&placement.node) {
                room.take_exactly(&agent.spec, placement.block);
            }
            if let Some(node) = state.tables.nodes.get(&placement.node) {
                state.index.settle(&agent.id, &agent.spec, node);
            }
        }
        for kept in state.tables.quarantine.values() {
            if let Some(room) = state.index.rooms.get_mut(&kept.node) {
                room.keep_block(kept.block);
            }
        }
        for node in state.tables.nodes.values() {
            state.index.refresh_load(node.id);
        }
        state
    }

    /// Returns every record.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        let events = self.tables.events.values().cloned().map(Record::Event);
        self.tables.records_but_events().chain(events)
    }

    /// Returns the record with this key.
    pub fn record(&self, key: &Key) -> Option<Record> {
        self.tables.record(key)
    }

    /// Returns the keys of all records that changed since the last call. The caller stores those
    /// that exist, and deletes the others.
    pub fn take_changed(&mut self) -> BTreeSet<Key> {
        self.tables.take_changed()
    }

    /// Returns the cluster record; none before `init`.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.tables.cluster.get(&())
    }

    /// Returns the nodes by number.
    pub fn nodes(&self) -> &Table<NodeId, Node> {
        &self.tables.nodes
    }

    /// Returns the fleets by name.
    pub fn fleets(&self) -> &BTreeMap<FleetName, Fleet> {
        &self.tables.fleets
    }

    /// Returns the agents by name.
    pub fn agents(&self) -> &Table<AgentId, Box<Agent>> {
        &self.tables.agents
    }

    /// Returns the agent with this name.
    pub fn agent(&self, id: &AgentId) -> Option<&Agent> {
        self.tables.agents.get(id).map(Box::as_ref)
    }

    /// Returns the agents of a fleet by name.
    pub fn fleet_agents(&self, fleet: &FleetName) -> impl Iterator<Item = &Agent> {
        let first = "0".parse().expect("the smallest text that is a name");
        let start = AgentId { fleet: fleet.clone(), agent: first };
        let of_fleet = fleet.clone();
        self.tables
            .agents
            .range(start..)
            .map(|(_, agent)| agent.as_ref())
            .take_while(move |a| a.id.fleet == of_fleet)
    }

    /// Returns the join tokens by id.
    pub fn tokens(&self) -> &BTreeMap<TokenId, JoinToken> {
        &self.tables.tokens
    }

    /// Returns the remembered requests by idempotency key.
    pub fn requests(&self) -> &BTreeMap<RequestId, RequestRecord> {
        &self.tables.requests
    }

    /// Returns the capacity of a registered node.
    pub fn room(&self, node: NodeId) -> Option<&NodeCapacity> {
        self.index.rooms.get(&node)
    }

    /// Returns which ports of a registered node are free and which ones agents have.
    pub fn ports(&self, node: NodeId) -> Option<&BuddyAllocator> {
        self.room(node).map(NodeCapacity::ports)
    }

    /// Returns the agents that are placed on a node.
    pub fn placed_on(&self, node: NodeId) -> impl ExactSizeIterator<Item = &AgentId> {
        static NONE: BTreeSet<AgentId> = BTreeSet::new();
        self.tables.agents.visiting(self.index.placed.get(&node).unwrap_or(&NONE).iter())
    }

    /// Returns the agents without a placement.
    pub fn unplaced(&self) -> impl Iterator<Item = &AgentId> {
        self.index.unplaced.iter()
    }

    /// Returns the agents that must leave a live node and will be placed elsewhere once it confirms
    /// that they stopped.
    pub fn on_the_move(&self) -> impl Iterator<Item = &Agent> {
        self.index.leaving.iter().filter_map(|id| self.agent(id)).filter(|agent| {
            let node = agent.placement.as_ref().and_then(|p| self.tables.nodes.get(&p.node));
            let is_up = node.is_some_and(|node| node.status == NodeStatus::Active);
            is_up && agent.lifecycle == Lifecycle::Live
        })
    }

    /// Returns the agents that wait for a lost node because failover is paused.
    pub(crate) fn held_for(&self, node: NodeId) -> impl Iterator<Item = &Agent> {
        self.unplaced().filter_map(|id| self.agent(id)).filter(move |agent| {
            let former = agent.former.is_some_and(|(former, _)| former == node);
            former && agent.pending == Some(PendingReason::MovesPaused)
        })
    }

    /// Returns the locations of the HOMEs of deleted agents.
    pub fn homes(&self) -> impl ExactSizeIterator<Item = &Home> {
        self.tables.homes.values()
    }

    /// Returns the node with the newest HOME of an agent, even if the agent was deleted. This is
    /// the node that it was placed on last.
    pub fn home_of(&self, id: &AgentId) -> Option<NodeId> {
        match self.agent(id) {
            Some(Agent { placement: Some(placement), .. }) => Some(placement.node),
            Some(agent) => agent.former.map(|(node, _)| node),
            None => self.deleted_home(id).map(|home| home.node),
        }
    }

    /// Returns the newest rules version that all voters can apply, including nodes that will vote.
    pub fn rules(&self) -> u32 {
        self.rules_with(core::iter::empty())
    }

    /// Returns the newest rules version that all voters and these other nodes can apply. Nodes that
    /// reported no version do not count.
    pub fn rules_with(&self, others: impl Iterator<Item = NodeId>) -> u32 {
        let nodes = self.index.voters.iter().copied().chain(others);
        let rules = nodes.filter_map(|id| Some(self.tables.nodes.get(&id)?.report.as_ref()?.rules));
        rules.min().unwrap_or(RULES).min(RULES)
    }

    /// Returns the placement policy, or the default before `init`.
    pub fn placement_policy(&self) -> PlacementPolicy {
        self.cluster().map(|cluster| cluster.placement.clone()).unwrap_or_default()
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    pub(crate) fn totals(&self) -> &Totals {
        &self.index.totals
    }

    pub(crate) fn require_node(&self, id: NodeId) -> Result<&Node, Rejection> {
        self.tables.nodes.get(&id).ok_or(Rejection::NodeUnknown(id))
    }

    /// Returns a node if `epoch` is its current epoch. Refuses late messages of an earlier epoch.
    pub(crate) fn require_epoch(&self, id: NodeId, epoch: Epoch) -> Result<&Node, Rejection> {
        let node = self.require_node(id)?;
        #[cfg(feature = "planted")]
        if self.accepts_stale_epochs {
            return Ok(node);
        }
        if node.epoch == epoch {
            return Ok(node);
        }
        Err(Rejection::StaleEpoch { node: id, current: node.epoch })
    }

    /// Plants a mistake, so that a test can prove that it would notice: every epoch passes as the
    /// current one.
    #[cfg(feature = "planted")]
    pub fn plant_stale_epochs(&mut self) {
        self.accepts_stale_epochs = true;
    }

    pub(crate) fn require_agent(&self, id: &AgentId) -> Result<&Agent, Rejection> {
        self.agent(id).ok_or_else(|| Rejection::AgentUnknown(id.clone()))
    }

    pub(crate) fn put_cluster(&mut self, cluster: Cluster) {
        let shares = |policy: &PlacementPolicy| (policy.memory_percent, policy.cpu_percent);
        let before = shares(&self.placement_policy());
        let policy = cluster.placement.clone();
        self.tables.cluster.insert((), cluster);
        if shares(&policy) != before {
            for node in self.tables.nodes.values() {
                self.index.put_node(Some(node), node, &policy);
            }
        }
    }

    pub(crate) fn put_node(&mut self, node: Node) {
        let policy = self.placement_policy();
        self.index.put_node(self.tables.nodes.get(&node.id), &node, &policy);
        self.tables.nodes.insert(node.id, node);
    }

    pub(crate) fn remove_node(&mut self, id: NodeId) {
        let Some(node) = self.tables.nodes.remove(&id) else { return };
        self.index.remove_node(&node);
        let kept: Vec<u16> = self.quarantined(id).map(|kept| kept.block.base).collect();
        for base in kept {
            self.forget_quarantine(id, base);
        }
        self.clear_node(id);
    }

    pub(crate) fn put_fleet(&mut self, fleet: Fleet) {
        self.note_bounds(&fleet);
        self.tables.fleets.insert(fleet.name.clone(), fleet);
    }

    pub(crate) fn remove_fleet(&mut self, name: &FleetName) {
        self.tables.fleets.remove(name);
        self.remove_schedules_of(name);
    }

    pub(crate) fn put_token(&mut self, token: JoinToken) {
        self.tables.tokens.insert(token.id.clone(), token);
    }

    pub(crate) fn remove_token(&mut self, id: &TokenId) {
        self.tables.tokens.remove(id);
    }

    /// Remembers a request, and forgets those that are too old to be repeated.
    ///
    /// `now` is none under older rules, which only limit the number of requests.
    pub(crate) fn remember(
        &mut self,
        id: RequestId,
        fingerprint: u64,
        revision: Revision,
        now: Option<Timestamp>,
    ) {
        let serial = self.request_order.last_key_value().map_or(0, |(last, _)| last + 1);
        self.request_order.insert(serial, id.clone());
        id.fleet().iter().for_each(|fleet| self.requests_by_fleet.insert(fleet, serial));
        let at = now.unwrap_or(Timestamp(0));
        let record = RequestRecord { id: id.clone(), fingerprint, serial, revision, at };
        self.tables.requests.insert(id, record);
        while self.has_old_request(now) {
            self.forget_request();
            // The first removal needs no allowance, because it makes room for the new request.
            if self.allowance() == 0 || !self.has_old_request(now) {
                break;
            }
            self.spend(1);
        }
    }

    /// Forgets the oldest request; in a full store, that of a fleet beyond its share.
    fn forget_request(&mut self) {
        let is_full = self.has_shares() && self.tables.requests.len() > REQUESTS_REMEMBERED_MAX;
        let surplus = is_full.then(|| self.requests_by_fleet.surplus().next()).flatten();
        if let Some(&serial) = surplus.or(self.request_order.keys().next())
            && let Some(id) = self.request_order.remove(&serial)
        {
            id.fleet().iter().for_each(|fleet| self.requests_by_fleet.remove(fleet, &serial));
            self.tables.requests.remove(&id);
        }
    }

    /// Returns whether the state should forget the oldest request.
    fn has_old_request(&self, now: Option<Timestamp>) -> bool {
        match self.tables.requests.len() {
            ..=REQUESTS_REMEMBERED_MIN => false,
            count if count > REQUESTS_REMEMBERED_MAX => true,
            _ => now.is_none_or(|now| {
                let oldest = self.request_order.first_key_value();
                let oldest = oldest.and_then(|(_, id)| self.tables.requests.get(id));
                oldest.is_some_and(|oldest| oldest.at.plus_ms(REQUESTS_REMEMBERED_MS) <= now)
            }),
        }
    }

    /// Stores a changed agent. Its placement must be on the same node as before.
    pub(crate) fn put_agent(&mut self, agent: Agent) {
        if agent.placement.as_ref().is_some_and(|placement| placement.evicting) {
            self.index.leaving.insert(agent.id.clone());
        } else {
            self.index.leaving.remove(&agent.id);
        }
        self.tables.agents.insert(agent.id.clone(), Box::new(agent));
    }

    /// Removes an agent without a placement. Newer `rules` remember where its HOME is.
    pub(crate) fn remove_agent(&mut self, rules: u32, id: &AgentId, now: Moment) {
        self.index.unplaced.remove(id);
        if let Some(agent) = self.tables.agents.remove(id) {
            self.clear_agent(id, now.at);
            self.index.remove_agent(&id.fleet, &agent.spec);
            let home =
                agent.former.filter(|_| rules >= RULES_OF_HOMES && !self.is_purged(id, agent.uid));
            if let Some((node, _)) = home.filter(|(node, _)| self.tables.nodes.contains_key(node)) {
                let mut home = Home::on(id.clone(), node, now.revision);
                if rules >= RULES_OF_DESCENT {
                    home.left = agent.left;
                    home.last = agent.last_home();
                }
                self.keep_home(home);
            }
            self.record_event(now, None, Some(id.clone()), EventKind::AgentDeleted);
        }
    }
}
