//! Sums of calls by route and model.
//!
//! Agents choose the names of models, so the number of lines is limited. The total is kept apart
//! from the lines, so that a limit or a node of an older release loses only names, and no usage.

use alloc::{string::String, vec::Vec};

use fleet_types::limits::{ROUTES_MAX, USAGE_MODEL_BYTES_MAX, USAGE_MODELS_MAX};

use crate::model::{Prices, TokenCounts};

/// The sums of one model on one route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageLine {
    /// Name of the route.
    pub route: String,
    /// Name of the model; empty for the calls whose model has no line.
    pub model: String,
    /// The sums.
    pub counts: TokenCounts,
}

/// A total, and its parts by route and model.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Sums of all calls, also of calls that no line has.
    pub total: TokenCounts,
    /// The parts, sorted by route and model.
    pub lines: Vec<UsageLine>,
}

impl From<TokenCounts> for Tally {
    fn from(total: TokenCounts) -> Self {
        Self { total, lines: Vec::new() }
    }
}

impl Tally {
    /// Returns whether the name of a model is short and printable enough for a line.
    pub fn accepts(model: &str) -> bool {
        model.len() <= USAGE_MODEL_BYTES_MAX && model.bytes().all(|it| matches!(it, b' '..=b'~'))
    }

    fn find(&self, route: &str, model: &str) -> Result<usize, usize> {
        self.lines.binary_search_by(|it| (&*it.route, &*it.model).cmp(&(route, model)))
    }

    fn insert(&mut self, at: usize, line: UsageLine) {
        // The state has a tally for each agent and day, and most tallies have a single line.
        self.lines.reserve_exact(1);
        self.lines.insert(at, line);
    }

    /// Adds counts to the total, and to the line of their model.
    pub fn add(&mut self, route: &str, model: &str, counts: TokenCounts) {
        self.total = self.total.plus(counts);
        self.add_to_line(route, model, counts);
    }

    /// Adds the total and the lines of `other`.
    pub fn add_all(&mut self, other: &Self) {
        self.total = self.total.plus(other.total);
        other.lines.iter().for_each(|it| self.add_to_line(&it.route, &it.model, it.counts));
    }

    fn add_to_line(&mut self, route: &str, model: &str, counts: TokenCounts) {
        // Names that the provider refuses get half of the lines, so that real models find room.
        let has_failed: bool = counts.tokens() == 0 && counts.failed_calls == counts.calls;
        let lines_max: usize = match model {
            "" => USAGE_MODELS_MAX + ROUTES_MAX,
            _ if !Self::accepts(model) => 0,
            _ if has_failed => USAGE_MODELS_MAX / 2,
            _ => USAGE_MODELS_MAX,
        };
        match self.find(route, model) {
            Ok(at) => self.lines[at].counts = self.lines[at].counts.plus(counts),
            Err(at) if self.lines.len() < lines_max => {
                self.insert(at, UsageLine { route: route.into(), model: model.into(), counts });
            }
            Err(_) if !model.is_empty() => self.add_to_line(route, "", counts),
            Err(_) => {}
        }
    }

    /// Takes over the sums of `other` that are higher, and at most `room` new lines.
    pub(in crate::model) fn raise(&mut self, other: &Self, room: &mut usize) {
        self.total = self.total.highest(other.total);
        for line in &other.lines {
            match self.find(&line.route, &line.model) {
                Ok(at) => self.lines[at].counts = self.lines[at].counts.highest(line.counts),
                Err(at) if *room > 0 => {
                    *room -= 1;
                    self.insert(at, line.clone());
                }
                Err(_) => {}
            }
        }
    }

    /// Returns the part of the total that no line has.
    pub fn rest(&self) -> TokenCounts {
        self.lines.iter().fold(self.total, |rest, line| rest.minus(line.counts))
    }

    /// Computes the cost again for each named model that has a price. Other lines keep their cost.
    pub fn reprice(&mut self, prices: &Prices) {
        for line in self.lines.iter_mut().filter(|it| !it.model.is_empty()) {
            if let Some(price) = prices.of(&line.route, &line.model) {
                let counts: TokenCounts = line.counts.priced(Some(price));
                self.total = self.total.minus(line.counts).plus(counts);
                line.counts = counts;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_names_cost_neither_memory_nor_usage() {
        let good = TokenCounts { calls: 1, output: 2, cost: 3, ..TokenCounts::default() };
        let failed = TokenCounts { calls: 1, failed_calls: 1, ..TokenCounts::default() };
        let mut tally = Tally::default();
        for name in ["a\nb", "\u{1b}[2J", &"x".repeat(999)] {
            tally.add("r", name, good);
        }
        assert_eq!((tally.lines.len(), &*tally.lines[0].model), (1, ""));
        (0..500).for_each(|it| tally.add("r", &format!("wrong{it}"), failed));
        (0..500).for_each(|it| tally.add("r", &format!("real{it}"), good));
        assert!(tally.find("r", "real0").is_ok());
        assert_eq!((tally.lines.len(), tally.total.cost), (USAGE_MODELS_MAX, 503 * 3));
        assert_eq!(tally.rest(), TokenCounts::default());
    }
}
