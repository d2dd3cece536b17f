//! Decides which backups stay.
//!
//! The rules are those of `restic forget`, with periods in UTC. Restic cannot apply them itself,
//! because a backup consists of several snapshots.

use std::collections::BTreeSet;

use fleet_core::model::{Backups, Retention};
use fleet_types::Timestamp;

use super::repository::Stored;

const HOUR_MS: u64 = 3_600_000;
const WEEK_MS: u64 = 168 * HOUR_MS;

/// Returns the backups that nobody may delete, of one cluster's `backups`, the latest first.
///
/// The next backup continues the catalog of the latest backup, and a restore needs a sound one.
pub fn indispensable<'a>(backups: &'a [Stored], damaged: &[String]) -> Vec<&'a Stored> {
    let sound: Option<&Stored> = backups.iter().find(|it| it.failed == 0 && !it.is_among(damaged));
    backups.iter().find(|it| !it.is_among(damaged)).into_iter().chain(sound).collect()
}

/// Returns the days until the data of today's backups is gone, if backups go on; 0 while they are off.
pub fn days_kept(record: &Backups) -> u32 {
    let Retention { last, hourly, daily, weekly } = record.target.retention;
    let interval_ms = u64::from(record.target.interval_s) * 1_000;
    // A rule counts only the periods that have a backup.
    let spans = [(last, 0), (hourly, HOUR_MS), (daily, 24 * HOUR_MS), (weekly, WEEK_MS)]
        .map(|(count, period_ms)| u64::from(count).saturating_mul(interval_ms.max(period_ms)));
    // The leader deletes the data of a removed backup within another day.
    let days = spans.into_iter().max().unwrap_or(0).div_ceil(24 * HOUR_MS) + 1;
    if record.is_on { days.try_into().unwrap_or(u32::MAX) } else { 0 }
}

/// Returns the positions that the rules name, among the `backups` that are `eligible`.
fn named(
    backups: &[Stored],
    retention: Retention,
    eligible: impl Fn(&Stored) -> bool,
) -> BTreeSet<usize> {
    let Retention { last, hourly, daily, weekly } = retention;
    let all: Vec<usize> = (0..backups.len()).filter(|index| eligible(&backups[*index])).collect();
    let mut named: BTreeSet<usize> = all.iter().copied().take(last.max(1) as usize).collect();
    for (count, period_ms) in [(hourly, HOUR_MS), (daily, 24 * HOUR_MS), (weekly, WEEK_MS)] {
        let mut periods: BTreeSet<u64> = BTreeSet::new();
        let is_first =
            |index: &&usize| -> bool { periods.insert(backups[**index].time.0 / period_ms) };
        named.extend(all.iter().filter(is_first).take(count as usize));
    }
    named
}

/// Returns the backups that stay, of one cluster's `backups`, which stand the latest first.
///
/// The rules apply to the sound and complete backups, to the sound ones, and to all. So no backup
/// pushes a better one out, and a HOME that always fails costs the other agents no history. For a
/// week after a restore, all earlier backups stay.
pub(crate) fn kept<'a>(backups: &'a [Stored], record: &Backups, now: Timestamp) -> Vec<&'a Stored> {
    let retention: Retention = record.target.retention;
    let mut kept: BTreeSet<usize> = named(backups, retention, |_| true);
    kept.extend(named(backups, retention, |it| {
        it.failed == 0 && !it.is_among(&record.checks.damaged)
    }));
    kept.extend(named(backups, retention, |it| !it.is_among(&record.checks.damaged)));
    if record.restored > Timestamp(0) && now < record.restored.plus_ms(WEEK_MS) {
        // The clock of the lost cluster may have been ahead.
        let is_earlier = |it: &Stored| -> bool {
            it.time <= record.restored || it.snapshot == record.restored_from
        };
        kept.extend(backups.iter().position(is_earlier).unwrap_or(backups.len())..backups.len());
    }
    kept.into_iter().map(|index| &backups[index]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept_hours(hours: &[(u64, u32)], retention: Retention) -> Vec<u64> {
        let mut record = Backups::default();
        record.target.retention = retention;
        kept_by(hours, &record)
    }

    fn kept_by(hours: &[(u64, u32)], record: &Backups) -> Vec<u64> {
        let backup = |(hour, failed): &(u64, u32)| Stored {
            time: Timestamp(hour * HOUR_MS),
            failed: *failed,
            snapshot: format!("{hour:08}"),
            ..Stored::default()
        };
        let backups: Vec<Stored> = hours.iter().map(backup).collect();
        kept(&backups, record, backups[0].time)
            .iter()
            .map(|backup| backup.time.0 / HOUR_MS)
            .collect()
    }

    #[test]
    fn the_latest_backup_of_each_period_stays() {
        let hours: Vec<(u64, u32)> = (0..=400).rev().map(|hour| (hour, 0)).collect();
        let retention = Retention { last: 1, hourly: 3, daily: 2, weekly: 3 };
        assert_eq!(kept_hours(&hours, retention), [400, 399, 398, 383, 335, 167]);
    }

    #[test]
    fn rare_backups_hold_an_erased_text_for_longer() {
        let mut record = Backups { is_on: true, ..Backups::default() };
        for (hours, days) in [(1, 57), (168, 169)] {
            record.target.interval_s = hours * 3_600;
            assert_eq!(days_kept(&record), days);
        }
        assert_eq!(days_kept(&Backups { is_on: false, ..record }), 0);
    }

    #[test]
    fn neither_age_nor_failed_backups_remove_a_backup() {
        let hours = [(90_000, 0), (89_999, 1), (89_998, 1), (5, 0), (4, 0)];
        let retention = Retention { last: 2, hourly: 2, daily: 0, weekly: 0 };
        assert_eq!(kept_hours(&hours, retention), [90_000, 89_999, 5]);
    }

    #[test]
    fn damage_pushes_no_sound_backup_out_and_a_restore_keeps_all_for_a_week() {
        let mut record = Backups::default();
        record.target.retention = Retention { last: 1, hourly: 0, daily: 0, weekly: 0 };
        record.checks.damaged = vec!["00000009".into(), "00000008".into()];
        assert_eq!(kept_by(&[(9, 0), (8, 0), (7, 0), (6, 0)], &record), [9, 7]);
        assert_eq!(kept_by(&[(9, 1), (8, 1), (7, 1), (6, 1)], &record), [9, 7]);
        record.restored = Timestamp(10 * HOUR_MS);
        assert_eq!(kept_by(&[(177, 0), (11, 0), (7, 1), (6, 0)], &record), [177, 7, 6]);
        assert_eq!(kept_by(&[(178, 0), (11, 0), (7, 1), (6, 0)], &record), [178]);
    }
}
