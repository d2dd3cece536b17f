//! Sends the new bot one message, because a model that passes a short trial call may still refuse
//! the long prompt or the tools of a gateway.

use std::time::Duration;

use anyhow::{Context, Result};
use fleet_client::{
    Client,
    chat::{Chat, Options},
};
use fleet_proto::{
    resource,
    v1::{
        GetAgentRequest, SendMessageRequest, agent::DesiredState,
        agent_service_client::AgentServiceClient, send_message_response::Part,
    },
};
use fleet_types::AgentId;
use tonic::Status;

use crate::{
    client::{call, request_id},
    exit::{self, Refused},
};

async fn reply_of(client: &Client, id: &AgentId) -> Result<String, Status> {
    let request = SendMessageRequest {
        name: resource::agent(id),
        text: "Say hello in a few words.".into(),
        session: "fleet-cluster-test".into(),
        request_id: request_id(),
        ..Default::default()
    };
    let mut chat = Chat::new(client.clone(), request, Options::default());
    chat.open().await?;
    loop {
        if let Some(Part::Reply(text)) = chat.next_part().await?.part {
            return Ok(text);
        }
    }
}

/// Fails unless the bot answers with something else than its apology.
pub async fn check_answer(client: &Client, id: &AgentId, timeout_s: u64) -> Result<()> {
    let request = GetAgentRequest { name: resource::agent(id) };
    let answer = call!(client, AgentServiceClient::get_agent, request).await?;
    let agent = answer.agent.context("the answer has no agent")?;
    if agent.desired_state() == DesiredState::Stopped {
        let text = format!("{id} is stopped: run `fleet-cluster agent start {id}`");
        return Err(Refused { text, exit: exit::REFUSED }.into());
    }
    let bot = agent.spec.and_then(|spec| spec.bot).unwrap_or_default();
    eprintln!("waiting for the first answer of {id}");
    let reply = tokio::time::timeout(Duration::from_secs(timeout_s), reply_of(client, id)).await;
    let fault = match reply {
        Ok(Ok(text)) if text.trim() != bot.apology_in_force().trim() => return Ok(()),
        Ok(Ok(_)) => "answers with its apology".into(),
        Ok(Err(error)) => format!("gives no answer ({})", error.message()),
        Err(_) => format!("has not answered within {timeout_s} s"),
    };
    let text = format!(
        "{id} {fault}. Its model may be too slow, take no tools, or have too small a context: \
         `fleet-cluster agent logs {id}` has the cause, and --replace takes another model"
    );
    Err(Refused { text, exit: 1 }.into())
}
