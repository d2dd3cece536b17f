//! Compares the leader's calendar with those of the other voters.
//!
//! Each answer to a heartbeat has the follower's time. The leader lets that time run on by a steady
//! clock, so a step of its own calendar shows at once, and before the next answer. Each
//! heartbeat has the agreed time, so the next leader knows that time even if a voter is down.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_runtime::clock::TOLERANCE_MS;
use fleet_types::{NodeId, Timestamp};
use tokio::time::Instant;

/// Age up to which an answer tells the time of a follower.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(5);

/// A majority of the voters whose calendars agree.
pub struct Agreement {
    /// Their present time.
    pub time: Timestamp,
    /// False if this node's calendar differs from theirs.
    pub is_own: bool,
}

/// The latest time that each follower has told.
#[derive(Default)]
pub(crate) struct Clocks {
    told: Mutex<BTreeMap<NodeId, (Timestamp, Instant)>>,
}

impl Clocks {
    fn told(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Timestamp, Instant)>> {
        self.told.lock().expect("no holder panics")
    }

    /// Notes the time in an answer. A follower of a release before 0.7.0 tells 0.
    pub(crate) fn note(&self, follower: u64, time_ms: u64) {
        if time_ms > 0 {
            self.told().insert(NodeId(follower), (Timestamp(time_ms), Instant::now()));
        }
    }

    /// Returns the present times of the `voters` that have answered lately.
    fn present_times(&self, voters: &BTreeSet<NodeId>) -> Vec<Timestamp> {
        let run_on = |(_, (time, at)): (&NodeId, &(Timestamp, Instant))| {
            let age: Duration = Some(at.elapsed()).filter(|age| *age <= ANSWER_AGE_MAX)?;
            Some(time.plus_ms(u64::try_from(age.as_millis()).ok()?))
        };
        self.told().iter().filter(|(node, _)| voters.contains(node)).filter_map(run_on).collect()
    }

    /// Returns the time of most `voters`, if this leader's calendar shows `own`.
    pub(crate) fn agreement(&self, own: Timestamp, voters: &BTreeSet<NodeId>) -> Option<Agreement> {
        let mut times: Vec<Timestamp> = self.present_times(voters);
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
        (2..).zip(ahead_ms).for_each(|(follower, ahead)| clocks.note(follower, OWN_MS + ahead));
        let agreement = clocks.agreement(Timestamp(OWN_MS), &(1..=voters).map(NodeId).collect())?;
        Some(agreement.time.0 - OWN_MS)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_majority_of_voters_that_agree_sets_the_time() {
        assert_eq!(agreed_ahead_ms(1, &[]), Some(0));
        assert_eq!(agreed_ahead_ms(3, &[60_000, 62_000]), Some(60_000));
        assert_eq!(agreed_ahead_ms(5, &[60_000, 0, 62_000, 61_000]), Some(60_000));
        assert_eq!(agreed_ahead_ms(3, &[4_000, 5_000]), Some(0));
        assert_eq!(agreed_ahead_ms(3, &[60_000, 90_000]), None, "all three clocks differ");
        assert_eq!(agreed_ahead_ms(3, &[60_000]), None, "one voter is down");
        assert_eq!(agreed_ahead_ms(3, &[60_000, 0, 60_000]), Some(0), "the last has no vote");
    }
}
