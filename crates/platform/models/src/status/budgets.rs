//! Describes budgets that run out, and models without a price.

use std::collections::BTreeSet;

use fleet_api::{
    budgets::amount,
    status::{about, problem},
};
use fleet_control::{auth::caller::Caller, leader::Ledger};
use fleet_core::{
    Agent, AgentSpec, Fleet, State,
    model::{Budget, Models, Tally, allows_model, split_fallback},
};
use fleet_proto::{problems::reasons, resource, v1::Problem};
use fleet_runtime::clock;
use fleet_types::{Day, FleetName};

use crate::standing::{Standing, standings};

/// Share of a budget from which on `status` warns, in percent.
const WARNING_PERCENT: u128 = 80;

/// Most models that one problem names.
const NAMES_MAX: usize = 5;

/// Describes the budget that is nearest to its end, or the spent budget that is renewed last.
fn of_budgets(standing: &Standing, today: Day) -> Option<Problem> {
    let Standing { fleet, agent, budgets, spent } = standing;
    let percent = |it: &Budget| (u128::from(it.used(spent)) * 100 / u128::from(it.limit)).min(100);
    let budget: Budget = *budgets.iter().max_by_key(|it| (percent(it), it.is_monthly))?;
    let (period, end): (&str, String) = match budget.is_monthly {
        true => ("this month", format!(" on {}", today.month().next().first_day())),
        false => ("today", String::new()),
    };
    let (reason, effect): (&str, String) = match percent(&budget) {
        ..WARNING_PERCENT => return None,
        100.. => (reasons::BUDGET_SPENT, format!("are refused until 00:00 UTC{end}")),
        _ => (reasons::BUDGET_LOW, "will be refused at the end".into()),
    };
    let (kind, name, subject): (&str, String, String) = match agent {
        Some(id) => ("agent", id.to_string(), resource::agent(id)),
        None => ("fleet", fleet.to_string(), resource::fleet(fleet)),
    };
    let message: String = format!(
        "{kind} {name} has used {} of {} {} {period}, and its calls to models {effect}",
        amount(budget, budget.used(spent)),
        amount(budget, budget.limit),
        if budget.is_cost { "in money" } else { "tokens" },
    );
    let action: String = format!(
        "look for a loop with `fleet-cluster usage {fleet}`, or raise the budget with \
         `fleet-cluster {kind} update {name} --{}`",
        budget.key().replace('_', "-")
    );
    Some(about(subject, problem(reason, message, &action)))
}

fn add_price(fleet: &Fleet) -> String {
    format!("state the price with `fleet-cluster fleet update {} --price`", fleet.name)
}

/// Returns the routes and models that may answer a call to an agent's own `model`.
fn targets_of<'a>(models: &'a Models, spec: &'a AgentSpec) -> Vec<(&'a str, &'a str)> {
    let Some((route, own)) = models.route_of(spec).zip(spec.model.split_once('/')) else {
        return Vec::new();
    };
    let allows_own = |name: &str| {
        let mut named = models.routes.iter().filter(|(it, _)| it.as_str() == name);
        named.any(|(_, it)| allows_model(&it.options.allowed_models, own.1))
    };
    let fallbacks = route.options.fallback.iter().map(|it| split_fallback(it));
    let suitable = fallbacks.filter(|(name, model)| model.is_some() || allows_own(name));
    suitable.map(|(name, model)| (name, model.unwrap_or(own.1))).chain([own]).collect()
}

fn listed(models: &BTreeSet<String>) -> String {
    let named: Vec<&str> = models.iter().take(NAMES_MAX).map(String::as_str).collect();
    named.join(", ") + if models.len() > NAMES_MAX { " and others" } else { "" }
}

/// Describes the models that an agent cannot use, because a budget could not count their cost.
fn refused_models(
    ledger: &Ledger,
    state: &State,
    fleet: &Fleet,
    agent: &Agent,
    today: Day,
) -> Option<Problem> {
    let spec: &AgentSpec = agent.wanted();
    if !spec.quota.limits_cost() && !fleet.models.quota.limits_cost() {
        return None;
    }
    let tally: Tally = ledger.get(state, today, &agent.id).map(|it| it.tally()).unwrap_or_default();
    let models: BTreeSet<String> = (tally.lines.iter())
        .filter(|it| it.counts.failed_calls > 0 && !it.model.is_empty())
        .filter(|it| fleet.models.routes.keys().any(|name| name.as_str() == it.route))
        .map(|it| (it.route.as_str(), it.model.as_str()))
        .chain(targets_of(&fleet.models, spec))
        .filter(|(route, model)| fleet.models.prices.of(route, model).is_none())
        .map(|(route, model)| format!("{route}/{model}"))
        .collect();
    (!models.is_empty()).then(|| {
        let message: String = format!(
            "the calls of agent {} to {} are refused, also as a fallback, because a budget in \
             money applies and the model has no price",
            agent.id,
            listed(&models)
        );
        about(
            resource::agent(&agent.id),
            problem(reasons::PRICE_MISSING, message, &add_price(fleet)),
        )
    })
}

/// Describes the models that a fleet with prices has used today, and that still have no price.
fn unpriced_usage(ledger: &Ledger, state: &State, fleet: &Fleet, today: Day) -> Option<Problem> {
    if fleet.models.prices.0.is_empty() {
        return None;
    }
    let agents = ledger.agents_on(state, today, Some(&fleet.name)).into_iter();
    let models: BTreeSet<String> = agents
        .filter_map(|id| ledger.get(state, today, &id))
        .flat_map(|usage| usage.runs)
        .flat_map(|(_, tally)| tally.lines)
        .filter(|it| it.counts.unpriced_calls() > 0)
        .filter(|it| fleet.models.prices.of(&it.route, &it.model).is_none())
        .map(|it| format!("{}/{}", it.route, if it.model.is_empty() { "*" } else { &it.model }))
        .collect();
    let message: String = format!(
        "the cost of fleet {} lacks today's calls to models without a price: {}",
        fleet.name,
        listed(&models)
    );
    let found: Problem = problem(reasons::USAGE_UNPRICED, message, &add_price(fleet));
    (!models.is_empty()).then(|| about(resource::fleet(&fleet.name), found))
}

/// Returns the problems with budgets and prices in the fleets that a caller sees.
pub fn budget_problems(
    ledger: &Ledger,
    state: &State,
    caller: &Caller,
    with_agent_budgets: &BTreeSet<FleetName>,
) -> Vec<Problem> {
    let today: Day = Day::of(clock::cluster_now());
    // Skip the agents of fleets without any budget, because apply waits meanwhile.
    let has_budget = |fleet: &Fleet| {
        fleet.models.budgets().next().is_some() || with_agent_budgets.contains(&fleet.name)
    };
    let standings: Vec<Standing> = standings(state, ledger, |name| {
        caller.sees(name) && state.fleets().get(name).is_some_and(has_budget)
    });
    let mut all: Vec<Problem> = standings.iter().filter_map(|it| of_budgets(it, today)).collect();
    for fleet in state.fleets().values().filter(|it| caller.sees(&it.name)) {
        if has_budget(fleet) {
            all.extend(
                state
                    .fleet_agents(&fleet.name)
                    .filter_map(|it| refused_models(ledger, state, fleet, it, today)),
            );
        }
        all.extend(unpriced_usage(ledger, state, fleet, today));
    }
    all
}
