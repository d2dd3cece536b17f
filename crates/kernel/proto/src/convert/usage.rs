//! Conversions of prices, budgets and usage by model between plain values and the public API.

use std::collections::BTreeMap;

use fleet_core::model::{Price, Prices, Quota, Tally, UsageLine};
use fleet_types::{Money, RouteName, limits::PRICES_MAX};
use tonic::Status;

use crate::{error::invalid_field, v1};

/// Returns the lines of a tally as API messages.
pub fn lines(tally: &Tally) -> Vec<v1::ModelUsage> {
    let lines = tally.lines.iter().cloned();
    lines
        .map(|it| v1::ModelUsage {
            route: it.route,
            model: it.model,
            counts: Some(it.counts.into()),
        })
        .collect()
}

/// Reads the sums that a node reports. A line with an invalid name counts only in the total.
pub fn parse_tally(total: Option<v1::TokenCounts>, lines: Vec<v1::ModelUsage>) -> Tally {
    let mut lines: Vec<UsageLine> = lines
        .into_iter()
        .filter(|it| it.route.parse::<RouteName>().is_ok() && Tally::accepts(&it.model))
        .map(|v1::ModelUsage { route, model, counts }| UsageLine {
            route,
            model,
            counts: counts.unwrap_or_default().into(),
        })
        .collect();
    lines.sort_by(|a, b| (&a.route, &a.model).cmp(&(&b.route, &b.model)));
    Tally { total: total.unwrap_or_default().into(), lines }
}

/// Returns a budget in money as an API text, which is empty for no limit.
pub fn cost_limit(limit: Money) -> String {
    if limit.0 == 0 { String::new() } else { limit.to_string() }
}

fn parse_money(field: &str, key: &str, text: &str) -> Result<Option<Money>, Status> {
    (!text.is_empty()).then(|| text.parse::<Money>()).transpose().map_err(|why| {
        let why: String = format!("{text:.40} is not possible: {why}");
        invalid_field("AMOUNT_INVALID", &format!("{field}.{key}"), text, why)
    })
}

/// Parses the limits of a fleet for calls to models.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field, the value and advice.
pub fn parse_fleet_quota(fleet: &v1::Fleet) -> Result<Quota, Status> {
    let cost = |key: &str, text: &str| parse_money("fleet", key, text);
    Ok(Quota {
        tokens_per_month: fleet.tokens_per_month,
        cost_per_day: cost("cost_per_day", &fleet.cost_per_day)?.unwrap_or_default(),
        cost_per_month: cost("cost_per_month", &fleet.cost_per_month)?.unwrap_or_default(),
        calls_per_minute: fleet.calls_per_minute,
    })
}

/// Parses the limits of an agent for calls to models.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field, the value and advice.
pub fn parse_agent_quota(spec: &v1::AgentSpec) -> Result<Quota, Status> {
    let cost = |key: &str, text: &str| parse_money("agent.spec", key, text);
    Ok(Quota {
        tokens_per_month: spec.tokens_per_month,
        cost_per_day: cost("cost_per_day", &spec.cost_per_day)?.unwrap_or_default(),
        cost_per_month: cost("cost_per_month", &spec.cost_per_month)?.unwrap_or_default(),
        calls_per_minute: spec.calls_per_minute,
    })
}

/// Returns the prices of a fleet as an API map.
pub fn prices(prices: &Prices) -> BTreeMap<String, v1::ModelPrice> {
    let text = |amount: Option<Money>| amount.map(|it| it.to_string()).unwrap_or_default();
    let show = |price: &Price| v1::ModelPrice {
        input: text(price.input),
        cached_input: text(price.cached_input),
        cache_write: text(price.cache_write),
        output: text(price.output),
        call: text(price.call),
    };
    prices.0.iter().map(|(name, price)| (name.clone(), show(price))).collect()
}

fn parse_price(name: &str, stated: &v1::ModelPrice) -> Result<Price, Status> {
    let is_name: bool = name.split_once('/').is_some_and(|(route, model)| {
        route.parse::<RouteName>().is_ok()
            && !model.is_empty()
            && model.trim() == model
            && Tally::accepts(model)
            && !model.strip_suffix('*').unwrap_or(model).contains('*')
    });
    if !is_name {
        let why: String = format!(
            "{name:.80} is not of the form ROUTE/MODEL: write a name like main/gpt-6.1-terra, or end the \
             name with * for all models that begin alike"
        );
        return Err(invalid_field("PRICE_INVALID", "fleet.prices", name, why));
    }
    let field: String = format!("fleet.prices.{name}");
    let price: Price = Price {
        input: parse_money(&field, "input", &stated.input)?,
        cached_input: parse_money(&field, "cached_input", &stated.cached_input)?,
        cache_write: parse_money(&field, "cache_write", &stated.cache_write)?,
        output: parse_money(&field, "output", &stated.output)?,
        call: parse_money(&field, "call", &stated.call)?,
    };
    match price {
        Price { input: Some(_), output: Some(_), .. }
        | Price {
            input: None,
            cached_input: None,
            cache_write: None,
            output: None,
            call: Some(_),
        } => Ok(price),
        _ => {
            let why: &str =
                "state both `input` and `output`, with 0 for free tokens, or only `call`";
            Err(invalid_field("PRICE_INVALID", &field, "", why))
        }
    }
}

/// Parses the prices of a fleet.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field, the value and advice.
pub fn parse_prices(stated: &BTreeMap<String, v1::ModelPrice>) -> Result<Prices, Status> {
    if stated.len() > PRICES_MAX {
        let why: String = format!(
            "a fleet has at most {PRICES_MAX} prices: end a name with * for several models"
        );
        return Err(invalid_field("LIMIT_REACHED", "fleet.prices", &stated.len().to_string(), why));
    }
    let prices = stated.iter().map(|(name, price)| Ok((name.clone(), parse_price(name, price)?)));
    prices.collect::<Result<_, Status>>().map(Prices)
}
