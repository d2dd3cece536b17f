//! Compares the outcomes of an agent's messages before and after a change.
//!
//! # Problem
//! A broken version and a bad request both end with an error.
//!
//! # Choice
//! As after a move, a failure counts against the change if the agent served before. So failures in
//! a row are new unless the previous version failed often enough to explain them. An agent that has
//! had no chats offers no comparison.
//!
//! # Guarantees
//! - Only a reply or another version ends a new failure.
//! - The failures of a version that was put back do not excuse its next attempt.

use super::Outcome;

/// Probability below which the previous version does not explain failures in a row.
const CHANCE_MIN: f64 = 0.01;

/// The latest outcomes of one version, without failures at a model.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    /// One bit for each outcome, which is set for a failure. The lowest bit is the latest.
    failures: u64,
    /// Number of bits in use.
    count: u32,
    /// Digest of the latest message that got a reply.
    answered: Option<u64>,
    /// True if the program has failed before it read a message, and has not replied since.
    fails_unread: bool,
    /// True if a message has failed that the previous version answered, with no reply since.
    fails_answered: bool,
}

/// The outcomes of an agent's present and previous version.
#[derive(Clone, Copy, Debug, Default)]
pub struct Comparison {
    before: Record,
    after: Record,
    /// True if the previous version kept failing at its end.
    was_failing: bool,
    /// True if any version before the present one has replied.
    has_served: bool,
}

impl Comparison {
    /// Returns the comparison for the next version. `is_failing` is the present one's finding.
    #[must_use]
    pub fn next(self, is_failing: bool) -> Self {
        let has_served = self.has_served || self.after.answered.is_some();
        Self { before: self.after, after: Record::default(), was_failing: is_failing, has_served }
    }

    /// Takes the outcome of a message whose text has the digest `text`.
    pub fn note(&mut self, text: u64, outcome: Outcome) {
        if outcome == Outcome::FailedAtModel {
            return;
        }
        let record = &mut self.after;
        let has_failed = outcome != Outcome::Replied;
        record.failures = record.failures << 1 | u64::from(has_failed);
        record.count = u64::BITS.min(record.count + 1);
        record.answered = if has_failed { record.answered } else { Some(text) };
        record.fails_unread = has_failed && record.fails_unread || outcome == Outcome::FailedUnread;
        record.fails_answered =
            has_failed && (record.fails_answered || self.before.answered == Some(text));
    }

    /// Returns whether the latest failures are new with the present version; none if there are no
    /// failures, if the version has replied and is not failing, or if there is nothing to compare.
    pub fn are_failures_new(&self, is_failing: bool) -> Option<bool> {
        let Self { before, after, was_failing, has_served } = *self;
        let in_a_row = after.failures.trailing_ones();
        if in_a_row == 0 || after.answered.is_some() && !is_failing {
            return None;
        }
        if after.fails_unread {
            return Some(!before.fails_unread);
        }
        if before.count == 0 && !has_served && !was_failing {
            return None;
        }
        let rate = f64::from(before.failures.count_ones()) / f64::from(before.count.max(1));
        let chance: f64 = (0..in_a_row).map(|_| rate).product();
        Some(!was_failing && (after.fails_answered || chance < CHANCE_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_new_unless_the_previous_version_explains_them() {
        // A capital is a reply, a small letter a failure, `!` an unread message, and `|` a change.
        for (history, expected) in [
            ("AB|c", Some(true)),
            ("|c", None),
            ("a||c", None),
            ("|!", Some(true)),
            ("AB|cD", None),
            ("AB|Cd", None),
            ("a|bcdefghi", Some(false)),
            ("aB|cdefg", Some(false)),
            ("aB|cdefghi", Some(true)),
            ("aB|b", Some(true)),
            ("a|!", Some(true)),
            ("!|!!!", Some(false)),
            ("A|bc||d", Some(true)),
        ] {
            let mut comparison = Comparison::default();
            for sign in history.chars() {
                let text = u64::from(sign.to_ascii_lowercase());
                match sign {
                    '|' => comparison = comparison.next(false),
                    '!' => comparison.note(text, Outcome::FailedUnread),
                    'a'..='z' => comparison.note(text, Outcome::Failed),
                    _ => comparison.note(text, Outcome::Replied),
                }
            }
            assert_eq!(comparison.are_failures_new(false), expected, "{history}");
        }
    }
}
