//! Keeps the encrypted secrets of all fleets.
//!
//! A secret outlives its fleet, because people often change a fleet by deleting and creating it
//! again.

use alloc::collections::{BTreeMap, BTreeSet};

use fleet_types::{FleetName, SecretName};

use crate::{
    model::{Agent, Fleet, Secret},
    state::State,
};

impl State {
    /// Returns the secrets by fleet and name.
    pub fn secrets(&self) -> &BTreeMap<(FleetName, SecretName), Secret> {
        &self.tables.secrets
    }

    /// Returns one secret.
    pub fn secret(&self, fleet: &FleetName, name: &SecretName) -> Option<&Secret> {
        self.tables.secrets.get(&(fleet.clone(), name.clone()))
    }

    /// Returns all secrets of a fleet, also those that the fleet does not name.
    pub fn fleet_secrets(&self, fleet: &FleetName) -> impl Iterator<Item = &Secret> {
        let first = "0".parse().expect("the smallest text that is a name");
        let of_fleet = fleet.clone();
        let all = self.tables.secrets.range((fleet.clone(), first)..).map(|(_, secret)| secret);
        all.take_while(move |secret| secret.fleet == of_fleet)
    }

    /// Returns the agents that name a secret as their own, now or after their next change.
    pub fn agents_naming<'a>(
        &'a self,
        fleet: &'a FleetName,
        name: &'a SecretName,
    ) -> impl Iterator<Item = &'a Agent> {
        self.fleet_agents(fleet).filter(move |agent| {
            agent
                .asked
                .iter()
                .chain([&agent.spec])
                .any(|spec| spec.own_secrets().any(|it| it == name))
        })
    }

    /// Returns whether a fleet, one of its routes or one of its agents names a secret.
    pub fn is_secret_named(&self, fleet: &Fleet, name: &SecretName) -> bool {
        fleet.secrets.contains(name)
            || fleet.models.routes_with(name).next().is_some()
            || self.agents_naming(&fleet.name, name).next().is_some()
    }

    /// Returns whether the owner of a fleet asks for a value of a secret. That is not so before the
    /// first value, and after the undo of the first value.
    pub fn has_value(&self, fleet: &Fleet, name: &SecretName) -> bool {
        let key = fleet.config_revision;
        match fleet.rollouts {
            Some(_) => self.settings(fleet, key).secret_values.contains_key(name),
            None => self.secret(&fleet.name, name).is_some_and(|it| it.version_at(key) > 0),
        }
    }

    /// Returns the secrets without a value that an agent is to get.
    pub fn missing_secrets<'a>(&'a self, agent: &'a Agent) -> impl Iterator<Item = &'a SecretName> {
        self.fleets().get(&agent.id.fleet).into_iter().flat_map(move |fleet| {
            let named = fleet.secrets.iter().chain(agent.wanted().own_secrets());
            named.filter(move |name| !self.has_value(fleet, name))
        })
    }

    /// Returns the secrets that a fleet, one of its routes or one of its agents names.
    pub fn named_secrets<'a>(&'a self, fleet: &'a Fleet) -> BTreeSet<&'a SecretName> {
        let of_agents =
            self.fleet_agents(&fleet.name).flat_map(|agent| agent.wanted().own_secrets());
        fleet.secrets.iter().chain(fleet.models.secrets()).chain(of_agents).collect()
    }

    pub(crate) fn put_secret(&mut self, secret: Secret) {
        self.tables.secrets.insert((secret.fleet.clone(), secret.name.clone()), secret);
    }

    pub(crate) fn remove_secret(&mut self, fleet: &FleetName, name: &SecretName) {
        self.forget_key(fleet, name);
        self.tables.secrets.remove(&(fleet.clone(), name.clone()));
    }
}
