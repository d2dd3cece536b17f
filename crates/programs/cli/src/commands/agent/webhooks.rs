//! The commands `agent webhooks list`, `replay` and `discard`.

use anyhow::Result;
use clap::{ArgGroup, Subcommand};
use fleet_client::Client;
use fleet_proto::v1::{
    DiscardWebhooksRequest, ListWebhooksRequest, ListWebhooksResponse, ReplayWebhooksRequest,
    StoredWebhook, agent_service_client::AgentServiceClient, stored_webhook::State,
};

use crate::{
    args::Global,
    client::{call, request_id},
    exit::{NOT_FOUND, Refused},
    lookup::parse_agent,
    output::{age, columns, number_of, print, short, size},
};

/// The `agent webhooks` commands.
#[derive(Subcommand)]
pub enum Webhooks {
    /// List the stored requests of an agent, the oldest first
    #[command(alias = "ls")]
    List {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
    },
    /// Put requests back into the queue, and repeat them for another 24 hours
    Replay {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
        /// Ids of the requests; without any, all that are kept or deferred
        #[arg(value_name = "ID")]
        ids: Vec<u64>,
    },
    /// Delete requests without delivering them; this cannot be undone
    #[command(group = ArgGroup::new("requests").required(true).args(["ids", "kept", "all"]))]
    #[command(
        override_usage = "fleet-cluster agent webhooks discard [OPTIONS] <FLEET/AGENT> <ID...|--kept|--all>"
    )]
    Discard {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
        /// Ids of the requests
        #[arg(value_name = "ID")]
        ids: Vec<u64>,
        /// Discard all kept requests
        #[arg(long)]
        kept: bool,
        /// Discard all requests, also those that the cluster still tries to deliver
        #[arg(long)]
        all: bool,
    },
}

fn table(webhooks: &[StoredWebhook]) -> String {
    let row = |it: &StoredWebhook| {
        vec![
            it.id.to_string(),
            short(it.state().as_str_name()),
            age(it.create_time.as_ref()),
            size(it.size_bytes.into()),
            it.message.clone(),
        ]
    };
    columns(&["ID", "STATE", "AGE", "SIZE", "WHY"], webhooks.iter().map(row))
}

/// Returns the requests with these ids, or without ids those in a state that `is_meant`.
fn choose(
    mut webhooks: Vec<StoredWebhook>,
    ids: &[u64],
    is_meant: impl Fn(State) -> bool,
) -> Result<Vec<StoredWebhook>, Refused> {
    if let Some(id) = ids.iter().find(|id| webhooks.iter().all(|it| it.id != **id)) {
        let text: String = format!(
            "the agent has no stored webhook {id}; `fleet-cluster agent webhooks list` shows the ids"
        );
        return Err(Refused { text, exit: NOT_FOUND });
    }
    webhooks.retain(|it| if ids.is_empty() { is_meant(it.state()) } else { ids.contains(&it.id) });
    Ok(webhooks)
}

/// Carries out an `agent webhooks` command. Its JSON lists the requests that the command concerns.
pub async fn run(global: &Global, client: &Client, command: Webhooks) -> Result<()> {
    let (Webhooks::List { agent }
    | Webhooks::Replay { agent, .. }
    | Webhooks::Discard { agent, .. }) = &command;
    let (_, name) = parse_agent(agent)?;
    let request = ListWebhooksRequest { name: name.clone() };
    let listed = call!(client, AgentServiceClient::list_webhooks, request).await?;
    let webhooks: Vec<StoredWebhook> = match &command {
        Webhooks::List { .. } => {
            return print(global.output, "ListWebhooksResponse", &listed, |_| {
                table(&listed.webhooks)
            });
        }
        Webhooks::Replay { ids, .. } => choose(listed.webhooks, ids, |it| it != State::Queued)?,
        Webhooks::Discard { ids, all, .. } => {
            choose(listed.webhooks, ids, |it| *all || it == State::Kept)?
        }
    };
    let ids: Vec<u64> = webhooks.iter().map(|it| it.id).collect();
    let counted: String = number_of(ids.len(), "stored webhook");
    let result: String = if ids.is_empty() {
        format!("agent {agent} has no such stored webhook")
    } else if matches!(command, Webhooks::Replay { .. }) {
        let request = ReplayWebhooksRequest { name, ids, request_id: request_id() };
        call!(client, AgentServiceClient::replay_webhooks, request).await?;
        format!("{counted} queued again for agent {agent}")
    } else {
        let request = DiscardWebhooksRequest { name, ids, request_id: request_id() };
        call!(client, AgentServiceClient::discard_webhooks, request).await?;
        format!("{counted} of agent {agent} discarded")
    };
    print(global.output, "ListWebhooksResponse", &ListWebhooksResponse { webhooks }, |_| {
        result.clone()
    })
}
