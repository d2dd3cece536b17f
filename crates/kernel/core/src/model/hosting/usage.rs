//! The tokens that agents have used through model routes.
//!
//! # Problem
//! A report may arrive twice, or at two leaders, and an agent may use several nodes on one day.
//!
//! # Choice
//! Each run of a daemon counts from 0 and reports its sums, which only rise. A record keeps the
//! highest sums of each run, so reports can be merged in any order and any number of times.

use alloc::vec::Vec;

use fleet_types::{AgentId, Day, limits::USAGE_LINES_MAX};

use crate::model::Tally;

/// Numbers of tokens and calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenCounts {
    /// Tokens of prompts that the provider did not read from its cache.
    pub input: u64,
    /// Tokens of prompts that the provider read from its cache.
    pub cached_input: u64,
    /// Tokens of answers.
    pub output: u64,
    /// Estimated tokens of the calls without figures.
    pub estimated: u64,
    /// All calls.
    pub calls: u64,
    /// Calls whose answers had no figures.
    pub calls_without_figures: u64,
    /// Calls that did not reach the provider, or that the provider refused.
    pub failed_calls: u64,
    /// Part of `input` that the provider wrote to its cache.
    pub cache_write: u64,
    /// Part of `estimated` that stands for answers.
    pub estimated_output: u64,
    /// Cost of the priced calls, in billionths of the currency.
    pub cost: u64,
    /// Calls whose cost is known. Earlier releases report none, so their calls do not look free.
    pub priced_calls: u64,
}

impl TokenCounts {
    /// Returns the tokens that count towards a budget.
    pub fn tokens(&self) -> u64 {
        let kinds = [self.input, self.cached_input, self.output, self.estimated];
        kinds.into_iter().fold(0, u64::saturating_add)
    }

    /// Returns the sums of both.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combined(other, u64::saturating_add)
    }

    /// Returns the differences, which are at least 0.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        self.combined(other, u64::saturating_sub)
    }

    /// Returns the higher value of each number.
    #[must_use]
    pub fn highest(self, other: Self) -> Self {
        self.combined(other, u64::max)
    }

    /// Returns the number of calls that `cost` lacks.
    pub fn unpriced_calls(&self) -> u64 {
        self.calls.saturating_sub(self.priced_calls)
    }

    fn combined(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            input: combine(self.input, other.input),
            cached_input: combine(self.cached_input, other.cached_input),
            output: combine(self.output, other.output),
            estimated: combine(self.estimated, other.estimated),
            calls: combine(self.calls, other.calls),
            calls_without_figures: combine(self.calls_without_figures, other.calls_without_figures),
            failed_calls: combine(self.failed_calls, other.failed_calls),
            cache_write: combine(self.cache_write, other.cache_write),
            estimated_output: combine(self.estimated_output, other.estimated_output),
            cost: combine(self.cost, other.cost),
            priced_calls: combine(self.priced_calls, other.priced_calls),
        }
    }
}

impl core::iter::Sum for TokenCounts {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Self::plus)
    }
}

/// The tokens that an agent used on one day.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The day.
    pub day: Day,
    /// Name of the agent. The agent need not exist any more.
    pub agent: AgentId,
    /// The sums of each run of a daemon that served the agent, with the id of the run.
    pub runs: Vec<(u64, Tally)>,
}

impl Usage {
    /// Takes over the sums of `other` that are higher.
    pub fn merge(&mut self, other: &Self) {
        let mut room: usize = USAGE_LINES_MAX.saturating_sub(self.rows() - self.runs.len());
        for (run, tally) in &other.runs {
            let at: usize =
                self.runs.iter().position(|(known, _)| known == run).unwrap_or(self.runs.len());
            if at == self.runs.len() {
                self.runs.push((*run, Tally::default()));
            }
            self.runs[at].1.raise(tally, &mut room);
        }
    }

    /// Returns the sums of all runs.
    pub fn total(&self) -> TokenCounts {
        self.runs.iter().map(|(_, tally)| tally.total).sum()
    }

    /// Returns the sums of all runs by route and model.
    pub fn tally(&self) -> Tally {
        let mut sum: Tally = Tally::default();
        self.runs.iter().for_each(|(_, tally)| sum.add_all(tally));
        sum
    }

    /// Returns the number of totals and lines, which measures the size of the record.
    pub fn rows(&self) -> usize {
        self.runs.iter().map(|(_, tally)| 1 + tally.lines.len()).sum()
    }
}
