//! Examples of the record and the commands about backups.

use fleet_core::{
    Operation, Record,
    commands::{NoteBackupRun, RequestBackup, SetBackupTarget},
    model::{BackupChecks, BackupRun, BackupTarget, Backups, Retention},
};
use fleet_types::{Revision, Timestamp};

fn target() -> BackupTarget {
    BackupTarget {
        location: "s3:https://s3.example.com/shop".into(),
        interval_s: 3_600,
        retention: Retention { last: 1, hourly: 2, daily: 3, weekly: 4 },
        salt: vec![5; 32],
        sealed: vec![6; 20],
    }
}

fn run() -> BackupRun {
    BackupRun {
        ticket: Revision(7),
        began: Timestamp(8),
        ended: Timestamp(9),
        id: "1a2b3c4d".into(),
        homes: 10,
        is_complete: true,
        has_pruned: true,
        problem: "locked".into(),
        ..BackupRun::default()
    }
}

pub fn record() -> Record {
    Record::Backups(Box::new(Backups {
        target: target(),
        is_on: true,
        configured: Revision(11),
        since: Timestamp(12),
        requested: Revision(13),
        last: Some(run()),
        complete: Timestamp(14),
        pruned: Timestamp(15),
        purged: [(super::agent(), Revision(16))].into(),
        revision: Revision(17),
        ..Backups::default()
    }))
}

pub fn operations() -> [Operation; 4] {
    [
        Operation::SetBackupTarget(SetBackupTarget { target: Some(target()) }),
        Operation::SetBackupTarget(SetBackupTarget { target: None }),
        Operation::RequestBackup(RequestBackup::default()),
        Operation::NoteBackupRun(NoteBackupRun { run: run() }),
    ]
}

fn checks() -> BackupChecks {
    BackupChecks {
        checked: Timestamp(18),
        serial: 19,
        damaged: vec!["2b3c4d5e".into()],
        corrupt: vec!["index/3c".into()],
        damage: "lost".into(),
        repaired: Timestamp(20),
        proved: Timestamp(21),
        round_began: Timestamp(22),
        shares: 24,
        shares_read: 23,
    }
}

pub fn checked_record() -> Record {
    Record::Backups(Box::new(Backups {
        checks: checks(),
        reads_all: true,
        unwanted: ["4d5e6f70".into()].into(),
        restored: Timestamp(25),
        restored_from: "5e6f".into(),
        ..Backups::default()
    }))
}

pub fn operations_with_checks() -> [Operation; 4] {
    let note = |run| Operation::NoteBackupRun(NoteBackupRun { run });
    let request =
        |reads_all, unwanted| Operation::RequestBackup(RequestBackup { reads_all, unwanted });
    [
        request(true, Vec::new()),
        request(false, vec!["4d5e6f70".into()]),
        note(BackupRun { checks: Some(Box::new(checks())), ..run() }),
        note(BackupRun { left_out: vec!["f/a: a socket".into()], ..run() }),
    ]
}
