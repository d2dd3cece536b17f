//! Decides how long an agent may stand still for its copy, and when the next round follows.
//!
//! Problem: a large file that changes all the time has to be read whole while the agent stands
//! still. Short freezes and long pauses suit the agent, but let the copy grow too old for a
//! failover.
//!
//! Choice: the freeze may take longer as the copy grows older, and pauses follow the cost of the
//! last round only up to a part of the allowed age.

use std::time::Duration;

use fleet_home::{Limits, Round};

/// Length of the pause after a round, as a multiple of the round's processor time or freeze.
const PAUSE_PER_COST: u32 = 50;
/// Age to stay below, also for an agent that allows an older copy.
const AGE_MAX: Duration = Duration::from_secs(60);
/// Longest freeze for a copy that has a sixth of the allowed age.
pub(crate) const FROZEN_AGEING: Duration = Duration::from_secs(2);
/// The longest freeze, divided by this number, is the time that an agent's processes get to stop. A
/// process that waits for the disk stops only afterwards.
const STOPPING_PART: u32 = 5;

/// The times for the copy of one agent.
#[derive(Clone, Copy)]
pub(crate) struct Pacing {
    allowed_age: Duration,
}

impl Pacing {
    /// Returns the times for an agent that starts with a copy of at most this age, if it has a
    /// limit.
    pub(crate) fn new(allowed_age: Option<Duration>) -> Self {
        Self { allowed_age: allowed_age.map_or(AGE_MAX, |age| age.min(AGE_MAX)) }
    }

    /// Returns the limits of a round for a copy of this age; none if the age is unknown.
    pub(crate) fn limits(self, age: Option<Duration>) -> Limits {
        let limits = Limits::default();
        let frozen = match age {
            Some(age) if age < self.allowed_age / 6 => limits.frozen,
            Some(age) if age < self.allowed_age / 2 => FROZEN_AGEING,
            _ => limits.frozen_long,
        };
        Limits { frozen, ..limits }
    }

    /// Returns the longest time to wait until all processes of the agent stand still.
    pub(crate) fn stopping(limits: &Limits) -> Duration {
        limits.frozen / STOPPING_PART
    }

    /// Returns the shortest pause after a round.
    pub(crate) fn pause(self, round: &Round) -> Duration {
        let for_node = (round.cpu * PAUSE_PER_COST).min(self.allowed_age / 6);
        let for_agent = (round.frozen * PAUSE_PER_COST).min(self.allowed_age / 3);
        for_node.max(for_agent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_pause_stays_far_below_the_allowed_age() {
        let pause = |allowed_s: u32, cpu, frozen| {
            Pacing::new(Some(SECOND * allowed_s)).pause(&Round { cpu, frozen, ..Round::default() })
        };
        assert_eq!(pause(60, SECOND / 50, SECOND / 1_000), SECOND);
        assert_eq!(pause(60, SECOND * 100, Duration::ZERO), SECOND * 10);
        assert_eq!(pause(3_600, SECOND * 100, SECOND * 5), SECOND * 20);
        assert_eq!(pause(30, SECOND * 100, SECOND * 5), SECOND * 10);
    }

    #[test]
    fn an_older_copy_may_freeze_its_agent_for_longer() {
        let frozen =
            |age_s: Option<u32>| Pacing::new(None).limits(age_s.map(|s| SECOND * s)).frozen;
        let expected = [SECOND / 4, SECOND * 2, SECOND * 4, SECOND * 4];
        assert_eq!([Some(5), Some(10), Some(30), None].map(frozen), expected);
    }
}
