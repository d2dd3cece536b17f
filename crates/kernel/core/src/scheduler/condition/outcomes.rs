//! Decides when the failed messages of an agent count against the agent.
//!
//! # Problem
//! A broken program and a bad request both end with an error, whose words prove nothing.
//!
//! # Choice
//! A program that fails before it reads its message is at fault. An agent that has never replied
//! is probably at fault. An agent that has replied gets the benefit of the doubt, until
//! different messages have failed for a while without any reply between them.
//!
//! # Guarantees
//! - One reply ends the finding, and a group offers the agent a chat again after a pause.
//! - A burst of bad requests, or repeats of one, do not count against an agent that has replied.

use alloc::vec::Vec;

use fleet_types::Timestamp;

use super::Reason;

/// Number of failures in a row from which on messages keep failing.
const FAILURES_MIN: u32 = 3;
/// Time for which an agent that has replied must fail, in milliseconds.
const DOUBT_MS: u64 = 30_000;
/// Time after the latest failure for which a group avoids the agent, in milliseconds.
const AVOIDED_MS: u64 = 60_000;
/// Time after which single failures are forgotten, in milliseconds. So are failures at a model,
/// because the health of the route goes on to show those.
const LAPSE_MS: u64 = 600_000;

/// The end of a message that has reached its agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The agent has replied.
    Replied,
    /// The program has failed before it read the message.
    FailedUnread,
    /// The turn has failed, and so has one of its calls to a model.
    FailedAtModel,
    /// The turn has failed for a reason that may lie in the message.
    Failed,
}

/// The finding that an agent's messages keep failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failing {
    /// Number of failures in a row.
    pub count: u32,
    /// Time of the latest failure.
    pub at: Timestamp,
    /// The party at fault, as far as it is known.
    pub reason: Reason,
}

impl Failing {
    pub(super) fn has_lapsed(&self, now: Timestamp) -> bool {
        self.reason == Reason::ModelFailing && now >= self.at.plus_ms(LAPSE_MS)
    }

    /// Returns whether the agent gets another chat, without which it could never show a recovery.
    pub(super) fn is_retry_due(&self, now: Timestamp) -> bool {
        // The node's clock may be ahead.
        now.0.abs_diff(self.at.0) >= AVOIDED_MS
    }
}

/// The failures since the latest reply.
#[derive(Debug)]
struct Failures {
    began: Timestamp,
    latest: Timestamp,
    count: u32,
    /// Number of the latest failures in a row that left the message unread.
    unread: u32,
    /// Digests of the first different messages.
    texts: Vec<u64>,
}

/// The outcomes of an agent's messages since its last change.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// Digest of the latest message that got a reply.
    answered: Option<u64>,
    failures: Option<Failures>,
    failing: Option<Failing>,
}

impl Outcomes {
    /// Takes the outcome of a message whose text has the digest `text`.
    pub fn note(&mut self, text: u64, outcome: Outcome, now: Timestamp) {
        if outcome == Outcome::Replied {
            *self = Self { answered: Some(text), ..Self::default() };
            return;
        }
        let keeps_failing = self.failing.is_some_and(|it| !it.has_lapsed(now));
        if self.answered.is_some() && !keeps_failing && outcome != Outcome::FailedUnread {
            // Rare bad requests must not add up over days.
            self.failures.take_if(|it| now >= it.latest.plus_ms(LAPSE_MS));
        }
        let first = Failures { began: now, latest: now, count: 0, unread: 0, texts: Vec::new() };
        let failures = self.failures.get_or_insert(first);
        failures.latest = now;
        failures.count = failures.count.saturating_add(1);
        failures.unread =
            if outcome == Outcome::FailedUnread { failures.unread.saturating_add(1) } else { 0 };
        if failures.texts.len() < FAILURES_MIN as usize && !failures.texts.contains(&text) {
            failures.texts.push(text);
        }
        let is_lasting = failures.texts.len() == FAILURES_MIN as usize
            && now >= failures.began.plus_ms(DOUBT_MS);
        // A message that once got a reply is no bad request.
        let is_suspect = self.answered.is_none_or(|good| failures.texts.contains(&good));
        let reason = match outcome {
            _ if failures.unread >= FAILURES_MIN => Some(Reason::ProgramFailing),
            _ if failures.count < FAILURES_MIN || !(is_suspect || is_lasting) => None,
            Outcome::FailedAtModel => Some(Reason::ModelFailing),
            _ => Some(Reason::MessagesFailing),
        };
        self.failing = reason.map(|reason| Failing { count: failures.count, at: now, reason });
    }

    /// Returns whether any message has had a reply.
    pub fn has_replied(&self) -> bool {
        self.answered.is_some()
    }

    /// Returns the finding, if the messages keep failing.
    pub fn failing(&self) -> Option<Failing> {
        self.failing
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome::*, *};

    #[test]
    fn failures_count_as_far_as_the_evidence_goes() {
        for (has_replied, outcome, texts, pause_s, expected) in [
            (false, Failed, &[1, 2][..], 1, None),
            (false, Failed, &[1, 1, 1], 1, Some(Reason::MessagesFailing)),
            (false, FailedAtModel, &[1, 1, 1], 1, Some(Reason::ModelFailing)),
            (true, FailedUnread, &[1, 1, 1], 3_600, Some(Reason::ProgramFailing)),
            (true, Failed, &[1, 2, 3, 4, 5], 1, None),
            (true, Failed, &[1, 1, 1, 1, 1], 60, None),
            (true, Failed, &[1, 2, 3], 3_600, None),
            (true, Failed, &[1, 2, 3], 15, Some(Reason::MessagesFailing)),
            (true, Failed, &[0, 0, 0], 1, Some(Reason::MessagesFailing)),
        ] {
            let mut outcomes = Outcomes::default();
            let mut now = Timestamp(0);
            if has_replied {
                outcomes.note(0, Replied, now);
            }
            for text in texts {
                now = now.plus_ms(pause_s * 1_000);
                outcomes.note(*text, outcome, now);
            }
            assert_eq!(outcomes.failing().map(|it| it.reason), expected, "{texts:?} {pause_s}");
            outcomes.note(9, Replied, now);
            assert_eq!(outcomes.failing(), None);
        }
    }
}
