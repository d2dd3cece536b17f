//! Collects the platform's parts of the status.

use std::{collections::BTreeSet, sync::Arc};

use fleet_api::status::PlatformStatus;
use fleet_bots::status::SharedBots;
use fleet_control::{
    auth::{caller::Caller, keyring::Keyring},
    leader::{Leader, Meters, Observed},
};
use fleet_core::State;
use fleet_definition::Runtimes;
use fleet_proto::v1::{ClusterStatus, Problem};
use fleet_types::FleetName;

/// Everything that the platform's finders of problems read, besides the state.
pub(super) struct Finders {
    runtimes: Runtimes,
    observed: Arc<Observed>,
    meters: Arc<Meters>,
    keys: Keyring,
    shared_bots: SharedBots,
}

impl Finders {
    pub(super) fn new(leader: &Leader) -> Self {
        Self {
            runtimes: leader.runtimes.clone(),
            observed: leader.observed.clone(),
            meters: leader.meters.clone(),
            keys: leader.secrets.sealing.clone(),
            shared_bots: SharedBots::default(),
        }
    }
}

impl PlatformStatus for Finders {
    fn budget_problems(
        &self,
        state: &State,
        caller: &Caller,
        with_agent_budgets: &BTreeSet<FleetName>,
    ) -> Vec<Problem> {
        let ledger = &self.meters.ledger;
        fleet_models::status::budget_problems(ledger, state, caller, with_agent_budgets)
    }

    fn problems(&self, state: &State, caller: &Caller) -> Vec<Problem> {
        let mut found: Vec<Problem> =
            fleet_bots::status::waiting_guests(state, &self.observed, &self.keys, caller);
        found.extend(fleet_tasks::status::undelivered_results(state, caller));
        found.extend(fleet_models::status::ending_models(state, &self.meters, caller));
        found.extend(fleet_tasks::status::problems(state, &self.runtimes, caller));
        found.extend(fleet_tasks::status::webhooks::problems(state, caller));
        found.extend(self.shared_bots.find(state, &self.runtimes, caller));
        found
    }

    fn add_tasks(&self, state: &State, caller: &Caller, status: &mut ClusterStatus) {
        fleet_tasks::status::add_tasks(state, caller, status);
    }
}
