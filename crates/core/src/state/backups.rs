//! Reads and changes the record of the backups.

use alloc::boxed::Box;

use fleet_types::{AgentId, Revision};

use crate::{model::Backups, state::State};

/// Purged names that the record holds until the next backup. Later backups retain the last HOME of
/// any further name.
const PURGED_MAX: usize = 10_000;

impl State {
    /// Returns the record of the backups; none if no operator has ever set a target.
    pub fn backups(&self) -> Option<&Backups> {
        self.tables.backups.get(&()).map(Box::as_ref)
    }

    /// Stores the record of the backups as of `revision`.
    pub(crate) fn put_backups(&mut self, backups: Backups, revision: Revision) {
        self.tables.backups.insert((), Box::new(Backups { revision, ..backups }));
    }

    /// Notes that the next backup must not take over the HOME of a name from the previous backup.
    pub(crate) fn purge_from_backups(&mut self, agent: &AgentId, revision: Revision) {
        if let Some(backups) = self.tables.backups.get_mut(&())
            && backups.purged.len() < PURGED_MAX
        {
            backups.purged.insert(agent.clone(), revision);
            backups.revision = revision;
        }
    }
}
