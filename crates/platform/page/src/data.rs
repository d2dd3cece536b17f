//! Gets the data for the screens of the whole cluster. Every call here only reads.

use fleet_client::{
    Client, call,
    lookup::{display_agent, get_agent, last_loss, read_log, rest_name},
    silence::KnownNodes,
    watch,
};
use fleet_proto::{
    json::to_json,
    v1::{
        AgentSummary, GetLastLossRequest, ListEventsRequest, ListUsageRequest, PlanNodeLossRequest,
        TailAgentLogsRequest, WatchResponse, event_service_client::EventServiceClient,
        node_service_client::NodeServiceClient, usage_service_client::UsageServiceClient,
    },
};
use fleet_text::{escape::visible, words::short};
use futures::{StreamExt, stream};
use prost_types::Timestamp;
use serde_json::{Value, json};
use tonic::Status;

use crate::answers::Parts;

/// Number of events in a history.
const EVENTS: i32 = 30;

/// Number of lines of a log.
pub(crate) const LOG_LINES: u32 = 200;

/// Number of days of usage.
const USAGE_DAYS: u32 = 7;

/// Returns an agent as an array, because 10,000 objects with keys would be four times as large.
fn row(agent: &AgentSummary) -> Value {
    let time = |at: Option<Timestamp>| {
        at.map_or(0, |at| at.seconds * 1_000 + i64::from(at.nanos) / 1_000_000)
    };
    let load = agent.load.unwrap_or_default();
    json!([
        display_agent(&agent.name),
        short(agent.state().as_str_name()),
        agent.node,
        agent.problem,
        time(agent.state_time),
        time(agent.place_time),
        time(agent.ready_time),
        load.memory_bytes,
        load.cpu_millis,
        rest_name(load),
    ])
}

fn line(mut response: WatchResponse) -> Value {
    let rows: Vec<Value> = std::mem::take(&mut response.agents).iter().map(row).collect();
    let mut json = to_json("fleet.v1.WatchResponse", &response);
    json["agents"] = rows.into();
    json
}

/// Returns the changes after a token, with one line of JSON for each response. The stream ends when
/// the cluster's stream breaks, and the page then asks again.
pub(crate) async fn changes(
    client: &Client,
    nodes: KnownNodes,
    token: &str,
) -> Result<Parts, Status> {
    let opened = watch::open(client, token).await?;
    Ok(stream::unfold((opened, nodes), |(mut opened, nodes)| async {
        let response = watch::next(&mut opened).await.ok()?;
        nodes.note(&response);
        Some((Ok(line(response)), (opened, nodes)))
    })
    .boxed())
}

async fn events(client: &Client, filter: ListEventsRequest) -> Result<Value, Status> {
    let request = ListEventsRequest { page_size: EVENTS, ..filter };
    let events = call!(client, EventServiceClient::list_events, request).await?;
    Ok(to_json("fleet.v1.ListEventsResponse", &events))
}

/// Returns the usage of an agent; null if it is unknown.
async fn usage(client: &Client, name: &str) -> Result<Value, Status> {
    let parent = name.split("/agents/").next().unwrap_or_default().into();
    let mut request = ListUsageRequest { parent, days: USAGE_DAYS, ..ListUsageRequest::default() };
    loop {
        let page = call!(client, UsageServiceClient::list_usage, request).await?;
        let own = page.agents.iter().find(|it| it.name == name);
        if own.is_some() || page.next_page_token.is_empty() {
            return Ok(own.map(|it| to_json("fleet.v1.AgentUsage", it)).into());
        }
        request.page_token = page.next_page_token;
    }
}

/// Returns the facts about an agent, without the values of its definition.
pub(crate) async fn agent(client: &Client, name: &str) -> Result<Value, Status> {
    let mut agent = get_agent(client, name).await?.agent.unwrap_or_default();
    let spec = agent.spec.take().unwrap_or_default();
    agent.spec_in_force = None;
    agent.pending_fields.clear();
    let filter = ListEventsRequest { agent: name.into(), ..ListEventsRequest::default() };
    Ok(json!({
        "agent": to_json("fleet.v1.Agent", &agent),
        "runtime": spec.runtime,
        "class": short(spec.class().as_str_name()),
        "model": spec.model,
        "history": events(client, filter).await?,
        "usage": usage(client, name).await?,
    }))
}

/// Returns a node, its history, and what its loss would mean; null if the caller may not know.
pub(crate) async fn node(client: &Client, name: &str) -> Result<Value, Status> {
    let request = PlanNodeLossRequest { name: name.into() };
    let loss = call!(client, NodeServiceClient::plan_node_loss, request).await.ok();
    let request = fleet_proto::v1::GetNodeRequest { name: name.into() };
    let node = call!(client, NodeServiceClient::get_node, request).await.ok();
    let filter = ListEventsRequest { node: name.into(), ..ListEventsRequest::default() };
    Ok(json!({
        "node": node.map(|node| to_json("fleet.v1.GetNodeResponse", &node)),
        "loss": loss.map(|loss| to_json("fleet.v1.PlanNodeLossResponse", &loss)),
        "history": events(client, filter).await?,
    }))
}

/// Returns the latest loss of a node.
pub(crate) async fn loss(client: &Client, name: &str, only_counts: bool) -> Result<Value, Status> {
    let request = GetLastLossRequest { name: name.into(), only_counts };
    Ok(to_json("fleet.v1.GetLastLossResponse", &last_loss(client, &request).await?))
}

/// Returns the last lines of an agent's log, with visible control characters.
pub(crate) async fn log(client: &Client, name: &str, restricted: bool) -> Result<Value, Status> {
    let request = TailAgentLogsRequest {
        name: name.into(),
        lines: LOG_LINES,
        restricted,
        ..Default::default()
    };
    Ok(visible(&read_log(client, request).await?).into())
}
