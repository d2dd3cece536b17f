//! Keeps the targets of notifications.

use alloc::collections::BTreeMap;

use fleet_types::{FleetName, NotifierName};

use crate::{model::Notifier, state::State};

impl State {
    /// Returns the notifiers by name.
    pub fn notifiers(&self) -> &BTreeMap<NotifierName, Notifier> {
        &self.tables.notifiers
    }

    /// Returns the notifiers of one fleet, or with none those of the whole cluster.
    pub fn notifiers_of(&self, fleet: Option<&FleetName>) -> impl Iterator<Item = &Notifier> {
        self.notifiers().values().filter(move |it| it.fleet.as_ref() == fleet)
    }

    pub(crate) fn put_notifier(&mut self, notifier: Notifier) {
        self.tables.notifiers.insert(notifier.name.clone(), notifier);
    }

    pub(crate) fn remove_notifier(&mut self, name: &NotifierName) -> Option<Notifier> {
        self.tables.notifiers.remove(name)
    }
}
