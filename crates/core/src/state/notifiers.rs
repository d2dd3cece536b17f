//! Keeps the targets of notifications.

use alloc::collections::BTreeMap;

use fleet_types::NotifierName;

use crate::{model::Notifier, state::State};

impl State {
    /// Returns the notifiers by name.
    pub fn notifiers(&self) -> &BTreeMap<NotifierName, Notifier> {
        &self.tables.notifiers
    }

    pub(crate) fn put_notifier(&mut self, notifier: Notifier) {
        self.tables.notifiers.insert(notifier.name.clone(), notifier);
    }

    pub(crate) fn remove_notifier(&mut self, name: &NotifierName) -> Option<Notifier> {
        self.tables.notifiers.remove(name)
    }
}
