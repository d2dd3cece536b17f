//! The operation "copy now and wait", on the node of an agent.
//!
//! # Problem
//! A sender forgets a message once the agent has acknowledged the message. If the agent's node dies
//! before the next round of the copy, nobody has the message any more.
//!
//! # Choice
//! Each acknowledgement waits for a round that begins after the acknowledgement. One task for each
//! agent asks the keepers, and all acknowledgements during a round share the next round.
//!
//! # Guarantees
//! - [`Outcome::Copied`] means that a keeper's disk has all that the agent wrote before the call.
//! - A timeout counts from the oldest acknowledgement without a copy, so a broken keeper delays an
//!   agent only once.
//! - A node that misses the renewal of a short lease lets no timeout release an acknowledgement.
//! - While the leader prepares to fence this node, only pinned agents acknowledge without a copy.
//!   The leader learns how many agents have earlier acknowledgements that no round has covered.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_mutants::{Mutant, planted};
use fleet_proto::{
    convert::{api::count, host::parse_agent},
    host::Keepers,
    v1::UncopiedAnswers,
};
use fleet_types::{AgentId, NodeId};
use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::lease::renewal::AnswerHold;

/// Pause between two looks at the lease and the timeout while an acknowledgement waits.
const LOOK: Duration = Duration::from_millis(50);
/// Time after a renewal for which the node counts as reachable. A node renews at least each second.
const CONTACT: Duration = Duration::from_millis(1_200);
/// Pause after a failed call to a keeper. The pause doubles up to the second value.
const RETRY_MIN: Duration = Duration::from_millis(25);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// Time for which a round waits for the second keeper of a planned move, because the agent could
/// continue with either copy.
const SECOND_KEEPER_WAIT: Duration = Duration::from_millis(400);
/// Time for which a hold outlasts its last grant, so that a new leader can find the fault again.
const HOLD_LINGERS: Duration = Duration::from_secs(8);

/// Time before an acknowledgement leaves without a copy at which the renewals begin to say so. The
/// leader must have recorded that before the node can die with the only copy.
const NOTICE: Duration = Duration::from_millis(2_500);
/// Most agents that a renewal names.
const NAMED_MAX: usize = 200;

/// An agent with its generation.
pub(crate) type Run = (AgentId, u64);
/// A keeper with the address of its API.
pub(crate) type KeeperAddress = (NodeId, String);
/// Asks a keeper for a round, and returns whether the keeper has confirmed the round.
pub(crate) type Ask = Box<dyn Fn(&KeeperAddress, &Run) -> BoxFuture<'static, bool> + Send + Sync>;

/// The end of a wait for a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A keeper has the agent's files.
    Copied,
    /// No keeper has the files, but the acknowledgement may leave.
    Uncopied,
    /// The node has lost the agent, so the acknowledgement must not leave.
    Lost,
}

/// The hold that this node has on an agent.
#[derive(Clone, Copy)]
pub enum Tenure {
    /// The lease ends within seconds unless the leader renews it, as the leader did at this time.
    Renewed(Option<Instant>),
    /// The agent goes on for minutes without a leader.
    Lasting,
    /// The agent never moves, so no fence can cost its acknowledgements.
    Pinned,
    /// The leader has taken the agent away in good order.
    HandedOver,
    /// The lease has ended.
    Ended,
}

/// The leader's latest word on the keepers.
struct Named {
    by_agent: BTreeMap<AgentId, Vec<KeeperAddress>>,
    are_available: bool,
}

/// The open requests for the copy of one agent.
struct Demand {
    /// Number of all requests.
    asked: u64,
    /// Number of the requests that a finished round has answered.
    copied: watch::Sender<u64>,
    /// Time of the oldest acknowledgement without a copy.
    oldest: Option<Instant>,
    /// Time of the oldest acknowledgement that the running round does not cover.
    oldest_of_next: Option<Instant>,
    /// Number of the latest request whose acknowledgement has left without a copy; 0 for none.
    released: u64,
    /// Shortest timeout of the requests.
    limit: Duration,
    /// Ends the task that asks the keepers.
    _stop: DropGuard,
}

/// The acknowledgements of one agent that have left without a copy.
struct Exceptions {
    count: u64,
    latest: Instant,
    cause: &'static str,
}

#[derive(Default)]
struct Tables {
    open: BTreeMap<Run, Demand>,
    exceptions: BTreeMap<Run, Exceptions>,
    /// Times before which no round begins, so that agents can work between two freezes.
    pauses: BTreeMap<Run, Instant>,
    /// Generations of the previous daemon's agents, until a keeper has a round of this daemon.
    inherited: BTreeMap<AgentId, u64>,
    /// Number of the leader's order to hold acknowledgements back; 0 for none.
    hold: u64,
    /// Time of the last grant with such an order, or with a doubt.
    doubted: Option<Instant>,
}

impl Tables {
    fn is_holding(&self) -> bool {
        self.hold != 0 || self.doubted.is_some_and(|at| at.elapsed() < HOLD_LINGERS)
    }

    /// Records that the acknowledgement `number` leaves without a copy. Returns false if a hold
    /// forbids that.
    fn release(&mut self, run: &Run, number: u64, tenure: Tenure, cause: &'static str) -> bool {
        if !matches!(tenure, Tenure::Pinned) {
            if self.is_holding() {
                return false;
            }
            if let Some(demand) = self.open.get_mut(run) {
                demand.released = demand.released.max(number);
            }
        }
        let count: u64 = self.exceptions.get(run).map_or(0, |it| it.count) + 1;
        self.exceptions.insert(run.clone(), Exceptions { count, latest: Instant::now(), cause });
        true
    }
}

/// The requests for copies of the HOMEs on this node.
pub struct Demands {
    ask: Ask,
    named: watch::Sender<Named>,
    tables: Mutex<Tables>,
}

impl AnswerHold for Demands {
    fn follow(&self, hold: u64, is_doubted: bool) {
        let tables: &mut Tables = &mut self.tables();
        tables.hold = hold;
        if hold != 0 || is_doubted {
            tables.doubted = Some(Instant::now());
        }
    }

    fn overdue(&self) -> Vec<String> {
        let tables: &Tables = &self.tables();
        let overdue = tables.open.iter().filter(|(_, demand)| {
            let patience = demand.limit.saturating_sub(NOTICE).max(demand.limit / 2);
            demand.released > *demand.copied.borrow()
                || !tables.is_holding() && demand.oldest.is_some_and(|at| at.elapsed() >= patience)
        });
        if overdue.clone().nth(NAMED_MAX).is_some() {
            return vec!["*".into()];
        }
        overdue.map(|((agent, _), _)| agent.to_string()).collect()
    }

    fn confirmed(&self) -> (u64, u32) {
        let tables: &Tables = &self.tables();
        let uncovered = tables.open.iter().filter(|((agent, _), demand)| {
            demand.released > *demand.copied.borrow() && !tables.inherited.contains_key(agent)
        });
        (tables.hold, count(uncovered.count() + tables.inherited.len()))
    }
}

impl Demands {
    /// Creates the table of a daemon that has just started.
    pub fn new(ask: Ask) -> Self {
        // A daemon that has just started expects that the leader names keepers soon.
        let named: Named = Named { by_agent: BTreeMap::new(), are_available: true };
        Self { ask, named: watch::Sender::new(named), tables: Mutex::default() }
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().expect("no holder panics")
    }

    /// Stores the keepers that the leader has named.
    pub fn set_keepers(&self, keepers: &Keepers) {
        let mut by_agent: BTreeMap<AgentId, Vec<KeeperAddress>> = BTreeMap::new();
        for node in &keepers.nodes {
            for id in node.agents.iter().flat_map(|key| parse_agent(&key.fleet, &key.agent)) {
                by_agent.entry(id).or_default().push((NodeId(node.node_id), node.address.clone()));
            }
        }
        self.named.send_replace(Named { by_agent, are_available: keepers.are_available });
    }

    /// Returns whether other nodes keep copies for this node, or soon will.
    pub(crate) fn has_keepers(&self) -> bool {
        let named = self.named.borrow();
        named.are_available || !named.by_agent.is_empty()
    }

    /// Forgets the agents that have left this node.
    pub fn retain(&self, is_here: impl Fn(&Run) -> bool) {
        let tables: &mut Tables = &mut self.tables();
        tables.open.retain(|run, _| is_here(run));
        tables.exceptions.retain(|run, _| is_here(run));
        tables.pauses.retain(|run, _| is_here(run));
        tables.inherited.retain(|agent, generation| is_here(&(agent.clone(), *generation)));
    }

    /// Notes that the previous daemon may have released acknowledgements of an agent without a copy.
    pub(crate) fn inherit(&self, (agent, generation): Run) {
        self.tables().inherited.insert(agent, generation);
    }

    /// Notes that `reader` has applied a round that this daemon has served.
    pub(crate) fn note_applied_round(&self, agent: &AgentId, reader: NodeId) {
        if self.is_keeper(agent, reader) {
            self.tables().inherited.remove(agent);
        }
    }

    pub(crate) fn is_keeper(&self, agent: &AgentId, node: NodeId) -> bool {
        self.named.borrow().by_agent.get(agent).into_iter().flatten().any(|it| it.0 == node)
    }

    /// Returns whether an acknowledgement of an agent lacks its copy.
    pub(crate) fn is_awaited(&self, run: &Run) -> bool {
        self.tables().open.get(run).is_some_and(|demand| demand.oldest.is_some())
    }

    /// Lets the next round of an agent wait.
    pub(crate) fn pause(&self, run: Run, pause: Duration) {
        self.tables().pauses.insert(run, Instant::now() + pause);
    }

    /// Returns the acknowledgements of an agent that have left without a copy.
    pub fn exceptions(&self, run: &Run) -> Option<UncopiedAnswers> {
        self.tables().exceptions.get(run).map(|it| UncopiedAnswers {
            count: it.count,
            age_ms: u64::try_from(it.latest.elapsed().as_millis()).unwrap_or(u64::MAX),
            cause: it.cause.into(),
        })
    }

    /// Starts a round for which nobody waits. Returns false if a round is under way already.
    pub(crate) fn start_round(self: &Arc<Self>, run: &Run) -> bool {
        let tables: &mut Tables = &mut self.tables();
        let is_idle: bool = !tables.open.contains_key(run);
        self.demand(tables, run);
        is_idle
    }

    /// Returns the demand of an agent, and starts its task if the demand is new.
    fn demand<'t>(self: &Arc<Self>, tables: &'t mut Tables, run: &Run) -> &'t mut Demand {
        tables.open.entry(run.clone()).or_insert_with(|| {
            let stop: CancellationToken = CancellationToken::new();
            fleet_runtime::spawn(
                stop.clone().run_until_cancelled_owned(self.clone().serve(run.clone())),
            );
            let copied: watch::Sender<u64> = watch::Sender::new(0);
            Demand {
                asked: 0,
                copied,
                oldest: None,
                oldest_of_next: None,
                released: 0,
                limit: Duration::MAX,
                _stop: stop.drop_guard(),
            }
        })
    }

    /// Waits until a keeper has all that the agent has written, for at most `limit` unless this
    /// node may be cut off.
    pub async fn copy_now(
        self: &Arc<Self>,
        run: &Run,
        limit: Duration,
        tenure: impl Fn() -> Tenure,
    ) -> Outcome {
        let began: Instant = Instant::now();
        let (number, mut copied): (u64, watch::Receiver<u64>) = {
            let tables: &mut Tables = &mut self.tables();
            let demand: &mut Demand = self.demand(tables, run);
            demand.asked += 1;
            demand.limit = demand.limit.min(limit);
            demand.oldest.get_or_insert(began);
            demand.oldest_of_next.get_or_insert(began);
            (demand.asked, demand.copied.subscribe())
        };
        loop {
            let oldest: Option<Instant> = self.tables().open.get(run).and_then(|it| it.oldest);
            let since: Instant = oldest.unwrap_or(began);
            if *copied.borrow_and_update() >= number {
                return Outcome::Copied;
            }
            let tenure: Tenure = tenure();
            let is_in_contact: bool = match tenure {
                Tenure::Ended => return Outcome::Lost,
                Tenure::HandedOver => {
                    let has_left = self.tables().release(
                        run,
                        number,
                        tenure,
                        "the agent was leaving its node",
                    );
                    return if has_left { Outcome::Uncopied } else { Outcome::Lost };
                }
                Tenure::Lasting | Tenure::Pinned => true,
                // An earlier renewal may have been on its way when the network failed.
                Tenure::Renewed(at) => {
                    at.is_some_and(|at| at >= since + limit / 4 && at.elapsed() < CONTACT)
                }
            };
            let cause: Option<&'static str> = if self.expects_keeper(&run.0) {
                (is_in_contact && since.elapsed() >= limit)
                    .then_some("the keeper did not confirm the copy in time")
            } else {
                Some("no other node could keep a current copy")
            };
            if cause.is_some_and(|cause| self.tables().release(run, number, tenure, cause)) {
                return Outcome::Uncopied;
            }
            tokio::select! {
                Ok(()) = copied.changed() => {}
                () = sleep(LOOK) => {}
            }
        }
    }

    fn expects_keeper(&self, agent: &AgentId) -> bool {
        let named: &Named = &self.named.borrow();
        named.are_available || named.by_agent.contains_key(agent)
    }

    /// Asks for rounds until every request of an agent has an answer.
    async fn serve(self: Arc<Self>, run: Run) -> Option<()> {
        loop {
            let pause: Option<Instant> = self.tables().pauses.remove(&run);
            if let Some(end) = pause {
                sleep_until(end).await;
            }
            let number: u64 = self.tables().open.get_mut(&run).map(|demand| {
                demand.oldest_of_next = None;
                demand.asked
            })?;
            self.round(&run).await;
            let tables: &mut Tables = &mut self.tables();
            let demand: &mut Demand = tables.open.get_mut(&run)?;
            let number = if planted(Mutant::EarlierRoundCounts) { demand.asked } else { number };
            demand.copied.send_replace(number);
            demand.oldest = demand.oldest_of_next;
            if demand.asked == number {
                return tables.open.remove(&run).map(drop);
            }
        }
    }

    /// Returns when a keeper has confirmed a round.
    async fn round(&self, run: &Run) {
        let mut named: watch::Receiver<Named> = self.named.subscribe();
        loop {
            let keepers: Option<Vec<KeeperAddress>> = named.borrow().by_agent.get(&run.0).cloned();
            let mut calls: FuturesUnordered<_> =
                keepers.iter().flatten().map(|keeper| self.insist(keeper, run)).collect();
            // A call to a dead keeper may hang for long after another node has taken its place.
            tokio::select! {
                Some(()) = calls.next() => {}
                _ = named.wait_for(|it| it.by_agent.get(&run.0) != keepers.as_ref()) => continue,
            }
            // The other keeper may be making its first copy, which no sender can wait for.
            let _ = timeout(SECOND_KEEPER_WAIT, calls.count()).await;
            return;
        }
    }

    async fn insist(&self, keeper: &KeeperAddress, run: &Run) {
        let mut pause: Duration = RETRY_MIN;
        while !(self.ask)(keeper, run).await {
            sleep(pause).await;
            pause = RETRY_MAX.min(pause * 2);
        }
    }
}
