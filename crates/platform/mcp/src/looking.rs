//! The tools that show the cluster, and change nothing.

use std::time::Duration;

use fleet_client::Client;
use fleet_proto::{
    inspect::without_values,
    json::to_json,
    problems::{fold, folding_key, likewise},
    resource::lengthened,
    v1::{
        ClusterStatus, ExplainAgentRequest, ExplainAgentResponse, GetClusterStatusRequest,
        ListUsageRequest, Problem, TailAgentLogsRequest, agent_service_client::AgentServiceClient,
        cluster_service_client::ClusterServiceClient, usage_service_client::UsageServiceClient,
    },
};
use prost::Message;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    catalog::Arguments,
    server::{Outcome, Refusal},
    tasks::parse_group,
};

/// Longest answer of a tool, in bytes.
const ANSWER_BYTES_MAX: usize = 48 << 10;
/// Most lines of a log.
const LINES_MAX: u32 = 1_000;
/// Longest pause within a log.
const LOG_SILENCE_MAX: Duration = Duration::from_secs(10);

/// Removes empty fields, which would only take room in a model's context.
fn prune(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(prune),
        Value::Object(fields) => fields.retain(|_, field| {
            prune(field);
            ![json!(null), json!(""), json!([]), json!({})].contains(field)
        }),
        _ => {}
    }
}

/// Returns one line for each of the named fields, so that a cut takes the last of them.
fn lines(mut message: Value, fields: &[&str]) -> String {
    prune(&mut message);
    let line = |name: &&str| format!("{name}: {}\n", message.get(name).unwrap_or(&json!("none")));
    let mut text: String = fields.iter().map(line).collect();
    if text.len() > ANSWER_BYTES_MAX {
        text.truncate(text.floor_char_boundary(ANSWER_BYTES_MAX));
        text.push_str("\n(The rest is left out.)");
    }
    text
}

/// Returns the resource name of the agent that a call names.
fn agent_name(arguments: &Arguments) -> Result<String, Refusal> {
    let group = parse_group("agent", arguments.text("agent"))?;
    let name = group.single().map(|_| lengthened("agents", &group.to_string()));
    name.ok_or_else(|| Refusal(format!("agent: {group} is a group; name one of its agents")))
}

/// Folds the problems of a status, so that one fleet does not fill the answer.
fn folded(status: ClusterStatus) -> ClusterStatus {
    let entry = |(first, others): (&Problem, Vec<&Problem>)| {
        let mut first: Problem = first.clone();
        if !others.is_empty() {
            first.message += &format!("; {}", likewise(others.iter().map(|it| &it.subject)));
        }
        first
    };
    ClusterStatus {
        problems: fold(&status.problems, folding_key).into_iter().map(entry).collect(),
        ..status
    }
}

pub(crate) async fn status(client: &Client) -> Outcome {
    let request = GetClusterStatusRequest { all_hints: true };
    let answer = call!(client.call, ClusterServiceClient::get_cluster_status, request).await?;
    let mut status = to_json("fleet.v1.ClusterStatus", &folded(answer.status.unwrap_or_default()));
    let nodes = status["nodes"].as_array_mut().into_iter().flatten();
    for node in nodes.filter_map(Value::as_object_mut) {
        node.retain(|field, _| ["name", "displayName", "role", "state"].contains(&field.as_str()));
    }
    Ok(lines(
        status,
        &["problems", "unlistedProblems", "leader", "agentsByState", "nodes", "taskCounts"],
    ))
}

pub(crate) async fn explain(client: &Client, arguments: &Arguments) -> Outcome {
    let request = ExplainAgentRequest { name: agent_name(arguments)? };
    let answer = call!(client.call, AgentServiceClient::explain_agent, request).await?;
    // The values of variables may be keys, and an assistant sends all it reads to its provider.
    let bytes = without_values("/fleet.v1.AgentService/ExplainAgent", &answer.encode_to_vec());
    let answer = bytes.and_then(|bytes| ExplainAgentResponse::decode(bytes.as_slice()).ok());
    let answer = answer.ok_or_else(|| Refusal("the cluster's answer cannot be read".into()))?;
    Ok(lines(to_json("fleet.v1.ExplainAgentResponse", &answer), &["agent", "help", "verdicts"]))
}

pub(crate) async fn logs(client: &Client, arguments: &Arguments) -> Outcome {
    let name = agent_name(arguments)?;
    let lines = arguments.number("lines").min(LINES_MAX);
    // An assistant sends all it reads to its provider, whatever its role is.
    let request = TailAgentLogsRequest { name, lines, restricted: true, ..Default::default() };
    let mut log = call!(client.call, AgentServiceClient::tail_agent_logs, request).await?;
    let silent = |_| Refusal("the agent's node has stopped sending the log; try again".into());
    let mut bytes = Vec::new();
    while let Some(part) = timeout(LOG_SILENCE_MAX, log.message()).await.map_err(silent)?? {
        bytes.extend(part.data);
        bytes.drain(..bytes.len().saturating_sub(ANSWER_BYTES_MAX));
    }
    let text = String::from_utf8_lossy(&bytes);
    Ok(if text.is_empty() { "The log is empty.".into() } else { text.into_owned() })
}

pub(crate) async fn usage(client: &Client, arguments: &Arguments) -> Outcome {
    let fleet = Some(arguments.text("fleet")).filter(|name| !name.is_empty());
    let parent = format!("fleets/{}", fleet.unwrap_or("-"));
    let request = ListUsageRequest { parent, days: arguments.number("days"), ..Default::default() };
    let answer = call!(client.call, UsageServiceClient::list_usage, request).await?;
    let text = lines(to_json("fleet.v1.ListUsageResponse", &answer), &["budgets", "agents"]);
    let more = if answer.next_page_token.is_empty() { "" } else { "\nThere are more agents." };
    Ok(text + more)
}
