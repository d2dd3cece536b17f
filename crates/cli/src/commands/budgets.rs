//! Budgets and prices, as options and manifests state them.

use std::collections::BTreeMap;

use clap::Args;
use fleet_proto::{convert::usage::cost_limit, v1};
use fleet_types::{InvalidMoney, Money, units};
use serde::{Deserialize, Deserializer, Serialize, de::Error};

use super::change::Mask;

/// The form of a price in an option.
const PRICE_FORM: &str = "write ROUTE/MODEL,input=AMOUNT,output=AMOUNT, like \
    main/gpt-5,input=1.25,output=10; further keys are cached_input, cache_write and call";

/// Parses a budget in money, and returns the spelling of the API.
fn cost(text: &str) -> Result<String, InvalidMoney> {
    text.parse().map(cost_limit)
}

fn money(text: &str) -> Result<Money, String> {
    text.parse().map_err(|why| format!("{text:?} is not possible here: {why}"))
}

/// Reads an amount from the typed digits, so that no floating-point number rounds the amount.
fn read_money<'de, D: Deserializer<'de>>(from: D) -> Result<Money, D::Error> {
    money(&String::deserialize(from)?).map_err(D::Error::custom)
}

fn read_price<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    read_money(from).map(|it| it.to_string())
}

/// Reads a budget in money from a manifest.
pub fn read_cost<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    read_money(from).map(cost_limit)
}

/// Reads a budget in money, of a key that may be absent.
pub fn stated_cost<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    read_cost(from).map(Some)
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

/// The limits of an agent or a fleet in words. Each kind of limit has a fixed position.
#[derive(PartialEq)]
pub struct Limits {
    words: [Option<String>; 5],
    has_cost: bool,
}

impl Limits {
    fn new(tokens: [u64; 2], costs: [&str; 2], calls: u32) -> Self {
        let words: [Option<String>; 5] = [
            (tokens[0] > 0).then(|| format!("{} tokens a day", tokens[0])),
            (tokens[1] > 0).then(|| format!("{} tokens a month", tokens[1])),
            (!costs[0].is_empty()).then(|| format!("{} in money a day", costs[0])),
            (!costs[1].is_empty()).then(|| format!("{} in money a month", costs[1])),
            (calls > 0).then(|| format!("{calls} calls a minute")),
        ];
        Self { words, has_cost: costs != ["", ""] }
    }

    /// Returns the limits of a fleet.
    pub fn of_fleet(fleet: &v1::Fleet) -> Self {
        let costs: [&str; 2] = [&fleet.cost_per_day, &fleet.cost_per_month];
        Self::new([fleet.tokens_per_day, fleet.tokens_per_month], costs, fleet.calls_per_minute)
    }

    /// Returns the limits of an agent.
    pub fn of_agent(spec: &v1::AgentSpec) -> Self {
        let costs: [&str; 2] = [&spec.cost_per_day, &spec.cost_per_month];
        Self::new([spec.tokens_per_day, spec.tokens_per_month], costs, spec.calls_per_minute)
    }

    /// Returns all limits in one line; empty for no limit.
    pub fn line(self) -> String {
        self.words.into_iter().flatten().collect::<Vec<String>>().join(", ")
    }

    /// Returns whether a limit other than `tokens_per_day` is set.
    fn has_quota(&self) -> bool {
        self.words[1..].iter().any(Option::is_some)
    }

    /// Warns of each limit that `owner` is to lose, and explains a first budget in money.
    pub fn announce(&self, owner: &str, stated: &Self) {
        for pair in self.words.iter().zip(&stated.words) {
            if let (Some(lost), None) = pair {
                eprintln!("warning: {owner} is to lose its budget of {lost}");
            }
        }
        if stated.has_cost && !self.has_cost {
            eprintln!(
                "note: with a budget in money, {owner} can call only models with a price; earlier \
                 calls without a price do not count"
            );
        }
    }
}

/// Returns whether an older leader would silently drop a limit or a price of a fleet or its agents.
pub fn needs_bills<'a>(
    fleet: Option<&v1::Fleet>,
    specs: impl IntoIterator<Item = &'a v1::AgentSpec>,
) -> bool {
    fleet.is_some_and(|it| !it.prices.is_empty() || Limits::of_fleet(it).has_quota())
        || specs.into_iter().any(|it| Limits::of_agent(it).has_quota())
}

/// The price of a model in a manifest.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Price {
    #[serde(deserialize_with = "read_price", skip_serializing_if = "String::is_empty")]
    input: String,
    #[serde(deserialize_with = "read_price", skip_serializing_if = "String::is_empty")]
    cached_input: String,
    #[serde(deserialize_with = "read_price", skip_serializing_if = "String::is_empty")]
    cache_write: String,
    #[serde(deserialize_with = "read_price", skip_serializing_if = "String::is_empty")]
    output: String,
    #[serde(deserialize_with = "read_price", skip_serializing_if = "String::is_empty")]
    call: String,
}

impl From<Price> for v1::ModelPrice {
    fn from(Price { input, cached_input, cache_write, output, call }: Price) -> Self {
        Self { input, cached_input, cache_write, output, call }
    }
}

impl From<v1::ModelPrice> for Price {
    fn from(price: v1::ModelPrice) -> Self {
        let v1::ModelPrice { input, cached_input, cache_write, output, call } = price;
        Self { input, cached_input, cache_write, output, call }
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

/// Parses a price with its name, like `main/gpt-5,input=1.25,output=10`.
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
