//! Collects the platform's parts of the status.

use std::{collections::BTreeSet, sync::Arc};

use fleet_api::status::PlatformStatus;
use fleet_control::{auth::caller::Caller, leader::Meters};
use fleet_core::State;
use fleet_definition::Runtimes;
use fleet_proto::v1::{ClusterStatus, Problem};
use fleet_types::FleetName;

/// Everything that the platform's finders of problems read, besides the state.
pub(super) struct Finders {
    pub(super) runtimes: Runtimes,
    pub(super) meters: Arc<Meters>,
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
        let mut found: Vec<Problem> = fleet_tasks::status::undelivered_results(state, caller);
        found.extend(fleet_models::status::ending_models(state, &self.meters, caller));
        found.extend(fleet_tasks::status::problems(state, &self.runtimes, caller));
        found.extend(fleet_tasks::status::webhooks::problems(state, caller));
        found
    }

    fn add_tasks(&self, state: &State, caller: &Caller, status: &mut ClusterStatus) {
        fleet_tasks::status::add_tasks(state, caller, status);
    }
}
