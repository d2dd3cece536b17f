//! Delivers a chat's message, waits for an agent that is away, and asks again for a lost reply.
//!
//! A repeat has the same request id, so that an agent which still knows the id runs no second turn.
//! No repeat follows streamed text, because a second reply could contradict that text.

use std::time::Duration;

use fleet_client::{Client, Link, request_id};
use fleet_proto::{
    error::{metadata, reason},
    resource::shortened,
    v1::{
        SendMessageRequest, SendMessageResponse, access_service_client::AccessServiceClient,
        send_message_response::Part,
    },
};
use fleet_types::{SessionName, limits};
use futures::{StreamExt, stream, stream::BoxStream};
use http::StatusCode;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status, Streaming};

use super::{
    members::addressee,
    prompt::{Prompt, Session},
    refusal::Refusal,
};

/// Longest time for which a request waits for an agent that is away.
const AWAY_MAX: Duration = Duration::from_secs(60);
/// Longest time for one attempt to reach an agent, which may have to wake first.
const ATTEMPT: Duration = Duration::from_secs(limits::WAKE_SECONDS_MAX + 10);
/// Pause between two attempts to reach an agent.
const PAUSE: Duration = Duration::from_millis(500);
/// Longest time for which an answer holds its status back, in case the agent refuses the message.
const FIRST_PART_WAIT: Duration = Duration::from_secs(10);
/// Most repeats after the connection to a node broke.
const REPEATS_FOR_NODES: u32 = 3;
/// Most repeats after the agent's process ended. A move or the end of a lease ends the process,
/// but the message itself may also crash the agent.
const REPEATS_FOR_PROCESS: u32 = 1;

pub(super) type Answers = BoxStream<'static, Result<SendMessageResponse, Status>>;

/// A message on its way to a reply.
pub(super) struct Delivery {
    client: Client,
    prompt: Prompt,
    request: SendMessageRequest,
    pub(super) may_have_arrived: bool,
    /// True once the client has got text of the reply.
    has_streamed: bool,
    repeats_left_for_nodes: u32,
    repeats_left_for_process: u32,
}

/// The end of an attempt that brought no part of a reply.
enum Failed {
    /// No node has confirmed that the agent works on the message.
    Sending(Status),
    /// The agent has got the message.
    Replying(Status),
}

impl Delivery {
    pub(super) async fn new(
        client: &Client,
        mut prompt: Prompt,
        id: &str,
    ) -> Result<Self, Refusal> {
        let session: SessionName = match &prompt.session {
            // A request with its own history must not see the conversation of another request.
            Session::Once => SessionName::of_single_chat(id),
            Session::NewChain => SessionName::of_responses(id),
            Session::Named(name) => name.clone(),
        };
        let mut request: SendMessageRequest = SendMessageRequest {
            name: addressee(client, &prompt, id).await?,
            text: std::mem::take(&mut prompt.text),
            session: session.into(),
            // The users of a client must give the agent no commands, whichever role the grant has.
            no_commands: true,
            request_id: id.into(),
            ..Default::default()
        };
        request.attach(std::mem::take(&mut prompt.attachments));
        Ok(Self {
            client: client.clone(),
            prompt,
            request,
            may_have_arrived: false,
            has_streamed: false,
            repeats_left_for_nodes: REPEATS_FOR_NODES,
            repeats_left_for_process: REPEATS_FOR_PROCESS,
        })
    }

    /// Returns the name of the agent, as `fleet/agent`.
    pub(super) fn agent(&self) -> String {
        shortened(&self.request.name)
    }

    /// Sends the message through the first voter that answers.
    async fn attempt(&mut self) -> Result<Answers, Failed> {
        let request: &SendMessageRequest = &self.request;
        let call = |link: Link| async move {
            AccessServiceClient::new(link)
                .max_decoding_message_size(4 * limits::MESSAGE_BYTES_MAX)
                .send_message(request.clone())
                .await
        };
        let client: Client = self.client.with_attempt(ATTEMPT).without_patience();
        let mut may_have_arrived: bool = false;
        let sent: Result<Streaming<SendMessageResponse>, Status> =
            client.attempts(call, &mut may_have_arrived).await;
        self.may_have_arrived |= may_have_arrived;
        let mut rest: Streaming<SendMessageResponse> = sent.map_err(Failed::Sending)?;
        match timeout(FIRST_PART_WAIT, rest.message()).await {
            Ok(Err(error)) if reason(&error).as_deref() == Some("AGENT_NOT_NOW") => {
                // The agent has not acted, but may answer the same id with the same refusal.
                self.request.request_id = request_id();
                Err(Failed::Sending(error))
            }
            Ok(Err(error)) => Err(Failed::Replying(error)),
            Ok(Ok(first)) => Ok(stream::iter(first.map(Ok)).chain(rest).boxed()),
            Err(_) => Ok(rest.boxed()),
        }
    }

    /// Sends the message until the agent takes the message or has been away for too long.
    pub(super) async fn send(&mut self) -> Result<Answers, Refusal> {
        let mut end: Instant = Instant::now() + AWAY_MAX;
        loop {
            match self.attempt().await {
                Ok(answers) => return Ok(answers),
                Err(Failed::Replying(error)) => {
                    self.allow_repeat(error)?;
                    end = Instant::now() + AWAY_MAX;
                }
                Err(Failed::Sending(error))
                    if error.code() == Code::Unavailable && Instant::now() < end => {}
                Err(Failed::Sending(error))
                    if error.code() == Code::Unavailable && !self.may_have_arrived =>
                {
                    return Err(error.into());
                }
                Err(Failed::Sending(error)) => {
                    return Err(Refusal::from(error).without_repetition());
                }
            }
            sleep(PAUSE).await;
            if !matches!(self.prompt.session, Session::Named(_))
                && !self.may_have_arrived
                && let Ok(name) =
                    addressee(&self.client, &self.prompt, &self.request.request_id).await
            {
                self.request.name = name;
            }
        }
    }

    /// Counts a repeat after a reply has ended with `error`, or returns the client's refusal.
    fn allow_repeat(&mut self, error: Status) -> Result<(), Refusal> {
        self.may_have_arrived = true;
        let reason: Option<String> = reason(&error);
        let left: &mut u32 = match reason.as_deref() {
            Some("REPLY_LOST") if metadata(&error, "node").is_none() => {
                &mut self.repeats_left_for_process
            }
            Some("REPLY_LOST") | None => &mut self.repeats_left_for_nodes,
            Some(_) => &mut 0,
        };
        let agent: String = shortened(&self.request.name);
        if *left > 0 && !self.has_streamed {
            *left -= 1;
            tracing::debug!(agent, why = error.message(), "a chat asks again for a lost reply");
            return Ok(());
        }
        if reason.is_some() {
            return Err(Refusal::from(error).without_repetition());
        }
        let why: String = format!("the reply of agent {agent} was lost, and it may have acted");
        Err(Refusal::new(StatusCode::BAD_GATEWAY, "REPLY_LOST", why))
    }

    /// Returns the next part of the reply. Replaces `answers` when the message is repeated.
    pub(super) async fn next(
        &mut self,
        answers: &mut Answers,
    ) -> Result<SendMessageResponse, Refusal> {
        loop {
            match answers.next().await {
                Some(Ok(answer)) => {
                    let has_text: bool =
                        matches!(&answer.part, Some(Part::Delta(text)) if !text.is_empty());
                    self.has_streamed |= self.prompt.shows_deltas() && has_text;
                    return Ok(answer);
                }
                Some(Err(error)) => self.allow_repeat(error)?,
                None => self.allow_repeat(Status::unavailable("the reply has no end"))?,
            }
            sleep(PAUSE).await;
            *answers = self.send().await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_client::{Identity, Relay, Sender};
    use futures::FutureExt;

    use super::*;
    use crate::http_api::prompt::{Api, Envelope};

    #[tokio::test]
    async fn only_text_that_the_client_has_got_forbids_a_repeat() {
        let nobody = Identity {
            cluster: "0123456789abcdef".parse().unwrap(),
            ca_pem: String::new(),
            certificate_pem: String::new(),
            key_pem: String::new(),
            own: None,
        };
        let relay = Relay::new(&nobody, &[]).unwrap();
        let client = relay.client(Sender::Agent(&"f/a".parse().unwrap()), Duration::ZERO);
        for (stream, text, repeats) in [(true, "ye", false), (true, "", true), (false, "ye", true)]
        {
            let messages = [serde_json::json!({"role": "user", "content": "hi"})];
            let body = serde_json::json!({"model": "f/a", "stream": stream, "messages": messages});
            let envelope = Envelope { api: Api::Chat, session: None, ignores_user: false };
            let prompt = Prompt::read(body.to_string().as_bytes(), &envelope).unwrap();
            let mut delivery = Delivery::new(&client, prompt, "1").await.unwrap();
            let delta =
                SendMessageResponse { part: Some(Part::Delta(text.into())), ..Default::default() };
            let mut answers = stream::iter([Ok(delta), Err(Status::unknown("broken"))]).boxed();
            delivery.next(&mut answers).await.unwrap();
            assert_eq!(delivery.next(&mut answers).now_or_never().is_none(), repeats, "{body}");
        }
    }
}
