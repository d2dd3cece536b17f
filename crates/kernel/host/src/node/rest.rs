//! Drives the table of rest (`fleet_supervision::rest`), which all agents of the node share.
//!
//! Every call for an agent holds a [`Visit`], which wakes the agent and keeps it awake. One task
//! gives the table the agents' counters, and freezes the dozers that wait for a permit. That task
//! visits only the agents that may rest or have a memory limit, and all agents once a minute.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fleet_process::{Freezer, Load, LoadMeter, MemoryGroup, MemoryWatch, ReadAhead, SwapState};
use fleet_runtime::{clock::boot_ms, shares::Queue};
use fleet_supervision::rest::{self, Action, Event, Key, Rules, State, Table, Trim, Usage, View};
use fleet_types::AgentId;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};

use crate::node::{FULL_PASS_PAUSE, calls::Calls, memory::Memory};

/// The table, with the receivers of its actions.
struct Driven {
    table: Table,
    agents: BTreeMap<Key, (watch::Sender<State>, Arc<ReadAhead>)>,
}

impl Driven {
    fn carry_out(&self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Publish(key) => {
                    self.agents[&key].0.send_replace(self.table.view(key, boot_ms()).state);
                }
                Action::ReadAhead(key) => {
                    let pages: Arc<ReadAhead> = self.agents[&key].1.clone();
                    tokio::task::spawn_blocking(move || pages.read());
                }
            }
        }
    }
}

/// The rests of all agents that have a task.
pub(crate) struct Rests {
    pub(crate) rules: Rules,
    /// Read the clock only with this lock, so that the table's time never runs backwards.
    driven: Mutex<Driven>,
    by_id: Mutex<BTreeMap<AgentId, Weak<Rest>>>,
    /// The agents that the next tick visits.
    ticking: Mutex<BTreeMap<Key, Weak<Rest>>>,
    /// Wakes the task, which makes no ticks without such agents.
    pub(super) tick_wanted: Notify,
    /// Limits the HOMEs of resting agents on which the node works at a time.
    pub(crate) disk_turns: Queue,
}

/// The rest of one agent, which its task shares with the node.
pub(crate) struct Rest {
    pub(crate) key: Key,
    /// The group to which the kernel charges the agent's memory; none without the controller.
    pub(crate) memory: Option<MemoryGroup>,
    pub(crate) pages: Arc<ReadAhead>,
    /// Ends the pause before the agent's next probe.
    pub(crate) news: tokio::sync::Notify,
    pub(crate) calls: Calls,
    /// Memory that the agent has without a place, because it does not stop when idle, in bytes.
    pub(crate) reserved_bytes: AtomicU64,
    freezer: Freezer,
    meter: Mutex<LoadMeter>,
    state: watch::Receiver<State>,
    process: Mutex<Process>,
    rests: Arc<Rests>,
}

/// The facts that an agent's task has about the running process.
#[derive(Default)]
pub(crate) struct Process {
    /// Id of the main process; 0 if there is none.
    pub(crate) pid: u32,
    /// Time of the launch; none unless the agent stops when it is idle.
    pub(crate) started_at: Option<Instant>,
    /// Reason why an agent that should sleep or stop only dozes; empty if there is none.
    pub(crate) obstacle: String,
    pub(crate) watch: Option<Arc<MemoryWatch>>,
}

/// A call that needs an agent awake, until this value is dropped.
pub(crate) struct Visit(Arc<Rest>);

impl Visit {
    pub(crate) fn calls(&self) -> Calls {
        self.0.calls.clone()
    }

    /// Returns the age of the process; none unless the agent stops when it is idle.
    pub(crate) fn process_age(&self) -> Option<Duration> {
        self.0.process().started_at.map(|at| at.elapsed())
    }

    /// Keeps the process for `ms` milliseconds even on a full node, because more work will come.
    pub(crate) fn keep(&self, ms: u64) {
        self.0.on(&[Event::Kept(ms)]);
    }

    pub(crate) fn announce_news(&self) {
        self.0.news.notify_one();
    }
}

/// Returns how long the main thread of a process could have run but had no processor.
pub(crate) fn waited_for_processor(pid: u32) -> Option<Duration> {
    let times: String = std::fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?;
    times.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

impl Rest {
    pub(crate) fn state(&self) -> State {
        *self.state.borrow()
    }

    pub(crate) fn view(&self) -> View {
        self.rests.driven().table.view(self.key, boot_ms())
    }

    pub(crate) fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().expect("no holder panics")
    }

    /// Passes events to the table, with no other event between them.
    pub(crate) fn on(&self, events: &[Event]) {
        let driven: &mut Driven = &mut self.rests.driven();
        for event in events {
            let actions: Vec<Action> = driven.table.on(self.key, *event, boot_ms());
            driven.carry_out(actions);
        }
    }

    /// Begins a visit, which wakes the agent.
    pub(crate) fn visit(self: &Arc<Self>) -> Visit {
        self.on(&[Event::CallBegan]);
        Visit(self.clone())
    }

    /// Waits until the state fulfils a condition.
    pub(crate) async fn until(&self, condition: impl Fn(State) -> bool) {
        // The wait fails only without a sender, and the sender lives as long as this value.
        let _ = self.state.clone().wait_for(|state| condition(*state)).await;
    }

    /// Lets the ticks visit the agent. Call this after the agent got a profile or a memory watch.
    pub(crate) fn join_ticks(self: &Arc<Self>) {
        if self.rests.ticking().insert(self.key, Arc::downgrade(self)).is_none() {
            self.rests.tick_wanted.notify_one();
        }
    }

    fn leave_ticks_unless_needed(&self) {
        // The lock comes first, so that the removal cannot undo a later `join_ticks`.
        let mut ticking = self.rests.ticking();
        let is_limited = self.process().watch.as_ref().is_some_and(|watch| watch.is_limited());
        if matches!(self.state(), State::Off | State::Stopped | State::Queued) && !is_limited {
            ticking.remove(&self.key);
            drop(ticking);
            self.freezer.thaw();
        }
    }

    /// Returns the processor time of the agent, in microseconds; none without a control group.
    pub(crate) fn cpu_time_us(&self) -> Option<u64> {
        if self.state() == State::Stopped {
            // A constant value spares the node each look at the files of a resting agent.
            return Some(0);
        }
        self.meter.lock().expect("no holder panics").cpu_time_us()
    }

    /// Measures the agent; none if it has no process.
    pub(crate) fn load(&self) -> Option<Load> {
        if self.state() == State::Off {
            return self.meter.lock().expect("no holder panics").load(self.memory.as_ref());
        }
        // A trim changes the memory of an agent that does not run.
        self.freezer.group().load(self.memory.as_ref())
    }

    /// Reads the agent's counters; none if its control group is gone.
    fn usage(&self) -> Option<Usage> {
        let pid: u32 = self.process().pid;
        let waited: Duration = waited_for_processor(pid).unwrap_or_default();
        Some(Usage {
            used_us: self.cpu_time_us()?,
            waited_us: u64::try_from(waited.as_micros()).ok()?,
            pages_read: self.memory.as_ref().and_then(MemoryGroup::pages_read).unwrap_or(0),
        })
    }
}

impl Drop for Rest {
    fn drop(&mut self) {
        self.rests.ticking().remove(&self.key);
        let driven: &mut Driven = &mut self.rests.driven();
        driven.table.remove(self.key);
        driven.agents.remove(&self.key);
    }
}

impl Visit {
    /// Waits until the agent can take the call.
    pub(crate) async fn admitted(&self) {
        self.0.until(State::takes_calls).await;
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.0.on(&[Event::CallEnded]);
    }
}

impl Rests {
    /// Creates the table of a node whose agents doze after `idle_after` without work.
    pub(crate) fn new(idle_after: Duration, cores: usize) -> Self {
        let rules: Rules = Rules::new(idle_after.as_millis().try_into().unwrap_or(u64::MAX), cores);
        let driven: Driven = Driven { table: Table::new(rules), agents: BTreeMap::new() };
        Self {
            rules,
            driven: Mutex::new(driven),
            by_id: Mutex::default(),
            ticking: Mutex::default(),
            tick_wanted: Notify::new(),
            disk_turns: Queue::new(2 * cores.max(2), cores.max(2)),
        }
    }

    fn driven(&self) -> MutexGuard<'_, Driven> {
        self.driven.lock().expect("no holder panics")
    }

    fn by_id(&self) -> MutexGuard<'_, BTreeMap<AgentId, Weak<Rest>>> {
        self.by_id.lock().expect("no holder panics")
    }

    fn ticking(&self) -> MutexGuard<'_, BTreeMap<Key, Weak<Rest>>> {
        self.ticking.lock().expect("no holder panics")
    }

    /// Adds an agent that does not rest yet. The agent leaves the table with the returned value.
    pub(crate) fn add(
        self: &Arc<Self>,
        id: &AgentId,
        memory: Option<MemoryGroup>,
        freezer: Freezer,
    ) -> Arc<Rest> {
        let sender: watch::Sender<State> = watch::Sender::new(State::Off);
        let key: Key = self.driven().table.add(boot_ms());
        let rest: Arc<Rest> = Arc::new(Rest {
            key,
            memory,
            pages: Arc::new(ReadAhead::new(freezer.group().clone())),
            meter: Mutex::new(LoadMeter::new(freezer.group().clone())),
            freezer,
            state: sender.subscribe(),
            process: Mutex::default(),
            news: tokio::sync::Notify::new(),
            calls: Calls::default(),
            reserved_bytes: AtomicU64::new(0),
            rests: self.clone(),
        });
        self.driven().agents.insert(key, (sender, rest.pages.clone()));
        self.by_id().insert(id.clone(), Arc::downgrade(&rest));
        rest
    }

    /// Returns the rest of an agent.
    pub(crate) fn of(&self, id: &AgentId) -> Option<Arc<Rest>> {
        self.by_id().get(id)?.upgrade()
    }

    /// Returns the rests of all agents.
    pub(crate) fn all(&self) -> Vec<Arc<Rest>> {
        let all: &mut BTreeMap<AgentId, Weak<Rest>> = &mut self.by_id();
        all.retain(|_, rest| rest.strong_count() > 0);
        all.values().filter_map(Weak::upgrade).collect()
    }

    /// Returns the agents that may rest or have a memory limit.
    pub(crate) fn watched(&self) -> Vec<Arc<Rest>> {
        self.ticking().values().filter_map(Weak::upgrade).collect()
    }

    /// Tells the table how much memory the places may have: what other agents have not reserved of
    /// `total_bytes`, but no more than the measured `obtainable_bytes`.
    pub(crate) fn set_room(&self, total_bytes: u64, obtainable_bytes: u64) {
        let all: Vec<Arc<Rest>> = self.all();
        let reserved = all.iter().map(|rest| rest.reserved_bytes.load(Ordering::Relaxed));
        let unreserved: u64 = reserved.fold(total_bytes, u64::saturating_sub);
        self.driven().table.set_room(unreserved.min(obtainable_bytes));
    }

    /// Returns whether an agent waits for a place.
    pub(crate) fn lacks_places(&self) -> bool {
        self.driven().table.lacks_places()
    }

    /// Gives the table a measurement of the node, and returns the next agent to trim.
    pub(crate) fn next_trim(&self, memory: rest::Memory) -> Option<Trim> {
        let table: &mut Table = &mut self.driven().table;
        table.set_memory(memory);
        table.next_trim(boot_ms())
    }

    /// Lets the table's time pass, and keeps the agents within their memory limits. Never returns.
    pub(crate) async fn run(self: Arc<Self>, memory: Arc<Memory>) {
        let pause: Duration = Duration::from_millis(rest::TICK_MS.min(self.rules.window_ms()));
        let mut was_crowded: bool = false;
        let mut swap = memory.swap_state();
        let mut full_pass_at = Instant::now() + FULL_PASS_PAUSE;
        loop {
            if self.ticking().is_empty() {
                // The timeout is the usual end of this wait.
                let _ = timeout_at(full_pass_at, self.tick_wanted.notified()).await;
            }
            tokio::time::sleep(pause).await;
            let rests: Arc<Self> = self.clone();
            let previous_swap = std::mem::replace(&mut swap, memory.swap_state());
            let agents = if swap != previous_swap || full_pass_at <= Instant::now() {
                full_pass_at = Instant::now() + FULL_PASS_PAUSE;
                self.all()
            } else {
                self.watched()
            };
            let is_crowded: bool = tokio::task::spawn_blocking(move || rests.tick(&agents, swap))
                .await
                .unwrap_or_default();
            if is_crowded && !was_crowded {
                tracing::info!("many agents come back from rest; they take turns");
            }
            was_crowded = is_crowded;
        }
    }

    /// Measures, freezes and thaws the agents. Returns whether an agent waits. This blocks.
    fn tick(&self, all: &[Arc<Rest>], swap: SwapState) -> bool {
        let measured = all.iter().filter(|rest| rest.view().needs_usage);
        let usages: BTreeMap<Key, Usage> =
            measured.filter_map(|rest| Some((rest.key, rest.usage()?))).collect();
        {
            let driven: &mut Driven = &mut self.driven();
            let actions: Vec<Action> = driven.table.tick(&usages, boot_ms());
            driven.carry_out(actions);
        }
        for rest in all {
            if !rest.view().is_frozen {
                rest.freezer.thaw();
            } else if let Err(error) = rest.freezer.hold() {
                tracing::debug!(%error, "cannot freeze an agent until its permit");
            }
        }
        let watches = all.iter().filter_map(|rest| rest.process().watch.clone());
        watches.for_each(|watch| watch.check(swap));
        all.iter().for_each(|rest| rest.leave_ticks_unless_needed());
        all.iter().any(|rest| rest.state().waits())
    }
}
