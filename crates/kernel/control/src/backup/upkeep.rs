//! Reads the backups back, repairs damage, and removes old backups. All functions block.
//!
//! Nothing here removes a backup by the retention before a check has said which backups are sound.

use std::{collections::BTreeSet, path::PathBuf};

use fleet_core::model::{BackupChecks, Backups};
use fleet_restic::{Findings, Reading};
use fleet_runtime::clock;
use fleet_types::{ClusterId, Timestamp};

use super::{
    repository::{Listing, Restic, ResticError, Stored, fetch_state, short_id},
    retention::{indispensable, kept},
};

/// Time between two prunes, and between two proofs of a small cluster, in milliseconds.
const DAY_MS: u64 = 24 * 3_600_000;
/// Time in which a round should read all data, in seconds.
const ROUND_S: u32 = 7 * 24 * 3_600;
/// Fewest and most shares of a round. Restic allows no more.
const SHARES_MIN: u32 = 7;
const SHARES_MAX: u32 = 256;
/// Size of all HOMEs up to which one check a day reads all data, in bytes.
const SMALL_BYTES: u64 = 256 << 20;

/// Returns the data that the next check reads. `home_bytes` is none if no backup was stored.
fn next_reading(record: &Backups, home_bytes: Option<u64>, now: Timestamp) -> Reading {
    let checks: &BackupChecks = &record.checks;
    let shares: u32 = (ROUND_S / record.target.interval_s.max(1)).clamp(SHARES_MIN, SHARES_MAX);
    let is_proof_due: bool = checks.round_began.0.abs_diff(now.0) >= DAY_MS;
    match home_bytes {
        _ if record.reads_all => Reading::All,
        None => Reading::Nothing,
        Some(bytes) if bytes <= SMALL_BYTES && is_proof_due => Reading::All,
        Some(_) if checks.shares == shares => {
            Reading::Share(checks.shares_read % shares + 1, shares)
        }
        Some(_) => Reading::Share(1, shares),
    }
}

/// Notes the data that a check has read since `began`. Returns whether that ends a round.
fn note_reading(checks: &mut BackupChecks, reading: Reading, began: Timestamp) -> bool {
    (checks.shares_read, checks.shares) = match reading {
        Reading::Nothing => return false,
        Reading::Share(number, shares) => (number, shares),
        Reading::All => (1, 1),
    };
    if checks.shares_read == 1 {
        checks.round_began = began;
    }
    checks.shares_read == checks.shares
}

/// Withdraws the proof of a restore after a loss, because the proof was of data that is gone.
///
/// The present round goes on, so that repeated losses do not keep the later shares unread. Its end
/// proves nothing.
fn withdraw_proof(checks: &mut BackupChecks) {
    checks.proved = Timestamp(0);
    checks.round_began = Timestamp(0);
}

/// Returns whether the latest checked backup has vanished. `backups` has the latest first.
fn lacks_latest(record: &Backups, backups: &[Stored]) -> bool {
    // An operator may delete that backup if it is damaged.
    backups.first().map_or(0, |it| it.serial) < record.checks.serial
        && record.checks.damaged.is_empty()
        && record.unwanted.is_empty()
}

/// Returns the results of the checks with the losses that a listing between two attempts shows;
/// none if the listing shows no new loss.
pub fn with_listed_losses(
    record: &Backups,
    cluster: &ClusterId,
    listing: &Listing,
) -> Option<BackupChecks> {
    let backups: Vec<Stored> = listing.backups_of(cluster);
    let mut checks: BackupChecks = record.checks.clone();
    let is_known = |backup: &Stored| -> bool { backup.is_among(&record.checks.damaged) };
    if lacks_latest(record, &backups) {
        checks.damage = "the latest backup is lost for good".into();
        // No backup counts as sound until a check has said what else is lost.
        checks.serial = 0;
    } else if backups.iter().any(|it| !is_known(it) && !listing.has_parts(it)) {
        checks.damage = "a snapshot of HOMEs is lost".into();
        let damaged = backups.iter().filter(|it| is_known(it) || !listing.has_parts(it));
        checks.damaged = damaged.map(|it| short_id(&it.snapshot)).collect();
    } else {
        return None;
    }
    checks.repaired = clock::cluster_now();
    withdraw_proof(&mut checks);
    Some(checks)
}

fn describe(findings: &Findings) -> String {
    let Findings { lost, corrupt, .. } = findings;
    match lost.union(corrupt).next() {
        Some(first) => {
            format!("objects lost: {}, changed: {}, such as {first}", lost.len(), corrupt.len())
        }
        None => "a snapshot or a part of the index is lost".into(),
    }
}

fn snapshots_of<'a>(backups: impl IntoIterator<Item = &'a Stored>) -> Vec<&'a str> {
    let ids: BTreeSet<&String> =
        backups.into_iter().flat_map(|it| it.needs.iter().chain([&it.snapshot])).collect();
    ids.into_iter().map(String::as_str).collect()
}

/// The care of the repository during one attempt.
#[derive(Clone)]
pub(crate) struct Upkeep {
    cluster: ClusterId,
    /// A private directory for the restored state.
    scratch: PathBuf,
    /// The record at the start of the attempt, with the results of the checks since then.
    pub(crate) record: Backups,
    /// Size of the HOMEs in the new backup, in bytes; none until there is a new backup.
    pub(crate) home_bytes: Option<u64>,
    /// Ids of the backups that the attempt has replaced by a further backup.
    pub(crate) replaced: Vec<String>,
    /// Ids of the snapshots with a state that this leader has seen, and has not tried to delete.
    pub(crate) expected: BTreeSet<String>,
    pub(crate) has_pruned: bool,
    /// The reason why the reserve at the target is not complete.
    pub(crate) reserve_failure: Option<String>,
    has_repaired: bool,
    has_read: bool,
    /// Set if snapshots need lost data. Restic prunes nothing while such a snapshot exists.
    has_gaps: bool,
}

impl Upkeep {
    pub(crate) fn new(cluster: ClusterId, record: Backups, scratch: PathBuf) -> Self {
        Self {
            cluster,
            scratch,
            record,
            home_bytes: None,
            replaced: Vec::new(),
            expected: BTreeSet::new(),
            has_pruned: false,
            reserve_failure: None,
            has_repaired: false,
            has_read: false,
            has_gaps: false,
        }
    }

    /// Fills the reserve as far as possible, because a backup without it is better than none.
    fn fill_reserve(&mut self, restic: &Restic) {
        let filled = restic.fill_reserve(self.home_bytes.unwrap_or(0));
        self.reserve_failure = filled.err().map(|error| error.to_string());
    }

    fn forget(&mut self, restic: &Restic, ids: &[&str], is_full: bool) -> Result<(), ResticError> {
        // A call that fails may still have deleted some snapshots.
        self.expected.retain(|id| !ids.contains(&id.as_str()));
        restic.forget(ids, is_full)
    }

    /// Records as damage that backups have vanished. Restic's check cannot notice such a loss,
    /// because no other object refers to a snapshot.
    pub(crate) fn note_losses(&mut self, listing: &Listing) {
        let backups: Vec<Stored> = listing.backups_of(&self.cluster);
        let listed: BTreeSet<String> = backups.iter().map(|it| it.snapshot.clone()).collect();
        let lost: Vec<String> = self.expected.difference(&listed).map(|id| short_id(id)).collect();
        self.expected = listed;
        // A new leader knows only the number of the latest backup.
        let lacks_latest: bool = lacks_latest(&self.record, &backups);
        let checks: &mut BackupChecks = &mut self.record.checks;
        checks.damage = match lost.first() {
            Some(first) => format!("backups lost for good: {}, such as {first}", lost.len()),
            None if lacks_latest => "the previous backup is lost for good".into(),
            None => return,
        };
        checks.repaired = clock::cluster_now();
        withdraw_proof(checks);
        tracing::warn!(damage = checks.damage, "the target has lost backups");
    }

    /// Opens the repository, and removes stale locks and the damaged backups that are unwanted.
    ///
    /// Other unwanted backups wait for the check, because one may be the last sound backup.
    pub(crate) fn prepare(&mut self, restic: &Restic) -> Result<(), ResticError> {
        restic.run(fleet_restic::Effort::Probe, &["unlock"])?;
        if !self.record.unwanted.is_empty() {
            let backups: Vec<Stored> = Listing::read(restic)?.backups_of(&self.cluster);
            let is_deleted = |it: &&Stored| -> bool {
                it.is_among(&self.record.unwanted) && it.is_among(&self.record.checks.damaged)
            };
            let states: Vec<&str> =
                backups.iter().filter(is_deleted).map(|it| &*it.snapshot).collect();
            self.forget(restic, &states, true)?;
        }
        // The first backup may fill the target.
        if self.record.checks.serial == 0 {
            self.fill_reserve(restic);
        }
        Ok(())
    }

    fn repair(&mut self, restic: &Restic, findings: Findings) -> Result<(), ResticError> {
        let checks: &mut BackupChecks = &mut self.record.checks;
        checks.damage = describe(&findings);
        tracing::warn!(damage = checks.damage, "the target of the backups is damaged");
        // No backup counts as sound until a check has said which ones are hurt.
        checks.serial = 0;
        withdraw_proof(checks);
        checks.corrupt = findings.corrupt.into_iter().collect();
        let repaired = match findings.unconfirmed {
            Some(why) => Err(ResticError::Invalid(why)),
            None => restic.repair(&checks.corrupt),
        };
        let unsalvaged = repaired.map_err(|error| {
            ResticError::Invalid(format!(
                "the repair of damage ({}) failed: {error}",
                checks.damage
            ))
        })?;
        if let Some(why) = unsalvaged {
            checks.damage += &format!("; the intact parts were not salvaged: {why}");
        }
        checks.corrupt.clear();
        checks.repaired = clock::cluster_now();
        self.has_repaired = true;
        Ok(())
    }

    /// Returns whether the target has all parts and all data of these backups.
    fn are_whole(
        &self,
        restic: &Restic,
        listing: &Listing,
        backups: &[&Stored],
    ) -> Result<bool, ResticError> {
        Ok(backups.iter().all(|backup| listing.has_parts(backup))
            && (!self.has_gaps || restic.has_data_of(&snapshots_of(backups.iter().copied()))?))
    }

    /// Restores the state of the latest sound backup and opens its keys, at the end of a round.
    fn prove(&mut self, restic: &Restic, backups: &[Stored]) -> Result<(), ResticError> {
        let checks: &mut BackupChecks = &mut self.record.checks;
        if let Some(sound) =
            backups.iter().find(|it| it.failed == 0 && !it.is_among(&checks.damaged))
        {
            fetch_state(restic, sound, &self.scratch)
                .and_then(|(backup, code, _)| Ok(backup.keys(&code)?))
                .map_err(|error| {
                    ResticError::Invalid(format!("the state does not restore: {error:#}"))
                })?;
            checks.proved = checks.round_began;
        }
        Ok(())
    }

    /// Reads the backups back, and marks the damaged ones. Returns the snapshots, or none after a
    /// repair. Then the nodes must store their HOMEs again, and a further check must follow.
    pub(crate) fn check(&mut self, restic: &Restic) -> Result<Option<Listing>, ResticError> {
        let began: Timestamp = clock::cluster_now();
        let reading: Reading = match self.has_read && !self.record.reads_all {
            true => Reading::Nothing,
            false => next_reading(&self.record, self.home_bytes, began),
        };
        let (findings, listing): (Result<Findings, _>, Result<Listing, _>) =
            std::thread::scope(|scope| {
                let listing: std::thread::ScopedJoinHandle<'_, _> =
                    scope.spawn(|| Listing::read(restic));
                (
                    restic.check(reading, &self.record.checks.corrupt),
                    listing.join().expect("listing never panics"),
                )
            });
        let findings: Findings = findings?;
        if !findings.lost.is_empty() || !findings.corrupt.is_empty() {
            return self.repair(restic, findings).map(|()| None);
        }
        self.has_gaps = findings.has_gaps;
        let listing: Listing = listing?;
        self.note_losses(&listing);
        let backups: Vec<Stored> = listing.backups_of(&self.cluster);
        let known: &[String] = &self.record.checks.damaged;
        let others: Vec<&Stored> = backups.iter().filter(|it| !it.is_among(known)).collect();
        let has_news: bool = !self.are_whole(restic, &listing, &others)?;
        if has_news && !self.has_repaired {
            return self.repair(restic, findings).map(|()| None);
        }
        // A later backup can heal a damaged backup, but each test costs a call of restic.
        let retests: bool = !self.has_gaps || reading == Reading::All;
        let mut damaged: Vec<String> = Vec::new();
        for backup in &backups {
            let was_damaged: bool = backup.is_among(known);
            let is_damaged: bool = match if was_damaged { retests } else { has_news } {
                true => !self.are_whole(restic, &listing, &[backup])?,
                false => was_damaged,
            };
            damaged.extend(is_damaged.then(|| short_id(&backup.snapshot)));
        }
        let checks: &mut BackupChecks = &mut self.record.checks;
        checks.checked = began;
        checks.serial = backups.first().map_or(0, |latest| latest.serial);
        checks.damaged = damaged;
        checks.corrupt.clear();
        self.has_read |= reading != Reading::Nothing;
        if note_reading(checks, reading, began) {
            self.prove(restic, &backups)?;
        }
        Ok(Some(listing))
    }

    fn remove_old(
        &mut self,
        restic: &Restic,
        listing: &Listing,
        is_full: bool,
    ) -> Result<(), ResticError> {
        let mut backups: Vec<Stored> = listing.backups_of(&self.cluster);
        let needed: Vec<Stored> =
            indispensable(&backups, &self.record.checks.damaged).into_iter().cloned().collect();
        backups.retain(|backup| {
            !backup.is_among(self.replaced.iter().chain(&self.record.unwanted))
                || needed.contains(backup)
        });
        let kept: Vec<&Stored> = kept(&backups, &self.record, clock::cluster_now());
        let unneeded: Vec<&str> = listing.unneeded(&self.cluster, &kept);
        self.forget(restic, &unneeded, is_full)?;
        self.record.checks.damaged.retain(|id| kept.iter().any(|backup| backup.is_among([id])));
        let is_due: bool = !self.record.unwanted.is_empty()
            || !unneeded.is_empty()
                && self.record.pruned.0.abs_diff(clock::cluster_now().0) >= DAY_MS;
        let is_blocked: bool = self.has_gaps && !self.record.checks.damaged.is_empty();
        if is_blocked && is_full {
            return Err(ResticError::Invalid(
                "restic deletes no data while a damaged backup stays: make room on the target, or \
                 run `fleet-cluster backup delete --damaged` if a sound backup exists"
                    .into(),
            ));
        }
        if !is_blocked && (is_full || is_due) {
            self.has_pruned = restic.prune(is_full)?;
        }
        Ok(())
    }

    /// Removes the backups that the retention does not name. `listing` comes from [`Self::check`].
    pub(crate) fn clean(
        &mut self,
        restic: &Restic,
        listing: &Listing,
        is_full: bool,
    ) -> Result<(), ResticError> {
        let removed: Result<(), ResticError> = self.remove_old(restic, listing, is_full);
        self.fill_reserve(restic);
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = DAY_MS / 24;

    /// Returns what hourly checks read, and whether each ends a round.
    fn hourly(hours: u64, bytes: u64) -> Vec<(Reading, bool)> {
        let mut record = Backups::default();
        record.target.interval_s = 3_600;
        let check = |hour| {
            let now = Timestamp((1_000 + hour) * HOUR_MS);
            let reading = next_reading(&record, Some(bytes), now);
            (reading, note_reading(&mut record.checks, reading, now))
        };
        (0..hours).map(check).collect()
    }

    #[test]
    fn a_week_of_backups_reads_each_share_once() {
        let week: Vec<_> = (1..=168).map(|it| (Reading::Share(it, 168), it == 168)).collect();
        assert_eq!(hourly(336, SMALL_BYTES + 1), week.repeat(2));
    }

    #[test]
    fn a_loss_neither_restarts_the_round_nor_lets_it_count() {
        let mut record = Backups::default();
        record.target.interval_s = 3_600;
        let now = Timestamp(1_000 * HOUR_MS);
        note_reading(&mut record.checks, Reading::Share(1, 168), now);
        withdraw_proof(&mut record.checks);

        assert_eq!(next_reading(&record, Some(SMALL_BYTES), now), Reading::All);
        assert_eq!(next_reading(&record, Some(SMALL_BYTES + 1), now), Reading::Share(2, 168));
        assert!(note_reading(&mut record.checks, Reading::Share(168, 168), now));
        assert_eq!(record.checks.round_began, Timestamp(0));
    }

    #[test]
    fn a_small_cluster_is_read_whole_at_once_and_then_daily() {
        let checks = hourly(60, SMALL_BYTES);
        let whole: Vec<_> = (0..60).filter(|hour| checks[*hour] == (Reading::All, true)).collect();
        assert_eq!(whole, [0, 25, 50]);
    }
}
