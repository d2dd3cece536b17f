//! Reads and changes the record of the backups.

use alloc::boxed::Box;

use fleet_types::{AgentId, Revision, share};

use crate::{model::Backups, rules::RULES_OF_DECLINED_BACKUPS, state::State};

/// Purged names that the record holds until the next backup. Later backups retain the last HOME of
/// any further name.
const PURGED_MAX: usize = 10_000;

impl State {
    /// Returns the record of the backups; none until an operator sets or declines a target.
    pub fn backups(&self) -> Option<&Backups> {
        self.tables.backups.get(&()).map(Box::as_ref)
    }

    /// Returns whether an operator has yet to set a target, or to state that she wants none.
    pub fn lacks_backup_decision(&self) -> bool {
        // Older rules cannot store the second choice.
        self.backups().is_none() && self.rules() >= RULES_OF_DECLINED_BACKUPS
    }

    /// Stores the record of the backups as of `revision`.
    pub(crate) fn put_backups(&mut self, backups: Backups, revision: Revision) {
        self.tables.backups.insert((), Box::new(Backups { revision, ..backups }));
    }

    /// Notes that the next backup must not take over the HOME of a name from the previous backup.
    pub(crate) fn purge_from_backups(&mut self, agent: &AgentId, revision: Revision) {
        let has_shares = self.has_shares();
        let Some(backups) = self.tables.backups.get_mut(&()) else { return };
        let total = backups.purged.len() + 1;
        let own = || backups.purged.keys().filter(|it| it.fleet == agent.fleet).count() + 1;
        if total <= PURGED_MAX || has_shares && share::has_room(PURGED_MAX, total, own()) {
            backups.purged.insert(agent.clone(), revision);
            backups.revision = revision;
        }
    }
}
