//! Budgets and prices, as options state them.

use std::collections::BTreeMap;

use clap::Args;
use fleet_manifest::format::prices::money;
pub use fleet_manifest::words::limits::Limits;
use fleet_proto::{convert::usage::cost_limit, v1};
use fleet_types::{InvalidMoney, units};

use super::change::Mask;

/// The form of a price in an option.
const PRICE_FORM: &str = "write ROUTE/MODEL,input=AMOUNT,output=AMOUNT, like \
    main/gpt-6.1-terra,input=1,output=5; further keys are cached_input, cache_write and call";

/// Parses a budget in money, and returns the spelling of the API.
fn cost(text: &str) -> Result<String, InvalidMoney> {
    text.parse().map(cost_limit)
}

/// Options that limit the calls of an agent or a fleet to models.
#[derive(Args, Clone, Default)]
pub struct QuotaOptions {
    /// Most tokens through routes in a calendar month, like 500M; 0 for no limit
    #[arg(long, value_parser = units::tokens, value_name = "COUNT")]
    tokens_per_month: Option<u64>,
    /// Highest cost on one day by the fleet's prices, like 2.50; 0 for no limit
    #[arg(long, value_parser = cost, value_name = "AMOUNT")]
    cost_per_day: Option<String>,
    /// Highest cost in a calendar month by the fleet's prices, like 50; 0 for no limit
    #[arg(long, value_parser = cost, value_name = "AMOUNT")]
    cost_per_month: Option<String>,
    /// Most calls of one agent to models in a minute; 0 for no limit
    #[arg(long, value_name = "COUNT")]
    calls_per_minute: Option<u32>,
}

impl QuotaOptions {
    /// Writes the stated limits into a fleet.
    pub fn write_fleet(self, fleet: &mut v1::Fleet, mask: &mut Mask) {
        mask.set("tokens_per_month", &mut fleet.tokens_per_month, self.tokens_per_month);
        mask.set("cost_per_day", &mut fleet.cost_per_day, self.cost_per_day);
        mask.set("cost_per_month", &mut fleet.cost_per_month, self.cost_per_month);
        mask.set("calls_per_minute", &mut fleet.calls_per_minute, self.calls_per_minute);
    }

    /// Writes the stated limits into the specification of an agent.
    pub fn write_agent(self, spec: &mut v1::AgentSpec, mask: &mut Mask) {
        mask.set("tokens_per_month", &mut spec.tokens_per_month, self.tokens_per_month);
        mask.set("cost_per_day", &mut spec.cost_per_day, self.cost_per_day);
        mask.set("cost_per_month", &mut spec.cost_per_month, self.cost_per_month);
        mask.set("calls_per_minute", &mut spec.calls_per_minute, self.calls_per_minute);
    }
}

fn amounts(price: &mut v1::ModelPrice) -> [(&'static str, &mut String); 5] {
    [
        ("input", &mut price.input),
        ("cached_input", &mut price.cached_input),
        ("cache_write", &mut price.cache_write),
        ("output", &mut price.output),
        ("call", &mut price.call),
    ]
}

/// Parses a price with its name, like `main/gpt-6.1-terra,input=1,output=5`.
pub fn price(text: &str) -> Result<(String, v1::ModelPrice), String> {
    let (name, pairs): (&str, &str) =
        text.split_once(',').filter(|(name, _)| !name.contains('=')).ok_or(PRICE_FORM)?;
    let mut price: v1::ModelPrice = v1::ModelPrice::default();
    for pair in pairs.split(',') {
        let (key, value): (&str, &str) = pair.split_once('=').ok_or(PRICE_FORM)?;
        let key: String = key.trim().replace('-', "_");
        match amounts(&mut price).into_iter().find(|(known, _)| *known == key) {
            Some((_, amount)) if amount.is_empty() => *amount = money(value)?.to_string(),
            Some(_) => return Err(format!("{key} is stated twice")),
            None => return Err(format!("a price has no {key:?}: {PRICE_FORM}")),
        }
    }
    Ok((name.trim().to_owned(), price))
}

/// Returns a line for each price, in the form of the option.
pub fn prices(prices: &BTreeMap<String, v1::ModelPrice>) -> String {
    let line = |(name, mut price): (String, v1::ModelPrice)| -> String {
        let stated = amounts(&mut price).into_iter().filter(|(_, amount)| !amount.is_empty());
        let pairs: Vec<String> = stated.map(|(key, amount)| format!("{key}={amount}")).collect();
        format!("\n  {name},{}", pairs.join(","))
    };
    prices.clone().into_iter().map(line).collect()
}
