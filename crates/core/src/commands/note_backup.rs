//! Records that somebody stored a backup, so that `status` can warn when the last one is old.

use fleet_types::Timestamp;

use crate::{
    commands::{Apply, Context, Outcome},
    rejection::Rejection,
    rules::RULES_OF_BACKUPS,
    state::State,
};

/// Records that a backup was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoteBackup {
    /// Time of the state in the backup.
    pub taken: Timestamp,
}

impl Apply for NoteBackup {
    fn min_rules(&self) -> u32 {
        RULES_OF_BACKUPS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { revision, at, .. } = context;
        let mut cluster = state.cluster().ok_or(Rejection::NoCluster)?.clone();
        // A time in the future would hide that later backups are missing.
        let taken = self.taken.min(at);
        if taken > cluster.backed_up {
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
}
