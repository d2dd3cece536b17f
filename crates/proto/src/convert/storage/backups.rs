//! Conversions of the commands and the record about backups.

use fleet_core::{
    commands::RequestBackup,
    model::{BackupChecks, BackupRun, BackupTarget, Backups, Retention},
};
use fleet_types::{Revision, Timestamp};

use super::{Result, need, parse};
use crate::storage as wire;

pub(super) fn put_target(target: &BackupTarget) -> wire::BackupTargetRecord {
    wire::BackupTargetRecord {
        location: target.location.clone(),
        interval_s: target.interval_s,
        keep_last: target.retention.last,
        keep_hourly: target.retention.hourly,
        keep_daily: target.retention.daily,
        keep_weekly: target.retention.weekly,
        salt: target.salt.clone(),
        sealed: target.sealed.clone(),
    }
}

pub(super) fn get_target(target: wire::BackupTargetRecord) -> BackupTarget {
    BackupTarget {
        location: target.location,
        interval_s: target.interval_s,
        retention: Retention {
            last: target.keep_last,
            hourly: target.keep_hourly,
            daily: target.keep_daily,
            weekly: target.keep_weekly,
        },
        salt: target.salt,
        sealed: target.sealed,
    }
}

pub(super) fn put_request(request: &RequestBackup) -> wire::RequestBackup {
    wire::RequestBackup { reads_all: request.reads_all, unwanted: request.unwanted.clone() }
}

pub(super) fn get_request(request: wire::RequestBackup) -> RequestBackup {
    RequestBackup { reads_all: request.reads_all, unwanted: request.unwanted }
}

fn put_checks(checks: &BackupChecks) -> wire::BackupChecksRecord {
    wire::BackupChecksRecord {
        checked_ms: checks.checked.0,
        repaired_ms: checks.repaired.0,
        proved_ms: checks.proved.0,
        round_began_ms: checks.round_began.0,
        serial: checks.serial,
        shares: checks.shares,
        shares_read: checks.shares_read,
        damaged: checks.damaged.clone(),
        corrupt: checks.corrupt.clone(),
        damage: checks.damage.clone(),
    }
}

fn get_checks(checks: wire::BackupChecksRecord) -> BackupChecks {
    BackupChecks {
        checked: Timestamp(checks.checked_ms),
        repaired: Timestamp(checks.repaired_ms),
        proved: Timestamp(checks.proved_ms),
        round_began: Timestamp(checks.round_began_ms),
        serial: checks.serial,
        shares: checks.shares,
        shares_read: checks.shares_read,
        damaged: checks.damaged,
        corrupt: checks.corrupt,
        damage: checks.damage,
    }
}

pub(super) fn put_run(run: &BackupRun) -> wire::BackupRunRecord {
    wire::BackupRunRecord {
        ticket: run.ticket.0,
        began_ms: run.began.0,
        ended_ms: run.ended.0,
        id: run.id.clone(),
        homes: run.homes,
        is_complete: run.is_complete,
        has_pruned: run.has_pruned,
        problem: run.problem.clone(),
        left_out: run.left_out.clone(),
        checks: run.checks.as_deref().map(put_checks),
    }
}

pub(super) fn get_run(run: wire::BackupRunRecord) -> BackupRun {
    BackupRun {
        ticket: Revision(run.ticket),
        began: Timestamp(run.began_ms),
        ended: Timestamp(run.ended_ms),
        id: run.id,
        homes: run.homes,
        is_complete: run.is_complete,
        has_pruned: run.has_pruned,
        problem: run.problem,
        left_out: run.left_out,
        checks: run.checks.map(get_checks).map(Box::new),
    }
}

pub(super) fn put_backups(backups: &Backups) -> wire::BackupsRecord {
    wire::BackupsRecord {
        target: Some(put_target(&backups.target)),
        is_on: backups.is_on,
        configured: backups.configured.0,
        since_ms: backups.since.0,
        requested: backups.requested.0,
        last: backups.last.as_ref().map(put_run),
        complete_ms: backups.complete.0,
        pruned_ms: backups.pruned.0,
        purged: backups.purged.iter().map(|(agent, at)| (agent.to_string(), at.0)).collect(),
        revision: backups.revision.0,
        checks: (backups.checks != BackupChecks::default()).then(|| put_checks(&backups.checks)),
        reads_all: backups.reads_all,
        unwanted: backups.unwanted.iter().cloned().collect(),
        restored_ms: backups.restored.0,
        restored_from: backups.restored_from.clone(),
    }
}

pub(super) fn get_backups(backups: wire::BackupsRecord) -> Result<Backups> {
    let purged = backups.purged.iter();
    let purged = purged.map(|(agent, at)| Ok((parse("agent", agent)?, Revision(*at))));
    Ok(Backups {
        purged: purged.collect::<Result<_>>()?,
        target: get_target(need("target", backups.target)?),
        is_on: backups.is_on,
        configured: Revision(backups.configured),
        since: Timestamp(backups.since_ms),
        requested: Revision(backups.requested),
        last: backups.last.map(get_run),
        complete: Timestamp(backups.complete_ms),
        pruned: Timestamp(backups.pruned_ms),
        revision: Revision(backups.revision),
        checks: backups.checks.map(get_checks).unwrap_or_default(),
        reads_all: backups.reads_all,
        unwanted: backups.unwanted.into_iter().collect(),
        restored: Timestamp(backups.restored_ms),
        restored_from: backups.restored_from,
    })
}
