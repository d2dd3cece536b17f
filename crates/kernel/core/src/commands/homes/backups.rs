//! Sets the target of the backups, asks for backups, and records their results.
//!
//! A request is part of the state, so that the next leader makes the backup if the present leader
//! is lost. The revision of a request is the *ticket* with which the caller recognises the result.

use alloc::{string::String, vec::Vec};

use fleet_types::Timestamp;

use crate::{
    commands::{Apply, Context, NoteBackup, Outcome},
    model::{BackupChecks, BackupRun, BackupTarget},
    rejection::Rejection,
    rules::RULES_OF_DECLINED_BACKUPS,
    state::State,
};

/// Sets the target of the backups and asks for a backup, or switches backups off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetBackupTarget {
    /// The new target; none to switch backups off.
    pub target: Option<BackupTarget>,
}

impl Apply for SetBackupTarget {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { revision, at, rules } = context;
        state.cluster().ok_or(Rejection::NoCluster)?;
        let mut backups = state.backups().cloned().unwrap_or_default();
        let is_first_decision: bool =
            rules >= RULES_OF_DECLINED_BACKUPS && state.backups().is_none();
        match &self.target {
            None if !backups.is_on && !is_first_decision => return Ok(Outcome::Done(revision)),
            None => {
                backups.target.salt = Vec::new();
                backups.target.sealed = Vec::new();
            }
            Some(target) => {
                if target.location != backups.target.location {
                    backups.complete = Timestamp(0);
                    backups.checks = BackupChecks::default();
                    backups.unwanted.clear();
                }
                if target.location != backups.target.location || !backups.is_on {
                    backups.since = at;
                    backups.last = None;
                }
                backups.target = target.clone();
                backups.requested = revision;
            }
        }
        backups.is_on = self.target.is_some();
        backups.configured = revision;
        state.put_backups(backups, revision);
        Ok(Outcome::Done(revision))
    }
}

/// Asks for a backup. Changes nothing while backups are off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestBackup {
    /// Set if the attempt reads back all data.
    pub reads_all: bool,
    /// Ids of the backups that the attempt deletes.
    pub unwanted: Vec<String>,
}

impl Apply for RequestBackup {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if let Some(mut backups) = state.backups().filter(|backups| backups.is_on).cloned() {
            backups.requested = context.revision;
            backups.reads_all |= self.reads_all;
            backups.unwanted.extend(self.unwanted.iter().cloned());
            state.put_backups(backups, context.revision);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Records the result of an attempt. Ignores an attempt that began before the target last changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoteBackupRun {
    /// The attempt.
    pub run: BackupRun,
}

impl Apply for NoteBackupRun {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let run = &self.run;
        let backups = state.backups().filter(|backups| backups.configured <= run.ticket);
        let Some(mut backups) = backups.cloned() else {
            return Ok(Outcome::Done(context.revision));
        };
        if !run.id.is_empty() {
            NoteBackup { taken: run.began }.apply(state, context)?;
            backups.purged.retain(|_, purged| *purged > run.ticket);
        }
        if run.is_complete {
            backups.complete = run.began;
        }
        if run.has_pruned {
            backups.pruned = run.ended;
        }
        if let Some(checks) = &run.checks {
            backups.checks.clone_from(checks);
        }
        if backups.requested <= run.ticket {
            backups.reads_all = false;
            backups.unwanted.clear();
        }
        backups.last = Some(BackupRun { checks: None, ..run.clone() });
        state.put_backups(backups, context.revision);
        Ok(Outcome::Done(context.revision))
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Revision;

    use super::*;
    use crate::{
        commands::{Operation, PurgeHome, apply},
        tests::fixtures::{NOW, command, with_nodes},
    };

    const HOUR_MS: u64 = 3_600_000;

    fn set(state: &mut State, index: u64, location: Option<&str>) {
        let target = location.map(|location| BackupTarget {
            location: location.into(),
            interval_s: 3_600,
            sealed: vec![1],
            ..BackupTarget::default()
        });
        let set = Operation::SetBackupTarget(SetBackupTarget { target });
        apply(state, index, &command(set)).unwrap();
    }

    fn note(state: &mut State, index: u64, ticket: u64, is_complete: bool) {
        let run = BackupRun {
            ticket: Revision(ticket),
            began: NOW,
            ended: NOW,
            id: if is_complete { "1a2b3c4d".into() } else { "".into() },
            is_complete,
            ..BackupRun::default()
        };
        apply(state, index, &command(Operation::NoteBackupRun(NoteBackupRun { run }))).unwrap();
    }

    fn is_due(state: &State, after_ms: u64) -> bool {
        state.backups().unwrap().is_due(NOW.plus_ms(after_ms))
    }

    #[test]
    fn a_backup_is_due_after_a_request_after_its_interval_and_soon_after_a_failure() {
        let (mut state, _) = with_nodes(1);
        set(&mut state, 2_000, Some("/a"));
        assert!(is_due(&state, 0));
        let request = RequestBackup { reads_all: true, unwanted: vec!["1a2b3c4d".into()] };
        apply(&mut state, 2_001, &command(Operation::RequestBackup(request))).unwrap();
        note(&mut state, 2_002, 2_000, true);
        assert!(state.backups().is_some_and(|it| it.reads_all && it.unwanted.len() == 1));
        assert!(is_due(&state, 0), "the attempt began before the request");
        note(&mut state, 2_003, 2_002, true);
        assert!(state.backups().is_some_and(|it| !it.reads_all && it.unwanted.is_empty()));
        assert!(!is_due(&state, HOUR_MS - 1) && is_due(&state, HOUR_MS));
        note(&mut state, 2_004, 2_003, false);
        assert!(!is_due(&state, 0) && is_due(&state, HOUR_MS / 6));
        assert_eq!(state.backups().unwrap().complete, NOW);
        set(&mut state, 2_005, None);
        assert!(!is_due(&state, HOUR_MS) && state.backups().unwrap().target.sealed.is_empty());
    }

    #[test]
    fn a_backup_at_the_previous_target_does_not_count() {
        let (mut state, _) = with_nodes(1);
        set(&mut state, 2_000, Some("/a"));
        note(&mut state, 2_001, 2_000, true);
        set(&mut state, 2_002, Some("/b"));
        note(&mut state, 2_003, 2_001, true);
        assert_eq!(state.backups().unwrap().complete, Timestamp(0));
    }

    #[test]
    fn a_purge_is_remembered_until_a_later_backup_is_stored() {
        let (mut state, _) = with_nodes(1);
        set(&mut state, 2_000, Some("/a"));
        let purge = Operation::PurgeHome(PurgeHome { agent: "f/a".parse().unwrap() });
        apply(&mut state, 2_001, &command(purge)).unwrap();
        note(&mut state, 2_002, 2_000, true);
        note(&mut state, 2_003, 2_002, false);
        assert_eq!(state.backups().unwrap().purged.len(), 1);
        note(&mut state, 2_004, 2_003, true);
        assert!(state.backups().unwrap().purged.is_empty());
    }
}
