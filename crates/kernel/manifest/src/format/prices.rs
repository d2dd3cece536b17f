//! Prices, and budgets in money.

use fleet_proto::{convert::usage::cost_limit, same_fields, v1};
use fleet_types::Money;
use serde::{Deserialize, Deserializer, Serialize, de::Error};

/// Parses an amount of money.
pub fn money(text: &str) -> Result<Money, String> {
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

same_fields!(Price => v1::ModelPrice { input, cached_input, cache_write, output, call });
