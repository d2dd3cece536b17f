//! Checks new budgets and prices.

use fleet_core::model::{Budget, Models, Quota};
use fleet_proto::error::invalid_field;
use fleet_types::Money;
use tonic::Status;

use super::Api;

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
