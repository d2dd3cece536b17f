//! Decides which stored request of an agent the leader tries next, and when.
//!
//! Queued requests go in the order of their arrival. A request that keeps failing is deferred, so
//! that later ones pass it. Deferred requests get their turns while no request is queued.
//!
//! The times are in the leader's memory, so a new leader begins them anew.

use std::{collections::BTreeMap, time::Duration};

use fleet_core::model::{Webhook, WebhookStage};
use fleet_types::Timestamp;
use tokio::time::Instant;

/// Time for which a failing request holds up later ones. A gateway may drain for 315 s.
const PATIENCE: Duration = Duration::from_secs(360);
/// Pause after the first failure of a request. Each further failure doubles the pause.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Longest pause after a failure.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Pause after an agent has asked for a later attempt.
const BUSY_PAUSE: Duration = Duration::from_secs(2);
/// Shortest pause between two attempts of a deferred request.
const DEFERRED_PAUSE_MIN: Duration = Duration::from_secs(60);
/// Longest such pause.
const DEFERRED_PAUSE_MAX: Duration = Duration::from_secs(1_800);

/// Identifies a request. A replay changes the key, so that earlier failures no longer count.
type Key = (u64, Timestamp);

fn key(webhook: &Webhook) -> Key {
    (webhook.serial, webhook.replayed)
}

/// The oldest queued request, with its failures.
struct Head {
    key: Key,
    backoff: Duration,
    /// Duration of the failed attempts and their pauses. An absence of the agent does not count.
    failed_for: Duration,
}

/// The leader's memory of one agent's requests.
#[derive(Default)]
pub(super) struct Turns {
    head: Option<Head>,
    /// Serial number of the newest request that waited in the last turn.
    newest: u64,
    /// Requests up to this serial number have waited behind a deferred request. Their own first
    /// failure defers them, so that the waits of several failing requests do not add up.
    late_up_to: Option<u64>,
    /// Time of the next attempt for each request that has left the queue.
    ///
    /// A request counts as deferred here also while older voters keep the log from saying so.
    due: BTreeMap<Key, Instant>,
}

impl Turns {
    /// Returns the request to try now, out of an agent's waiting requests in their order.
    pub(super) fn next<'a>(&mut self, waiting: &[&'a Webhook]) -> Option<&'a Webhook> {
        self.newest = waiting.last()?.serial;
        self.due.retain(|known, _| waiting.binary_search_by_key(known, |it| key(it)).is_ok());
        let due = |it: &&Webhook| self.due.get(&key(it)).copied();
        let all = waiting.iter().copied();
        let Some(first) =
            all.clone().find(|it| it.stage == WebhookStage::Queued && due(it).is_none())
        else {
            (self.head, self.late_up_to) = (None, None);
            return all.min_by_key(due).filter(|it| due(it) <= Some(Instant::now()));
        };
        if self.head.as_ref().is_none_or(|it| it.key != key(first)) {
            self.head =
                Some(Head { key: key(first), backoff: BACKOFF_MIN, failed_for: Duration::ZERO });
        }
        Some(first)
    }

    /// Counts a failed attempt that `took` this long. Returns the pause before the next attempt of
    /// the same request; none if the request must be deferred.
    pub(super) fn fail(&mut self, took: Duration, is_busy: bool) -> Option<Duration> {
        let head: &mut Head = self.head.as_mut().filter(|it| Some(it.key.0) > self.late_up_to)?;
        head.failed_for += took;
        if head.failed_for >= PATIENCE {
            self.late_up_to = Some(self.newest);
            return None;
        }
        let pause: Duration = if is_busy { BUSY_PAUSE } else { head.backoff };
        head.backoff = (pause * 2).min(BACKOFF_MAX);
        head.failed_for += pause;
        Some(pause)
    }

    /// Lets later requests pass a request. Its pause is a tenth of its age, so that a short outage
    /// ends soon, and a request that crashes the agent comes rarely.
    pub(super) fn defer(&mut self, webhook: &Webhook, now: Timestamp) {
        let age: Duration = Duration::from_millis(now.0.saturating_sub(webhook.due_since().0));
        let pause: Duration = (age / 10).clamp(DEFERRED_PAUSE_MIN, DEFERRED_PAUSE_MAX);
        self.due.insert(key(webhook), Instant::now() + pause);
    }
}
