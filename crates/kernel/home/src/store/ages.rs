//! Measures the ages of an agent's earlier states by the time for which the machine has run.
//!
//! The calendar can step, so a node deletes a state only when this age agrees. Each error makes an
//! age too low: time without power does not count, and a lost file starts all ages again.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::{
    Work, labels,
    retention::{DAILY, HOURLY, parse_name},
};

const AGES: &str = "ages.json";
/// Running time after which the file is written although it has the same names, in seconds. A
/// reboot loses this much of each age.
const SAVE_PAUSE_S: u64 = 3_600;

/// The ages at one moment.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ages {
    /// Time since the boot, in seconds.
    uptime_s: u64,
    /// The age of each point and of the note of `expiry.rs`, in seconds.
    ages_s: BTreeMap<String, u64>,
}

impl Ages {
    pub(super) fn of(&self, name: &str) -> Duration {
        Duration::from_secs(self.ages_s.get(name).copied().unwrap_or(0))
    }

    /// Returns the ages of `names` at a later moment.
    fn later(&self, uptime_s: u64, now: SystemTime, names: Vec<String>) -> Self {
        // A lower uptime shows a reboot. An unnoticed reboot makes the difference too low.
        let passed: u64 = uptime_s.checked_sub(self.uptime_s).unwrap_or(uptime_s);
        let with_age = |name: String| {
            let known: Option<u64> = self.ages_s.get(&name).map(|age| age.saturating_add(passed));
            let age: u64 = known.unwrap_or_else(|| first_age_s(&name, now));
            (name, age)
        };
        Self { uptime_s, ages_s: names.into_iter().map(with_age).collect() }
    }
}

/// Returns the age of something new on this node. An hourly or daily point of another node keeps
/// its age, because only newer points push it out. All else expires by age alone, and begins at 0.
fn first_age_s(name: &str, now: SystemTime) -> u64 {
    let now_s: u64 = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let periodic = parse_name(name).filter(|(series, _)| [HOURLY, DAILY].contains(series));
    periodic.map_or(0, |(_, made_s)| now_s.saturating_sub(made_s.into()))
}

impl Work {
    /// Returns the present ages, and stores them if that is due.
    pub(super) fn update_ages(&self, now: SystemTime) -> Ages {
        let stored: Ages = labels::read(&self.path(AGES)).unwrap_or_default();
        let mut names: Vec<String> = self.store.point_names();
        names.extend(self.store.superseded_name());
        let uptime_s: u64 = clock_gettime(ClockId::Boottime).tv_sec.unsigned_abs();
        let ages: Ages = stored.later(uptime_s, now, names);
        let is_saved: bool = ages.ages_s.keys().eq(stored.ages_s.keys())
            && uptime_s.checked_sub(stored.uptime_s).is_some_and(|it| it < SAVE_PAUSE_S);
        // A full disk must not prevent a deletion, and the next call tries again.
        if ages.ages_s.is_empty() {
            let _ = self.delete(AGES).and_then(|()| self.delete("ages.new"));
        } else if !is_saved {
            let _ = labels::write(&self.path(AGES), &ages);
        }
        ages
    }
}

#[cfg(test)]
impl super::HomeStore {
    /// Makes all stored ages older, as if the machine had run for this `time`.
    pub(crate) fn pretend_running(&self, time: Duration) {
        let Some(mut ages) = labels::read::<Ages>(&self.path(AGES)) else { return };
        ages.ages_s.values_mut().for_each(|age| *age += time.as_secs());
        labels::write(&self.path(AGES), &ages).unwrap();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_ages_grow_with_the_uptime_across_reboots() {
        const STORED: &str = r#"{"uptime_s":500,"ages_s":{"daily-1":70,"left-2":9}}"#;
        let stored: Ages = serde_json::from_str(STORED).unwrap();
        assert_eq!(serde_json::to_string(&stored).unwrap(), STORED);
        let names: [&str; 4] = ["daily-1", "left-2", "daily-9000", "left-9000"];
        let now: SystemTime = UNIX_EPOCH + Duration::from_secs(10_000);
        let ages_at = |uptime_s: u64| {
            let ages: Ages = stored.later(uptime_s, now, names.map(String::from).into());
            names.map(|name| ages.of(name).as_secs())
        };
        assert_eq!(ages_at(600), [170, 109, 1_000, 0]);
        assert_eq!(ages_at(30), [100, 39, 1_000, 0]);
    }
}
