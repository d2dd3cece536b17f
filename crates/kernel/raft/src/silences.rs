//! Remembers the latest long time in which a voter heard no leader.
//!
//! The leader that ends an outage may be replaced before it has recorded the outage. Each vote
//! therefore names the voter's latest silence. No leader had a majority while all voters of one
//! election heard nothing, so a voter that was only cut off proves no outage.

use std::{
    ops::Range,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::type_config::TypeConfig;

/// A time without a leader. An empty range stands for no such time.
type Silence = Range<Instant>;

struct Times {
    /// Time at which this voter last heard a leader.
    heard: Instant,
    /// The latest long silence that has ended.
    ended: Silence,
    /// The term in which other nodes voted for this node, and the silence that they share.
    elected: Option<(u64, Silence)>,
}

/// The silences of this voter, and of the voters that elected it.
pub(crate) struct Silences {
    /// Shortest silence that counts.
    shortest: Duration,
    times: Mutex<Times>,
}

fn overlap(one: &Silence, other: &Silence) -> Silence {
    one.start.max(other.start)..one.end.min(other.end)
}

fn before(time: Instant, by: Duration) -> Instant {
    time.checked_sub(by).unwrap_or(time)
}

impl Silences {
    /// Starts with a silence that has lasted for `downtime`.
    pub(crate) fn new(shortest: Duration, downtime: Duration) -> Self {
        let heard: Instant = before(Instant::now(), downtime);
        Self { shortest, times: Mutex::new(Times { heard, ended: heard..heard, elected: None }) }
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().expect("no holder panics")
    }

    fn latest_of(&self, times: &Times, now: Instant) -> Silence {
        if now - times.heard >= self.shortest { times.heard..now } else { times.ended.clone() }
    }

    /// Notes that a leader calls this node, or that a quorum has confirmed this node as leader.
    pub(crate) fn hear(&self) {
        let times: &mut Times = &mut self.times();
        let now: Instant = Instant::now();
        times.ended = self.latest_of(times, now);
        times.heard = now;
    }

    /// Notes a call of a leader, if that leader has committed an entry of its own.
    ///
    /// A leader grants no lease before that, so its earlier calls must not split an outage into
    /// parts that are each too short to count.
    pub(crate) fn hear_append(&self, call: &AppendEntriesRequest<TypeConfig>) {
        if call.leader_commit.is_some_and(|commit| commit.leader_id == call.vote.leader_id) {
            self.hear();
        }
    }

    /// Returns this voter's latest long silence, which may still last.
    pub(crate) fn latest(&self) -> Silence {
        self.latest_of(&self.times(), Instant::now())
    }

    /// Notes a vote for this node in `term`. The voter's silence of `length` has ended `ago`.
    pub(crate) fn voted(&self, term: u64, length: Duration, ago: Duration) {
        let end: Instant = before(Instant::now(), ago);
        let silence: Silence = before(end, length)..end;
        match &mut self.times().elected {
            Some((stood, _)) if *stood > term => {}
            Some((stood, shared)) if *stood == term => *shared = overlap(shared, &silence),
            elected => *elected = Some((term, silence)),
        }
    }

    /// Returns the silence that this node shares with all voters that elected it in `term`.
    pub(crate) fn shared(&self, term: u64) -> Silence {
        let own: Silence = self.latest();
        match &self.times().elected {
            Some((stood, others)) if *stood == term => overlap(&own, others),
            _ => own,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::type_config::{LeaderId, LogId, Vote};

    /// Returns the silence of a voter whom the leader of term 2 calls once within 8 s.
    async fn silence_around_a_call(committed_term: u64) -> Duration {
        let leader = |term| LeaderId { term, node_id: term };
        let silences = Silences::new(Duration::from_secs(5), Duration::ZERO);
        advance(Duration::from_secs(4)).await;
        silences.hear_append(&AppendEntriesRequest {
            vote: Vote { leader_id: leader(2), committed: true },
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: Some(LogId::new(leader(committed_term), 9)),
        });
        advance(Duration::from_secs(4)).await;
        let silence = silences.latest();
        silence.end - silence.start
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_never_commits_does_not_split_an_outage() {
        assert_eq!(silence_around_a_call(1).await, Duration::from_secs(8));
        assert_eq!(silence_around_a_call(2).await, Duration::ZERO);
    }
}
