//! Keeps the targets of notifications, and the news that wait for them.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{FleetName, NotifierName, Timestamp, limits::FLEET_NEWS_MAX};

use crate::{
    model::{Feed, FleetNews, LifeStep, Named, Notifier},
    state::State,
};

impl State {
    /// Returns the notifiers by name.
    pub fn notifiers(&self) -> &BTreeMap<NotifierName, Notifier> {
        &self.tables.notifiers
    }

    /// Returns the notifiers of one fleet, or with none those of the whole cluster.
    pub fn notifiers_of(&self, fleet: Option<&FleetName>) -> impl Iterator<Item = &Notifier> {
        self.notifiers().values().filter(move |it| it.fleet.as_ref() == fleet)
    }

    /// Changes each feed that covers a fleet.
    fn change_feeds(&mut self, fleet: &FleetName, change: impl Fn(&mut Feed)) {
        let covers = |feed: &Feed| feed.prefix.iter().all(|it| it.covers(fleet.as_str()));
        let hearing = self.notifiers().values().filter(|it| it.feed.as_deref().is_some_and(covers));
        for name in hearing.map(|it| it.name.clone()).collect::<Vec<NotifierName>>() {
            if let Some(Notifier { feed: Some(feed), .. }) = self.tables.notifiers.get_mut(&name) {
                change(feed);
            }
        }
    }

    /// Queues a step of a fleet in the command that takes the step, so that no leader can lose it.
    pub(crate) fn announce(&mut self, fleet: &FleetName, step: LifeStep, at: Timestamp) {
        let id = self.unique_id(&Named::Fleet(fleet.clone()));
        let id = id.or_else(|| self.tenancy(fleet)?.left_by.clone());
        self.change_feeds(fleet, |feed| {
            if feed.pending.len() >= FLEET_NEWS_MAX {
                feed.pending.remove(0);
            }
            feed.sequence += 1;
            let (sequence, fleet, id) = (feed.sequence, fleet.clone(), id.clone());
            feed.pending.push(FleetNews { sequence, fleet, id, step, at });
        });
    }

    /// Takes back the news that waits for the agents of a fleet, because these are to stop.
    pub(crate) fn withdraw_readiness(&mut self, fleet: &FleetName) {
        self.change_feeds(fleet, |feed| {
            feed.pending.retain(|it| it.step != LifeStep::Ready || it.fleet != *fleet);
        });
    }

    pub(crate) fn put_notifier(&mut self, notifier: Notifier) {
        self.tables.notifiers.insert(notifier.name.clone(), notifier);
    }

    pub(crate) fn remove_notifier(&mut self, name: &NotifierName) -> Option<Notifier> {
        self.tables.notifiers.remove(name)
    }
}
