//! The command `agent home dismiss`.

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::{
    problems::reasons,
    v1::{DismissLossRequest, home_service_client::HomeServiceClient},
};

use crate::{
    client::{call, request_id},
    lookup::{cluster_status, display_agent, parse_agent},
};

async fn dismiss(client: &Client, name: &str) -> Result<bool> {
    let request = DismissLossRequest { name: name.into(), request_id: request_id() };
    let is_dismissed = call!(client, HomeServiceClient::dismiss_loss, request).await?.dismissed;
    if is_dismissed {
        eprintln!("the loss of agent {} is dismissed", display_agent(name));
    }
    Ok(is_dismissed)
}

/// Dismisses the loss of one agent.
pub async fn run(client: &Client, agent: &str) -> Result<()> {
    if !dismiss(client, &parse_agent(agent)?.1).await? {
        eprintln!("agent {agent} had no loss to dismiss");
    }
    Ok(())
}

/// Dismisses all losses. This takes rounds, because a status lists only 100 problems of a kind.
pub async fn run_for_all(client: &Client) -> Result<()> {
    loop {
        let status = cluster_status(client).await?.status.unwrap_or_default();
        let mut has_found = false;
        for problem in status.problems.iter().filter(|it| it.reason == reasons::ANSWERS_UNCOPIED) {
            has_found |= dismiss(client, &problem.subject).await?;
        }
        if !has_found {
            eprintln!("no loss is left");
            return Ok(());
        }
    }
}
