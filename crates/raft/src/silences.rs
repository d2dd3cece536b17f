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

use tokio::time::Instant;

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
