//! Ends idle stoppers, and gives the memory of a node to those that must start.
//!
//! Problem: a node has far more stoppers than it has memory for, and all may be called at once.
//!
//! Choice: each start needs a place, which is the memory that the agent requests for its work. If
//! places lack, the agents that have been idle longest end before their time, and the others wait.
//! The node cannot end a busy agent, so a start may wait for ever. Starts that fit go past it.
//!
//! ```text
//!           idle, or node is full          ended            call, job          place
//!  Awake, Dozing ◄─────────────► Ending ─────────► Stopped ──────────► Queued ───────► Starting
//!     ▲               refused                                                             │ up
//!     └───────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Guarantees, which `simulation/places.rs` checks:
//!
//! - The places fit the room. Only an agent that would be alone may exceed it.
//! - No agent ends while a call has reached it.
//! - Every called agent starts in the end, if it fits beside the agents that stay busy.
//! - The fleet with the least memory comes next, with its oldest call. A later start passes that
//!   call only into memory that the call leaves free, unless agents that stay busy block the call.
//! - A fleet that has a place leaves room for the largest agent of any other fleet.

use alloc::{collections::BTreeMap, vec::Vec};

use super::{Action, Key, Row, State, Table, row::QUIET_MS};

/// Time without an idle moment after which no start counts on an agent's place, in milliseconds.
const LASTING_MS: u64 = 30_000;

/// The facts about an agent whose process ends when it is idle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stopper {
    /// Time without work after which the agent ends, in milliseconds.
    pub idle_after_ms: u64,
    /// Memory of the agent at work, in bytes.
    pub place_bytes: u64,
    /// Tells the agent's fleet from other fleets.
    pub fleet: u64,
    /// True while the driver knows a reason why the process must not end.
    pub has_obstacle: bool,
}

impl Row {
    pub(super) fn may_end(&self) -> bool {
        self.profile.stopper.is_some_and(|it| !it.has_obstacle)
    }

    pub(super) fn has_place(&self) -> bool {
        !matches!(self.state, State::Off | State::Stopped | State::Queued)
    }

    /// Returns since when the agent is idle; none if it must not end even on a full node.
    fn idle_since_ms(&self, now_ms: u64) -> Option<u64> {
        let since_ms: u64 = self.busy_ms.max(self.computed_ms);
        let quiet_ms: u64 = QUIET_MS.min(self.profile.stopper?.idle_after_ms);
        let is_idle: bool = matches!(self.state, State::Awake | State::Dozing)
            && self.calls == 0
            && now_ms >= self.kept_until_ms.max(since_ms + quiet_ms);
        (is_idle && self.may_end()).then_some(since_ms)
    }

    /// Notes a moment in which the node could end the agent. An agent that refuses only looks idle.
    pub(super) fn note_idle_moment(&mut self, now_ms: u64) {
        let refuses: bool = self.refused_ms.is_some_and(|at_ms| now_ms - at_ms < LASTING_MS);
        if !refuses && self.idle_since_ms(now_ms).is_some() {
            self.idle_moment_ms = now_ms;
        }
    }

    /// Returns whether the agent has been busy for so long that its place may never come back.
    fn stays_busy(&self, now_ms: u64) -> bool {
        now_ms - self.idle_moment_ms.max(self.placed_ms) >= LASTING_MS
    }
}

/// The places of some agents.
#[derive(Clone, Default)]
struct Held {
    /// Memory of each fleet that has a place, in bytes.
    by_fleet: BTreeMap<u64, u64>,
    total_bytes: u64,
}

impl Held {
    fn add(&mut self, stopper: Stopper) {
        let held: &mut u64 = self.by_fleet.entry(stopper.fleet).or_default();
        *held = held.saturating_add(stopper.place_bytes);
        self.total_bytes = self.total_bytes.saturating_add(stopper.place_bytes);
    }
}

/// An agent that waits for a place.
#[derive(Clone, Copy)]
struct Start {
    key: Key,
    stopper: Stopper,
    is_called: bool,
    /// Time of the first call, or else the beginning of the wait.
    since_ms: u64,
}

/// A call that can get its place soon, and that later starts must not delay.
struct Claim {
    start: Start,
    /// The places beside which the call has to fit; none until a later start asks to pass.
    beside: Option<Held>,
}

/// The use of a node's room.
#[derive(Default)]
struct Places {
    room_bytes: u64,
    all: Held,
    /// The places that the node cannot take back now.
    busy: Held,
    /// The places that may never come back.
    lasting: Held,
    /// The other places, each with the time at which its agent got it.
    passing: Vec<(u64, Stopper)>,
    /// Largest place of each fleet, in bytes, without those that need over half of the room.
    largest: BTreeMap<u64, u64>,
    /// Memory of the agents that are ending, in bytes.
    ending_bytes: u64,
    queue: Vec<Start>,
}

/// The result of a look at the whole queue.
enum Next {
    /// The agent with this index in the queue gets its place.
    Start(usize),
    /// No agent can start, and the queue has a use for this many further bytes.
    Lack(u64),
}

impl Places {
    /// Returns the memory that a further agent of `fleet` must leave to other fleets, in bytes.
    ///
    /// The node cannot end a busy agent, so a place that it gives away may never come back.
    fn spare_bytes(&self, held: &Held, fleet: u64) -> u64 {
        let Some(own_bytes) = held.by_fleet.get(&fleet) else { return 0 };
        let foreign_bytes: u64 = held.total_bytes - own_bytes;
        // A fleet with a small place may need a large one next.
        let spare = |(other, bytes): (&u64, &u64)| match held.by_fleet.contains_key(other) {
            true => bytes.saturating_sub(foreign_bytes),
            false => *bytes,
        };
        self.largest.iter().filter(|(other, _)| **other != fleet).map(spare).max().unwrap_or(0)
    }

    /// Returns whether an agent could start if only the places in `held` were taken.
    fn fits(&self, held: &Held, stopper: Stopper) -> bool {
        let free_bytes: Option<u64> =
            self.room_bytes.checked_sub(held.total_bytes.saturating_add(stopper.place_bytes));
        held.by_fleet.is_empty()
            || free_bytes.is_some_and(|bytes| bytes >= self.spare_bytes(held, stopper.fleet))
    }

    /// Returns whether a claim still gets its place if `passer` starts first.
    ///
    /// All places that the node has given since the call count as taken for good. So the call waits
    /// only for the agents that ran before it, however many small agents come and go.
    fn may_pass(&self, claim: &mut Claim, passer: Stopper) -> bool {
        let beside = claim.beside.get_or_insert_with(|| {
            let mut held: Held = self.lasting.clone();
            let later = self.passing.iter().filter(|(at_ms, _)| *at_ms >= claim.start.since_ms);
            later.for_each(|(_, stopper)| held.add(*stopper));
            held
        });
        let mut with_passer: Held = beside.clone();
        with_passer.add(passer);
        self.fits(&with_passer, claim.start.stopper)
    }

    /// Finds the first agent that may start. Calls come before other starts.
    fn next(&mut self) -> Next {
        self.queue.sort_by_cached_key(|it| {
            (!it.is_called, self.all.by_fleet.get(&it.stopper.fleet).copied(), it.since_ms, it.key)
        });
        let mut claims: BTreeMap<u64, Claim> = BTreeMap::new();
        let mut wanted_bytes: Option<u64> = None;
        for (index, start) in self.queue.iter().copied().enumerate() {
            let stopper: Stopper = start.stopper;
            if self.fits(&self.all, stopper)
                && claims.values_mut().all(|claim| self.may_pass(claim, stopper))
            {
                return Next::Start(index);
            }
            let has_claim: bool = start.is_called && self.fits(&self.lasting, stopper);
            if has_claim {
                claims.entry(stopper.fleet).or_insert(Claim { start, beside: None });
            }
            // No idle agent ends for a start that would lack its place all the same.
            if has_claim || self.fits(&self.busy, stopper) {
                let earlier: u64 =
                    wanted_bytes.unwrap_or_else(|| self.spare_bytes(&self.all, stopper.fleet));
                wanted_bytes = Some(earlier.saturating_add(stopper.place_bytes));
            }
        }
        let needed_bytes: u64 = self.all.total_bytes.saturating_add(wanted_bytes.unwrap_or(0));
        Next::Lack(needed_bytes.saturating_sub(self.room_bytes.saturating_add(self.ending_bytes)))
    }

    /// Adds a place whose agent is not known to stay busy.
    fn add_passing(&mut self, stopper: Stopper, placed_ms: u64) {
        self.all.add(stopper);
        self.passing.push((placed_ms, stopper));
    }
}

impl Table {
    /// Takes the memory that the places of all stoppers may have together, in bytes.
    pub fn set_room(&mut self, bytes: u64) {
        self.room_bytes = bytes;
    }

    /// Returns whether an agent waits for a place.
    pub fn lacks_places(&self) -> bool {
        self.rows.values().any(|row| row.state == State::Queued)
    }

    /// Ends the stoppers whose idle time is over.
    pub(super) fn end_idle(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        for (key, row) in &mut self.rows {
            row.note_idle_moment(now_ms);
            let is_due: bool = row.state == State::Dozing && now_ms >= row.no_sleep_until_ms;
            if is_due && row.idle_since_ms(now_ms).is_some() {
                row.enter(State::Ending, now_ms);
                actions.push(Action::Publish(*key));
            }
        }
    }

    fn places(&self, now_ms: u64) -> Places {
        let mut places: Places = Places { room_bytes: self.room_bytes, ..Places::default() };
        for (key, row) in &self.rows {
            let Some(stopper) = row.profile.stopper else { continue };
            if stopper.place_bytes <= self.room_bytes / 2 {
                let largest: &mut u64 = places.largest.entry(stopper.fleet).or_default();
                *largest = stopper.place_bytes.max(*largest);
            }
            if row.state == State::Queued {
                let since_ms: u64 = row.called_ms.unwrap_or(row.since_ms);
                let is_called: bool = row.called_ms.is_some();
                places.queue.push(Start { key: *key, stopper, is_called, since_ms });
            }
            if !row.has_place() {
                continue;
            }
            if row.stays_busy(now_ms) {
                places.all.add(stopper);
                places.lasting.add(stopper);
            } else {
                places.add_passing(stopper, row.placed_ms);
            }
            if row.state == State::Ending {
                places.ending_bytes += stopper.place_bytes;
            } else if row.idle_since_ms(now_ms).is_none() {
                places.busy.add(stopper);
            }
        }
        places
    }

    fn move_to(&mut self, key: Key, state: State, now_ms: u64, actions: &mut Vec<Action>) {
        self.rows.entry(key).and_modify(|row| row.enter(state, now_ms));
        actions.push(Action::Publish(key));
    }

    /// Gives the free places to the agents that may start, and makes room for the others.
    pub(super) fn give_places(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let mut places: Places = self.places(now_ms);
        loop {
            match places.next() {
                Next::Start(index) => {
                    let Start { key, stopper, .. } = places.queue.swap_remove(index);
                    places.add_passing(stopper, now_ms);
                    places.busy.add(stopper);
                    self.move_to(key, State::Starting, now_ms, actions);
                }
                Next::Lack(0) => return,
                Next::Lack(bytes) => return self.make_room(bytes, now_ms, actions),
            }
        }
    }

    /// Ends agents for this many bytes, beginning with the one that has been idle longest.
    fn make_room(&mut self, mut lacking: u64, now_ms: u64, actions: &mut Vec<Action>) {
        let candidate = |(key, row): (&Key, &Row)| {
            Some((row.idle_since_ms(now_ms)?, *key, row.profile.stopper?.place_bytes))
        };
        let mut idle: Vec<(u64, Key, u64)> = self.rows.iter().filter_map(candidate).collect();
        idle.sort_unstable();
        for (_, key, bytes) in idle {
            if lacking == 0 {
                break;
            }
            lacking = lacking.saturating_sub(bytes);
            self.move_to(key, State::Ending, now_ms, actions);
        }
    }
}
