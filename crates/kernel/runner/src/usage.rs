//! Finds the tokens and the cost of a turn in the messages of a program or of a gateway.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{contains, values_at};

/// Tokens and cost, as the agent reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// All tokens that the model has read, including those from and for its cache.
    pub input_tokens: u64,
    /// Input tokens that came from the cache.
    pub cached_tokens: u64,
    /// Input tokens that went into the cache.
    pub cache_write_tokens: u64,
    /// Tokens that the model has written.
    pub output_tokens: u64,
    /// The agent's own estimate of the cost, in US dollars.
    pub cost_usd: Option<f64>,
}

impl Usage {
    /// Returns the usage since an earlier total. A count that has fallen has begun anew.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        if self.input_tokens < earlier.input_tokens {
            return self;
        }
        Self {
            input_tokens: self.input_tokens - earlier.input_tokens,
            cached_tokens: self.cached_tokens.saturating_sub(earlier.cached_tokens),
            cache_write_tokens: self.cache_write_tokens.saturating_sub(earlier.cache_write_tokens),
            output_tokens: self.output_tokens.saturating_sub(earlier.output_tokens),
            cost_usd: self.cost_usd.map(|it| (it - earlier.cost_usd.unwrap_or(0.0)).max(0.0)),
        }
    }
}

/// Paths of the numbers that add up to each field of a [`Usage`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UsageSource {
    /// Values that a message with the numbers contains at least.
    pub when: Value,
    /// True if each message has the total so far. A program's total includes the earlier turns of
    /// its session.
    #[serde(default)]
    pub cumulative: bool,
    input_tokens: Vec<String>,
    #[serde(default)]
    cached_tokens: Vec<String>,
    #[serde(default)]
    cache_write_tokens: Vec<String>,
    output_tokens: Vec<String>,
    #[serde(default)]
    cost_usd: Vec<String>,
}

impl UsageSource {
    /// Returns all paths.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        let Self { input_tokens, cached_tokens, cache_write_tokens, output_tokens, .. } = self;
        let tokens = [input_tokens, cached_tokens, cache_write_tokens, output_tokens].into_iter();
        tokens.flatten().chain(&self.cost_usd)
    }

    /// Counts the numbers of a message into `usage`, if the message has any.
    pub fn count(&self, message: &Value, usage: &mut Option<Usage>) {
        let find = |path: &String| -> Vec<&Value> { values_at(message, path) };
        if !contains(message, &self.when) || !self.paths().flat_map(find).any(Value::is_number) {
            return;
        }
        let before: Usage = usage.filter(|_| !self.cumulative).unwrap_or_default();
        let sum = |paths: &[String], before: u64| -> u64 {
            paths.iter().flat_map(find).filter_map(Value::as_u64).fold(before, u64::saturating_add)
        };
        let costs = self.cost_usd.iter().flat_map(find).filter_map(Value::as_f64);
        *usage = Some(Usage {
            input_tokens: sum(&self.input_tokens, before.input_tokens),
            cached_tokens: sum(&self.cached_tokens, before.cached_tokens),
            cache_write_tokens: sum(&self.cache_write_tokens, before.cache_write_tokens),
            output_tokens: sum(&self.output_tokens, before.output_tokens),
            // Programs report 0 for a model whose price they do not know.
            cost_usd: Some(costs.chain(before.cost_usd).sum())
                .filter(|cost: &f64| *cost > 0.0 && cost.is_finite()),
        });
    }
}
