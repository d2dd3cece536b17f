//! The command `node last-loss`.

use anyhow::Result;
use fleet_client::{Client, lookup::last_loss};
use fleet_proto::v1::{GetLastLossRequest, LostAgent, NodeLoss, lost_agent::State};
use prost_types::Timestamp;

use crate::{
    args::Global,
    lookup::{display_agent, node_name},
    output::{columns, print, short},
};

/// Returns a time in UTC, to the second.
fn clock(time: Timestamp) -> String {
    Timestamp { nanos: 0, ..time }.to_string()
}

fn row(agent: &LostAgent) -> Vec<String> {
    let node: String = match (&*agent.node_display_name, &*agent.later_node_display_name) {
        ("", _) => "-".into(),
        (node, "") => node.into(),
        (node, later) => format!("{node}, now {later}"),
    };
    let served: String = match agent.serve_time {
        Some(time) if agent.may_have_served_earlier => format!("by {}", clock(time)),
        Some(time) => clock(time),
        None if agent.state() == State::Serving => "unknown".into(),
        None => "-".into(),
    };
    let state: String = short(agent.state().as_str_name());
    vec![display_agent(&agent.agent), node, served, state, agent.message.clone()]
}

fn table(node: &str, loss: &NodeLoss) -> String {
    let header: [&str; 5] = ["AGENT", "WENT TO", "SERVED AGAIN", "NOW", "WHY"];
    let rows: String = columns(&header, loss.agents.iter().map(row));
    let time: String = clock(loss.fence_time.unwrap_or_default());
    let back: &str = if loss.is_current { "" } else { ", and has returned since" };
    format!("{rows}\n\nNode {node} was fenced at {time}{back}. {}", loss.summary)
}

/// Carries out `node last-loss`.
pub(super) async fn run(global: &Global, client: &Client, node: &str) -> Result<()> {
    let request = GetLastLossRequest { name: node_name(node), only_counts: false };
    let answer = last_loss(client, &request).await?;
    print(global.output, "GetLastLossResponse", &answer, |_| match &answer.loss {
        Some(loss) => table(node, loss),
        None => format!("The stored events have no loss of node {node} with agents."),
    })
}
