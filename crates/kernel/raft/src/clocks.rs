//! Compares the leader's calendar with those of the other voters.
//!
//! Each answer to a heartbeat has the follower's time. The leader lets that time run on by a steady
//! clock, so a step of its own calendar shows at once, and before the next answer. Each
//! heartbeat has the agreed time, so the next leader knows that time even if a voter is down.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
};

use fleet_runtime::clock::TOLERANCE_MS;
use fleet_types::{NodeId, Timestamp};

/// Age up to which an answer tells the time of a follower, in milliseconds.
const ANSWER_AGE_MAX_MS: u64 = 5_000;

/// A majority of the voters whose calendars agree.
pub struct Agreement {
    /// Their present time.
    pub time: Timestamp,
    /// False if this node's calendar differs from theirs.
    pub is_own: bool,
}

/// The latest time that each follower has told, with the time since this machine's boot at that
/// moment. That clock also counts sleep, after which the answers are too old.
#[derive(Default)]
pub(crate) struct Clocks {
    told: Mutex<BTreeMap<NodeId, (Timestamp, u64)>>,
}

impl Clocks {
    fn told(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Timestamp, u64)>> {
        self.told.lock().expect("no holder panics")
    }

    /// Notes the time in an answer.
    pub(crate) fn note(&self, follower: u64, time_ms: u64, boot_ms: u64) {
        self.told().insert(NodeId(follower), (Timestamp(time_ms), boot_ms));
    }

    /// Returns the present times of the `voters` that have answered lately.
    fn present_times(&self, voters: &BTreeSet<NodeId>, boot_ms: u64) -> Vec<Timestamp> {
        let run_on = |(_, (time, at_ms)): (&NodeId, &(Timestamp, u64))| {
            let age_ms: u64 = boot_ms.saturating_sub(*at_ms);
            (age_ms <= ANSWER_AGE_MAX_MS).then(|| time.plus_ms(age_ms))
        };
        self.told().iter().filter(|(node, _)| voters.contains(node)).filter_map(run_on).collect()
    }

    /// Returns the time of most `voters`, if this leader's calendar shows `own`.
    pub(crate) fn agreement(
        &self,
        own: Timestamp,
        boot_ms: u64,
        voters: &BTreeSet<NodeId>,
    ) -> Option<Agreement> {
        let mut times: Vec<Timestamp> = self.present_times(voters, boot_ms);
        times.insert(0, own);
        let has_majority = |middle: &Timestamp| {
            let near = times.iter().filter(|it| it.0.abs_diff(middle.0) <= TOLERANCE_MS);
            2 * near.count() > voters.len()
        };
        let time: Timestamp = times.iter().copied().find(has_majority)?;
        Some(Agreement { time, is_own: time == own })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_MS: u64 = 1_000_000;

    fn agreed_ahead_ms(voters: u64, ahead_ms: &[u64]) -> Option<u64> {
        let clocks = Clocks::default();
        (2..).zip(ahead_ms).for_each(|(follower, ahead)| clocks.note(follower, OWN_MS + ahead, 0));
        let agreement =
            clocks.agreement(Timestamp(OWN_MS), 0, &(1..=voters).map(NodeId).collect())?;
        Some(agreement.time.0 - OWN_MS)
    }

    #[test]
    fn answers_from_before_a_sleep_tell_no_time() {
        let clocks = Clocks::default();
        (2..=3).for_each(|follower| clocks.note(follower, OWN_MS, 0));
        let voters = (1..=3).map(NodeId).collect();
        assert!(clocks.agreement(Timestamp(OWN_MS + 60_000), 60_000, &voters).is_none());
    }

    #[test]
    fn only_a_majority_of_voters_that_agree_sets_the_time() {
        assert_eq!(agreed_ahead_ms(1, &[]), Some(0));
        assert_eq!(agreed_ahead_ms(3, &[60_000, 62_000]), Some(60_000));
        assert_eq!(agreed_ahead_ms(5, &[60_000, 0, 62_000, 61_000]), Some(60_000));
        assert_eq!(agreed_ahead_ms(3, &[4_000, 5_000]), Some(0));
        assert_eq!(agreed_ahead_ms(3, &[60_000, 90_000]), None, "all three clocks differ");
        assert_eq!(agreed_ahead_ms(3, &[60_000]), None, "one voter is down");
        assert_eq!(agreed_ahead_ms(3, &[60_000, 0, 60_000]), Some(0), "the last has no vote");
    }
}
