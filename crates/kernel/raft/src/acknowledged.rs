//! Records when voters last answered a leader, so that the next leader knows how old a lease can
//! be.
//!
//! A leader grants a lease only after a quorum has answered a round that began after the request
//! arrived. The quorum that elects the next leader shares a voter with that quorum. The shared
//! voter answered the old leader first and voted afterwards, because a voter that has voted in a
//! newer term no longer answers an older leader. Therefore no lease is younger than the latest
//! answer that any voter of the new leader gave to an earlier leader. Each vote says how long ago
//! that answer was.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::Instant;

struct Times {
    /// The newest term in which a leader called this node, and the time of its last call.
    newest: (u64, Instant),
    /// Time of the last call by a leader of an earlier term.
    earlier: Instant,
    /// The term in which other nodes voted for this one, and the latest time at which one of them
    /// answered an earlier leader.
    elected: Option<(u64, Instant)>,
}

/// The times at which this voter, and the voters that elected it, last answered a leader.
pub(crate) struct Acknowledged(Mutex<Times>);

impl Acknowledged {
    /// Starts with the current time as the last answer.
    ///
    /// The real time is lost in a restart, and a time that is too late only makes the next leader
    /// wait longer.
    pub(crate) fn new() -> Self {
        Self::after(Duration::ZERO)
    }

    /// Starts with a last answer that lies `downtime` in the past.
    pub(crate) fn after(downtime: Duration) -> Self {
        let now = Instant::now();
        let last = now.checked_sub(downtime).unwrap_or(now);
        Self(Mutex::new(Times { newest: (0, last), earlier: last, elected: None }))
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock().expect("no holder panics")
    }

    /// Notes that this node may answer the leader of `term` from now on.
    ///
    /// Call this before the answer can be sent. Otherwise a lease could be younger than the time
    /// that this node reports with its vote.
    pub(crate) fn answering(&self, term: u64) {
        let (now, mut times) = (Instant::now(), self.times());
        if term < times.newest.0 {
            times.earlier = now;
            return;
        }
        if term > times.newest.0 {
            times.earlier = times.earlier.max(times.newest.1);
        }
        times.newest = (term, now);
    }

    /// Returns the latest time at which this node may have answered a leader of a term before
    /// `term`.
    pub(crate) fn before(&self, term: u64) -> Instant {
        let times = self.times();
        if times.newest.0 < term { times.earlier.max(times.newest.1) } else { times.earlier }
    }

    /// Returns the latest time at which a leader may have had a quorum, as far as this node knows
    /// as the leader of `term`.
    pub(crate) fn last_quorum(&self, term: u64) -> Instant {
        self.before_elected(term).max(self.before(u64::MAX))
    }

    /// Notes a vote for this node in `term`. The voter last answered an earlier leader `ago`.
    pub(crate) fn voted(&self, term: u64, ago: Duration) {
        let now = Instant::now();
        let at = now.checked_sub(ago).unwrap_or(now);
        let mut times = self.times();
        match &mut times.elected {
            Some((stood, _)) if *stood > term => {}
            Some((stood, latest)) if *stood == term => *latest = at.max(*latest),
            elected => *elected = Some((term, at)),
        }
    }

    /// Returns the latest time at which a voter that elected this node in `term` may have answered
    /// an earlier leader. This node is one of those voters.
    pub(crate) fn before_elected(&self, term: u64) -> Instant {
        let own = self.before(term);
        match self.times().elected {
            Some((stood, latest)) if stood == term => latest.max(own),
            _ => own,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_restarted_voter_may_have_answered_just_now() {
        let before = Instant::now();
        assert!(Acknowledged::new().before(1) >= before);
    }

    #[test]
    fn downtime_counts_only_if_no_voter_answered_since() {
        let candidate = Acknowledged::after(90 * SECOND);
        candidate.voted(7, 80 * SECOND);
        let ago = candidate.before_elected(7).elapsed();
        assert!((80 * SECOND..90 * SECOND).contains(&ago), "{ago:?}");
        candidate.answering(7);
        assert!(candidate.before_elected(8).elapsed() < 80 * SECOND);
    }

    #[test]
    fn only_earlier_leaders_count() {
        let voter = Acknowledged::new();
        voter.answering(3);
        let third = voter.before(4);
        voter.answering(4);
        assert_eq!(voter.before(4), third);
        assert!(voter.before(5) >= third);
        // A late call by the leader of an earlier term counts too.
        let now = Instant::now();
        voter.answering(3);
        assert!(voter.before(4) >= now);
    }

    #[test]
    fn the_latest_answer_of_any_voter_counts() {
        let candidate = Acknowledged::new();
        let own = candidate.before(7);
        candidate.voted(7, 9 * SECOND);
        assert_eq!(candidate.before_elected(7), own, "the own answer is later");
        let now = Instant::now();
        candidate.voted(7, Duration::ZERO);
        candidate.voted(7, SECOND);
        assert!(candidate.before_elected(7) >= now);
        // Votes of one term say nothing about another term.
        assert_eq!(candidate.before_elected(8), own);
    }
}
