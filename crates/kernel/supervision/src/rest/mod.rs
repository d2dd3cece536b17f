//! Decides which agents of a node doze, sleep, stop, wake, wait and lose memory to swap.
//!
//! Problem: one event may give work to many resting agents. With a small share of a core each, the
//! agents run into their own timeouts. With too little memory, each agent evicts the pages that the
//! others have just read. In both cases no agent finishes.
//!
//! Choice: an agent needs a permit to come back from rest, and one queue gives the permits. A
//! sleeper waits asleep. A dozer's message bypasses the node, so the table notices the dozer's
//! reads from swap, and lets the dozer wait in short freezes.
//!
//! ```text
//!       up           idle            may sleep                  slept
//!  Off ───► Awake ◄───────► Dozing ◄───────────► FallingAsleep ───────► Asleep
//!            ▲ │  work, call   │      refused                             │ call, job
//!      quiet │ └───────────────┤ reads from swap                          ▼
//!            │      permit     ▼                                        Called
//!         Working ◄────────── Held                                        │ permit
//!            ▲                              resumed                       ▼
//!            └───────────────────────────────────────────────────────── Waking
//! ```
//!
//! Guarantees, which `simulation.rs` checks:
//!
//! - Every agent that is called runs in the end, if memory and swap together have room for its
//!   wake. Each permit expires, and no agent overtakes an overdue agent.
//! - No call reaches an agent between its suspension and its resumption.
//! - No freeze of a dozer lasts longer than the dozer's runtime allows.
//! - An agent with a call, a permit or a place in the queue keeps its memory.
//!
//! `row.rs` has the transitions of one agent, `queue.rs` gives the permits, `places.rs` ends and
//! starts the agents that stop when they are idle, and `trimming.rs` chooses the memory for swap.
//! The driver passes the time with each call, in milliseconds.

mod places;
mod queue;
mod row;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
mod trimming;

use alloc::{collections::BTreeMap, vec::Vec};

pub use places::Stopper;
use row::Row;
pub use row::{Event, Profile, State, Usage, View};
pub use trimming::{Memory, STEP_BYTES, Trim};

/// Longest pause between two calls of [`Table::tick`], in milliseconds.
pub const TICK_MS: u64 = 500;

/// Identifies an agent in the table. The table never uses a key again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(u64);

/// Task for the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Tell the agent's task and callers that the [`State`] has changed.
    Publish(Key),
    /// Read the pages of the agent's last answers back from swap.
    ReadAhead(Key),
}

/// The node's rules for rest. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    idle_after_ms: u64,
    permits: usize,
    /// Time after which a permit expires, so that a long job blocks nobody.
    permit_ms_max: u64,
    /// Time in the queue after which priorities and calls no longer overtake an agent.
    overdue_ms: u64,
}

impl Rules {
    /// Returns the rules for a node whose agents doze after `idle_after_ms` without work.
    pub fn new(idle_after_ms: u64, cores: usize) -> Self {
        // An agent waits for the disk during a third of its work.
        let permits: usize = cores.saturating_add(cores.div_ceil(2)).max(1);
        Self { idle_after_ms, permits, permit_ms_max: 60_000, overdue_ms: 60_000 }
    }

    /// Returns the time over which the table measures whether an agent is idle, in milliseconds.
    pub fn window_ms(&self) -> u64 {
        (self.idle_after_ms / 4).clamp(1, 10_000)
    }

    /// Returns the time without work after which an answer counts as complete. Until then, the
    /// agent may be waiting for its model.
    fn settled_ms(&self) -> u64 {
        self.idle_after_ms.min(20_000)
    }
}

/// The rest of all agents of a node.
#[derive(Debug)]
pub struct Table {
    rules: Rules,
    memory: Memory,
    /// Memory for the places of all stoppers, in bytes.
    room_bytes: u64,
    rows: BTreeMap<Key, Row>,
    next_key: u64,
}

impl Table {
    /// Creates a table without agents.
    pub fn new(rules: Rules) -> Self {
        Self { rules, memory: Memory::default(), room_bytes: 0, rows: BTreeMap::new(), next_key: 0 }
    }

    /// Adds an agent in [`State::Off`].
    pub fn add(&mut self, now_ms: u64) -> Key {
        self.next_key += 1;
        self.rows.insert(Key(self.next_key), Row::new(now_ms));
        Key(self.next_key)
    }

    /// Forgets an agent. The next tick gives its permit to another agent.
    pub fn remove(&mut self, key: Key) {
        self.rows.remove(&key);
    }

    /// Returns the facts about an agent; an unknown agent is [`State::Off`].
    pub fn view(&self, key: Key, now_ms: u64) -> View {
        self.rows.get(&key).map(|row| row.view(&self.rules, now_ms)).unwrap_or_default()
    }

    /// Takes the latest measurement of the node.
    pub fn set_memory(&mut self, memory: Memory) {
        self.memory = memory;
    }

    /// Applies an event to an agent. Each state ignores the events that mean nothing to it.
    #[must_use]
    pub fn on(&mut self, key: Key, event: Event, now_ms: u64) -> Vec<Action> {
        let Some(row) = self.rows.get_mut(&key) else { return Vec::new() };
        let before: State = row.state;
        row.on(event, &self.rules, now_ms);
        let has_changed: bool = row.state != before;
        let mut actions: Vec<Action> = Vec::from_iter(has_changed.then_some(Action::Publish(key)));
        let concerns_places: bool = has_changed
            && row.profile.stopper.is_some()
            && matches!(row.state, State::Off | State::Stopped | State::Queued);
        if row.takes_free_permit || has_changed && row.state.waits() {
            self.give_permits(now_ms, &mut actions);
        }
        if concerns_places {
            self.give_places(now_ms, &mut actions);
        }
        actions
    }

    /// Lets time pass. `usages` has the counters of the agents with [`View::needs_usage`].
    #[must_use]
    pub fn tick(&mut self, usages: &BTreeMap<Key, Usage>, now_ms: u64) -> Vec<Action> {
        let mut actions: Vec<Action> = Vec::new();
        for (key, row) in &mut self.rows {
            let before: State = row.state;
            if let Some(usage) = usages.get(key) {
                row.measure(*usage, &self.rules, now_ms);
            }
            row.pass_time(&self.rules, now_ms);
            actions.extend((row.state != before).then_some(Action::Publish(*key)));
        }
        self.give_permits(now_ms, &mut actions);
        self.end_idle(now_ms, &mut actions);
        self.give_places(now_ms, &mut actions);
        actions
    }
}
