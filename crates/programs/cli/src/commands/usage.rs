//! The command `usage`.

use std::{collections::BTreeMap, process::ExitCode};

use anyhow::Result;
use clap::Parser;
pub(super) use fleet_client::lookup::tokens;
use fleet_proto::bill::{Numbers, csv, details, fleet_of, numbers, sum};
use fleet_proto::v1::{AgentUsage, BudgetUsage, ListUsageRequest, ListUsageResponse, TokenCounts};
use fleet_types::{Day, Money, Month};

use crate::{
    args::{Format, Global, seconds},
    client::client,
    lookup::display_agent,
    output::{columns, last, number_of, print},
};

/// Arguments of `usage`.
#[derive(Parser)]
pub struct Usage {
    /// Show only the agents of this fleet
    fleet: Option<String>,
    /// The fleet as an option, because other commands take it so.
    #[arg(long = "fleet", value_name = "FLEET", hide = true, conflicts_with = "fleet")]
    named: Option<String>,
    /// First day, like 2026-12-01, or the number of days including today, like 7d; at most 35d
    #[arg(long, default_value = "1d", value_parser = since, value_name = "TIME")]
    since: Since,
    /// Calendar month to sum up, like 2026-12
    #[arg(long, conflicts_with = "since")]
    month: Option<Month>,
    /// Show a line for each day of each agent
    #[arg(long)]
    by_day: bool,
    /// Show a line for each route and model of each agent, as `-o csv` does
    #[arg(long, conflicts_with = "by_day")]
    by_model: bool,
    /// Compute the cost with the present prices instead of those at the time of each call
    #[arg(long)]
    reprice: bool,
}

/// The start of a period that ends today.
#[derive(Clone, Copy)]
enum Since {
    Day(Day),
    Seconds(u64),
}

fn since(text: &str) -> Result<Since, String> {
    match text.contains('-') {
        true => text.parse::<Day>().map(Since::Day).map_err(|why| why.to_string()),
        false => seconds(text)
            .map(Since::Seconds)
            .map_err(|why| format!("{why}, or a day like 2026-12-01")),
    }
}

const COUNTS: [&str; 8] =
    ["CALLS", "FAILED", "INPUT", "CACHED", "CACHE-WRITE", "OUTPUT", "ESTIMATED", "COST"];

/// Returns a cost as the table of usage shows it.
pub(super) fn cost(counts: TokenCounts) -> String {
    cells(numbers(Some(counts))).pop().unwrap_or_default()
}

/// Returns the cells for [`COUNTS`].
fn cells([counts @ .., estimated_calls, unpriced, cost]: Numbers) -> Vec<String> {
    let about: &str = if estimated_calls > 0 { "~" } else { "" };
    let cost: String = match (cost, unpriced) {
        (_, 0) => format!("{about}{}", Money(cost)),
        (0, _) => "unpriced".into(),
        _ => format!("{about}{}+unpriced", Money(cost)),
    };
    counts.iter().map(u64::to_string).chain([cost]).collect()
}

fn percent(used: u64, limit: u64) -> u128 {
    u128::from(used) * 100 / u128::from(limit.max(1))
}

fn row(name: String, numbers: Numbers, today: u64, tokens_per_day: u64) -> Vec<String> {
    let budget: String = match tokens_per_day {
        0 => "-".into(),
        budget => format!("{budget} ({} %)", percent(today, budget)),
    };
    [vec![name], cells(numbers), vec![today.to_string(), budget]].concat()
}

/// Returns a line for each agent, and a line with the sums of each fleet.
fn by_agent(all: &ListUsageResponse) -> String {
    let mut fleets: BTreeMap<&str, Vec<&AgentUsage>> = BTreeMap::new();
    for budget in &all.budgets {
        fleets.entry(last(&budget.name)).or_default();
    }
    for agent in &all.agents {
        fleets.entry(fleet_of(agent)).or_default().push(agent);
    }
    let mut rows = Vec::new();
    for (fleet, agents) in fleets {
        for agent in &agents {
            let name: String = display_agent(&agent.name);
            rows.push(match agent.is_known {
                true => row(name, numbers(agent.total), agent.tokens_today, agent.tokens_per_day),
                false => vec![name, "unknown".into()],
            });
        }
        let budget = all.budgets.iter().find(|it| last(&it.name) == fleet);
        if budget.is_some() || agents.iter().any(|agent| agent.is_known) {
            let today = agents.iter().map(|it| it.tokens_today).fold(0, u64::saturating_add);
            rows.push(row(
                format!("{fleet} (all)"),
                sum(agents),
                today,
                budget.map_or(0, |it| it.tokens_per_day),
            ));
        }
    }
    columns(&[&["AGENT"][..], &COUNTS, &["TODAY", "BUDGET"]].concat(), rows) + &other_budgets(all)
}

/// Returns a second table with the budgets other than `tokens_per_day`; empty if there are none.
fn other_budgets(all: &ListUsageResponse) -> String {
    let row = |name: &str, budget: &BudgetUsage| -> Vec<String> {
        let amount = |value: u64| match budget.setting.starts_with("cost") {
            true => Money(value).to_string(),
            false => value.to_string(),
        };
        let lack: &str = if budget.unpriced_calls > 0 { "+unpriced" } else { "" };
        let used: String =
            format!("{}{lack} ({} %)", amount(budget.used), percent(budget.used, budget.limit));
        vec![name.into(), budget.setting.clone(), amount(budget.limit), used]
    };
    let of_agents = all.agents.iter().map(|it| (display_agent(&it.name), &it.budgets));
    let of_fleets = all.budgets.iter().map(|it| (format!("{} (all)", last(&it.name)), &it.budgets));
    let mut rows: Vec<Vec<String>> = Vec::new();
    for (name, budgets) in of_agents.chain(of_fleets) {
        rows.extend(
            budgets.iter().filter(|it| it.setting != "tokens_per_day").map(|it| row(&name, it)),
        );
    }
    match rows.is_empty() {
        true => String::new(),
        false => format!("\n\n{}", columns(&["AGENT", "BUDGET", "LIMIT", "USED NOW"], rows)),
    }
}

fn detailed(agents: &[AgentUsage], by_day: bool) -> String {
    let rows = agents.iter().flat_map(|agent| {
        details(agent, by_day).into_iter().map(|(names, numbers)| {
            let names =
                names.into_iter().map(|it| if it.is_empty() { "(other)" } else { it }.into());
            [vec![display_agent(&agent.name)], names.collect(), cells(numbers)].concat()
        })
    });
    let names: &[&str] = if by_day { &["AGENT", "DAY"] } else { &["AGENT", "ROUTE", "MODEL"] };
    columns(&[names, &COUNTS].concat(), rows)
}

impl Usage {
    fn request(&self) -> ListUsageRequest {
        let mut request: ListUsageRequest = ListUsageRequest {
            parent: format!(
                "fleets/{}",
                self.fleet.as_deref().or(self.named.as_deref()).unwrap_or("-")
            ),
            reprice: self.reprice,
            ..ListUsageRequest::default()
        };
        match (self.month, self.since) {
            (Some(month), _) => request.month = month.to_string(),
            (None, Since::Day(day)) => request.first_day = day.to_string(),
            (None, Since::Seconds(seconds)) => {
                request.days =
                    u32::try_from(seconds.div_ceil(24 * 3_600).max(1)).unwrap_or(u32::MAX);
                if !seconds.is_multiple_of(24 * 3_600) {
                    eprintln!("note: usage is counted in whole days, from 00:00 UTC");
                }
            }
        }
        request
    }
}

/// Carries out `usage`.
pub async fn run(global: &Global, args: Usage) -> Result<ExitCode> {
    let client = client(global)?;
    let request: ListUsageRequest = args.request();
    let is_csv: bool = global.output == Format::Csv;
    let is_bill: bool = is_csv || args.by_model || args.reprice || request.days == 0;
    let all: ListUsageResponse = fleet_client::lookup::list_usage(&client, request).await?;
    let table = |_| match (is_csv, args.by_day || args.by_model) {
        (true, _) => csv(&all, args.by_day),
        (false, true) => detailed(&all.agents, args.by_day),
        (false, false) => by_agent(&all),
    };
    print(global.output, "ListUsageResponse", &all, table)?;
    let [.., without, unpriced, cost]: Numbers = sum(&all.agents);
    if without > 0 {
        let calls = number_of(usize::try_from(without)?, "call");
        eprintln!(
            "ESTIMATED stands for {calls} without the provider's figures, and counts towards budgets."
        );
    }
    if unpriced > 0 && (is_bill || cost > 0) {
        eprintln!(
            "The cost lacks {} without a price. `fleet update --price` states a price, and \
             `usage --reprice` applies it to earlier calls of that model.",
            number_of(usize::try_from(unpriced)?, "call")
        );
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_says_what_it_lacks() {
        let cost = |estimated, unpriced, cost| {
            cells([0, 0, 0, 0, 0, 0, 0, estimated, unpriced, cost]).remove(7)
        };
        assert_eq!([cost(0, 0, 0), cost(0, 1, 0)], ["0.00", "unpriced"]);
        assert_eq!(cost(1, 1, 500_000_000), "~0.50+unpriced");
    }
}
