//! Turns usage into the lines of a bill, for the command line and the page.

use fleet_types::Money;

use crate::{
    csv::text_field,
    v1::{AgentUsage, ListUsageResponse, TokenCounts},
};

/// The names of [`Numbers`] in CSV.
const CSV_COUNTS: &str = "calls,failed_calls,input_tokens,cache_read_tokens,cache_write_tokens,\
    output_tokens,estimated_tokens,estimated_calls,unpriced_calls,cost";

/// The figures of a line, in the order of the columns in CSV. No token is in two figures.
pub type Numbers = [u64; 10];

/// Returns the figures of some calls.
pub fn numbers(counts: Option<TokenCounts>) -> Numbers {
    let counts: TokenCounts = counts.unwrap_or_default();
    [
        counts.calls,
        counts.failed_calls,
        counts.input_tokens.saturating_sub(counts.cache_write_tokens),
        counts.cached_input_tokens,
        counts.cache_write_tokens,
        counts.output_tokens,
        counts.estimated_tokens,
        counts.calls_without_figures,
        counts.calls.saturating_sub(counts.priced_calls),
        counts.cost_nanos,
    ]
}

/// Returns the sum of the figures of some agents.
pub fn sum<'a>(agents: impl IntoIterator<Item = &'a AgentUsage>) -> Numbers {
    agents.into_iter().map(|it| numbers(it.total)).fold(Numbers::default(), |sums, own| {
        std::array::from_fn(|at| sums[at].saturating_add(own[at]))
    })
}

/// Returns the id of an agent's fleet.
pub fn fleet_of(agent: &AgentUsage) -> &str {
    agent.name.split('/').nth(1).unwrap_or_default()
}

/// Returns the names and the figures of an agent's lines, by day or else by route and model.
pub fn details(agent: &AgentUsage, by_day: bool) -> Vec<(Vec<&str>, Numbers)> {
    match by_day {
        true => agent.days.iter().map(|(day, it)| (vec![&**day], numbers(Some(*it)))).collect(),
        false => agent
            .models
            .iter()
            .map(|it| (vec![&*it.route, &*it.model], numbers(it.counts)))
            .collect(),
    }
}

/// Returns a header, and the [`details`] of each agent.
pub fn csv(all: &ListUsageResponse, by_day: bool) -> String {
    let names: &str = if by_day { "day" } else { "route,model" };
    let mut lines: Vec<String> =
        vec![format!("first_day,last_day,fleet,agent,{names},{CSV_COUNTS}")];
    for agent in &all.agents {
        for (names, [counts @ .., unpriced, cost]) in details(agent, by_day) {
            let mut fields: Vec<String> = vec![all.first_day.clone(), all.last_day.clone()];
            fields.extend(agent.name.split('/').skip(1).step_by(2).map(text_field));
            fields.extend(
                names.into_iter().map(|it| if by_day { it.into() } else { text_field(it) }),
            );
            fields.extend(counts.iter().chain([&unpriced]).map(u64::to_string));
            fields.push(if cost == 0 && unpriced > 0 {
                String::new()
            } else {
                Money(cost).to_string()
            });
            lines.push(fields.join(","));
        }
    }
    lines.join("\n")
}
