//! Decides when a voter takes its leader for lost.
//!
//! The timer counts ticks of the consensus thread, and not time. While that thread waits for a sync
//! or for a processor, it reads no heartbeats. So such a wait says nothing about the leader, and
//! counts as one tick.

use std::{
    ops::RangeInclusive,
    sync::{Mutex, MutexGuard},
};

use fleet_types::LeaseTiming;

/// Number of ticks by which the counts of two voters may differ after the same heartbeat.
const SKEW_TICKS: u64 = 2;

struct Ticks {
    /// Ticks since this voter last heard its leader or gave a vote.
    silent: u64,
    /// Value of `silent` at which this voter asks for votes.
    due: u64,
}

/// The election timer of one voter. A tick is one heartbeat interval.
pub(crate) struct ElectionTimer {
    timeouts: RangeInclusive<u64>,
    ticks: Mutex<Ticks>,
}

impl ElectionTimer {
    /// Starts as expired, because a voter that has just started follows nobody.
    pub(crate) fn new(timing: &LeaseTiming) -> Self {
        let shortest: u64 = timing.election_min_ms / timing.heartbeat_ms;
        let longest: u64 = timing.election_max_ms / timing.heartbeat_ms;
        let ticks = Ticks { silent: shortest, due: shortest };
        Self { timeouts: shortest..=longest, ticks: Mutex::new(ticks) }
    }

    fn ticks(&self) -> MutexGuard<'_, Ticks> {
        self.ticks.lock().expect("no holder panics")
    }

    fn random_timeout(&self) -> u64 {
        rand::random_range(self.timeouts.clone())
    }

    /// Starts the timer again, because this voter has heard its leader or given a vote.
    pub(crate) fn reset(&self) {
        *self.ticks() = Ticks { silent: 0, due: self.random_timeout() };
    }

    /// Counts a tick, and returns whether this voter should ask for votes now.
    pub(crate) fn tick(&self) -> bool {
        let ticks: &mut Ticks = &mut self.ticks();
        ticks.silent += 1;
        let is_due: bool = ticks.silent >= ticks.due;
        if is_due {
            // A refused pre-vote changes nothing on any voter, so the next try may come early.
            ticks.due = ticks.silent + self.random_timeout() / 2;
        }
        is_due
    }

    /// Returns whether this voter has missed its leader for long enough to support another voter.
    pub(crate) fn misses_leader(&self) -> bool {
        self.ticks().silent + SKEW_TICKS >= *self.timeouts.start()
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::LeaseProfile;

    use super::*;

    fn following() -> ElectionTimer {
        let timer = ElectionTimer::new(&LeaseTiming::of(LeaseProfile::Default));
        timer.reset();
        timer
    }

    #[test]
    fn a_voter_that_hears_its_leader_neither_stands_nor_supports_another() {
        let timer = following();
        for _ in 0..100 {
            (0..5).for_each(|_| assert!(!timer.tick() && !timer.misses_leader()));
            timer.reset();
        }
    }

    #[test]
    fn the_first_voter_to_stand_has_the_support_of_a_slower_one_and_tries_again() {
        let first = following();
        let slower = following();
        let waited = (1..=10).find(|_| first.tick()).unwrap();
        (2..waited).for_each(|_| _ = slower.tick());
        assert!(waited >= 8 && slower.misses_leader());
        assert!((0..5).any(|_| first.tick()));
    }
}
