//! Read calls that several clients share, and short forms of their results.

use std::collections::BTreeMap;

use fleet_proto::v1::{
    AgentLoad, Fleet, GetAgentRequest, GetAgentResponse, GetClusterStatusRequest,
    GetClusterStatusResponse, GetFleetRequest, GetFleetResponse, GetLastLossRequest,
    GetLastLossResponse, ListAgentsRequest, ListAgentsResponse, ListFleetsRequest,
    ListFleetsResponse, ListNodesRequest, ListNodesResponse, ListSecretsRequest,
    ListSecretsResponse, ListUsageRequest, ListUsageResponse, Role, TailAgentLogsRequest,
    TokenCounts, agent_load::Rest, agent_service_client::AgentServiceClient,
    cluster_service_client::ClusterServiceClient, fleet_service_client::FleetServiceClient,
    node_service_client::NodeServiceClient, secret_service_client::SecretServiceClient,
    usage_service_client::UsageServiceClient,
};
use fleet_types::limits::MESSAGE_BYTES_MAX;
use tonic::{Code, Status};

use crate::{Client, Context, call};

/// Returns the short form of an agent's resource name: `demo/a1` for `fleets/demo/agents/a1`.
pub fn display_agent(name: &str) -> String {
    name.trim_start_matches("fleets/").replace("/agents/", "/")
}

/// Returns one fleet.
pub async fn get_fleet(client: &Client, name: &str) -> Result<GetFleetResponse, Status> {
    let request = GetFleetRequest { name: format!("fleets/{name}") };
    call!(client, FleetServiceClient::get_fleet, request).await
}

/// Returns the fleet of this name, or nothing if there is none.
pub async fn find_fleet(client: &Client, name: &str) -> Result<Option<Fleet>, Status> {
    match get_fleet(client, name).await {
        Ok(found) => Ok(found.fleet),
        // An invalid name counts as missing here. The dry run reports it later, together with all
        // other faults of the manifest.
        Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Ok(None),
        Err(status) => Err(status),
    }
}

/// Returns all secrets, or the secrets of one fleet, without their values. A secret that is only
/// named has version 0.
pub async fn list_secrets(
    client: &Client,
    fleet: Option<&str>,
) -> Result<ListSecretsResponse, Status> {
    let parent = format!("fleets/{}", fleet.unwrap_or("-"));
    let mut all = ListSecretsResponse::default();
    loop {
        let (parent, page_token) = (parent.clone(), all.next_page_token.clone());
        let request = ListSecretsRequest { parent, page_token, page_size: 0, show_missing: true };
        let page = call!(client, SecretServiceClient::list_secrets, request).await?;
        all.secrets.extend(page.secrets);
        all.next_page_token = page.next_page_token;
        if all.next_page_token.is_empty() {
            return Ok(all);
        }
    }
}

/// Returns one agent by its resource name.
pub async fn get_agent(client: &Client, name: &str) -> Result<GetAgentResponse, Status> {
    let request = GetAgentRequest { name: name.to_owned() };
    call!(client, AgentServiceClient::get_agent, request).await
}

/// Returns the agents that have all these labels, in all fleets or in one.
pub async fn list_labelled_agents(
    client: &Client,
    fleet: Option<&str>,
    labels: BTreeMap<String, String>,
) -> Result<ListAgentsResponse, Status> {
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
pub async fn list_fleets(client: &Client) -> Result<ListFleetsResponse, Status> {
    let mut all = ListFleetsResponse::default();
    loop {
        let page_token = all.next_page_token.clone();
        let request = ListFleetsRequest { page_token, page_size: 0, ..Default::default() };
        let page = call!(client, FleetServiceClient::list_fleets, request).await?;
        all.fleets.extend(page.fleets);
        all.next_page_token = page.next_page_token;
        if all.next_page_token.is_empty() {
            return Ok(all);
        }
    }
}

/// Returns all nodes.
pub async fn list_nodes(client: &Client) -> Result<ListNodesResponse, Status> {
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
pub async fn cluster_status(client: &Client) -> Result<GetClusterStatusResponse, Status> {
    let status = |channel| async move {
        let client = ClusterServiceClient::new(channel);
        let mut client = client.max_decoding_message_size(4 * MESSAGE_BYTES_MAX);
        client.get_cluster_status(GetClusterStatusRequest { all_hints: true }).await
    };
    client.call(status).await
}

/// Returns all pages of some usage as one response.
pub async fn list_usage(
    client: &Client,
    mut request: ListUsageRequest,
) -> Result<ListUsageResponse, Status> {
    let mut all = ListUsageResponse::default();
    loop {
        let page = call!(client, UsageServiceClient::list_usage, request).await?;
        all.agents.extend(page.agents);
        all.budgets.extend(page.budgets);
        all.first_day = page.first_day;
        all.last_day = page.last_day;
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            return Ok(all);
        }
    }
}

/// Returns the latest loss of a node. The answer may be large, because it contains every agent.
pub async fn last_loss(
    client: &Client,
    request: &GetLastLossRequest,
) -> Result<GetLastLossResponse, Status> {
    let loss = |channel| async move {
        let client = NodeServiceClient::new(channel);
        let mut client = client.max_decoding_message_size(4 * MESSAGE_BYTES_MAX);
        client.get_last_loss(request.clone()).await
    };
    client.call(loss).await
}

/// Returns the last lines of an agent's log.
pub async fn read_last_lines(client: &Client, name: &str, lines: u32) -> Result<String, Status> {
    let request = TailAgentLogsRequest { name: name.to_owned(), lines, ..Default::default() };
    read_log(client, request).await
}

/// Returns the whole answer to a request that does not follow the log.
pub async fn read_log(client: &Client, request: TailAgentLogsRequest) -> Result<String, Status> {
    let mut log = call!(client, AgentServiceClient::tail_agent_logs, request).await?;
    let mut bytes = Vec::new();
    while let Some(part) = log.message().await? {
        bytes.extend(part.data);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the context of a new grant without its token. Only voters are its endpoints, because the
/// node that gets a call sees the token.
pub async fn context_for_grant(client: &Client, own: Context) -> Result<Context, Status> {
    let nodes = list_nodes(client).await?.nodes;
    let (voters, workers): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|it| it.role() == Role::Voter);
    let members: Vec<String> = voters.into_iter().map(|node| node.api_address).collect();
    let mut endpoints = own.endpoints;
    endpoints.retain(|address| workers.iter().all(|worker| worker.api_address != *address));
    if endpoints.is_empty() {
        endpoints.clone_from(&members);
    }
    Ok(Context {
        endpoints,
        members,
        certificate_pem: String::new(),
        key_pem: String::new(),
        ..own
    })
}

/// Returns the name of an agent's rest; empty for an agent that is awake and does not wait.
pub fn rest_name(load: AgentLoad) -> &'static str {
    match load.rest() {
        _ if load.waiting_seconds > 0 => "waiting",
        Rest::Unspecified => "",
        Rest::Dozing => "dozing",
        Rest::Asleep => "asleep",
        Rest::Stopped => "resting",
    }
}

/// Returns the tokens that count towards a budget.
pub fn tokens(it: &TokenCounts) -> u64 {
    let kinds: [u64; 4] =
        [it.input_tokens, it.cached_input_tokens, it.output_tokens, it.estimated_tokens];
    kinds.into_iter().fold(0, u64::saturating_add)
}
