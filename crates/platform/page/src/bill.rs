//! Gets the bill of a month, with the lines that `fleet-cluster usage -o csv` prints.

use fleet_client::{Client, lookup::list_usage};
use fleet_proto::{
    bill::{Numbers, csv, fleet_of, sum},
    v1::{AgentUsage, ListUsageRequest, ListUsageResponse},
};
use fleet_types::Money;
use serde_json::{Value, json};
use tonic::Status;

/// Returns the sums of one fleet; none without calls. They are texts, because JavaScript rounds
/// large numbers.
fn row(agents: &[AgentUsage]) -> Option<Value> {
    let [calls, _failed, tokens @ .., estimated, unpriced, cost]: Numbers = sum(agents);
    (calls > 0).then(|| {
        json!({
            "fleet": fleet_of(&agents[0]),
            "calls": calls.to_string(),
            "tokens": tokens.into_iter().fold(0, u64::saturating_add).to_string(),
            "cost": Money(cost).to_string(),
            "estimatedCalls": estimated.to_string(),
            "unpricedCalls": unpriced.to_string(),
        })
    })
}

/// Returns the bill at a path like `2026-12/fleets/-`, which includes deleted and purged fleets.
pub(crate) async fn of_month(client: &Client, path: &str) -> Result<Value, Status> {
    let (month, parent): (&str, &str) = path.split_once('/').unwrap_or((path, ""));
    let request =
        ListUsageRequest { parent: parent.into(), month: month.into(), ..Default::default() };
    let all: ListUsageResponse = list_usage(client, request).await?;
    let fleets = all.agents.chunk_by(|one, other| fleet_of(one) == fleet_of(other));
    Ok(json!({
        "firstDay": all.first_day,
        "lastDay": all.last_day,
        "fleets": fleets.filter_map(row).collect::<Value>(),
        "csv": csv(&all, false),
    }))
}
