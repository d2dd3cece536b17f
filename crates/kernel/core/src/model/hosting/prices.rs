//! The prices that the owner of a fleet states for models, and the cost of calls.

use alloc::{collections::BTreeMap, string::String};

use fleet_types::Money;

use crate::model::TokenCounts;

/// Number of tokens for which a price is stated.
const PRICED_TOKENS: u128 = 1_000_000;

/// The price of a model. Tokens are priced by the million.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Price {
    /// Price of prompt tokens; none if only calls are priced.
    pub input: Option<Money>,
    /// Price of tokens that are read from the cache; none for the price of `input`.
    pub cached_input: Option<Money>,
    /// Price of tokens that are written to the cache; none for the price of `input`.
    pub cache_write: Option<Money>,
    /// Price of answer tokens; none if only calls are priced.
    pub output: Option<Money>,
    /// Price of each call that succeeds, in addition to its tokens.
    pub call: Option<Money>,
}

/// Prices by `route/model`. A name that ends in `*` stands for all models that begin alike.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prices(pub BTreeMap<String, Price>);

impl Prices {
    /// Returns the price under the model's exact name, or else under the longest matching pattern.
    pub fn of(&self, route: &str, model: &str) -> Option<&Price> {
        let matches = self.0.iter().filter_map(|(name, price)| {
            let name: &str = name.strip_prefix(route)?.strip_prefix('/')?;
            match name.strip_suffix('*') {
                Some(prefix) => model.starts_with(prefix).then_some((prefix.len(), price)),
                None => (name == model).then_some((usize::MAX, price)),
            }
        });
        matches.max_by_key(|(length, _)| *length).map(|(_, price)| price)
    }
}

impl TokenCounts {
    /// Returns the counts with their cost, which is rounded up to a billionth.
    ///
    /// Without a price, only a call that failed without tokens has a known cost.
    #[must_use]
    pub fn priced(self, price: Option<&Price>) -> Self {
        let Some(price) = price else {
            let priced_calls: u64 = if self.tokens() == 0 { self.failed_calls } else { 0 };
            return Self { cost: 0, priced_calls, ..self };
        };
        let times = |count: u64, price: Option<Money>| -> u128 {
            u128::from(count) * u128::from(price.unwrap_or_default().0)
        };
        let parts: [u128; 7] = [
            times(self.input.saturating_sub(self.cache_write), price.input),
            times(self.cached_input, price.cached_input.or(price.input)),
            times(self.cache_write, price.cache_write.or(price.input)),
            times(self.output, price.output),
            times(self.estimated.saturating_sub(self.estimated_output), price.input),
            times(self.estimated_output, price.output),
            times(self.calls.saturating_sub(self.failed_calls), price.call)
                .saturating_mul(PRICED_TOKENS),
        ];
        let cost: u128 = parts.into_iter().fold(0, u128::saturating_add).div_ceil(PRICED_TOKENS);
        Self { cost: u64::try_from(cost).unwrap_or(u64::MAX), priced_calls: self.calls, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_token_has_its_price() {
        let [input, cached_input, cache_write, output, call] =
            ["3", "0.3", "3.75", "15", "1"].map(|it| it.parse().ok());
        let price = Price { input, cached_input, cache_write, output, call };
        let counts = TokenCounts {
            input: 3_000,
            cache_write: 2_000,
            cached_input: 10_000,
            output: 100,
            estimated: 30,
            estimated_output: 10,
            calls: 3,
            failed_calls: 1,
            ..TokenCounts::default()
        };
        assert_eq!(Money(counts.priced(Some(&price)).cost).to_string(), "2.01521");
        let plain = Price { input, output, ..Price::default() };
        assert_eq!(Money(counts.priced(Some(&plain)).cost).to_string(), "0.04071");
        assert_eq!(counts.priced(None).unpriced_calls(), 3);
        assert_eq!(TokenCounts { output: u64::MAX, ..counts }.priced(Some(&price)).cost, u64::MAX);
    }

    #[test]
    fn the_most_exact_name_decides() {
        let names = ["a/*", "a/gpt*", "a/gpt"].into_iter().zip(0..);
        let price = |at| Price { call: Some(Money(at)), ..Price::default() };
        let prices = Prices(names.map(|(name, at)| (name.into(), price(at))).collect());
        for (model, at) in [("x", 0), ("gpt-5", 1), ("gpt", 2)] {
            assert_eq!(prices.of("a", model), Some(&price(at)));
        }
        assert_eq!(prices.of("ab", "gpt"), None);
    }
}
