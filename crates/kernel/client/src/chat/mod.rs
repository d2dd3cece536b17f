//! Delivers a chat's message, and sends the repeats that the cluster allows.
//!
//! The called node decides by `rule.rs`, and runs a [`Chat`] for plain clients of the API. The HTTP
//! listener, the command line and the page run the chat themselves, so that they can go on through
//! another node. A repeat has the same request id, so that an agent which still knows the id runs
//! no second turn.

mod narrator;
mod rule;
#[cfg(test)]
mod tests;

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use fleet_proto::{
    error::{is_parked, status},
    resource::shortened,
    v1::{
        ChatRepeats, MessageAttempt, SendMessageRequest, SendMessageResponse,
        access_service_client::AccessServiceClient, send_message_response::Part,
    },
};
use fleet_types::limits;
use futures::{StreamExt, stream, stream::BoxStream};
pub use narrator::Narrator;
pub use rule::{Choices, Ending};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status};

use self::rule::Repeats;
use crate::{Client, Link, request_id};

/// Header in which a client states its choice over HTTP, and a node its decision over gRPC.
pub const REPEATS_HEADER: &str = "fleet-repeats";
/// Longest time for which a repeat waits for an agent that is away.
pub const AWAY_MAX: Duration = Duration::from_secs(60);
/// Pause between two attempts to reach an agent.
pub const PAUSE: Duration = Duration::from_millis(500);
/// Longest time for one attempt to reach an agent, which may have to wake first.
const ATTEMPT_MAX: Duration = Duration::from_secs(limits::WAKE_SECONDS_MAX + 10);

/// The parts of a reply.
pub type Answers = BoxStream<'static, Result<SendMessageResponse, Status>>;

/// Returns the error for a message that gets no repeat after a broken connection.
pub fn reply_lost(request: &SendMessageRequest) -> Status {
    let agent = shortened(&request.name);
    let why = format!(
        "the connection broke before agent {agent} had answered, and the agent may have acted \
         already: ask the agent before you send the message again"
    );
    status(Code::Aborted, "REPLY_LOST", why, &[("subject", &agent)])
}

/// A message, and the record of the attempts to deliver it.
pub struct Message {
    request: SendMessageRequest,
    is_http: bool,
    may_have_arrived: AtomicBool,
    /// True if the latest attempt is a repeat.
    is_repeat: AtomicBool,
}

impl Message {
    /// Makes one attempt. An attempt that is dropped on its way counts as arrived.
    ///
    /// # Errors
    /// The error of `call`, or `REPLY_LOST` if the request forbids the attempt.
    pub async fn attempt<T, F: Future<Output = Result<T, Status>>>(
        &self,
        call: impl FnOnce(SendMessageRequest) -> F,
    ) -> Result<T, Status> {
        let is_repeat = self.may_have_arrived.swap(true, Relaxed);
        // The node would refuse the repeat, so the caller need not wait for one.
        if is_repeat && self.request.repeats() == ChatRepeats::Never {
            return Err(reply_lost(&self.request));
        }
        self.is_repeat.store(is_repeat, Relaxed);
        let attempt = Some(MessageAttempt { is_repeat, is_http: self.is_http });
        let sent = call(SendMessageRequest { attempt, ..self.request.clone() }).await;
        if sent.as_ref().is_err_and(|error| !rule::may_have_arrived(error)) {
            self.forget_attempt();
        }
        sent
    }

    /// Notes that the latest attempt has begun no turn.
    fn forget_attempt(&self) {
        self.may_have_arrived.store(self.is_repeat.load(Relaxed), Relaxed);
    }
}

/// A way to call `SendMessage`.
#[tonic::async_trait]
pub trait Transport: Send + Sync {
    /// Sends a message. Each call to a node goes through [`Message::attempt`].
    async fn deliver(&self, message: &Message) -> Result<Response<Answers>, Status>;
}

#[tonic::async_trait]
impl Transport for Client {
    async fn deliver(&self, message: &Message) -> Result<Response<Answers>, Status> {
        let call = |link: Link| {
            let mut service = AccessServiceClient::new(link)
                .max_decoding_message_size(4 * limits::MESSAGE_BYTES_MAX);
            // `Client::call` unwraps one response, and the chat needs the headers.
            message.attempt(|it| async move { service.send_message(it).await.map(Response::new) })
        };
        let response = self.with_attempt(ATTEMPT_MAX).call(call).await?;
        Ok(response.map(StreamExt::boxed))
    }
}

/// The properties of a chat's caller.
#[derive(Clone, Copy, Default)]
pub struct Options {
    /// True for the HTTP listener.
    pub is_http: bool,
    /// True if the caller passes text on before the reply is complete.
    pub shows_deltas: bool,
    /// Longest wait until a node confirms a delivery.
    pub delivery_timeout: Option<Duration>,
    /// Longest wait for the first part, in case the agent refuses the message.
    pub first_part_timeout: Option<Duration>,
}

/// The reason why the agent does not work on a message.
#[derive(Debug)]
pub enum SendError {
    /// The agent or the cluster is away, and the caller may call [`Chat::send`] again.
    Away(Status),
    /// The chat has ended.
    Final(Status),
}

/// The end of an attempt that brought no part of a reply.
enum Failed {
    /// No node has confirmed that the agent works on the message.
    Sending(Status),
    /// The agent has got the message.
    Replying(Status),
}

/// A message on its way to a reply.
pub struct Chat {
    transport: Box<dyn Transport>,
    message: Message,
    options: Options,
    repeats: Repeats,
    answers: Answers,
}

impl Chat {
    /// Prepares a chat, and sends nothing yet.
    pub fn new(
        transport: impl Transport + 'static,
        request: SendMessageRequest,
        options: Options,
    ) -> Self {
        let message = Message {
            request,
            is_http: options.is_http,
            may_have_arrived: AtomicBool::new(false),
            is_repeat: AtomicBool::new(false),
        };
        Self {
            transport: Box::new(transport),
            message,
            options,
            repeats: Repeats::default(),
            answers: stream::empty().boxed(),
        }
    }

    /// Returns the request, with the latest agent and request id.
    pub fn request(&self) -> &SendMessageRequest {
        &self.message.request
    }

    /// Returns whether the agent may have begun a turn.
    pub fn may_have_arrived(&self) -> bool {
        self.message.may_have_arrived.load(Relaxed)
    }

    /// Chooses another agent for a message that has not arrived.
    pub fn redirect(&mut self, name: String) {
        self.message.request.name = name;
    }

    /// Delivers the message, without waiting for an agent that is away or for any answer.
    ///
    /// # Errors
    /// The refusal of the called node.
    pub async fn open(&mut self) -> Result<(), Status> {
        let limit = self.options.delivery_timeout.unwrap_or(Duration::MAX);
        let response = timeout(limit, self.transport.deliver(&self.message))
            .await
            .map_err(|_| Status::unavailable("no node has confirmed the delivery"))??;
        let decision = response.metadata().get(REPEATS_HEADER);
        self.repeats.are_allowed =
            decision.is_some_and(|word| word == ChatRepeats::AfterLoss.word());
        self.answers = response.into_inner();
        Ok(())
    }

    async fn attempt(&mut self) -> Result<(), Failed> {
        self.open().await.map_err(Failed::Sending)?;
        let limit = self.options.first_part_timeout.unwrap_or(Duration::MAX);
        match timeout(limit, self.answers.next()).await {
            Ok(Some(Err(error))) if Ending::of(&error) == Ending::NotNow => {
                self.message.forget_attempt();
                // The agent may answer the same id with the same refusal.
                self.message.request.request_id = request_id();
                Err(Failed::Sending(error))
            }
            Ok(Some(Err(error))) => Err(Failed::Replying(error)),
            Ok(Some(first)) => {
                let rest = std::mem::replace(&mut self.answers, stream::empty().boxed());
                self.answers = stream::iter([first]).chain(rest).boxed();
                Ok(())
            }
            Ok(None) => Err(Failed::Replying(without_end())),
            Err(_) => Ok(()),
        }
    }

    /// Delivers the message, and returns when the agent works on it.
    ///
    /// # Errors
    /// See [`SendError`].
    pub async fn send(&mut self) -> Result<(), SendError> {
        match self.attempt().await {
            Ok(()) => Ok(()),
            Err(Failed::Sending(it)) if it.code() == Code::Unavailable => Err(SendError::Away(it)),
            Err(Failed::Sending(error)) => Err(SendError::Final(error)),
            Err(Failed::Replying(error)) => self.repeat(error).await.map_err(SendError::Final),
        }
    }

    /// Sends the message again after a reply has ended with `loss`, as far as the rule allows.
    async fn repeat(&mut self, mut loss: Status) -> Result<(), Status> {
        'repeats: while self.repeats.take(Ending::of(&loss)) {
            let agent = shortened(&self.message.request.name);
            tracing::debug!(agent, why = loss.message(), "a chat asks again for a lost reply");
            let end = Instant::now() + AWAY_MAX;
            loss = loop {
                sleep(PAUSE).await;
                match self.attempt().await {
                    Ok(()) => return Ok(()),
                    Err(Failed::Replying(error)) => break error,
                    Err(Failed::Sending(error))
                        if error.code() == Code::Unavailable
                            && !is_parked(&error)
                            && Instant::now() < end => {}
                    // Only HTTP has a header that tells such a refusal from one without any turn.
                    Err(Failed::Sending(error)) if self.options.is_http => return Err(error),
                    Err(Failed::Sending(_)) => break 'repeats,
                }
            };
        }
        let is_unexplained = Ending::of(&loss) == Ending::CallLost;
        Err(if is_unexplained { reply_lost(&self.message.request) } else { loss })
    }

    /// Returns the next part of the reply. The last part is a `reply`.
    ///
    /// # Errors
    /// If the turn has failed, or its reply is lost for good.
    pub async fn next_part(&mut self) -> Result<SendMessageResponse, Status> {
        let mut answer = loop {
            match self.answers.next().await.unwrap_or_else(|| Err(without_end())) {
                Ok(answer) => break answer,
                Err(error) => self.repeat(error).await?,
            }
        };
        match &answer.part {
            Some(Part::Reply(_)) => answer.is_repeated = self.message.is_repeat.load(Relaxed),
            Some(Part::Delta(text)) => {
                self.repeats.has_shown_text |= self.options.shows_deltas && !text.is_empty();
            }
            // Events are no part of the reply, so they do not stand in the way of a repeat.
            Some(Part::Event(_)) => {}
            None => self.repeats.has_shown_text |= !answer.data.is_empty(),
        }
        Ok(answer)
    }

    /// Returns all further parts of the reply.
    pub fn into_answers(self) -> Answers {
        let parts = stream::try_unfold(Some(self), |chat| async {
            let Some(mut chat) = chat else { return Ok(None) };
            let answer = chat.next_part().await?;
            let rest = (!matches!(answer.part, Some(Part::Reply(_)))).then_some(chat);
            Ok(Some((answer, rest)))
        });
        parts.boxed()
    }
}

fn without_end() -> Status {
    Status::unavailable("the reply has no end")
}
