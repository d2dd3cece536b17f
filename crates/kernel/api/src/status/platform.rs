//! Lets the platform add to the status, although the kernel cannot name its crates.

use std::collections::BTreeSet;

use fleet_control::auth::caller::Caller;
use fleet_core::State;
use fleet_proto::v1::{ClusterStatus, Problem};
use fleet_types::FleetName;

/// The parts of the status that come from the platform. The daemon implements this trait.
///
/// Each method gives only what the caller may see. It runs inside a read of the state, so it must
/// be quick, and must not read the state again.
pub trait PlatformStatus: Send + Sync {
    /// Returns the problems with budgets and prices, which the status lists after those of routes.
    ///
    /// `with_agent_budgets` has the fleets in which an agent has a budget of its own.
    fn budget_problems(
        &self,
        state: &State,
        caller: &Caller,
        with_agent_budgets: &BTreeSet<FleetName>,
    ) -> Vec<Problem>;

    /// Returns the problems that follow those of the kernel.
    fn problems(&self, state: &State, caller: &Caller) -> Vec<Problem>;

    /// Fills the fields about tasks and schedules.
    fn add_tasks(&self, state: &State, caller: &Caller, status: &mut ClusterStatus);
}
