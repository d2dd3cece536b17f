//! Passes messages to agents, and decides for every client whether a message may be repeated.

use std::mem;

use fleet_client::chat::{
    Answers, Chat, Choices, Message, Options, REPEATS_HEADER, Transport, reply_lost,
};
use fleet_proto::{
    error::{reason, status},
    resource,
    v1::{
        Attachment, ChatRepeats, SendMessageRequest, SendMessageResponse, TurnEvent, TurnEventKind,
        access_service_client::AccessServiceClient, send_message_response::Part,
    },
};
use fleet_types::{AgentId, NodeId};
use futures::{FutureExt, StreamExt, TryStreamExt, future::ready};
use tokio::time::Instant;
use tonic::{
    Code, Response, Status, Streaming,
    metadata::{MetadataMap, MetadataValue},
    transport::Channel,
};

use super::{Agents, Answering, forwarded, node_away, repeatable, route::Place};

/// Leaves only the names and the outcomes of tools in the events of a reply.
///
/// The role caller may not read an agent's files or prompt, which thinking and results quote.
pub(super) fn without_texts_of_events(answers: Answers) -> Answers {
    let reduce = |mut answer: SendMessageResponse| -> Option<SendMessageResponse> {
        if let Some(Part::Event(event)) = &mut answer.part {
            // A kind of a later release may be as private as thinking.
            if matches!(event.kind(), TurnEventKind::Thinking | TurnEventKind::Unspecified) {
                return None;
            }
            *event = TurnEvent { text: String::new(), is_cut: false, ..mem::take(event) };
        }
        Some(answer)
    };
    answers.try_filter_map(move |answer| ready(Ok(reduce(answer)))).boxed()
}

impl Agents {
    /// Answers a client's call, with repeats unless the client sends them itself.
    pub(super) async fn begin_chat(
        &self,
        message: SendMessageRequest,
    ) -> Result<Response<Answers>, Status> {
        if message.attempt.is_some() {
            return self.admit_attempt(message).await;
        }
        let options = Options { shows_deltas: true, ..Options::default() };
        let mut chat = Chat::new(self.clone(), message, options);
        chat.open().await?;
        Ok(Response::new(chat.into_answers()))
    }

    /// Delivers a message, unless the attempt is a forbidden repeat.
    async fn admit_attempt(
        &self,
        message: SendMessageRequest,
    ) -> Result<Response<Answers>, Status> {
        let id = resource::parse_agent("name", &message.name)?;
        let request = ChatRepeats::parse("repeats", message.repeats)?;
        let attempt = message.attempt.unwrap_or_default();
        let (answering, place) = self.answering(&id, false).await?;
        let choices = Choices {
            request,
            fleet: place.repeats_chats.or(place.chats_run_once.then_some(false)),
            is_http: attempt.is_http,
        };
        if !choices.allow_repeats() {
            if attempt.is_repeat {
                return Err(reply_lost(&message));
            }
            if let Answering::There(client, _) = answering {
                self.probe(&id, &place, *client).await?;
            }
        }
        let mut response = Response::new(self.pass_message(&message, &MetadataMap::new()).await?);
        let decision = ChatRepeats::from(Some(choices.allow_repeats())).word();
        response.metadata_mut().insert(REPEATS_HEADER, MetadataValue::from_static(decision));
        Ok(response)
    }

    /// Checks that the agent's node answers, with an empty message, which every release refuses.
    ///
    /// The connection to a dead node stays open for seconds. A message that went into it would have
    /// an unknown outcome, and could not follow its agent to the next node.
    async fn probe(
        &self,
        id: &AgentId,
        place: &Place,
        mut node: AccessServiceClient<Channel>,
    ) -> Result<(), Status> {
        let empty = SendMessageRequest { name: resource::agent(id), ..Default::default() };
        let error = tokio::select! {
            answer = node.send_message(forwarded(empty)) => answer.err().map(repeatable),
            error = self.routes.fenced(id, NodeId(place.node_id)) => Some(error),
        };
        match error.filter(|it| it.code() == Code::Unavailable && reason(it).is_none()) {
            Some(silence) => Err(node_away(&silence, place, "none")),
            None => Ok(()),
        }
    }

    /// Gives a message to an agent of this node. A failed turn gets the cause that the node knows.
    async fn send_here(
        &self,
        id: AgentId,
        message: &SendMessageRequest,
    ) -> Result<Answers, Status> {
        let (began, entry) = (Instant::now(), self.entry.get().cloned().unwrap_or_default());
        let answers: Answers = self.host.send_message(&id, message.clone()).await?;
        // A customer must not read the amounts of a budget.
        let is_of_customer: bool = message.no_commands;
        let explain = move |error: Status| {
            let is_failed: bool = reason(&error).is_some_and(|it| it == "AGENT_REFUSED");
            let cause = entry.upgrade().and_then(|it| it.causes.since(&id, began));
            let Some(cause) = cause.filter(|_| is_failed) else { return error };
            let cause: &str =
                cause.split_once(':').filter(|_| is_of_customer).map_or(&cause, |it| it.0);
            let why: String = format!("agent {id} gets no answer from its model: {cause}");
            status(error.code(), "AGENT_REFUSED", why, &[("subject", &id.to_string())])
        };
        Ok(answers.map_err(explain).boxed())
    }

    /// Gives a message to the host of its agent, once.
    pub(super) async fn pass_message(
        &self,
        message: &SendMessageRequest,
        headers: &MetadataMap,
    ) -> Result<Answers, Status> {
        let send = |id: AgentId, answering| {
            let sent = async move {
                let Answering::There(mut client, place) = answering else {
                    return self.send_here(id, message).await;
                };
                let mut packed: SendMessageRequest = message.clone();
                let files: Vec<Attachment> = mem::take(&mut packed.attachments);
                packed.attach(files);
                let answers: Response<Streaming<SendMessageResponse>> =
                    client.send_message(forwarded(packed)).await.map_err(repeatable)?;
                Ok(self.relay_reply(id, place, answers.into_inner()))
            };
            sent.boxed()
        };
        self.reach(&message.name, headers, send).await
    }
}

#[tonic::async_trait]
impl Transport for Agents {
    async fn deliver(&self, message: &Message) -> Result<Response<Answers>, Status> {
        message.attempt(|request| self.admit_attempt(request)).await
    }
}
