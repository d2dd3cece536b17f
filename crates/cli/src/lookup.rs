//! Names of agents and nodes, and read calls that several commands share.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use fleet_client::Client;
pub use fleet_client::lookup::{display_agent, find_fleet, get_fleet, list_secrets};
use fleet_proto::v1::{
    GetAgentRequest, GetAgentResponse, GetClusterStatusRequest, GetClusterStatusResponse,
    ListAgentsRequest, ListAgentsResponse, ListFleetsRequest, ListFleetsResponse, ListNodesRequest,
    ListNodesResponse, agent_service_client::AgentServiceClient,
    cluster_service_client::ClusterServiceClient, fleet_service_client::FleetServiceClient,
    node_service_client::NodeServiceClient,
};
use fleet_types::{AgentId, limits::MESSAGE_BYTES_MAX};

use crate::client::call;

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

/// Returns one agent by its resource name.
pub async fn get_agent(client: &Client, name: &str) -> Result<GetAgentResponse, tonic::Status> {
    let request = GetAgentRequest { name: name.to_owned() };
    call!(client, AgentServiceClient::get_agent, request).await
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
    let parent = format!("fleets/{}", fleet.unwrap_or("-"));
    let mut all = ListAgentsResponse::default();
    loop {
        let page_token = all.next_page_token.clone();
        let request = ListAgentsRequest {
            parent: parent.clone(),
            page_token,
            labels: labels.clone(),
            ..ListAgentsRequest::default()
        };
        let page = call!(client, AgentServiceClient::list_agents, request).await?;
        all.agents.extend(page.agents);
        all.next_page_token = page.next_page_token;
        if all.next_page_token.is_empty() {
            return Ok(all);
        }
    }
}

/// Returns all fleets.
pub async fn list_fleets(client: &Client) -> Result<ListFleetsResponse> {
    let mut all = ListFleetsResponse::default();
    loop {
        let page_token = all.next_page_token.clone();
        let request = ListFleetsRequest { page_token, page_size: 0 };
        let page = call!(client, FleetServiceClient::list_fleets, request).await?;
        all.fleets.extend(page.fleets);
        all.next_page_token = page.next_page_token;
        if all.next_page_token.is_empty() {
            return Ok(all);
        }
    }
}

pub fn node_name(node: &str) -> String {
    format!("nodes/{node}")
}

pub async fn list_nodes(client: &Client) -> Result<ListNodesResponse> {
    let mut all = ListNodesResponse::default();
    loop {
        let request = ListNodesRequest { page_token: all.next_page_token.clone(), page_size: 0 };
        let page = call!(client, NodeServiceClient::list_nodes, request).await?;
        all.nodes.extend(page.nodes);
        all.next_page_token = page.next_page_token;
        if all.next_page_token.is_empty() {
            return Ok(all);
        }
    }
}

/// Returns the status of the cluster. The answer may be large, because it contains every node.
pub async fn cluster_status(client: &Client) -> Result<GetClusterStatusResponse> {
    let status = |channel| async move {
        let client = ClusterServiceClient::new(channel);
        let mut client = client.max_decoding_message_size(4 * MESSAGE_BYTES_MAX);
        client.get_cluster_status(GetClusterStatusRequest {}).await
    };
    Ok(client.call(status).await?)
}
