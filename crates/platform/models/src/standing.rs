//! Compares budgets with the usage.

use std::cell::LazyCell;

use fleet_control::leader::Ledger;
use fleet_core::{
    State,
    model::{Budget, Spent},
};
use fleet_proto::{convert::api::timestamp, v1::BudgetUsage};
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, FleetName};

/// The budgets of a fleet or an agent, with the usage that counts towards them.
pub struct Standing {
    /// The fleet that has the budgets, or the fleet of the agent.
    pub fleet: FleetName,
    /// The agent; none for the budgets of the fleet.
    pub agent: Option<AgentId>,
    /// The limits.
    pub budgets: Vec<Budget>,
    /// The usage of today and of this month.
    pub spent: Spent,
}

impl Standing {
    /// Returns the budgets as API messages.
    pub fn show(&self) -> Vec<BudgetUsage> {
        let today = Day::of(clock::cluster_now());
        let next_period = |budget: &Budget| match budget.is_monthly {
            true => today.month().next().first_day(),
            false => Day(today.0 + 1),
        };
        let show = |budget: &Budget| BudgetUsage {
            setting: budget.key().into(),
            limit: budget.limit,
            reset_time: Some(timestamp(next_period(budget).start())),
            used: budget.used(&self.spent),
            unpriced_calls: if budget.is_cost {
                budget.counts(&self.spent).unpriced_calls()
            } else {
                0
            },
        };
        self.budgets.iter().map(show).collect()
    }
}

/// Returns the standing of each fleet and agent that has a budget.
pub(crate) fn standings(
    state: &State,
    ledger: &Ledger,
    is_asked: impl Fn(&FleetName) -> bool,
) -> Vec<Standing> {
    let today: Day = Day::of(clock::cluster_now());
    let mut all: Vec<Standing> = Vec::new();
    for (name, fleet) in state.fleets().iter().filter(|(name, _)| is_asked(name)) {
        let spending = LazyCell::new(|| ledger.spending(state, name, today));
        let mut add = |agent: Option<&AgentId>, budgets: Vec<Budget>| {
            if !budgets.is_empty() {
                let spent: Spent = spending.of(agent);
                all.push(Standing { fleet: name.clone(), agent: agent.cloned(), budgets, spent });
            }
        };
        add(None, fleet.models.budgets().collect());
        for agent in state.fleet_agents(name) {
            add(Some(&agent.id), agent.wanted().budgets().collect());
        }
    }
    all
}
