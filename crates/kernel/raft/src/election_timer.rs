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

use crate::type_config::Vote;

/// Number of ticks by which the counts of two voters may differ after the same heartbeat.
const SKEW_TICKS: u64 = 2;
/// Number of refused pre-votes in a row which show that the others have a leader.
const REFUSALS_MAX: u32 = 12;

struct Ticks {
    /// Ticks since this voter last heard its leader or gave a vote.
    silent: u64,
    /// Value of `silent` at which this voter asks for votes.
    due: u64,
    is_reluctant: bool,
    /// Pre-votes that were refused during this silence.
    refusals: u32,
    /// Values of `silent` at the first and the latest of the granted pre-votes in a row.
    supported: Option<(u64, u64)>,
    /// The highest vote of this voter that the timer has seen.
    vote: Option<Vote>,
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
        let ticks = Ticks {
            silent: shortest,
            due: shortest,
            is_reluctant: false,
            refusals: 0,
            supported: None,
            vote: None,
        };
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
        let ticks: &mut Ticks = &mut self.ticks();
        *ticks =
            Ticks { silent: 0, due: self.random_timeout(), refusals: 0, supported: None, ..*ticks };
    }

    /// Starts the timer again if this voter has a new `vote`, for itself or for another voter.
    /// Returns whether the vote is new.
    pub(crate) fn note_vote(&self, vote: Vote) -> bool {
        let is_new: bool = vote > *self.ticks().vote.get_or_insert(vote);
        if is_new {
            self.ticks().vote = Some(vote);
            self.reset();
        }
        is_new
    }

    /// Returns whether this voter, whose present vote is `own`, supports the pre-vote of another.
    ///
    /// A pre-vote may have waited for the sync of that vote. Support would then let a second
    /// candidate replace the first, and cost two more syncs while the leases run out.
    pub(crate) fn supports_pre_vote(&self, own: Vote) -> bool {
        !self.note_vote(own) && self.misses_leader()
    }

    pub(crate) fn set_reluctant(&self, is_reluctant: bool) {
        self.ticks().is_reluctant = is_reluctant;
    }

    /// Takes the answer to a pre-vote, and returns whether it counts as granted.
    ///
    /// A voter that nobody can call hears no leader and asks all the time, so it would win each
    /// election. It stands only if the others have elected nobody for two timeouts.
    pub(crate) fn counts_as_granted(&self, is_granted: bool) -> bool {
        let ticks: &mut Ticks = &mut self.ticks();
        if !is_granted {
            ticks.refusals = ticks.refusals.saturating_add(1);
            return false;
        }
        let timeout: u64 = *self.timeouts.end();
        let row = ticks.supported.filter(|(_, latest)| ticks.silent - latest <= timeout);
        let first: u64 = row.map_or(ticks.silent, |(first, _)| first);
        ticks.supported = Some((first, ticks.silent));
        !ticks.is_reluctant && ticks.refusals < REFUSALS_MAX || ticks.silent - first >= 2 * timeout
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
    fn a_voter_that_has_given_up_or_was_refused_for_long_lets_the_others_go_first() {
        let ticks_until_it_stands = |timer: &ElectionTimer| {
            (1..100).find(|_| timer.tick() && timer.counts_as_granted(true)).unwrap()
        };
        let timer = following();
        (0..REFUSALS_MAX).for_each(|_| assert!(!timer.counts_as_granted(false)));
        assert!((28..=35).contains(&ticks_until_it_stands(&timer)));
        timer.reset();
        assert!(ticks_until_it_stands(&timer) <= 10);
        timer.set_reluctant(true);
        timer.reset();
        assert!((28..=35).contains(&ticks_until_it_stands(&timer)));
    }

    #[test]
    fn a_voter_that_has_just_voted_supports_no_second_candidate() {
        let timer = following();
        let of_lost_leader = Vote::new_committed(1, 1);
        timer.note_vote(of_lost_leader);
        (0..10).for_each(|_| _ = timer.tick());
        assert!(timer.supports_pre_vote(of_lost_leader));
        assert!(!timer.supports_pre_vote(Vote::new(2, 7)));

        // The ticks read the vote from metrics that may lag.
        (0..10).for_each(|_| _ = timer.tick());
        timer.note_vote(of_lost_leader);
        assert!(timer.supports_pre_vote(Vote::new(2, 7)));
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
