//! The budgets of agents and fleets.

use fleet_types::Money;

use crate::model::{AgentSpec, Models, TokenCounts};

/// Limits for calls to models, in addition to `tokens_per_day`. The value 0 stands for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// Most tokens in a month.
    pub tokens_per_month: u64,
    /// Highest cost on a day.
    pub cost_per_day: Money,
    /// Highest cost in a month.
    pub cost_per_month: Money,
    /// Most calls of one agent in a minute. The value of a fleet limits each of its agents.
    pub calls_per_minute: u32,
}

impl Quota {
    /// Returns whether a budget is stated in money.
    pub fn limits_cost(&self) -> bool {
        self.cost_per_day.0 > 0 || self.cost_per_month.0 > 0
    }

    /// Returns the budgets that are set.
    pub fn budgets(self, tokens_per_day: u64) -> impl Iterator<Item = Budget> {
        let all: [Budget; 4] = [
            Budget { is_cost: false, is_monthly: false, limit: tokens_per_day },
            Budget { is_cost: false, is_monthly: true, limit: self.tokens_per_month },
            Budget { is_cost: true, is_monthly: false, limit: self.cost_per_day.0 },
            Budget { is_cost: true, is_monthly: true, limit: self.cost_per_month.0 },
        ];
        all.into_iter().filter(|it| it.limit > 0)
    }
}

/// The usage that counts towards the budgets of an agent or a fleet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spent {
    /// Usage of today.
    pub today: TokenCounts,
    /// Usage of this month, including today.
    pub month: TokenCounts,
}

/// One budget of an agent or a fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// True for a budget in money, and false for a budget in tokens.
    pub is_cost: bool,
    /// True for the budget of a month, and false for the budget of a day.
    pub is_monthly: bool,
    /// The budget in tokens, or in billionths of the currency.
    pub limit: u64,
}

impl Budget {
    /// Returns the name of the setting.
    pub fn key(self) -> &'static str {
        match (self.is_cost, self.is_monthly) {
            (false, false) => "tokens_per_day",
            (false, true) => "tokens_per_month",
            (true, false) => "cost_per_day",
            (true, true) => "cost_per_month",
        }
    }

    /// Returns the usage in the budget's period.
    pub fn counts(self, spent: &Spent) -> TokenCounts {
        if self.is_monthly { spent.month } else { spent.today }
    }

    /// Returns the used amount, in the unit of `limit`.
    pub fn used(self, spent: &Spent) -> u64 {
        if self.is_cost { self.counts(spent).cost } else { self.counts(spent).tokens() }
    }
}

impl AgentSpec {
    /// Returns the agent's own budgets.
    pub fn budgets(&self) -> impl Iterator<Item = Budget> + use<> {
        self.quota.budgets(self.tokens_per_day)
    }
}

impl Models {
    /// Returns the budgets for all agents of the fleet together.
    pub fn budgets(&self) -> impl Iterator<Item = Budget> + use<> {
        self.quota.budgets(self.tokens_per_day)
    }
}
