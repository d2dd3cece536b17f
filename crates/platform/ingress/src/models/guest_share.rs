//! Tells a gateway whether one guest has used up the share of a budget.
//!
//! Only the gateway knows whose turn a call belongs to, and only the node knows the present budgets
//! and prices. So the gateway asks `GET /budget/guest?input=N&cached=N&output=N&model=NAME` with
//! the guest's tokens of today, and reads `{"spent": BOOLEAN}`.

use fleet_core::model::TokenCounts;
use fleet_types::AgentId;
use http::{Response, Uri, header::CONTENT_TYPE};
use percent_encoding::percent_decode_str;
use serde_json::json;

use super::{
    Body,
    answer::{JSON, whole},
    budgets::Budgets,
    formats::parameters,
};

pub(super) const PATH: &str = "/budget/guest";

pub(super) fn answer(budgets: &Budgets, agent: &AgentId, uri: &Uri) -> Response<Body> {
    let text = |wanted: &str| {
        let pair = parameters(uri).find(|(name, _)| *name == wanted);
        pair.and_then(|(_, pair)| pair.split_once('=')).unwrap_or_default().1
    };
    let number = |name: &str| text(name).parse::<u64>().unwrap_or(0);
    let used = TokenCounts {
        calls: 1,
        input: number("input"),
        cached_input: number("cached"),
        output: number("output"),
        ..TokenCounts::default()
    };
    let model = percent_decode_str(text("model")).decode_utf8_lossy();
    let is_spent = budgets.is_guest_share_spent(agent, &model, used);
    let mut response = Response::new(whole(json!({"spent": is_spent}).to_string()));
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}
