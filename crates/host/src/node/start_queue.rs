//! Limits how many agents start at the same time, and says how long the others wait.
//!
//! Problem: a start may cost seconds of processor time. If too many agents start at once, all of
//! them miss their start timeout.
//!
//! Choice: agents queue for a limited number of slots. A short start takes half a slot, any other
//! start a whole one. The queue counts in half slots, so that it needs no fractions.
//! An agent also waits while the node lacks the memory for its start.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::{sync::oneshot, task::JoinHandle};

/// Starts shorter than this take half a slot. Their processes wait for each other more than they
/// compute, so that twice as many of them still fit the cores.
const SHORT: Duration = Duration::from_millis(50);

/// Least time after which a start gives its slot back although the agent is not ready. An agent
/// that never becomes ready would otherwise block the queue for minutes at each attempt.
const OVERDUE_MIN: Duration = Duration::from_secs(30);
/// A start also keeps its slot for this many times the usual start time of its runtime.
const OVERDUE: u32 = 4;
/// Time over which the queue measures whether an overdue start still computes.
const COMPUTING_WINDOW: Duration = Duration::from_secs(5);
/// Processor time in that window with which a start counts as computing.
const COMPUTING_MIN: Duration = Duration::from_millis(250);

/// Position in the queue. Higher priorities come first, then agents that do not sleep, then older
/// agents, then earlier arrivals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueuePosition {
    priority: Reverse<i32>,
    may_sleep: bool,
    /// The cluster assigns uids in ascending order, so that an older agent has a lower uid.
    uid: u32,
    number: u64,
}

/// An agent that asks for its turn.
#[derive(Clone, Copy, Default)]
pub(crate) struct Starter<'a> {
    pub(crate) priority: i32,
    /// True for an agent that nothing needs before a request or its next job.
    pub(crate) may_sleep: bool,
    pub(crate) uid: u32,
    pub(crate) runtime: &'a str,
    /// Memory that the agent is about to take, in bytes.
    pub(crate) memory_bytes: u64,
}

/// Memory that the agents in the queue can take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    pub(crate) bytes: u64,
    /// True if no agent may go ahead without room. Otherwise, such agents go one at a time.
    pub(crate) is_firm: bool,
}

/// An agent in the queue.
struct Waiting {
    runtime: String,
    memory_bytes: u64,
    /// Receives the number of half slots that the agent may use, once its turn has come.
    admitted: oneshot::Sender<usize>,
}

#[derive(Default)]
struct QueueState {
    next: u64,
    /// Half slots in use.
    taken: usize,
    waiting: BTreeMap<QueuePosition, Waiting>,
    /// Waiting agents for which a request waits, too. They come before all others.
    requested: BTreeSet<QueuePosition>,
    /// None until the node has measured its memory.
    room: Option<Room>,
    /// Average recent time from permit to ready, by runtime.
    starts: BTreeMap<String, Duration>,
    /// The start times that the file holds.
    written: BTreeMap<String, Duration>,
}

/// Queue of the agents that are about to start on this node.
pub(crate) struct StartQueue {
    slots: usize,
    /// File that keeps the start times over a restart of the daemon: milliseconds by runtime, as
    /// JSON.
    file: PathBuf,
    state: Mutex<QueueState>,
}

/// An agent's claim to a position in the queue. Dropping the ticket leaves the queue.
pub(crate) struct Ticket {
    queue: Arc<StartQueue>,
    place: QueuePosition,
    runtime: String,
    admission: oneshot::Receiver<usize>,
}

/// Permission to start. Dropping the permit frees its slots.
pub(crate) struct Permit {
    queue: Arc<StartQueue>,
    runtime: String,
    since: Instant,
    /// Half slots that this start still occupies; 0 once the start is overdue.
    taken: Arc<AtomicUsize>,
    overdue: JoinHandle<()>,
}

impl QueueState {
    /// Returns how many half slots a start of this runtime takes.
    fn half_slots(&self, runtime: &str) -> usize {
        let start = self.starts.get(runtime);
        if start.is_some_and(|start| *start < SHORT) { 1 } else { 2 }
    }

    /// Returns the waiting agents in the order of their turns.
    fn in_turn(&self) -> impl Iterator<Item = (&QueuePosition, &Waiting)> {
        let requested = self.requested.iter().filter_map(|it| self.waiting.get_key_value(it));
        requested.chain(self.waiting.iter().filter(|(it, _)| !self.requested.contains(it)))
    }

    /// Returns whether the node has the memory for an agent, and as much for each running start.
    fn has_room(&self, agent: &Waiting) -> bool {
        let starts = self.taken.div_ceil(2) as u64 + 1;
        self.room.is_none_or(|room| {
            agent.memory_bytes.saturating_mul(starts) <= room.bytes
                || self.taken == 0 && !room.is_firm
        })
    }

    /// Admits agents from the front of the queue while there are enough free slots and memory.
    fn admit_next(&mut self, queue: &StartQueue) {
        let next = |state: &Self| {
            let (place, first) = state.in_turn().next().filter(|(_, it)| state.has_room(it))?;
            Some((*place, state.half_slots(&first.runtime)))
        };
        while let Some((place, half_slots)) = next(self)
            && self.taken + half_slots <= 2 * queue.slots
            && let Some(first) = self.waiting.remove(&place)
        {
            self.requested.remove(&place);
            // Sending fails if the agent has left the queue; its slots then stay free.
            self.taken += first.admitted.send(half_slots).map_or(0, |()| half_slots);
        }
    }
}

impl StartQueue {
    /// Creates a queue with `slots` slots. Reads the start times of the previous daemon from
    /// `file`.
    pub(crate) fn new(slots: usize, file: PathBuf) -> Self {
        let before = fs::read(&file).ok().and_then(|ms| serde_json::from_slice(&ms).ok());
        let before: BTreeMap<String, u64> = before.unwrap_or_default();
        let starts: BTreeMap<_, _> =
            before.into_iter().map(|(runtime, ms)| (runtime, Duration::from_millis(ms))).collect();
        let state = QueueState { written: starts.clone(), starts, ..QueueState::default() };
        Self { slots, file, state: Mutex::new(state) }
    }

    /// Locks the state of the queue.
    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect("no holder panics")
    }

    /// Adds an agent to the queue.
    pub(crate) fn join(self: &Arc<Self>, agent: Starter<'_>) -> Ticket {
        let Starter { priority, may_sleep, uid, runtime, memory_bytes } = agent;
        let mut state = self.state();
        let place =
            QueuePosition { priority: Reverse(priority), may_sleep, uid, number: state.next };
        let (admitted, admission) = oneshot::channel();
        state.next += 1;
        state
            .waiting
            .insert(place, Waiting { runtime: runtime.to_owned(), memory_bytes, admitted });
        state.admit_next(self);
        Ticket { queue: self.clone(), place, runtime: runtime.to_owned(), admission }
    }

    /// Moves an agent to the front, because a request waits for it. Does nothing if the agent is
    /// not in the queue.
    pub(crate) fn prefer(&self, uid: u32) {
        let mut state = self.state();
        if let Some(place) = state.waiting.keys().find(|place| place.uid == uid).copied() {
            state.requested.insert(place);
            state.admit_next(self);
        }
    }

    /// Notes how much memory the node has left.
    pub(crate) fn set_room(&self, room: Room) {
        let mut state = self.state();
        state.room = Some(room);
        state.admit_next(self);
    }

    /// Says in words how many agents are ahead of a position, and about how long the wait will be.
    pub(crate) fn describe(&self, place: QueuePosition) -> String {
        let state = self.state();
        let before = state.in_turn().take_while(|(it, _)| **it != place);
        let (mut count, mut about) = (0, Duration::ZERO);
        for (_, Waiting { runtime, .. }) in before {
            count += 1;
            let start = state.starts.get(runtime).copied().unwrap_or_default();
            about += start / self.at_once(&state, runtime);
        }
        let own = state.waiting.get(&place).and_then(|own| state.starts.get(&own.runtime));
        let about = own.map(|own| (about + *own).as_secs().max(1));
        let about = about.map_or_else(String::new, |s| format!(", about {s} s"));
        let lacks_room = state.in_turn().next().is_some_and(|(_, first)| !state.has_room(first));
        let memory = if lacks_room { "; the node has little memory left" } else { "" };
        format!("waits for its turn to start: {count} before it{about}{memory}")
    }

    /// Returns how many agents of a runtime can start at the same time.
    fn at_once(&self, state: &QueueState, runtime: &str) -> u32 {
        u32::try_from(2 * self.slots / state.half_slots(runtime)).unwrap_or(u32::MAX)
    }

    /// Returns for each runtime its average recent start time and how many of its agents can start
    /// at the same time.
    pub(crate) fn paces(&self) -> Vec<(String, Duration, u32)> {
        let state = self.state();
        let pace = |(runtime, start): (&String, &Duration)| {
            (runtime.clone(), *start, self.at_once(&state, runtime))
        };
        state.starts.iter().map(pace).collect()
    }

    /// Frees the half slots in `taken` and admits the next agents.
    fn release(&self, taken: &AtomicUsize) {
        let mut state = self.state();
        state.taken -= taken.swap(0, Ordering::Relaxed);
        state.admit_next(self);
    }
}

/// Waits until a start has taken `limit`, and has either used as much processor time or stopped
/// computing. `cpu_time` returns a counter of the agent's processor time.
///
/// The clock alone would free slots just when the cores are full. Further starts would then share
/// the cores, until each of them misses its start timeout and begins again.
async fn until_overdue(limit: Duration, cpu_time: impl Fn() -> Option<Duration>) {
    let at_start = cpu_time().unwrap_or_default();
    let used = || cpu_time().unwrap_or_default().saturating_sub(at_start);
    tokio::time::sleep(limit.saturating_sub(COMPUTING_WINDOW)).await;
    loop {
        let before = used();
        tokio::time::sleep(COMPUTING_WINDOW).await;
        let after = used();
        if after >= limit || after.saturating_sub(before) < COMPUTING_MIN {
            return;
        }
    }
}

impl Ticket {
    /// Returns the agent's position, for [`StartQueue::describe`].
    pub(crate) fn place(&self) -> QueuePosition {
        self.place
    }

    /// Waits until the agent may start. `cpu_time` returns a counter of the agent's
    /// processor time.
    pub(crate) async fn measured_turn(
        mut self,
        cpu_time: impl Fn() -> Option<Duration> + Send + Sync + 'static,
    ) -> Permit {
        // The queue keeps the sender until it admits this agent.
        let half_slots = (&mut self.admission).await.expect("the queue outlives its tickets");
        let (queue, runtime) = (self.queue.clone(), core::mem::take(&mut self.runtime));
        let taken = Arc::new(AtomicUsize::new(half_slots));
        let overdue = tokio::spawn({
            let (queue, taken) = (queue.clone(), taken.clone());
            let usual = queue.state().starts.get(&runtime).copied().unwrap_or_default();
            async move {
                until_overdue(OVERDUE_MIN.max(usual * OVERDUE), cpu_time).await;
                queue.release(&taken);
            }
        });
        Permit { queue, runtime, since: Instant::now(), taken, overdue }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.state().waiting.remove(&self.place);
        self.queue.state().requested.remove(&self.place);
        // The agent may have been admitted just before the ticket was dropped.
        let half_slots = self.admission.try_recv().unwrap_or(0);
        // Admit others even if no slot became free: the new first agent may need fewer half slots.
        self.queue.release(&AtomicUsize::new(half_slots));
    }
}

impl Permit {
    /// Frees the slots and records how long the start took, because the agent is ready.
    pub(crate) fn started(self) {
        let took = self.since.elapsed();
        let changed = {
            let mut state = self.queue.state();
            let before = state.starts.get(&self.runtime);
            // The new value counts for a quarter of the average.
            let start = before.map_or(took, |start| (*start * 3 + took) / 4);
            state.starts.insert(self.runtime.clone(), start);
            let written = state.written.get(&self.runtime);
            let is_news = written.is_none_or(|it| it.abs_diff(start) > *it / 4);
            if is_news {
                state.written = state.starts.clone();
            }
            let ms = |(runtime, start): (&String, &Duration)| (runtime.clone(), start.as_millis());
            is_news.then(|| state.starts.iter().map(ms).collect())
        };
        // A lost file is no problem, because new starts measure the times again.
        let write = |starts: BTreeMap<String, u128>| {
            fs::write(&self.queue.file, serde_json::to_vec(&starts)?)
        };
        if let Some(Err(error)) = changed.map(write) {
            tracing::debug!(%error, "cannot store the start times of the runtimes");
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.overdue.abort();
        self.queue.release(&self.taken);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Ticket {
        /// Waits for the turn of an agent that never computes.
        async fn turn(self) -> Permit {
            self.measured_turn(|| None).await
        }
    }

    fn queue(slots: usize) -> (Arc<StartQueue>, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        (Arc::new(StartQueue::new(slots, dir.path().join("start"))), dir)
    }

    /// Records that starts of a runtime take this long.
    fn took(queue: &StartQueue, runtime: &str, start: Duration) {
        queue.state().starts.insert(runtime.into(), start);
    }

    fn agent(priority: i32, uid: u32, runtime: &str) -> Starter<'_> {
        Starter { priority, uid, runtime, ..Starter::default() }
    }

    fn is_admitted(ticket: &Ticket) -> bool {
        !ticket.queue.state().waiting.contains_key(&ticket.place)
    }

    #[tokio::test]
    async fn a_request_brings_its_agent_to_the_front_and_sleepers_start_last() {
        let queue = Arc::new(StartQueue::new(1, PathBuf::new()));
        let running = queue.join(agent(0, 0, "exec"));
        let sleeper = queue.join(Starter { may_sleep: true, ..agent(0, 1, "exec") });
        let other = queue.join(agent(0, 2, "exec"));
        let requested = queue.join(Starter { may_sleep: true, ..agent(-5, 3, "exec") });
        queue.prefer(3);
        assert!(queue.describe(sleeper.place()).contains("2 before it"));
        drop(running);
        assert!(is_admitted(&requested) && !is_admitted(&other));
        drop(requested);
        assert!(is_admitted(&other) && !is_admitted(&sleeper));
    }

    #[tokio::test]
    async fn agents_wait_for_memory() {
        let queue = Arc::new(StartQueue::new(4, PathBuf::new()));
        queue.set_room(Room { bytes: 99, is_firm: true });
        let join = |uid| queue.join(Starter { memory_bytes: 100, ..agent(0, uid, "openclaw") });
        let tickets = [1, 2, 3].map(join);
        let admitted = || tickets.iter().filter(|it| is_admitted(it)).count();
        assert_eq!(admitted(), 0);
        assert!(queue.describe(tickets[0].place()).contains("little memory"));
        queue.set_room(Room { bytes: 99, is_firm: false });
        assert_eq!(admitted(), 1);
        queue.set_room(Room { bytes: 299, is_firm: true });
        assert_eq!(admitted(), 2);
    }

    #[tokio::test]
    async fn start_times_survive_a_restart_of_the_daemon() {
        let (before, dir) = queue(1);
        assert_eq!(before.paces(), []);
        took(&before, "openclaw", Duration::from_secs(8));
        for runtime in ["openclaw", "exec"] {
            before.join(agent(0, 0, runtime)).turn().await.started();
        }
        let now = StartQueue::new(1, dir.path().join("start"));
        let ms = |queue: &StartQueue| {
            let paces = queue.paces().into_iter();
            paces.map(|(of, start, at_once)| (of, start.as_millis(), at_once)).collect::<Vec<_>>()
        };
        assert_eq!(ms(&now), ms(&before));
        assert_eq!(ms(&now)[0].2, 2, "short starts overlap");
        assert_eq!((ms(&now)[1].1, ms(&now)[1].2), (6_000, 1));
    }

    #[tokio::test]
    async fn the_queue_moves_and_describes_the_wait() {
        let (queue, _dir) = queue(2);
        let mut permits = Vec::new();
        for uid in 0..2 {
            permits.push(queue.join(agent(0, uid, "openclaw")).turn().await);
        }
        let tickets: Vec<Ticket> =
            (2..7).map(|uid| queue.join(agent(0, uid, "openclaw"))).collect();
        let last = tickets[4].place();
        assert_eq!(queue.describe(last), "waits for its turn to start: 4 before it");
        took(&queue, "openclaw", Duration::from_secs(10));
        assert!(queue.describe(last).ends_with("4 before it, about 30 s"));
        let other = queue.join(agent(0, 9, "exec"));
        assert!(queue.describe(other.place()).ends_with(": 5 before it"));
        took(&queue, "exec", Duration::from_secs(1));
        assert!(queue.describe(other.place()).ends_with("5 before it, about 26 s"));
        let mut tickets = tickets.into_iter();
        // The first agent gives up, and the next one is admitted.
        drop(tickets.next());
        permits.pop().unwrap().started();
        let _permit = tickets.next().unwrap().turn().await;
        assert!(queue.describe(last).starts_with("waits for its turn to start: 2 before it"));
        let start = queue.state().starts["openclaw"];
        assert!(start < Duration::from_secs(10), "the newest start counts: {start:?}");
    }

    #[tokio::test]
    async fn the_highest_priority_then_the_oldest_agent_starts_first() {
        let (queue, _dir) = queue(1);
        let permit = queue.join(agent(0, 9, "exec")).turn().await;
        let late = queue.join(agent(0, 8, "exec"));
        let old = queue.join(agent(0, 7, "exec"));
        let low = queue.join(agent(-1, 1, "exec"));
        let high = queue.join(agent(5, 20, "exec"));
        drop(permit);
        let permit = high.turn().await;
        drop(permit);
        let permit = old.turn().await;
        drop(permit);
        // The ticket is dropped after its agent was admitted. The next agent is admitted all the
        // same.
        drop(late);
        low.turn().await.started();
        assert_eq!(queue.state().taken, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_overdue_start_frees_its_slot() {
        let (queue, _dir) = queue(1);
        let never_ready = queue.join(agent(9, 0, "openclaw")).turn().await;
        // The clock is paused, so that time advances only while every task waits.
        let next = queue.join(agent(0, 1, "openclaw")).turn().await;
        assert_eq!(queue.state().taken, 2);
        drop(never_ready);
        assert_eq!(queue.state().taken, 2);
        drop(next);
        assert_eq!(queue.state().taken, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_that_gets_little_of_a_core_keeps_its_slot() {
        for (percent_of_a_core, seconds) in [(0, 30), (2, 30), (20, 150), (100, 30)] {
            let (queue, _dir) = queue(1);
            let began = tokio::time::Instant::now();
            let cpu_time =
                move || Some(Duration::from_secs(7) + began.elapsed() * percent_of_a_core / 100);
            let _slow = queue.join(agent(9, 0, "openclaw")).measured_turn(cpu_time).await;
            queue.join(agent(0, 1, "openclaw")).turn().await;
            assert_eq!(began.elapsed().as_secs(), seconds, "{percent_of_a_core} % of a core");
        }
    }

    #[tokio::test]
    async fn short_starts_overlap_and_long_starts_do_not() {
        let (queue, _dir) = queue(1);
        took(&queue, "exec", Duration::from_millis(9));
        took(&queue, "openclaw", SHORT);
        let short = queue.join(agent(0, 1, "exec")).turn().await;
        let long = queue.join(agent(0, 2, "openclaw"));
        let last = queue.join(agent(0, 3, "exec"));
        assert!(queue.describe(long.place()).contains("0 before it"), "half a place is too little");
        assert!(queue.describe(last.place()).contains("1 before it"), "nobody overtakes");
        drop(long);
        let _both = (short, last.turn().await);
        assert_eq!(queue.state().taken, 2);
    }
}
