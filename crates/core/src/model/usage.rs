//! The tokens that agents have used through model routes.
//!
//! # Problem
//! A report may arrive twice, or at two leaders, and an agent may use several nodes on one day.
//!
//! # Choice
//! Each run of a daemon counts from 0 and reports its sums, which only rise. A record keeps the
//! highest sums of each run, so reports can be merged in any order and any number of times.

use alloc::vec::Vec;

use fleet_types::{AgentId, Day};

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

    fn combined(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            input: combine(self.input, other.input),
            cached_input: combine(self.cached_input, other.cached_input),
            output: combine(self.output, other.output),
            estimated: combine(self.estimated, other.estimated),
            calls: combine(self.calls, other.calls),
            calls_without_figures: combine(self.calls_without_figures, other.calls_without_figures),
            failed_calls: combine(self.failed_calls, other.failed_calls),
        }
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
    pub runs: Vec<(u64, TokenCounts)>,
}

impl Usage {
    /// Takes over the sums of `other` that are higher.
    pub fn merge(&mut self, other: &Self) {
        for (run, counts) in &other.runs {
            match self.runs.iter_mut().find(|(known, _)| known == run) {
                Some((_, known)) => *known = known.combined(*counts, u64::max),
                None => self.runs.push((*run, *counts)),
            }
        }
    }

    /// Returns the sums of all runs.
    pub fn total(&self) -> TokenCounts {
        self.runs.iter().map(|(_, counts)| *counts).fold(TokenCounts::default(), TokenCounts::plus)
    }
}
