//! Collects the platform's parts of the status.

use fleet_api::status::PlatformStatus;
use fleet_control::auth::caller::Caller;
use fleet_core::State;
use fleet_definition::Runtimes;
use fleet_proto::v1::{ClusterStatus, Problem};

/// Everything that the platform's finders of problems read, besides the state.
pub(super) struct Finders {
    pub(super) runtimes: Runtimes,
}

impl PlatformStatus for Finders {
    fn problems(&self, state: &State, caller: &Caller) -> Vec<Problem> {
        let mut found: Vec<Problem> = fleet_tasks::status::undelivered_results(state, caller);
        found.extend(fleet_tasks::status::problems(state, &self.runtimes, caller));
        found.extend(fleet_tasks::status::webhooks::problems(state, caller));
        found
    }

    fn add_tasks(&self, state: &State, caller: &Caller, status: &mut ClusterStatus) {
        fleet_tasks::status::add_tasks(state, caller, status);
    }
}
