//! Records that somebody stored a backup, so that `status` can warn when the last one is old.

use fleet_types::Timestamp;

use crate::{
    commands::{Apply, Context, Outcome},
    rejection::Rejection,
    rules::RULES_OF_CORRECTED_CLOCKS,
    state::State,
};

/// Records that a backup was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoteBackup {
    /// Time of the state in the backup.
    pub taken: Timestamp,
}

impl Apply for NoteBackup {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { revision, at, rules } = context;
        let mut cluster = state.cluster().ok_or(Rejection::NoCluster)?.clone();
        // A time in the future would hide that later backups are missing.
        let taken = self.taken.min(at);
        // A leader whose clock was ahead may have stored such a time nevertheless.
        let is_corrected = rules >= RULES_OF_CORRECTED_CLOCKS && cluster.backed_up > at;
        if taken > cluster.backed_up || is_corrected {
            (cluster.backed_up, cluster.revision) = (taken, revision);
            state.put_cluster(cluster);
        }
        Ok(Outcome::Done(revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        commands::{Operation, apply},
        tests::fixtures::{NOW, command, with_nodes},
    };

    #[test]
    fn the_latest_backup_counts_and_none_is_of_the_future() {
        let (mut state, _) = with_nodes(1);
        let mut noted = |taken: u64| {
            let note = Operation::NoteBackup(NoteBackup { taken: Timestamp(taken) });
            apply(&mut state, 2_000, &command(note)).unwrap();
            state.cluster().unwrap().backed_up
        };
        assert_eq!(noted(700), Timestamp(700));
        assert_eq!(noted(600), Timestamp(700));
        assert_eq!(noted(NOW.0 + 5_000), NOW);
    }

    #[test]
    fn a_backup_replaces_the_note_of_a_clock_that_was_ahead() {
        let ahead = NOW.plus_ms(1_000_000);
        for (rules, expected) in
            [(RULES_OF_CORRECTED_CLOCKS - 1, ahead), (RULES_OF_CORRECTED_CLOCKS, NOW)]
        {
            let (mut state, _) = with_nodes(1);
            for at in [ahead, NOW] {
                let context = Context { rules, revision: fleet_types::Revision(2_000), at };
                NoteBackup { taken: at }.apply(&mut state, context).unwrap();
            }
            assert_eq!(state.cluster().unwrap().backed_up, expected);
        }
    }
}
