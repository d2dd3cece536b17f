//! Names of agents and nodes, and read calls that several commands share.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
pub use fleet_client::lookup::{display_agent, find_fleet, get_agent, get_fleet, list_secrets};
use fleet_client::{Client, lookup};
use fleet_proto::v1::{
    GetClusterStatusResponse, ListAgentsResponse, ListFleetsResponse, ListNodesResponse,
};
use fleet_types::AgentId;

/// Parses an agent's short name, like `demo/a1`. Returns the id and the resource name.
///
/// # Errors
/// When the text is no such name. The message explains how agents are named.
pub fn parse_agent(agent: &str) -> Result<(AgentId, String)> {
    if !agent.contains('/') {
        bail!(
            "{agent:?} is not the name of an agent: write FLEET/AGENT, like demo/a1; `agent list` shows all agents"
        );
    }
    let id: AgentId = agent.parse()?;
    let name = fleet_proto::resource::agent(&id);
    Ok((id, name))
}

/// Returns all agents, or the agents of one fleet.
pub async fn list_agents(client: &Client, fleet: Option<&str>) -> Result<ListAgentsResponse> {
    list_labelled_agents(client, fleet, BTreeMap::new()).await
}

/// Returns the agents that have all these labels, in all fleets or in one.
pub async fn list_labelled_agents(
    client: &Client,
    fleet: Option<&str>,
    labels: BTreeMap<String, String>,
) -> Result<ListAgentsResponse> {
    Ok(lookup::list_labelled_agents(client, fleet, labels).await?)
}

/// Returns all fleets.
pub async fn list_fleets(client: &Client) -> Result<ListFleetsResponse> {
    Ok(lookup::list_fleets(client).await?)
}

pub fn node_name(node: &str) -> String {
    format!("nodes/{node}")
}

pub async fn list_nodes(client: &Client) -> Result<ListNodesResponse> {
    Ok(lookup::list_nodes(client).await?)
}

/// Returns the status of the cluster. The answer may be large, because it contains every node.
pub async fn cluster_status(client: &Client) -> Result<GetClusterStatusResponse> {
    Ok(lookup::cluster_status(client).await?)
}
