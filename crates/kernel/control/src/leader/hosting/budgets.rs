//! Finds out whether a budget for models is spent.

use std::collections::BTreeMap;

use fleet_core::{
    Agent, State,
    model::{Budget, Spent},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, FleetName};

use super::{ledger::Spending, usage::Meters};

/// The usage, read once for each fleet with a budget.
#[derive(Default)]
pub struct Budgets(BTreeMap<FleetName, (Spent, Spending)>);

impl Budgets {
    /// Returns whether the budget of an agent or of its fleet is spent, so that a task would fail.
    pub fn is_spent(&mut self, state: &State, meters: &Meters, agent: &Agent) -> bool {
        let fleet = &agent.id.fleet;
        let mut is_over = |budget: Budget, agent: Option<&AgentId>| -> bool {
            let (by_fleet, spending) = self.0.entry(fleet.clone()).or_insert_with(|| {
                let spending: Spending =
                    meters.ledger.spending(state, fleet, Day::of(clock::cluster_now()));
                (spending.of(None), spending)
            });
            budget.used(&agent.map_or(*by_fleet, |id| spending.of(Some(id)))) >= budget.limit
        };
        state.fleets().get(fleet).is_some_and(|of| of.models.budgets().any(|it| is_over(it, None)))
            || agent.wanted().budgets().any(|it| is_over(it, Some(&agent.id)))
    }
}
