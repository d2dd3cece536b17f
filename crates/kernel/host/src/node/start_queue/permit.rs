//! Holds an agent's slot until its start is over or overdue.
//!
//! The start of an agent in use is over only after its first answer, because a gateway loads much
//! of its code for that answer. The host cannot see the answer of a bot that polls, so the host
//! waits until the agent stops computing.

use std::{sync::Arc, time::Duration};

use fleet_supervision::starts::ProcessorUsage;
use tokio::{
    sync::oneshot,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    StartQueue, TicketId,
    state::{Running, SHORT},
};

/// Least time after which a start gives its slot back although the agent is not ready. An agent
/// that never becomes ready would otherwise block the queue for minutes at each attempt.
const OVERDUE_MIN: Duration = Duration::from_secs(30);
/// A start also keeps its slot for this many times the usual start time of its runtime.
const OVERDUE: u32 = 4;
/// Time without computing after which an overdue start gives its slot back.
const OVERDUE_IDLE: Duration = Duration::from_secs(5);
/// Longest time over which the queue measures whether an agent computes.
const WINDOW_MAX: Duration = Duration::from_secs(1);
/// A first answer is over after a pause of the start's duration divided by this number. So the
/// wait for that pause slows no runtime's queue by much.
const PAUSES_PER_START: u32 = 5;
/// A first answer keeps the slot for at most twice the start's duration, and at most this long.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(60);

/// Reads the counters of an agent's processor time.
type Meter = Arc<dyn Fn() -> ProcessorUsage + Send + Sync>;

/// An agent's place in the queue, and later its slot. Dropping the ticket frees either.
pub(crate) struct Ticket {
    pub(super) queue: Arc<StartQueue>,
    id: TicketId,
    runtime: String,
    admission: oneshot::Receiver<()>,
}

/// Permission to start. Dropping the permit frees its slot.
pub(crate) struct Permit {
    ticket: Ticket,
    since: Instant,
    meter: Meter,
    overdue: JoinHandle<()>,
}

/// Waits for `window`, and returns whether the agent has computed meanwhile.
async fn computes(meter: &Meter, window: Duration) -> bool {
    let before = meter();
    sleep(window).await;
    meter().since(before).is_computing(window.as_millis().try_into().unwrap_or(u64::MAX))
}

/// Frees the slot once a start has taken `limit`, and has either used as much processor time or
/// stopped computing.
///
/// The clock alone would free slots just when the cores are full, and starts would pile up.
async fn free_when_overdue(queue: Arc<StartQueue>, id: TicketId, limit: Duration, meter: Meter) {
    let began = Instant::now();
    let at_start = meter();
    let mut computed = began;
    loop {
        let is_computing = computes(&meter, WINDOW_MAX).await;
        queue.state().note_computing(id, is_computing);
        if is_computing {
            computed = Instant::now();
        }
        let used = || Duration::from_millis(meter().since(at_start).used_ms);
        if began.elapsed() >= limit && (computed.elapsed() >= OVERDUE_IDLE || used() >= limit) {
            return queue.state().leave(id);
        }
    }
}

impl Ticket {
    pub(super) fn new(
        queue: Arc<StartQueue>,
        id: TicketId,
        runtime: &str,
        admission: oneshot::Receiver<()>,
    ) -> Self {
        Self { queue, id, runtime: runtime.to_owned(), admission }
    }

    /// Returns the id for [`StartQueue::describe`].
    pub(crate) fn id(&self) -> TicketId {
        self.id
    }

    /// Waits until the agent may start. `meter` reads the counters of the agent's processor time.
    pub(crate) async fn measured_turn(
        mut self,
        meter: impl Fn() -> ProcessorUsage + Send + Sync + 'static,
    ) -> Permit {
        // The queue keeps the sender until it admits this agent.
        (&mut self.admission).await.expect("the queue outlives its tickets");
        let meter: Meter = Arc::new(meter);
        let usual = self.queue.state().starts.get(&self.runtime).copied().unwrap_or_default();
        let limit = OVERDUE_MIN.max(usual * OVERDUE);
        let overdue = fleet_runtime::spawn(free_when_overdue(
            self.queue.clone(),
            self.id,
            limit,
            meter.clone(),
        ));
        Permit { ticket: self, since: Instant::now(), meter, overdue }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.state().leave(self.id);
    }
}

impl Permit {
    /// Names the function that lowers the agent's share of the processor, or restores the share.
    pub(crate) fn giving_way(self, give_way: impl Fn(bool) + Send + 'static) -> Self {
        if let Some(start) = self.ticket.queue.state().running.get_mut(&self.ticket.id) {
            start.give_way = Box::new(give_way);
        }
        self
    }

    /// Records how long the start took, because the agent is ready. Frees the slot at once, or
    /// after the first answer of an urgent agent.
    pub(crate) fn started(self) {
        let took = self.since.elapsed();
        let Ticket { queue, id, runtime, .. } = &self.ticket;
        let has_given_way = queue.state().running.get(id).is_some_and(|it| it.has_given_way);
        if !has_given_way {
            queue.record_start(runtime, took);
        }
        let is_urgent = queue.state().running.get(id).is_some_and(Running::is_urgent);
        if is_urgent && took >= SHORT {
            self.overdue.abort();
            queue.state().note_computing(*id, true);
            fleet_runtime::spawn(timeout(FIRST_ANSWER_MAX.min(took * 2), async move {
                while computes(&self.meter, WINDOW_MAX.min(took / PAUSES_PER_START)).await {}
                drop(self);
            }));
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.overdue.abort();
    }
}
