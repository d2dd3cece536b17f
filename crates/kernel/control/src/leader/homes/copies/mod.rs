//! Decides which nodes keep copies of HOMEs, and knows how old each copy is.
//!
//! Every agent has a copy of its HOME on one other node, its keeper. The keeper is the node on
//! which the agent would continue after a loss, so that copies are where the room is. A planned
//! move makes the agent's next node a second keeper, and begins once that copy is current.
//!
//! The log lists only the keepers that have every acknowledged write. A new leader asks the hosts
//! for the rest, so that no log entry is needed while copies are updated.
//!
//! `reports.rs` stores the reports of the hosts. `keepers.rs` chooses the nodes that keep copies,
//! `histories.rs` lets earlier states follow them, and `handover.rs` tells whether a node may go.
//! `on_demand.rs` names the keepers to the nodes of their agents, and `succession.rs` replaces a
//! keeper without a gap. `setbacks.rs` finds the keepers that lag,
//! and `held.rs` those that hang.
//! `wishes.rs` follows the copies for planned moves, and `readers.rs` knows who may read a HOME.
//! `losses.rs` awaits new reports after a loss, and `index.rs` finds the nodes of an agent.
//! `orders.rs` builds and signs the orders that have changed.
//! `room.rs` knows the room on disks, and `bursts.rs` postpones the copies of empty HOMEs.
//! `numbers.rs` finds the HOMEs that are behind another state.

mod bursts;
mod handover;
mod held;
mod histories;
mod index;
mod keepers;
mod losses;
mod numbers;
mod on_demand;
mod orders;
mod readers;
mod reports;
mod room;
mod setbacks;
mod succession;
mod wishes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_core::{
    Agent, NodeStatus, State,
    scheduler::homes::{Homes, KnownHome},
};
use fleet_home::SourceError;
use fleet_proto::{
    convert::{api::count, host::agent_key},
    host::{AgentKey, HomeReport, Keepers, KeptCopy},
};
use fleet_runtime::{Timers, clock};
use fleet_types::{AgentId, NodeId, Timestamp};
use futures::FutureExt;
use tokio::{
    sync::{Notify, RwLock, watch},
    time::{Instant, sleep},
};

use self::{
    histories::NodeHistories,
    index::NodesByAgent,
    keepers::{is_up, source},
    on_demand::Arrivals,
    orders::Orders,
    reports::Reported,
    wishes::Wish,
};
pub use self::{
    keepers::{home_source, is_listed},
    readers::ReadPermit,
};
use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Pause between two looks while the choice of keepers waits for something.
const LOOK: Duration = Duration::from_secs(1);
/// Longest pause in a large cluster, because a new agent's acknowledgements wait for its keeper.
const LOOK_PAUSE_MAX: Duration = Duration::from_secs(3);
/// Pause between two calls to a host that makes a copy for a planned move.
const WISH_PAUSE: Duration = Duration::from_millis(200);
/// Factor by which the pause of a large cluster shrinks while moves wait.
const MOVES_HASTE: u32 = 5;
/// Time for which a copy for a planned move is kept after the last request for it.
const WISH_MAX: Duration = Duration::from_secs(60);
/// Longest time to wait for the first report of a host.
const REPORT_MAX: Duration = Duration::from_secs(2);
/// Longest time to wait for new reports in [`Copies::refresh`].
const REFRESH_MAX: Duration = Duration::from_millis(300);
/// Shortest pause between two calls to a host for each name on it, because each call has all
/// orders, and each step of each move asks for one. The limit leaves time for a refresh.
const CALL_PAUSE_PER_NAME: Duration = Duration::from_micros(50);
const CALL_PAUSE_MAX: Duration = Duration::from_millis(200);
/// Age from which on a copy counts as a problem.
const BEHIND_MS: u64 = 30_000;
/// Time for which a new leader names no missing copy, because a host has not reported yet.
const UNHEARD_MAX: Duration = Duration::from_secs(10);
/// Time after the placement of an agent for which a missing copy is no problem.
const SETTLED_MS: u64 = 60_000;

/// A report on a HOME or a copy, with its node and present age.
pub struct Found {
    /// The node that has the files.
    pub node: NodeId,
    /// The node's last report on the files.
    pub report: HomeReport,
    /// Present age of the files, in milliseconds.
    pub age_ms: u64,
}

/// Agents that would lose more than the last seconds with their nodes.
#[derive(Default)]
pub struct Lagging {
    /// Agents whose newest copy is old.
    pub behind: Vec<AgentId>,
    /// Agents without a copy.
    pub without: Vec<AgentId>,
    /// Agents whose HOMEs no keeper could copy, with the reasons. The other lists lack them.
    pub uncopyable: BTreeMap<AgentId, String>,
    /// Agents whose answers wait long for the reading of their HOMEs, with the reasons.
    pub slow: BTreeMap<AgentId, String>,
    /// Agents whose builds have failed on their keepers, with the reasons.
    pub unbuilt: BTreeMap<AgentId, String>,
}

#[derive(Default)]
struct Inner {
    hosts: BTreeMap<NodeId, Reported>,
    /// The nodes in `hosts` that report files of each name.
    with_files: NodesByAgent,
    histories: BTreeMap<NodeId, NodeHistories>,
    /// The nodes in `histories` that report earlier states of each name.
    with_states: NodesByAgent,
    rooms: room::Rooms,
    burst: bursts::Burst,
    setbacks: setbacks::Setbacks,
    succession: succession::Succession,
    /// Hosts that have not reported, with the time of the first look.
    awaited: BTreeMap<NodeId, Instant>,
    /// Copies that each node is to keep.
    orders: Orders,
    /// The nodes that were up when `keepers` was derived from `orders`.
    named_for: Vec<on_demand::UpNode>,
    /// The nodes in `orders` that are to keep a copy of each name.
    with_orders: NodesByAgent,
    /// The agents on each node whose HOMEs had not arrived at the last look.
    arriving: BTreeMap<NodeId, Vec<AgentId>>,
    /// Keepers of the HOMEs on each node.
    keepers: BTreeMap<NodeId, Keepers>,
    readers: readers::Readers,
    timers: Timers,
    /// The agents with a loss, each after the node that may have the lost messages.
    losses: Vec<(NodeId, AgentId)>,
    /// Copies for planned moves, by agent and next node.
    wishes: BTreeMap<(AgentId, NodeId), Wish>,
    /// Drained nodes, each with the time at which this leader first saw the drain.
    drains: BTreeMap<NodeId, Instant>,
    calls: BTreeMap<NodeId, Arc<Notify>>,
}

/// The leader's knowledge of HOMEs and copies.
pub struct Copies {
    inner: Mutex<Inner>,
    /// Counts the reports.
    reports: watch::Sender<u64>,
    /// Signals the first report of a host, which may have the HOMEs of waiting agents.
    first: Notify,
    /// Signals that acknowledgements or a planned move wait for a new keeper.
    keeper_needed: Notify,
    /// Signals news about room, earlier states or balance, for which no caller waits.
    look_needed: Notify,
    /// Signals that planned moves wait for further rounds of their copies.
    rounds_needed: Notify,
    /// Keeps a list from overtaking the decision that its HOME is behind.
    pub(super) order_of_lists: RwLock<()>,
    /// The results of builds, which go where the HOMEs go.
    pub builds: super::builds::Builds,
}

impl Default for Copies {
    fn default() -> Self {
        Self {
            inner: Mutex::default(),
            reports: watch::Sender::new(0),
            first: Notify::new(),
            keeper_needed: Notify::new(),
            look_needed: Notify::new(),
            rounds_needed: Notify::new(),
            order_of_lists: RwLock::default(),
            builds: super::builds::Builds::default(),
        }
    }
}

impl Inner {
    /// Lets the leader call a host at once, if the leader has a session with the host.
    fn call(&self, node: NodeId) {
        if let Some(call) = self.calls.get(&node) {
            call.notify_one();
        }
    }

    /// Returns the reports on an agent's files, with their present ages.
    fn of(&self, agent: &AgentId, uid: u32) -> Vec<Found> {
        self.of_name(agent).filter(|found| found.report.uid == uid).collect()
    }

    /// Like [`Inner::of`], with the files of earlier agents of the same name.
    fn of_name<'a>(&'a self, agent: &'a AgentId) -> impl Iterator<Item = Found> + 'a {
        let reports = self.reports_on(agent);
        reports.map(|(node, report, age_ms)| Found { node, report: report.clone(), age_ms })
    }

    /// Like [`Inner::of_name`] without a clone, for work that visits all names after each report.
    fn reports_on<'a>(
        &'a self,
        agent: &'a AgentId,
    ) -> impl Iterator<Item = (NodeId, &'a HomeReport, u64)> + 'a {
        self.with_files.of(agent).iter().flat_map(move |node| {
            let reported = &self.hosts[node];
            reported.homes.get(agent).into_iter().flatten().map(move |report| {
                let passed = u64::try_from(reported.at.elapsed().as_millis()).unwrap_or(u64::MAX);
                (*node, report, report.age_ms.saturating_add(passed))
            })
        })
    }
}

impl Copies {
    fn inner(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder panics")
    }

    /// Forgets everything, because another node led before.
    pub(crate) fn clear(&self, state: &State, timers: &Timers) {
        self.builds.clear();
        let setbacks = setbacks::Setbacks::stored(state);
        *self.inner() = Inner { timers: *timers, setbacks, ..Inner::default() };
    }

    /// Forgets what a host reported.
    pub(crate) fn forget_node(&self, node: NodeId) {
        let mut inner = self.inner();

        if let Some(last) = inner.hosts.remove(&node) {
            inner.with_files.update(node, &last.homes, &BTreeMap::new());
        }
        inner.awaited.remove(&node);
    }

    /// Returns the signal to call a host at once.
    pub(in crate::leader) fn calls(&self, node: NodeId) -> Arc<Notify> {
        self.inner().calls.entry(node).or_default().clone()
    }

    /// Returns the time before which a host with many files gets no further call; none if the time
    /// has passed.
    pub(in crate::leader) fn earliest_call(&self, node: NodeId) -> Option<Instant> {
        let inner = self.inner();
        let host: &Reported = inner.hosts.get(&node)?;
        let pause: Duration = CALL_PAUSE_PER_NAME * count(host.homes.len());
        // A timer would round a shorter pause up.
        let earliest: Instant = host.at + pause.min(CALL_PAUSE_MAX);
        (earliest >= Instant::now() + Duration::from_millis(1)).then_some(earliest)
    }

    /// Returns the copies that a node is to keep.
    pub(in crate::leader) fn orders(&self, state: &State, node: NodeId) -> Vec<KeptCopy> {
        let inner = self.inner();
        let orders = inner.orders.get(&node).into_iter().flatten();
        // An order may be older than a purge, and would bring the erased files back.
        let wanted = orders.filter(|(agent, order)| !state.is_purged(agent, order.uid));
        wanted.map(|(_, order)| KeptCopy::clone(order)).collect()
    }

    /// Returns the agents whose copies a node is to keep.
    pub(in crate::leader) fn kept_on<'a>(&self, state: &'a State, node: NodeId) -> Vec<&'a Agent> {
        let inner = self.inner();
        inner.orders.get(&node).into_iter().flatten().filter_map(|it| state.agent(it.0)).collect()
    }

    /// Returns the nodes that are to keep a copy of an agent's HOME; none if no node could keep
    /// one.
    pub fn keepers(&self, state: &State, agent: &Agent) -> Option<Vec<NodeId>> {
        let home = source(state, agent)?;
        let is_other = |node: &&fleet_core::Node| node.id != home && is_up(state, node.id);
        state.nodes().values().find(is_other)?;
        Some(
            self.inner()
                .with_orders
                .of(&agent.id)
                .iter()
                .copied()
                .filter(|it| *it != home)
                .collect(),
        )
    }

    /// Lets the leader call a host at once.
    pub fn call(&self, node: NodeId) {
        self.calls(node).notify_one();
    }

    /// Returns whether a node has reported no files, and is to keep no copy.
    pub(in crate::leader) fn has_nothing_on(&self, node: NodeId) -> bool {
        let inner = self.inner();
        inner.hosts.get(&node).is_some_and(|it| it.homes.is_empty())
            && inner.histories.get(&node).is_none_or(|it| it.states.is_empty())
            && !inner.orders.contains_key(&node)
    }

    /// Returns whether a node is up and has reported within `age_max`.
    pub(in crate::leader) fn has_reported(
        &self,
        state: &State,
        node: NodeId,
        age_max: Duration,
    ) -> bool {
        self.inner().has_reported(state, node, age_max)
    }

    /// Returns when a host has reported for the first time, or for the first time since a loss.
    pub(in crate::leader) async fn first_report(&self) {
        self.first.notified().await;
    }

    /// Returns all names of which a host has reported a HOME or a copy.
    pub(in crate::leader) fn names(&self) -> BTreeSet<AgentId> {
        self.inner().hosts.values().flat_map(|host| host.homes.keys().cloned()).collect()
    }

    /// Returns those of `hosts` that have not reported since a time.
    pub(in crate::leader) fn silent_since(
        &self,
        hosts: &BTreeSet<NodeId>,
        since: Instant,
    ) -> Vec<NodeId> {
        let inner = self.inner();
        let is_silent = |node: &NodeId| inner.hosts.get(node).is_none_or(|it| it.at < since);
        hosts.iter().copied().filter(is_silent).collect()
    }

    /// Returns the reports on the HOME of an agent and its copies.
    pub fn of(&self, agent: &Agent) -> Vec<Found> {
        self.inner().of(&agent.id, agent.uid)
    }

    /// Like [`Copies::of`], with the files of earlier agents of the same name.
    pub fn of_name(&self, agent: &AgentId) -> Vec<Found> {
        self.inner().of_name(agent).collect()
    }

    /// Returns what the scheduler must know to place these agents.
    pub fn known<'a>(&self, state: &State, agents: impl Iterator<Item = &'a AgentId>) -> Homes {
        let (now, mut inner) = (clock::cluster_now(), self.inner());
        let patient_since = Timestamp(now.0.saturating_sub(inner.timers.uncopied_wait_ms));
        let mut homes = Homes { is_complete: true, patient_since, ..Homes::default() };
        for node in state.nodes().values().filter(|node| node.status == NodeStatus::Active) {
            if !inner.hosts.contains_key(&node.id) {
                let since = inner.awaited.entry(node.id).or_insert_with(Instant::now);
                homes.is_complete &= since.elapsed() >= REPORT_MAX;
            }
            homes.unheard.extend(inner.is_unheard(node.id).then_some(node.id));
            homes.awaited.extend(inner.is_awaited(node.id).then_some(node.id));
        }
        for id in agents {
            let known: Vec<KnownHome> = inner.known_states(state, id, now);
            if !known.is_empty() {
                homes.known.insert(id.clone(), known);
            }
        }
        homes
    }

    /// Returns the agents whose lost messages may be on `node`.
    pub(in crate::leader) fn with_losses(&self, node: NodeId) -> Vec<AgentKey> {
        self.inner().losses.iter().filter(|it| it.0 == node).map(|it| agent_key(&it.1)).collect()
    }

    /// Returns the agents whose HOMEs have damaged files on their present nodes.
    pub fn with_damaged_homes<'a>(&self, state: &'a State) -> Vec<&'a Agent> {
        let inner = self.inner();
        let damaged = inner.hosts.values().flat_map(|host| &host.damaged);
        damaged
            .filter_map(|(id, generation)| {
                state.agent(id).filter(|it| it.generation.0 == *generation)
            })
            .collect()
    }

    /// Returns the agents whose files on `node` nobody needs, because the agent's HOME and a
    /// current, checked copy are on two other nodes.
    pub(in crate::leader) fn superseded(&self, state: &State, node: NodeId) -> Vec<AgentKey> {
        let inner = self.inner();
        let is_superseded = |id: &&AgentId| {
            let Some(agent) = state.agent(id) else { return false };
            let has = |is_copy: bool| {
                inner.reports_on(id).any(|(other, report, age_ms)| {
                    (report.uid, report.generation) == (agent.uid, agent.generation.0)
                        && other != node
                        && is_up(state, other)
                        && report.is_copy == is_copy
                        && age_ms <= BEHIND_MS
                        && !report.is_damaged
                        && (report.is_checked || !is_copy)
                })
            };
            agent.writes().loss.is_none() && !is_listed(agent, node) && has(false) && has(true)
        };
        let names = inner.hosts.get(&node).into_iter().flat_map(|host| &host.scattered);
        let on_three_nodes = names.filter(|id| inner.with_files.of(id).len() > 2);
        on_three_nodes.filter(is_superseded).map(agent_key).collect()
    }

    /// Counts the agents that have left a node, while their new nodes still fetch the HOMEs from
    /// it.
    pub(crate) fn count_fetching(&self, state: &State, from: NodeId) -> usize {
        let inner = self.inner();
        let fetching = state.agents().values().filter_map(|agent| {
            let placement = agent.placement.as_ref().filter(|it| it.home == Some(from))?;
            let waits = placement.node != from && is_up(state, placement.node);
            (waits && !inner.has_arrived(agent)).then_some(placement.node)
        });
        // Ask the new nodes for new reports, because somebody waits for them.
        let fetching = fetching.inspect(|node| inner.call(*node));
        fetching.count()
    }

    /// Describes agents whose HOMEs have no current copy.
    pub fn lagging(&self, state: &State) -> Lagging {
        let mut newest: BTreeMap<&AgentId, (u64, u64)> = BTreeMap::new();
        let mut busy: BTreeMap<&AgentId, &str> = BTreeMap::new();
        let mut lagging = Lagging { unbuilt: self.builds.unkept(state), ..Lagging::default() };
        let inner = self.inner();
        for reported in inner.hosts.values() {
            let passed = u64::try_from(reported.at.elapsed().as_millis()).unwrap_or(u64::MAX);
            for (agent, reports) in &reported.homes {
                let uid = || state.agent(agent).map(|agent| agent.uid);
                for home in reports.iter().filter(|it| !it.slowness.is_empty()) {
                    lagging.slow.extend(uid().map(|_| (agent.clone(), home.slowness.clone())));
                }
                for copy in reports.iter().filter(|it| it.is_copy && Some(it.uid) == uid()) {
                    if SourceError::exceeds_limit(&copy.problem) {
                        lagging.uncopyable.insert(agent.clone(), copy.problem.clone());
                    } else if SourceError::ends_with_stop(&copy.problem) {
                        busy.insert(agent, &copy.problem);
                    }
                    let age_ms = copy.age_ms.saturating_add(passed);
                    let known = newest.entry(agent).or_insert((copy.generation, age_ms));
                    if (copy.generation, u64::MAX - age_ms) > (known.0, u64::MAX - known.1) {
                        *known = (copy.generation, age_ms);
                    }
                }
            }
        }
        let now = clock::cluster_now();
        let nodes = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
        let may_report_soon = |node: &fleet_core::Node| {
            !inner.hosts.contains_key(&node.id)
                && inner.awaited.get(&node.id).is_none_or(|since| since.elapsed() < UNHEARD_MAX)
        };
        if nodes.clone().count() < 2 || nodes.clone().any(may_report_soon) {
            return lagging;
        }
        for agent in state.agents().values() {
            let settled = agent.placement.as_ref().filter(|it| it.placed.plus_ms(SETTLED_MS) < now);
            if settled.is_none() || source(state, agent).is_none() {
                continue;
            }
            let copy = newest.get(&agent.id).filter(|it| it.0 == agent.generation.0);
            let is_recent: bool = copy.is_some_and(|(_, age_ms)| *age_ms <= BEHIND_MS);
            if is_recent || lagging.uncopyable.contains_key(&agent.id) {
                continue;
            }
            // A busy HOME fails now and then, so its failure counts only once the copy lags.
            match (busy.get(&agent.id), copy) {
                (Some(why), _) => drop(lagging.uncopyable.insert(agent.id.clone(), (*why).into())),
                (None, Some(_)) => lagging.behind.push(agent.id.clone()),
                (None, None) => lagging.without.push(agent.id.clone()),
            }
        }
        lagging
    }

    /// Waits for new reports of all hosts, because the age of copies matters now. Returns the
    /// hosts that were too late.
    pub async fn refresh(&self, mut hosts: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let asked = Instant::now();
        let mut reports = self.reports.subscribe();
        for node in &hosts {
            self.calls(*node).notify_one();
        }
        let is_new = |_: &u64| {
            let inner = self.inner();
            hosts.iter().all(|node| inner.hosts.get(node).is_some_and(|it| it.at >= asked))
        };
        // After the limit, older reports must do.
        let _ = tokio::time::timeout(REFRESH_MAX, reports.wait_for(is_new)).await;
        self.keeper_needed.notify_one();
        let inner = self.inner();
        hosts.retain(|node| inner.hosts.get(node).is_none_or(|it| it.at < asked));
        hosts
    }
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("copies of HOMEs", &[Topic::Nodes, Topic::Agents, Topic::Fleets, Topic::Homes])
        .with_pause(WISH_PAUSE)
        .stretched(20, LOOK_PAUSE_MAX);

/// Chooses the nodes that keep copies, for as long as this node leads.
pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let Leader { raft, copies, agent_token_key, .. } = &leader;
    loop {
        let is_settled = raft.read(|state| copies.inner().choose(state, agent_token_key));
        let has_wishes = !copies.inner().wishes.is_empty();
        if has_wishes {
            copies.rounds_needed.notify_one();
        }
        // Each pass visits all agents, so even moves must leave a large cluster time for others.
        let soon: Duration = WISH_PAUSE.max(duty.pause() / MOVES_HASTE);
        let next = match raft.read(|state| copies.inner().ask_for_arrivals(state)) {
            _ if has_wishes => Next::Deadline(soon),
            Arrivals::Imminent => Next::Deadline(soon),
            Arrivals::Late => Next::Poll(LOOK),
            Arrivals::None => Next::poll_if(!is_settled, LOOK),
        };
        let pause = duty.pause().max(LOOK);
        let signal = async {
            tokio::select! {
                () = sleep(soon).then(|()| copies.keeper_needed.notified()) => {}
                () = sleep(pause).then(|()| copies.look_needed.notified()) => {}
            }
        };
        duty.rest_or(next, signal).await;
    }
}
