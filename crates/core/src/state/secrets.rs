//! Keeps the encrypted secrets of all fleets.
//!
//! A secret outlives its fleet, because people often change a fleet by deleting and creating it
//! again.

use alloc::collections::BTreeMap;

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
            agent.asked.iter().chain([&agent.spec]).any(|spec| spec.secrets.contains(name))
        })
    }

    /// Returns whether a fleet or one of its agents names a secret.
    pub fn is_secret_named(&self, fleet: &Fleet, name: &SecretName) -> bool {
        fleet.secrets.contains(name) || self.agents_naming(&fleet.name, name).next().is_some()
    }

    pub(crate) fn put_secret(&mut self, secret: Secret) {
        self.tables.secrets.insert((secret.fleet.clone(), secret.name.clone()), secret);
    }

    pub(crate) fn remove_secret(&mut self, fleet: &FleetName, name: &SecretName) {
        self.tables.secrets.remove(&(fleet.clone(), name.clone()));
    }
}
