//! Commands that change existing agents: `agent start`, `stop` and `delete`.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use fleet_client::{Client, wait::Goal};
use fleet_proto::v1::{
    DeleteAgentRequest, StartAgentRequest, StopAgentRequest,
    agent_service_client::AgentServiceClient,
};
use tonic::Status;

use super::{
    ready::{self, wait_ready},
    several,
};
use crate::{
    args::Wait,
    client::{call, request_id},
    commands::task::warn_of_interruption,
    lookup::parse_agent,
};

/// Arguments of the commands that change several agents in the same way.
#[derive(Parser)]
pub struct Named {
    /// Names of the agents, like demo/a1
    #[arg(value_name = "FLEET/AGENT", required = true)]
    pub agents: Vec<String>,
    /// Waiting for the result.
    #[command(flatten)]
    pub wait: Wait,
}

/// Changes that a command can make to several agents at once.
#[derive(Clone, Copy)]
pub enum Change {
    /// Start agents that are stopped.
    Start,
    /// Stop agents until somebody starts them.
    Stop,
    /// Stop agents and remove them from the cluster.
    Delete,
}

/// Asks the cluster for a change.
pub async fn ask(client: &Client, name: &str, change: Change) -> Result<(), Status> {
    macro_rules! ask {
        ($request:ident, $method:ident) => {{
            let request = $request { name: name.to_owned(), request_id: request_id() };
            call!(client, AgentServiceClient::$method, request).await.map(drop)
        }};
    }
    match change {
        Change::Start => ask!(StartAgentRequest, start_agent),
        Change::Stop => ask!(StopAgentRequest, stop_agent),
        Change::Delete => ask!(DeleteAgentRequest, delete_agent),
    }
}

/// Changes one agent and returns the result as a sentence.
async fn one(client: &Client, agent: &str, change: Change, wait: Wait) -> Result<String> {
    let (id, name) = parse_agent(agent)?;
    if !matches!(change, Change::Start) {
        warn_of_interruption(client, &id).await;
    }
    ask(client, &name, change).await?;
    if wait.no_wait {
        return Ok(match change {
            Change::Start => format!("agent {agent} will start"),
            Change::Stop => format!("agent {agent} will stop"),
            Change::Delete => format!("agent {agent} is being deleted; its HOME stays on disk"),
        });
    }
    match change {
        Change::Start => {
            let now = wait_ready(client, &name, wait).await?;
            let node = now.placement.unwrap_or_default().node_display_name;
            Ok(format!("agent {agent} runs on {node}"))
        }
        Change::Stop => {
            ready::follow(client, ready::request(&name, Goal::Stopped, wait)?, "is not stopped")
                .await?;
            Ok(format!("agent {agent} is stopped"))
        }
        Change::Delete => {
            ready::follow(client, ready::request(&name, Goal::Deleted, wait)?, "is not gone")
                .await?;
            Ok(format!("agent {agent} deleted; its HOME stays on disk"))
        }
    }
}

/// Changes all agents that a command names, and prints the result of each.
pub async fn all(client: &Client, named: &Named, change: Change) -> Result<ExitCode> {
    let act = |agent: String| async move { one(client, &agent, change, named.wait).await };
    let agents: Vec<String> = match change {
        Change::Start | Change::Stop => several::members(client, &named.agents).await?,
        // A pattern deletes nothing, because a slip could not be undone.
        Change::Delete => named.agents.clone(),
    };
    several::each(&agents, act).await
}
