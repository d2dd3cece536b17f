//! Examples with prices, budgets and usage by model.

use std::sync::Arc;

use fleet_core::{
    AgentSpec, Operation as Op, Record,
    commands::RecordUsage,
    model::{Price, Quota, Tally, TokenCounts, Usage},
};
use fleet_types::{Day, Money};

const QUOTA: Quota = Quota {
    tokens_per_month: 1,
    cost_per_day: Money(2),
    cost_per_month: Money(3),
    calls_per_minute: 4,
};

pub fn usage() -> Usage {
    let counts = TokenCounts {
        cache_write: 1,
        estimated_output: 2,
        cost: 3,
        priced_calls: 4,
        ..TokenCounts::default()
    };
    let mut tally = Tally::default();
    tally.add("main", "small", counts);
    Usage { day: Day(19_997), agent: super::agent(), runs: vec![(0, tally)] }
}

pub fn changed_record() -> Option<Record> {
    super::records().into_iter().find_map(|record| {
        let Record::Agent(mut agent) = record else { return None };
        agent.spec = Arc::new(AgentSpec { quota: QUOTA, ..super::spec() });
        Some(Record::Agent(agent))
    })
}

pub fn operations() -> Vec<Op> {
    let [input, cached_input, cache_write, output, call] = [1, 0, 3, 4, 5].map(Money).map(Some);
    let price = Price { input, cached_input, cache_write, output, call };
    let of_fleets = super::operations().into_iter().filter_map(|mut operation| {
        match &mut operation {
            Op::CreateFleet(create) => create.models.quota = QUOTA,
            Op::ChangeFleet(change) => change.models.prices.0 = [("main/*".into(), price)].into(),
            _ => return None,
        }
        Some(operation)
    });
    let reports = [(usage(), false), (usage(), true)]
        .map(|(it, keeps_months)| Op::RecordUsage(RecordUsage { usage: vec![it], keeps_months }));
    of_fleets.chain(reports).collect()
}
