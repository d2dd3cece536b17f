//! Holds the waiting and the running starts, and admits the next agents.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_runtime::clock;
use fleet_supervision::starts::{Claim, Place, StartOrder, Urgency, gives_way, has_slot};
use tokio::{sync::oneshot, time::Instant};

use super::{Room, Starter, TicketId};

/// Starts shorter than this take half a slot. Their processes wait for each other more than they
/// compute, so that twice as many of them still fit the cores.
pub(super) const SHORT: Duration = Duration::from_millis(50);
/// Starts shorter than this leave no slots free for requests after a loss. A request waits for at
/// most one such start, whereas free slots would delay all agents by a second.
const QUICK: Duration = Duration::from_millis(400);
/// In a queue of more agents, all agents share one pass through the queue for [`FORECASTS_KEPT`].
const EXACT_FORECASTS_MAX: usize = 16;
const FORECASTS_KEPT: Duration = Duration::from_secs(1);

/// An agent in the queue.
pub(super) struct Waiting {
    place: Place,
    runtime: String,
    memory_bytes: u64,
    has_crashed: bool,
    forecast: Forecast,
    admitted: oneshot::Sender<()>,
}

/// An agent that has a slot.
pub(super) struct Running {
    claim: Claim,
    runtime: String,
    began: Instant,
    has_crashed: bool,
    /// Lowers the agent's share of the processor, or restores the share.
    pub(super) give_way: Box<dyn Fn(bool) + Send>,
    /// True once the share was lowered, so that the start took longer than usual.
    pub(super) has_given_way: bool,
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.has_given_way {
            (self.give_way)(false);
        }
    }
}

impl Running {
    /// Returns whether somebody may wait for the first answer, and can expect to get the answer.
    pub(super) fn is_urgent(&self) -> bool {
        !self.has_crashed && self.claim.need.urgency(clock::now().0) > Urgency::Idle
    }
}

/// The expected wait of an agent.
#[derive(Clone, Copy, Default)]
pub(super) struct Forecast {
    /// Number of waiting agents that start earlier.
    pub(super) ahead: usize,
    pub(super) ready_in: Option<Duration>,
}

#[derive(Default)]
pub(super) struct QueueState {
    pub(super) slots: usize,
    next_number: u64,
    /// Has the same agents as `waiting`.
    order: StartOrder,
    pub(super) waiting: BTreeMap<TicketId, Waiting>,
    pub(super) running: BTreeMap<TicketId, Running>,
    pub(super) open_batches: usize,
    /// Number of agents in the latest batch that have moved here, without those with quick starts.
    pub(super) moved_in_batch: usize,
    /// Time before which no idle agent starts.
    pub(super) idle_wait_until: Option<Instant>,
    forecasts_made: Option<Instant>,
    /// None until the node has measured its memory.
    pub(super) room: Option<Room>,
    /// Average recent time from permit to ready, by runtime.
    pub(super) starts: BTreeMap<String, Duration>,
    /// The start times that the file holds.
    pub(super) written: BTreeMap<String, Duration>,
}

fn id_of(place: &Place) -> TicketId {
    TicketId { uid: place.uid, number: place.number }
}

impl QueueState {
    pub(super) fn new(slots: usize, starts: BTreeMap<String, Duration>) -> Self {
        Self { slots, written: starts.clone(), starts, ..Self::default() }
    }

    /// Returns how many half slots a start of this runtime takes.
    fn half_slots(&self, runtime: &str) -> usize {
        let start = self.starts.get(runtime);
        if start.is_some_and(|start| *start < SHORT) { 1 } else { 2 }
    }

    /// Returns how many agents of a runtime can start at the same time.
    pub(super) fn at_once(&self, runtime: &str) -> u32 {
        u32::try_from(2 * self.slots / self.half_slots(runtime)).unwrap_or(u32::MAX)
    }

    /// Returns the number of half slots in use.
    pub(super) fn taken(&self) -> usize {
        self.running.values().map(|start| start.claim.half_slots).sum()
    }

    pub(super) fn has_urgent_start(&self) -> bool {
        self.running.values().any(Running::is_urgent)
    }

    fn first(&self) -> Option<&Waiting> {
        self.waiting.get(&id_of(self.order.first()?))
    }

    /// Returns whether the node lacks the memory for the first agent, and as much for each running
    /// start.
    pub(super) fn lacks_room(&self) -> bool {
        let starts = self.taken().div_ceil(2) as u64 + 1;
        self.first().zip(self.room).is_some_and(|(agent, room)| {
            agent.memory_bytes.saturating_mul(starts) > room.bytes && (starts > 1 || room.is_firm)
        })
    }

    /// Returns the claim of the first agent, if the agent may start now.
    fn next_claim(&self) -> Option<Claim> {
        let first = self.first().filter(|_| self.open_batches == 0 && !self.lacks_room())?;
        let claim = Claim {
            need: first.place.need,
            half_slots: self.half_slots(&first.runtime),
            makes_progress: !first.has_crashed,
        };
        let now_ms = clock::now().0;
        let is_early = claim.need.urgency(now_ms) == Urgency::Idle
            && self.idle_wait_until.is_some_and(|end| Instant::now() < end);
        let running = self.running.values().map(|start| start.claim);
        (!is_early && has_slot(&claim, running, self.slots, now_ms)).then_some(claim)
    }

    /// Admits agents from the front of the queue while there are enough free slots and memory.
    pub(super) fn admit_next(&mut self) {
        while let Some(claim) = self.next_claim()
            && let Some(place) = self.order.next()
            && let Some(agent) = self.waiting.remove(&id_of(&place))
        {
            let start = Running {
                claim,
                runtime: agent.runtime,
                began: Instant::now(),
                has_crashed: agent.has_crashed,
                give_way: Box::new(drop),
                has_given_way: false,
            };
            self.running.insert(id_of(&place), start);
            // Sending fails if the ticket is being dropped, which frees the slot.
            let _ = agent.admitted.send(());
        }
        self.share_processor();
    }

    /// Lets quiet starts give way to waiting work. Each call repeats the order, because a launch
    /// makes a new control group.
    fn share_processor(&mut self) {
        let now_ms = clock::now().0;
        let claims: Vec<Claim> = self.running.values().map(|start| start.claim).collect();
        for start in self.running.values_mut() {
            let is_in_the_way = claims.iter().any(|other| gives_way(&start.claim, other, now_ms));
            start.has_given_way |= is_in_the_way;
            if start.has_given_way {
                (start.give_way)(is_in_the_way);
            }
        }
    }

    /// Leaves out crashed agents, so that a message that kills its bot cannot hold the front.
    pub(super) fn without_work(&self) -> BTreeSet<u32> {
        if self.waiting.is_empty() && self.running.len() < 2 {
            return BTreeSet::new();
        }
        let waiting = self.waiting.iter().map(|(id, it)| (id.uid, it.place.need, it.has_crashed));
        let running = self.running.iter().map(|(id, it)| (id.uid, it.claim.need, it.has_crashed));
        let all = waiting.chain(running);
        all.filter(|(_, need, has_crashed)| need.work_since_ms.is_none() && !has_crashed)
            .map(|(uid, ..)| uid)
            .collect()
    }

    /// Adds an agent, which hears of its turn through `admitted`.
    pub(super) fn join(&mut self, agent: Starter<'_>, admitted: oneshot::Sender<()>) -> TicketId {
        let Starter { need, fleet, uid, runtime, memory_bytes, has_moved, has_crashed } = agent;
        let place = Place { need, fleet: fleet.to_owned(), uid, number: self.next_number };
        let id = id_of(&place);
        self.next_number += 1;
        let is_quick: bool = self.starts.get(runtime).is_some_and(|start| *start < QUICK);
        self.moved_in_batch += usize::from(has_moved && !is_quick);
        self.order.insert(place.clone());
        let forecast = Forecast { ahead: self.waiting.len(), ready_in: None };
        let runtime = runtime.to_owned();
        let waiting = Waiting { place, runtime, memory_bytes, has_crashed, forecast, admitted };
        self.waiting.insert(id, waiting);
        self.admit_next();
        id
    }

    /// Removes an agent from the queue, or frees its slot.
    pub(super) fn leave(&mut self, id: TicketId) {
        if let Some(waiting) = self.waiting.remove(&id) {
            self.order.remove(&waiting.place);
        }
        self.running.remove(&id);
        self.admit_next();
    }

    pub(super) fn note_work(&mut self, uid: u32, since_ms: u64) {
        let tickets = TicketId { uid, number: 0 }..TicketId { uid, number: u64::MAX };
        for (_, Waiting { place, .. }) in self.waiting.range_mut(tickets.clone()) {
            self.order.remove(place);
            place.need.add_work(since_ms);
            self.order.insert(place.clone());
        }
        for (_, start) in self.running.range_mut(tickets) {
            start.claim.need.add_work(since_ms);
        }
        self.admit_next();
    }

    pub(super) fn note_computing(&mut self, id: TicketId, is_computing: bool) {
        if let Some(start) = self.running.get_mut(&id) {
            start.claim.makes_progress = is_computing && !start.has_crashed;
        }
        self.admit_next();
    }

    /// Returns the expected wait of an agent.
    pub(super) fn forecast(&mut self, id: TicketId) -> Forecast {
        let are_old = self.forecasts_made.is_none_or(|at| at.elapsed() >= FORECASTS_KEPT);
        if are_old || self.waiting.len() <= EXACT_FORECASTS_MAX {
            self.make_forecasts();
        }
        self.waiting.get(&id).map(|waiting| waiting.forecast).unwrap_or_default()
    }

    /// Returns the time until a running start ends; none if each is overdue or the first of its
    /// runtime.
    fn next_end(&self) -> Option<Duration> {
        let rest = |it: &Running| self.starts.get(&it.runtime)?.checked_sub(it.began.elapsed());
        let soonest = self.running.values().filter_map(rest).min();
        soonest.or(self.running.is_empty().then_some(Duration::ZERO))
    }

    fn make_forecasts(&mut self) {
        let mut wait: Option<Duration> = self.next_end();
        for (ahead, place) in self.order.clone().enumerate() {
            let runtime = &self.waiting[&id_of(&place)].runtime;
            let start = self.starts.get(runtime).copied();
            let known = wait.zip(start);
            let forecast = Forecast { ahead, ready_in: known.map(|(wait, start)| wait + start) };
            wait = known.map(|(wait, start)| wait + start / self.at_once(runtime));
            self.waiting.entry(id_of(&place)).and_modify(|waiting| waiting.forecast = forecast);
        }
        self.forecasts_made = Some(Instant::now());
    }
}
