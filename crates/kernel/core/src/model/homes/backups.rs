//! The target of the backups, and their latest results.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use fleet_types::{AgentId, Revision, Timestamp};

/// Longest pause after an attempt that stored no complete backup, in milliseconds.
const RETRY_MS: u64 = 10 * 60_000;

/// The backups of the cluster. The record exists once an operator has set or declined a target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    /// The present target. While backups are off, the last target without its credentials.
    pub target: BackupTarget,
    /// Set while the cluster makes backups.
    pub is_on: bool,
    /// Revision at which an operator last set or cleared the target.
    pub configured: Revision,
    /// Time since which backups go to this location.
    pub since: Timestamp,
    /// Revision of the latest request for a backup.
    pub requested: Revision,
    /// The latest attempt.
    pub last: Option<BackupRun>,
    /// Start of the latest complete backup at this location; 0 for none.
    pub complete: Timestamp,
    /// Time at which the leader last pruned the repository.
    pub pruned: Timestamp,
    /// Names that were purged since the latest backup began, each with the revision of the purge.
    ///
    /// A backup takes over the HOMEs that only the previous backup has, except for these names.
    pub purged: BTreeMap<AgentId, Revision>,
    /// Results of reading the backups at this location back.
    pub checks: BackupChecks,
    /// Set if the next attempt reads back all data.
    pub reads_all: bool,
    /// Ids of the backups that the next attempt deletes.
    pub unwanted: BTreeSet<String>,
    /// Time of the latest restore of the cluster; 0 for never.
    pub restored: Timestamp,
    /// Id of the snapshot with the restored state; empty after a restore from a file.
    pub restored_from: String,
    /// Revision of the last change.
    pub revision: Revision,
}

impl Backups {
    /// Returns whether the leader should begin a backup `now`.
    pub fn is_due(&self, now: Timestamp) -> bool {
        let interval_ms = u64::from(self.target.interval_s) * 1_000;
        let is_over = |last: &BackupRun| {
            let next = match last.is_complete {
                true => last.began.plus_ms(interval_ms),
                false => last.ended.plus_ms(interval_ms.min(RETRY_MS)),
            };
            // A clock that was far ahead must not stop the backups.
            let is_of_future = last.began > now.plus_ms(interval_ms);
            last.ticket < self.requested || next <= now || is_of_future
        };
        self.is_on && self.last.as_ref().is_none_or(is_over)
    }
}

/// The place to which backups go, with their schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupTarget {
    /// Location of the restic repository.
    pub location: String,
    /// Time between two backups, in seconds.
    pub interval_s: u32,
    /// Backups that stay.
    pub retention: Retention,
    /// Random bytes from which the key of the credentials is derived.
    pub salt: Vec<u8>,
    /// The encrypted credentials.
    pub sealed: Vec<u8>,
}

/// Says which backups stay. A backup stays if any field names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Number of the latest backups.
    pub last: u32,
    /// Number of hours of which the latest backup stays.
    pub hourly: u32,
    /// Number of days of which the latest backup stays.
    pub daily: u32,
    /// Number of weeks of which the latest backup stays.
    pub weekly: u32,
}

impl Default for Retention {
    fn default() -> Self {
        Self { last: 3, hourly: 24, daily: 7, weekly: 8 }
    }
}

/// An attempt to make a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupRun {
    /// Revision of [`Backups`] when the attempt began. The attempt answers all requests up to it.
    pub ticket: Revision,
    /// Time at which the attempt began.
    pub began: Timestamp,
    /// Time at which the attempt ended.
    pub ended: Timestamp,
    /// Id of the new backup; empty if the attempt stored none.
    pub id: String,
    /// Number of HOMEs that the attempt stored.
    pub homes: u32,
    /// Set if the backup has the HOMEs of all agents, and has passed its check.
    pub is_complete: bool,
    /// Set if the leader pruned the repository.
    pub has_pruned: bool,
    /// The failure in words; empty if there was none.
    pub problem: String,
    /// Files that no backup can keep, in words.
    pub left_out: Vec<String>,
    /// New results of reading the backups back. The state moves them to [`Backups::checks`].
    pub checks: Option<Box<BackupChecks>>,
}

/// Results of reading the backups back. A time of 0 stands for never.
///
/// Each check reads the structure of all backups, and one share of the data. A *round* of checks
/// reads all shares.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupChecks {
    /// Start of the latest check.
    pub checked: Timestamp,
    /// Number of the latest backup that the check has covered. New damage resets it to 0.
    pub serial: u64,
    /// Ids of the damaged backups, the latest first.
    pub damaged: Vec<String>,
    /// Paths of objects with wrong content that are still in the repository.
    pub corrupt: Vec<String>,
    /// The latest damage in words.
    pub damage: String,
    /// Time of the latest repair.
    pub repaired: Timestamp,
    /// Start of the latest round that has ended with a restore of the state.
    pub proved: Timestamp,
    /// Start of the present round.
    pub round_began: Timestamp,
    /// Number of shares of the data in the present round.
    pub shares: u32,
    /// Number of shares that the present round has read.
    pub shares_read: u32,
}

impl BackupChecks {
    /// Returns whether damage was found, and no check after a repair has named the hurt backups.
    pub fn has_unresolved_damage(&self) -> bool {
        self.serial == 0 && !self.damage.is_empty()
    }
}
