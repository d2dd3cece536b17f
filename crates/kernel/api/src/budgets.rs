//! Compares budgets with the usage, and checks new budgets and prices.

use std::cell::LazyCell;

use fleet_control::leader::Ledger;
use fleet_core::{
    State,
    model::{Budget, Models, Quota, Spent},
};
use fleet_proto::{convert::api::timestamp, error::invalid_field, v1::BudgetUsage};
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, FleetName, Money};
use tonic::Status;

use super::Api;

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
pub fn standings(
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

/// Returns an amount in the unit of a budget.
pub fn amount(budget: Budget, value: u64) -> String {
    if budget.is_cost { Money(value).to_string() } else { value.to_string() }
}

impl Api {
    /// Refuses limits that could not work in a fleet with `models`. `owner` is their path.
    pub(crate) fn check_quota(
        &self,
        owner: &str,
        quota: Quota,
        models: &Models,
    ) -> Result<(), Status> {
        if quota == Quota::default() {
            return Ok(());
        }
        // The budgets in money come last.
        let (key, value): (&str, String) = match quota.budgets(0).last() {
            Some(budget) => (budget.key(), amount(budget, budget.limit)),
            None => ("calls_per_minute", quota.calls_per_minute.to_string()),
        };
        let field: String = format!("{owner}.{key}");
        if models.routes.is_empty() {
            return Err(without_routes(&field, value));
        }
        if quota.limits_cost() && models.prices.0.is_empty() {
            let why: &str = "a budget in money refuses all models without a price, and the \
                fleet has no prices: add them to `prices`, or with `fleet update --price`";
            return Err(invalid_field("PRICE_INVALID", &field, &value, why));
        }
        Ok(())
    }

    /// Refuses prices for routes that the fleet does not have.
    pub(crate) fn check_prices(&self, models: &Models) -> Result<(), Status> {
        let has_route =
            |name: &str| models.routes.keys().any(|it| name.split('/').next() == Some(it.as_str()));
        let Some(name) = models.prices.0.keys().find(|name| !has_route(name)) else {
            return Ok(());
        };
        let why: String = format!(
            "{name} names no route of the fleet: add the route, or take the price out of `prices` \
             (`--remove-price`)"
        );
        Err(invalid_field("PRICE_INVALID", "fleet.prices", name, why))
    }
}

/// Returns the refusal of a budget that could limit nothing.
pub(crate) fn without_routes(field: &str, limit: impl std::fmt::Display) -> Status {
    let why = "a budget counts only calls through the fleet's routes, and the fleet has none: \
               add a route to `models`, or leave the budget out";
    invalid_field("ROUTE_INVALID", field, &limit.to_string(), why)
}
