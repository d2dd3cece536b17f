//! Limits how many agents start at the same time, and says how long the others wait.
//!
//! Problem: a start may cost seconds of processor time. If too many agents start at once, none of
//! them is ready soon.
//!
//! Choice: agents queue for a limited number of slots, by the rules of
//! [`fleet_supervision::starts`]. An agent also waits while the node lacks memory for its start.
//! `state.rs` admits agents, and `permit.rs` decides when a start gives its slot back.

mod permit;
mod state;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_runtime::clock;
use fleet_supervision::starts::Need;
pub(crate) use permit::{Permit, Ticket};
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep, sleep_until},
};

use self::state::QueueState;

/// Time for which idle agents leave the slots free when more agents move here than can start.
/// Within this time, the chats and webhooks that waited for the lost node try this node.
const REQUESTS_ARRIVE: Duration = Duration::from_secs(1);
/// Longest wait of other work for urgent starts, and the pause between two checks.
const YIELD_MAX: Duration = Duration::from_secs(30);
const YIELD_POLL: Duration = Duration::from_millis(500);
/// Number of places in the queue for which an agent reports its place one second less often.
const PLACES_PER_SECOND: usize = 16;

/// Identifies one start of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TicketId {
    uid: u32,
    number: u64,
}

/// An agent that asks for its turn.
#[derive(Clone, Copy, Default)]
pub(crate) struct Starter<'a> {
    pub(crate) need: Need,
    pub(crate) fleet: &'a str,
    pub(crate) uid: u32,
    pub(crate) runtime: &'a str,
    /// Memory that the agent is about to take, in bytes.
    pub(crate) memory_bytes: u64,
    /// True for the first start after a move or a fence.
    pub(crate) has_moved: bool,
    /// True if the agent has crashed since its last healthy run.
    pub(crate) has_crashed: bool,
}

/// Memory that the agents in the queue can take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    pub(crate) bytes: u64,
    /// True if no agent may go ahead without room. Otherwise, such agents go one at a time.
    pub(crate) is_firm: bool,
}

/// Queue of the agents that are about to start on this node.
pub(crate) struct StartQueue {
    /// File that keeps the start times over a restart of the daemon: milliseconds by runtime, as
    /// JSON.
    file: PathBuf,
    state: Mutex<QueueState>,
    joined: Notify,
}

/// Keeps the queue from admitting anybody while several agents join.
pub(crate) struct Batch(Arc<StartQueue>);

impl Drop for Batch {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.open_batches -= 1;
        if state.moved_in_batch > state.slots {
            let end = Instant::now() + REQUESTS_ARRIVE;
            state.idle_wait_until = Some(end);
            let queue = self.0.clone();
            fleet_runtime::spawn(async move {
                sleep_until(end).await;
                queue.state().admit_next();
            });
        }
        state.admit_next();
    }
}

impl StartQueue {
    /// Creates a queue with `slots` slots. Reads the start times of the previous daemon from
    /// `file`.
    pub(crate) fn new(slots: usize, file: PathBuf) -> Self {
        let before = fs::read(&file).ok().and_then(|ms| serde_json::from_slice(&ms).ok());
        let before: BTreeMap<String, u64> = before.unwrap_or_default();
        let starts = before.into_iter().map(|(runtime, ms)| (runtime, Duration::from_millis(ms)));
        let state = Mutex::new(QueueState::new(slots, starts.collect()));
        Self { file, state, joined: Notify::new() }
    }

    /// Locks the state of the queue.
    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect("no holder panics")
    }

    /// Admits nobody until the returned value is dropped, so that the first slots go by need.
    pub(crate) fn batch(self: &Arc<Self>) -> Batch {
        let mut state = self.state();
        state.open_batches += 1;
        state.moved_in_batch = 0;
        Batch(self.clone())
    }

    /// Adds an agent to the queue.
    pub(crate) fn join(self: &Arc<Self>, agent: Starter<'_>) -> Ticket {
        let (admitted, admission) = oneshot::channel();
        let id = self.state().join(agent, admitted);
        self.joined.notify_one();
        Ticket::new(self.clone(), id, agent.runtime, admission)
    }

    /// Notes that work has waited `waited_ms` for an agent that is in the queue or is starting.
    pub(crate) fn note_work(&self, uid: u32, waited_ms: u64) {
        self.state().note_work(uid, clock::now().0.saturating_sub(waited_ms));
    }

    /// Returns when an agent has joined since the last call.
    pub(crate) async fn joined(&self) {
        self.joined.notified().await;
    }

    /// Returns the uids of the agents that would be ready sooner if work waited for them.
    pub(crate) fn without_work(&self) -> BTreeSet<u32> {
        self.state().without_work()
    }

    /// Returns the number of agents that wait for a slot.
    pub(crate) fn waiting(&self) -> usize {
        self.state().waiting.len()
    }

    /// Notes how much memory the node has left.
    pub(crate) fn set_room(&self, room: Room) {
        let mut state = self.state();
        state.room = Some(room);
        state.admit_next();
    }

    /// Waits for a limited time while agents start that somebody may be waiting for.
    pub(crate) async fn yield_to_urgent_starts(&self) {
        let end = Instant::now() + YIELD_MAX;
        while Instant::now() < end && self.state().has_urgent_start() {
            sleep(YIELD_POLL).await;
        }
    }

    /// Returns whether a ticket has yet to get its turn.
    pub(crate) fn is_waiting(&self, id: TicketId) -> bool {
        self.state().waiting.contains_key(&id)
    }

    /// Says in words how many agents are ahead of a ticket, and about how long the wait will be.
    pub(crate) fn describe(&self, id: TicketId) -> String {
        let mut state = self.state();
        let forecast = state.forecast(id);
        let about = forecast.ready_in.map(|it| format!(", about {} s", it.as_secs().max(1)));
        let about = about.unwrap_or_default();
        let memory = if state.lacks_room() { "; the node has little memory left" } else { "" };
        format!("waits for its turn to start: {} before it{about}{memory}", forecast.ahead)
    }

    /// Returns by how much a waiting agent delays the next report of its place. Each start changes
    /// all places, so the reports would otherwise grow with the square of the queue's length.
    pub(crate) fn report_delay(&self, id: TicketId) -> Duration {
        let seconds = self.state().forecast(id).ahead / PLACES_PER_SECOND;
        Duration::from_secs(seconds as u64).min(super::FULL_PASS_PAUSE)
    }

    /// Returns for each runtime its average recent start time and how many of its agents can start
    /// at the same time.
    pub(crate) fn paces(&self) -> Vec<(String, Duration, u32)> {
        let state = self.state();
        let pace = |(runtime, start): (&String, &Duration)| {
            (runtime.clone(), *start, state.at_once(runtime))
        };
        state.starts.iter().map(pace).collect()
    }

    /// Records how long a start took.
    fn record_start(&self, runtime: &str, took: Duration) {
        let changed = {
            let mut state = self.state();
            let before = state.starts.get(runtime);
            // The new value counts for a quarter of the average.
            let start = before.map_or(took, |start| (*start * 3 + took) / 4);
            state.starts.insert(runtime.to_owned(), start);
            let written = state.written.get(runtime);
            let is_news = written.is_none_or(|it| it.abs_diff(start) > *it / 4);
            if is_news {
                state.written = state.starts.clone();
            }
            let ms = |(runtime, start): (&String, &Duration)| (runtime.clone(), start.as_millis());
            is_news.then(|| state.starts.iter().map(ms).collect())
        };
        // A lost file is no problem, because new starts measure the times again.
        let write =
            |starts: BTreeMap<String, u128>| fs::write(&self.file, serde_json::to_vec(&starts)?);
        if let Some(Err(error)) = changed.map(write) {
            tracing::debug!(%error, "cannot store the start times of the runtimes");
        }
    }
}
