//! Examples of the record and the commands about backups.

use fleet_core::{
    Operation, Record,
    commands::{NoteBackupRun, RequestBackup, SetBackupTarget},
    model::{BackupRun, BackupTarget, Backups, Retention},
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
    }))
}

pub fn operations() -> [Operation; 4] {
    [
        Operation::SetBackupTarget(SetBackupTarget { target: Some(target()) }),
        Operation::SetBackupTarget(SetBackupTarget { target: None }),
        Operation::RequestBackup(RequestBackup),
        Operation::NoteBackupRun(NoteBackupRun { run: run() }),
    ]
}
