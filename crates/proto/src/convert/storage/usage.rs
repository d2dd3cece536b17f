//! Conversions of usage, prices and budgets to and from their stored form.

use std::collections::BTreeMap;

use fleet_core::{
    commands::RecordUsage,
    model::{Price, Prices, Quota, Tally, TokenCounts, Usage, UsageLine},
};
use fleet_types::{Day, Money};

use super::{Result, parse};
use crate::storage as wire;

/// Encodes limits. Records without limits keep the bytes of earlier releases.
pub(super) fn put_quota(quota: Quota) -> Option<wire::Quota> {
    (quota != Quota::default()).then_some(wire::Quota {
        tokens_per_month: quota.tokens_per_month,
        cost_per_day: quota.cost_per_day.0,
        cost_per_month: quota.cost_per_month.0,
        calls_per_minute: quota.calls_per_minute,
    })
}

pub(super) fn get_quota(quota: Option<wire::Quota>) -> Quota {
    let quota: wire::Quota = quota.unwrap_or_default();
    Quota {
        tokens_per_month: quota.tokens_per_month,
        cost_per_day: Money(quota.cost_per_day),
        cost_per_month: Money(quota.cost_per_month),
        calls_per_minute: quota.calls_per_minute,
    }
}

pub(super) fn put_prices(prices: &Prices) -> BTreeMap<String, wire::Price> {
    let put = |price: &Price| wire::Price {
        input: price.input.map(|it| it.0),
        cached_input: price.cached_input.map(|it| it.0),
        cache_write: price.cache_write.map(|it| it.0),
        output: price.output.map(|it| it.0),
        call: price.call.map(|it| it.0),
    };
    prices.0.iter().map(|(name, price)| (name.clone(), put(price))).collect()
}

pub(super) fn get_prices(prices: BTreeMap<String, wire::Price>) -> Prices {
    let get = |price: wire::Price| Price {
        input: price.input.map(Money),
        cached_input: price.cached_input.map(Money),
        cache_write: price.cache_write.map(Money),
        output: price.output.map(Money),
        call: price.call.map(Money),
    };
    Prices(prices.into_iter().map(|(name, price)| (name, get(price))).collect())
}

fn put_counts(run: u64, counts: TokenCounts, lines: &[UsageLine]) -> wire::RunCounts {
    let put_line = |line: &UsageLine| wire::UsageLine {
        route: line.route.clone(),
        model: line.model.clone(),
        counts: Some(put_counts(0, line.counts, &[])),
    };
    wire::RunCounts {
        run,
        input: counts.input,
        cached_input: counts.cached_input,
        output: counts.output,
        estimated: counts.estimated,
        calls: counts.calls,
        calls_without_figures: counts.calls_without_figures,
        failed_calls: counts.failed_calls,
        cache_write: counts.cache_write,
        estimated_output: counts.estimated_output,
        cost: counts.cost,
        priced_calls: counts.priced_calls,
        lines: lines.iter().map(put_line).collect(),
    }
}

fn get_counts(counts: &wire::RunCounts) -> TokenCounts {
    TokenCounts {
        input: counts.input,
        cached_input: counts.cached_input,
        output: counts.output,
        estimated: counts.estimated,
        calls: counts.calls,
        calls_without_figures: counts.calls_without_figures,
        failed_calls: counts.failed_calls,
        cache_write: counts.cache_write,
        estimated_output: counts.estimated_output,
        cost: counts.cost,
        priced_calls: counts.priced_calls,
    }
}

pub(super) fn put_usage(usage: &Usage) -> wire::UsageRecord {
    let runs = usage.runs.iter().map(|(run, tally)| put_counts(*run, tally.total, &tally.lines));
    wire::UsageRecord { day: usage.day.0, agent: usage.agent.to_string(), runs: runs.collect() }
}

pub(super) fn get_usage(usage: &wire::UsageRecord) -> Result<Usage> {
    let get_line = |line: &wire::UsageLine| UsageLine {
        route: line.route.clone(),
        model: line.model.clone(),
        counts: line.counts.as_ref().map(get_counts).unwrap_or_default(),
    };
    let runs = usage.runs.iter().map(|it| {
        (it.run, Tally { total: get_counts(it), lines: it.lines.iter().map(get_line).collect() })
    });
    Ok(Usage { day: Day(usage.day), agent: parse("agent", &usage.agent)?, runs: runs.collect() })
}

pub(super) fn put_record_usage(record: &RecordUsage) -> wire::RecordUsage {
    let usage: Vec<wire::UsageRecord> = record.usage.iter().map(put_usage).collect();
    wire::RecordUsage { usage, keeps_months: record.keeps_months }
}

pub(super) fn get_record_usage(record: &wire::RecordUsage) -> Result<RecordUsage> {
    let usage: Vec<Usage> = record.usage.iter().map(get_usage).collect::<Result<_>>()?;
    Ok(RecordUsage { usage, keeps_months: record.keeps_months })
}
