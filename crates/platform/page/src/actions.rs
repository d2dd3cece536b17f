//! Carries out the actions of the page. Each action is one call of the public API.

use std::time::Duration;

use fleet_client::{
    Client, call,
    chat::{Chat, Options},
    request_id,
};
use fleet_proto::{
    error::reason,
    json::to_json,
    v1::{
        AdmitPersonRequest, LinkChannelRequest, ListWaitingPersonsRequest,
        ListWaitingPersonsResponse, RestartAgentRequest, SendMessageRequest, StartAgentRequest,
        StopAgentRequest, access_service_client::AccessServiceClient,
        agent_service_client::AgentServiceClient,
    },
};
use futures::{Stream, StreamExt, TryFutureExt, TryStreamExt};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use tonic::Status;

use crate::answers::Content;

/// Longest wait of a restart for an idle moment.
const IDLE_MAX: Duration = Duration::from_secs(148);

/// Longest wait for the beginning of an agent's answer. A node tries for 4 minutes to wake an agent.
pub(crate) const WAKING_MAX: Duration = Duration::from_secs(270);

/// An action on one agent, named like its method. The cluster checks the values.
#[derive(Deserialize)]
#[serde(tag = "method", deny_unknown_fields)]
pub(crate) enum Action {
    StartAgent {},
    StopAgent {},
    RestartAgent {},
    SendMessage { text: String },
    LinkChannel { channel: String, relink: bool },
    ListWaitingPersons {},
    AdmitPerson { channel: String, id: String },
}

/// Passes on the messages of a call, which begins only when the stream is read.
fn relay<T: prost::Message + 'static, S: Stream<Item = Result<T, Status>> + Send + 'static>(
    message: &'static str,
    call: impl Future<Output = Result<S, Status>> + Send + 'static,
) -> Content {
    Content::Streamed(call.try_flatten_stream().map_ok(move |it| to_json(message, &it)).boxed())
}

/// Restarts an agent at an idle moment, like `agent restart` with its default timeout.
async fn restart(client: &Client, name: String, request_id: String) -> Result<(), Status> {
    let began = Instant::now();
    let mut request = RestartAgentRequest { name, request_id, wait_for_idle: true };
    loop {
        match call!(client, AgentServiceClient::restart_agent, request).await {
            Err(it) if reason(&it).as_deref() == Some("AGENT_BUSY") => {
                request.wait_for_idle = began.elapsed() < IDLE_MAX;
            }
            answer => return answer.map(drop),
        }
    }
}

/// Carries out an action on the agent with the resource name `name`.
pub(crate) async fn run(client: &Client, name: String, action: Action) -> Result<Content, Status> {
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
        Action::RestartAgent {} => restart(&patient, name, request_id).await?,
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
            let options = Options { shows_deltas: true, ..Options::default() };
            let mut chat = Chat::new(client.clone(), request, options);
            return Ok(relay("fleet.v1.SendMessageResponse", async move {
                chat.open().await?;
                Ok(chat.into_answers())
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
