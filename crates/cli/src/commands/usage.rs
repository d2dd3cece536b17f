//! The command `usage`.

use std::{collections::BTreeMap, process::ExitCode};

use anyhow::Result;
use clap::Parser;
use fleet_proto::v1::{
    AgentUsage, ListUsageRequest, ListUsageResponse, TokenCounts,
    usage_service_client::UsageServiceClient,
};

use crate::{
    args::{Global, seconds},
    client::{call, client},
    lookup::display_agent,
    output::{columns, last, number_of, print},
};

/// Arguments of `usage`.
#[derive(Parser)]
pub struct Usage {
    /// Show only the agents of this fleet
    fleet: Option<String>,
    /// Number of days to sum up, including today, like 7d; at most 35d
    #[arg(long, default_value = "1d", value_parser = seconds, value_name = "TIME")]
    since: u64,
    /// Show a line for each day of each agent
    #[arg(long)]
    by_day: bool,
}

const COUNTS: [&str; 6] = ["CALLS", "FAILED", "INPUT", "CACHED", "OUTPUT", "ESTIMATED"];

/// Returns the numbers in the order of [`COUNTS`].
fn numbers(counts: &TokenCounts) -> [u64; 6] {
    [
        counts.calls,
        counts.failed_calls,
        counts.input_tokens,
        counts.cached_input_tokens,
        counts.output_tokens,
        counts.estimated_tokens,
    ]
}

fn row(name: String, numbers: [u64; 6], today: u64, tokens_per_day: u64) -> Vec<String> {
    let budget = match u128::from(tokens_per_day) {
        0 => "-".into(),
        budget => format!("{budget} ({} %)", u128::from(today) * 100 / budget),
    };
    [name]
        .into_iter()
        .chain(numbers.map(|it| it.to_string()))
        .chain([today.to_string(), budget])
        .collect()
}

/// Returns a line for each agent, and a line with the sums of each fleet.
fn by_agent(all: &ListUsageResponse) -> String {
    let mut fleets: BTreeMap<&str, Vec<&AgentUsage>> = BTreeMap::new();
    for budget in &all.budgets {
        fleets.entry(last(&budget.name)).or_default();
    }
    for agent in &all.agents {
        fleets.entry(agent.name.split('/').nth(1).unwrap_or_default()).or_default().push(agent);
    }
    let mut rows = Vec::new();
    for (fleet, agents) in fleets {
        let mut sums = [0_u64; 6];
        for agent in &agents {
            let (name, own) =
                (display_agent(&agent.name), numbers(&agent.total.unwrap_or_default()));
            sums = std::array::from_fn(|at| sums[at].saturating_add(own[at]));
            rows.push(match agent.is_known {
                true => row(name, own, agent.tokens_today, agent.tokens_per_day),
                false => vec![name, "unknown".into()],
            });
        }
        let budget = all.budgets.iter().find(|it| last(&it.name) == fleet);
        if budget.is_some() || agents.iter().any(|agent| agent.is_known) {
            let today = agents.iter().map(|it| it.tokens_today).fold(0, u64::saturating_add);
            rows.push(row(
                format!("{fleet} (all)"),
                sums,
                today,
                budget.map_or(0, |it| it.tokens_per_day),
            ));
        }
    }
    columns(&[&["AGENT"][..], &COUNTS, &["TODAY", "BUDGET"]].concat(), rows)
}

fn by_day(agents: &[AgentUsage]) -> String {
    let rows = agents.iter().flat_map(|agent| {
        agent.days.iter().map(|(day, counts)| {
            let start = [display_agent(&agent.name), day.clone()].into_iter();
            start.chain(numbers(counts).map(|it| it.to_string())).collect()
        })
    });
    columns(&[&["AGENT", "DAY"][..], &COUNTS].concat(), rows)
}

/// Carries out `usage`.
pub async fn run(global: &Global, args: Usage) -> Result<ExitCode> {
    let client = client(global)?;
    let mut request = ListUsageRequest {
        parent: format!("fleets/{}", args.fleet.as_deref().unwrap_or("-")),
        days: u32::try_from(args.since.div_ceil(24 * 3_600)).unwrap_or(u32::MAX),
        ..ListUsageRequest::default()
    };
    if !args.since.is_multiple_of(24 * 3_600) {
        eprintln!("note: usage is counted in whole days, from 00:00 UTC");
    }
    let mut all = ListUsageResponse::default();
    loop {
        let page = call!(client, UsageServiceClient::list_usage, request).await?;
        all.agents.extend(page.agents);
        all.budgets.extend(page.budgets);
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    let table = |_| if args.by_day { by_day(&all.agents) } else { by_agent(&all) };
    print(global.output, "ListUsageResponse", &all, table)?;
    let without: u64 =
        all.agents.iter().filter_map(|it| it.total).map(|it| it.calls_without_figures).sum();
    if without > 0 {
        let calls = number_of(usize::try_from(without)?, "call");
        eprintln!(
            "ESTIMATED stands for {calls} without the provider's figures, and counts towards budgets."
        );
    }
    Ok(ExitCode::SUCCESS)
}
