//! Decides which backups stay.
//!
//! The rules are those of `restic forget`, with periods in UTC. Restic cannot apply them itself,
//! because a backup consists of several snapshots.

use std::collections::BTreeSet;

use fleet_core::model::Retention;

use super::repository::Stored;

const HOUR_MS: u64 = 3_600_000;

/// Returns the backups that stay, of one cluster's `backups`, which stand the latest first.
///
/// A backup that lacks HOMEs stands for no period, so that it does not push a complete one out.
pub(crate) fn kept(backups: &[Stored], retention: Retention) -> Vec<&Stored> {
    let Retention { last, hourly, daily, weekly } = retention;
    let complete = backups.iter().enumerate().filter(|(_, backup)| backup.failed == 0);
    let latest = complete.clone().take(last as usize).map(|(index, _)| index);
    let mut kept: BTreeSet<usize> = latest.chain([0]).collect();
    for (count, period_ms) in [(hourly, HOUR_MS), (daily, 24 * HOUR_MS), (weekly, 168 * HOUR_MS)] {
        let mut periods = BTreeSet::new();
        let firsts = complete.clone().filter(|(_, it)| periods.insert(it.time.0 / period_ms));
        kept.extend(firsts.take(count as usize).map(|(index, _)| index));
    }
    kept.into_iter().filter_map(|index| backups.get(index)).collect()
}

#[cfg(test)]
mod tests {
    use fleet_types::Timestamp;

    use super::*;

    fn kept_hours(hours: &[(u64, u32)], retention: Retention) -> Vec<u64> {
        let backup = |(hour, failed): &(u64, u32)| Stored {
            time: Timestamp(hour * HOUR_MS),
            failed: *failed,
            ..Stored::default()
        };
        let backups: Vec<Stored> = hours.iter().map(backup).collect();
        kept(&backups, retention).iter().map(|backup| backup.time.0 / HOUR_MS).collect()
    }

    #[test]
    fn the_latest_backup_of_each_period_stays() {
        let hours: Vec<(u64, u32)> = (0..=400).rev().map(|hour| (hour, 0)).collect();
        let retention = Retention { last: 1, hourly: 3, daily: 2, weekly: 3 };
        assert_eq!(kept_hours(&hours, retention), [400, 399, 398, 383, 335, 167]);
    }

    #[test]
    fn neither_age_nor_failed_backups_remove_a_backup() {
        let hours = [(90_000, 0), (89_999, 1), (89_998, 1), (5, 0), (4, 0)];
        let retention = Retention { last: 2, hourly: 2, daily: 0, weekly: 0 };
        assert_eq!(kept_hours(&hours, retention), [90_000, 5]);
    }
}
