//! The operation "copy now and wait", on the node of an agent.
//!
//! [`Acknowledgements`] decides when an acknowledgement may leave. This file asks the keepers for
//! rounds, and all acknowledgements during a round share the next round. `lists.rs` writes the
//! lists of keepers to the log. A keeper whose copy lacks no write is not asked (`unchanged.rs`).
//!
//! [`Outcome::Copied`] means that a keeper's disk has all that the agent wrote before the call.

mod lists;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_mutants::{Mutant, planted};
use fleet_proto::{convert::host::parse_agent, host::Keepers, v1::UncopiedAnswers};
use fleet_supervision::acknowledgements::{Acknowledgements, Need, Release};
use fleet_types::{AgentId, NodeId};
use futures::future::BoxFuture;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::lease::renewal::Grant;

/// Pause between two looks at the lease and the timeout while an acknowledgement waits. It grows to
/// the second value, because a hanging keeper can hold thousands of them.
const LOOK: Duration = Duration::from_millis(50);
const LOOK_MAX: Duration = Duration::from_millis(250);
/// Pause after a failed call to a keeper. The pause doubles up to the second value.
const RETRY_MIN: Duration = Duration::from_millis(25);
const RETRY_MAX: Duration = Duration::from_millis(500);

/// An agent with its generation.
pub(crate) type Run = (AgentId, u64);
/// A keeper with the address of its API.
pub(crate) type KeeperAddress = (NodeId, String);
/// Asks a keeper for a round, and returns whether the keeper has confirmed the round. With true,
/// the keeper applies its journal first.
pub(crate) type Ask =
    Box<dyn Fn(&KeeperAddress, &Run, bool) -> BoxFuture<'static, bool> + Send + Sync>;
/// Returns whether a keeper that has the round with this serial number has all that the agent wrote
/// before the call.
pub type Look = Arc<dyn Fn(NodeId, u64) -> BoxFuture<'static, bool> + Send + Sync>;

/// The end of a wait for a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A keeper has the agent's files.
    Copied,
    /// No keeper has the files, but the acknowledgement may leave.
    Uncopied,
    /// The node has lost the agent or its disk fails, so the acknowledgement must not leave.
    Lost,
}

/// The acknowledgements of one agent that have left without a copy.
struct Exceptions {
    count: u64,
    latest: Instant,
    cause: &'static str,
}

/// The requests for the copies of one agent.
#[derive(Default)]
struct Demand {
    acknowledgements: Acknowledgements,
    /// Wakes the acknowledgements that wait.
    progress: watch::Sender<()>,
    /// The keepers that a task asks for rounds, each with the means to end that task.
    asked: BTreeMap<KeeperAddress, DropGuard>,
    exceptions: Option<Exceptions>,
    /// The look of the latest request that had one. It serves all tasks, because a task lasts for
    /// as long as requests overlap.
    look: Option<Look>,
    /// Has a further owner for each erasure that is under way.
    erasures: Arc<()>,
}

impl Demand {
    fn is_erasing(&self) -> bool {
        Arc::strong_count(&self.erasures) > 1
    }
}

struct Tables {
    demands: BTreeMap<Run, Demand>,
    /// The keepers that the leader has named.
    keepers: BTreeMap<AgentId, Vec<KeeperAddress>>,
    /// True if another node is up.
    are_keepers_available: bool,
    /// Time of the leader's latest call about HOMEs.
    called: Instant,
}

impl Tables {
    fn demand(&mut self, run: &Run) -> &mut Demand {
        self.demands.entry(run.clone()).or_insert_with(|| {
            let mut demand = Demand::default();
            let named = self.keepers.get(&run.0).into_iter().flatten().map(|it| it.0);
            demand.acknowledgements.set_keepers(named, self.are_keepers_available);
            demand
        })
    }
}

/// The requests for copies of the HOMEs on this node.
pub struct Demands {
    ask: Ask,
    tables: Mutex<Tables>,
    /// The origin of the times in [`Acknowledgements`].
    started: Instant,
    /// Signals that a list in the log should change.
    list_wanted: Notify,
    /// The latest grant of the node's lease.
    grant: watch::Sender<Option<Grant>>,
}

/// Forgets an acknowledgement whose caller has gone.
struct Waiter<'a> {
    demands: &'a Demands,
    run: &'a Run,
    request: u64,
    /// Closed once the demand is forgotten. A later demand counts its requests from 1 again.
    progress: watch::Receiver<()>,
}

impl Waiter<'_> {
    fn demand<'t>(&self, tables: &'t mut Tables) -> Option<&'t mut Demand> {
        tables.demands.get_mut(self.run).filter(|_| self.progress.has_changed().is_ok())
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if let Some(demand) = self.demand(&mut self.demands.tables()) {
            demand.acknowledgements.abandon(self.request);
        }
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Demands {
    /// Creates the table of a daemon that has just started. The previous daemon has let the agents
    /// in `untold` acknowledge without the leader.
    pub fn new(ask: Ask, untold: BTreeSet<Run>) -> Self {
        let demand =
            || Demand { acknowledgements: Acknowledgements::untold(), ..Demand::default() };
        let tables = Tables {
            demands: untold.into_iter().map(|run| (run, demand())).collect(),
            keepers: BTreeMap::new(),
            // A daemon that has just started expects that the leader names keepers soon.
            are_keepers_available: true,
            called: Instant::now(),
        };
        Self {
            ask,
            tables: Mutex::new(tables),
            started: Instant::now(),
            list_wanted: Notify::new(),
            grant: watch::Sender::default(),
        }
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().expect("no holder panics")
    }

    fn now_ms(&self) -> u64 {
        millis(self.started.elapsed())
    }

    /// Stores the keepers that the leader has named.
    pub fn set_keepers(self: &Arc<Self>, keepers: &Keepers) {
        let mut by_agent: BTreeMap<AgentId, Vec<KeeperAddress>> = BTreeMap::new();
        for node in &keepers.nodes {
            for id in node.agents.iter().flat_map(|key| parse_agent(&key.fleet, &key.agent)) {
                by_agent.entry(id).or_default().push((NodeId(node.node_id), node.address.clone()));
            }
        }
        let tables: &mut Tables = &mut self.tables();
        if (&tables.keepers, tables.are_keepers_available) == (&by_agent, keepers.are_available) {
            return;
        }
        for (run, demand) in &mut tables.demands {
            let named: &[KeeperAddress] = by_agent.get(&run.0).map_or(&[], Vec::as_slice);
            demand.acknowledgements.set_keepers(named.iter().map(|it| it.0), keepers.are_available);
            // A call to a dead keeper may hang for long after another node has taken its place.
            demand.asked.retain(|keeper, _| named.contains(keeper));
            self.ask_keepers(run, demand, named);
        }
        tables.keepers = by_agent;
        tables.are_keepers_available = keepers.are_available;
        self.list_wanted.notify_one();
    }

    /// Returns whether other nodes keep copies for this node, or soon will.
    pub(crate) fn has_keepers(&self) -> bool {
        let tables: &Tables = &self.tables();
        tables.are_keepers_available || !tables.keepers.is_empty()
    }

    /// Notes a call of the leader, and forgets the agents that have left this node. `is_here` also
    /// learns whether the agent has a keeper.
    pub fn retain(&self, is_here: impl Fn(&Run, bool) -> bool) {
        let Tables { demands, keepers, called, .. } = &mut *self.tables();
        demands.retain(|run, _| is_here(run, keepers.contains_key(&run.0)));
        *called = Instant::now();
    }

    /// Notes that `reader` has applied a round that this daemon has served.
    pub fn note_applied_round(&self, run: &Run, reader: NodeId) {
        if self.is_keeper(&run.0, reader) {
            self.confirm(self.tables().demand(run), reader, 0);
        }
    }

    fn confirm(&self, demand: &mut Demand, keeper: NodeId, request: u64) {
        demand.acknowledgements.confirm(keeper, request, self.now_ms());
        demand.progress.send_replace(());
        self.announce_list(demand);
    }

    pub(crate) fn is_keeper(&self, agent: &AgentId, node: NodeId) -> bool {
        self.tables().keepers.get(agent).into_iter().flatten().any(|it| it.0 == node)
    }

    /// Returns whether an acknowledgement of an agent lacks its copy.
    pub(crate) fn is_awaited(&self, run: &Run) -> bool {
        self.tables().demands.get(run).is_some_and(|it| it.acknowledgements.awaits_copy())
    }

    /// Returns the agents that have acknowledged without the leader.
    pub(crate) fn untold(&self) -> BTreeSet<Run> {
        let tables: &Tables = &self.tables();
        let untold = tables.demands.iter().filter(|(_, it)| it.acknowledgements.is_untold());
        untold.map(|(run, _)| run.clone()).collect()
    }

    /// Returns whether an agent is one of [`Demands::untold`].
    pub(crate) fn is_untold(&self, run: &Run) -> bool {
        self.tables().demands.get(run).is_some_and(|it| it.acknowledgements.is_untold())
    }

    /// See [`Acknowledgements::note_moment`].
    pub(crate) fn note_moment(&self, run: &Run, reader: NodeId, round: u64) {
        if let Some(demand) = self.tables().demands.get_mut(run) {
            demand.acknowledgements.note_moment(reader, round);
        }
    }

    /// See [`Acknowledgements::note_safe_round`].
    pub(crate) fn note_safe_round(&self, run: &Run, keeper: NodeId, round: Option<u64>) {
        if let Some(demand) = self.tables().demands.get_mut(run) {
            demand.acknowledgements.note_safe_round(keeper, round);
        }
    }

    /// Returns for how long the node has held the acknowledgements of an agent, in milliseconds.
    pub fn held_ms(&self, run: &Run) -> u64 {
        self.tables().demands.get(run).map_or(0, |it| it.acknowledgements.held_ms(self.now_ms()))
    }

    /// Returns the acknowledgements of an agent that have left without a copy.
    pub fn exceptions(&self, run: &Run) -> Option<UncopiedAnswers> {
        self.tables().demands.get(run)?.exceptions.as_ref().map(|it| UncopiedAnswers {
            count: it.count,
            age_ms: millis(it.latest.elapsed()),
            cause: it.cause.into(),
        })
    }

    /// Makes each further call to a keeper wait until the replaced bytes have left its files, for
    /// as long as the result exists.
    pub(crate) fn begin_erasure(&self, run: &Run) -> Arc<()> {
        self.tables().demand(run).erasures.clone()
    }

    /// Starts a round for which nobody waits. Returns false if a round is under way already.
    pub(crate) fn start_round(self: &Arc<Self>, run: &Run) -> bool {
        self.add_request(run, |demand| {
            let is_idle: bool = demand.asked.is_empty();
            if is_idle {
                demand.acknowledgements.request_round();
            }
            is_idle
        })
    }

    /// Returns whether a keeper has yet to confirm a round.
    pub(crate) fn has_open_round(&self, run: &Run) -> bool {
        self.tables().demands.get(run).is_some_and(|it| !it.asked.is_empty())
    }

    fn add_request<T>(self: &Arc<Self>, run: &Run, add: impl FnOnce(&mut Demand) -> T) -> T {
        let tables: &mut Tables = &mut self.tables();
        let named: Vec<KeeperAddress> = tables.keepers.get(&run.0).cloned().unwrap_or_default();
        let demand: &mut Demand = tables.demand(run);
        let added: T = add(demand);
        self.ask_keepers(run, demand, &named);
        added
    }

    /// Starts a task for each keeper that lacks a request, unless the keeper has a task.
    fn ask_keepers(self: &Arc<Self>, run: &Run, demand: &mut Demand, named: &[KeeperAddress]) {
        for keeper in named.iter().filter(|it| demand.acknowledgements.needs_round(it.0)) {
            demand.asked.entry(keeper.clone()).or_insert_with(|| {
                let stop: CancellationToken = CancellationToken::new();
                let asking = self.clone().ask_keeper(run.clone(), keeper.clone());
                fleet_runtime::spawn(stop.clone().run_until_cancelled_owned(asking));
                stop.drop_guard()
            });
        }
    }

    /// Asks a keeper for rounds until it has confirmed every request of an agent.
    async fn ask_keeper(self: Arc<Self>, run: Run, keeper: KeeperAddress) -> Option<()> {
        loop {
            let (mut request, check): (u64, Option<(Look, u64)>) = {
                let tables: &mut Tables = &mut self.tables();
                let demand: &mut Demand = tables.demands.get_mut(&run)?;
                let safe_round: Option<u64> =
                    demand.acknowledgements.safe_round(keeper.0).filter(|_| !demand.is_erasing());
                (demand.acknowledgements.begin_round(), demand.look.clone().zip(safe_round))
            };
            let lacks_nothing: bool = match check {
                Some((look, round)) => look(keeper.0, round).await,
                None => false,
            };
            if !lacks_nothing {
                request = request.max(self.call_keeper(&run, &keeper).await?);
            }
            let tables: &mut Tables = &mut self.tables();
            let demand: &mut Demand = tables.demands.get_mut(&run)?;
            if planted(Mutant::EarlierRoundCounts) {
                request = demand.acknowledgements.begin_round();
            }
            self.confirm(demand, keeper.0, request);
            if !demand.acknowledgements.needs_round(keeper.0) {
                demand.look.take_if(|_| demand.asked.len() == 1);
                return demand.asked.remove(&keeper).map(drop);
            }
        }
    }

    /// Calls a keeper until it confirms a round. Returns [`Acknowledgements::end_call`].
    async fn call_keeper(&self, run: &Run, keeper: &KeeperAddress) -> Option<u64> {
        let mut retry: Duration = RETRY_MIN;
        loop {
            let must_apply: bool = {
                let tables: &mut Tables = &mut self.tables();
                let demand: &mut Demand = tables.demands.get_mut(run)?;
                demand.acknowledgements.begin_call(keeper.0);
                demand.is_erasing()
            };
            if (self.ask)(keeper, run, must_apply).await {
                break;
            }
            sleep(retry).await;
            retry = RETRY_MAX.min(retry * 2);
        }
        Some(self.tables().demands.get_mut(run)?.acknowledgements.end_call(keeper.0))
    }

    /// Waits until the listed keepers have all that the agent has written. Calls no keeper whose
    /// copy passes the `look`.
    ///
    /// `need` says what the agent waits for after `limit`; none if this node has lost the agent or
    /// its lease.
    pub async fn copy_now(
        self: &Arc<Self>,
        run: &Run,
        limit: Duration,
        look: Option<Look>,
        need: impl Fn() -> Option<Need>,
    ) -> Outcome {
        let began: Instant = Instant::now();
        let (request, progress) = self.add_request(run, |demand| {
            demand.look = look.or(demand.look.take());
            let request = demand.acknowledgements.request(self.now_ms(), millis(limit));
            (request, demand.progress.subscribe())
        });
        let mut waiter = Waiter { demands: self, run, request, progress };
        loop {
            if let Some(outcome) = self.release(&waiter, need()) {
                return outcome;
            }
            // The time alone may release the acknowledgement, too.
            let pause: Duration = (began.elapsed() / 40).clamp(LOOK, LOOK_MAX);
            let _ = timeout(pause, waiter.progress.changed()).await;
        }
    }

    fn release(&self, waiter: &Waiter<'_>, need: Option<Need>) -> Option<Outcome> {
        let tables: &mut Tables = &mut self.tables();
        let Some(demand) = waiter.demand(tables) else { return Some(Outcome::Lost) };
        demand.acknowledgements.set_need(need.unwrap_or_default());
        let release = demand.acknowledgements.release(waiter.request, self.now_ms());
        self.announce_list(demand);
        let cause: &str = match release {
            Some(Release::Copied) => return Some(Outcome::Copied),
            _ if need.is_none() => return Some(Outcome::Lost),
            None => return None,
            Some(Release::Late) => "the keeper did not confirm the copy in time",
            Some(Release::WithoutKeeper) => "no other node was up",
        };
        let count: u64 = demand.exceptions.as_ref().map_or(0, |it| it.count) + 1;
        demand.exceptions = Some(Exceptions { count, latest: Instant::now(), cause });
        Some(Outcome::Uncopied)
    }
}
