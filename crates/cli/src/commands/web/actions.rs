//! Carries out the actions of the page. Each action is one call of the public API.

use std::time::Duration;

use fleet_client::Client;
use fleet_proto::{
    json::to_json,
    v1::{
        AdmitPersonRequest, LinkChannelRequest, ListWaitingPersonsRequest,
        ListWaitingPersonsResponse, RestartAgentRequest, SendMessageRequest, StartAgentRequest,
        StopAgentRequest, access_service_client::AccessServiceClient,
        agent_service_client::AgentServiceClient,
    },
};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use serde::Deserialize;
use serde_json::json;
use tonic::{Status, Streaming};

use super::answers::Content;
use crate::client::{call, request_id};

/// Longest wait for the beginning of an agent's answer. A node tries for 4 minutes to wake an agent.
const WAKING_MAX: Duration = Duration::from_secs(270);

/// An action on one agent, named like its method. The cluster checks the values.
#[derive(Deserialize)]
#[serde(tag = "method", deny_unknown_fields)]
pub(super) enum Action {
    StartAgent {},
    StopAgent {},
    RestartAgent {},
    SendMessage { text: String },
    LinkChannel { channel: String, relink: bool },
    ListWaitingPersons {},
    AdmitPerson { channel: String, id: String },
}

/// Passes on the messages of a call, which begins only when the stream is read.
fn relay<T: prost::Message + 'static>(
    message: &'static str,
    call: impl Future<Output = Result<Streaming<T>, Status>> + Send + 'static,
) -> Content {
    Content::Streamed(call.try_flatten_stream().map_ok(move |it| to_json(message, &it)).boxed())
}

/// Carries out an action on the agent with the resource name `name`.
pub(super) async fn run(client: &Client, name: String, action: Action) -> Result<Content, Status> {
    let request_id: String = request_id();
    let patient: Client = client.with_attempt(WAKING_MAX);
    match action {
        Action::StartAgent {} => {
            let request: StartAgentRequest = StartAgentRequest { name, request_id };
            call!(client, AgentServiceClient::start_agent, request).await?;
        }
        Action::StopAgent {} => {
            let request: StopAgentRequest = StopAgentRequest { name, request_id };
            call!(client, AgentServiceClient::stop_agent, request).await?;
        }
        Action::RestartAgent {} => {
            let request: RestartAgentRequest =
                RestartAgentRequest { name, request_id, wait_for_idle: false };
            call!(client, AgentServiceClient::restart_agent, request).await?;
        }
        Action::AdmitPerson { channel, id } => {
            let request: AdmitPersonRequest = AdmitPersonRequest { name, channel, id };
            call!(patient, AccessServiceClient::admit_person, request).await?;
        }
        Action::ListWaitingPersons {} => {
            let request: ListWaitingPersonsRequest = ListWaitingPersonsRequest { name };
            let waiting: ListWaitingPersonsResponse =
                call!(patient, AccessServiceClient::list_waiting_persons, request).await?;
            return Ok(Content::Whole(to_json("fleet.v1.ListWaitingPersonsResponse", &waiting)));
        }
        Action::SendMessage { text } => {
            let request: SendMessageRequest =
                SendMessageRequest { name, text, request_id, ..Default::default() };
            return Ok(relay("fleet.v1.SendMessageResponse", async move {
                call!(patient, AccessServiceClient::send_message, request).await
            }));
        }
        Action::LinkChannel { channel, relink } => {
            let request: LinkChannelRequest = LinkChannelRequest { name, channel, relink };
            return Ok(relay("fleet.v1.LinkChannelResponse", async move {
                call!(patient, AccessServiceClient::link_channel, request).await
            }));
        }
    }
    // The cluster's response names the agent's node, so the browser does not get it.
    Ok(Content::Whole(json!({})))
}
