//! Answers a request for a chat completion or a response, whole or as a stream of events.

use std::time::Duration;

use fleet_client::chat::REPEATS_HEADER;
use fleet_proto::v1::ChatRepeats;
use fleet_runtime::shares::in_turn;
use futures::{StreamExt, stream};
use http::{StatusCode, request::Parts};
use hyper::body::Bytes;
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    Answer, HttpApi,
    body::{Arriving, CHAT_BYTES_MAX, PLAIN_BYTES_MAX},
    chains::{Chain, Claim},
    completion::Completion,
    header, json_response,
    prompt::{Api, Envelope, Prompt},
    refusal::Refusal,
    repeats::{Fingerprint, Ticket, is_langchain},
    responses::ResponseWriter,
    senders::Admitted,
    stream_response,
    turn::{Origin, Reply, Step, Turn},
};

/// Longest time for a request without a stream. The clients of OpenAI give up after ten minutes.
const WHOLE_MAX: Duration = Duration::from_secs(570);
/// Longest silence within a stream, after which a comment keeps proxies from closing it.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Most text in one event of a stream, in bytes, because some clients limit the length of a line.
const DELTA_BYTES_MAX: usize = 8 << 10;

/// Writes a reply in the form of one API. All methods but `whole` return events of a stream.
///
/// `reasoning` has the events of the turn, if the client has asked for them. They never become
/// calls of tools in OpenAI's form, because the client would run those.
pub(super) trait Writer: Send {
    fn whole(&mut self, reply: &Reply, reasoning: Option<&str>) -> Value;
    fn opening(&mut self, has_reasoning: bool) -> String;
    fn reasoning_delta(&mut self, text: &str) -> String;
    fn delta(&mut self, text: &str) -> String;
    fn closing(&mut self, reply: &Reply, reasoning: Option<&str>) -> String;
    fn failure(&mut self, refusal: &Refusal) -> String;
}

/// Divides a text into the events that `write` makes of its pieces.
fn in_pieces(mut text: &str, mut write: impl FnMut(&str) -> String) -> String {
    let mut events: String = String::new();
    while !text.is_empty() {
        let end: usize = text.floor_char_boundary(DELTA_BYTES_MAX);
        events += &write(&text[..end]);
        text = &text[end..];
    }
    events
}

/// A turn on its way to one client.
struct Output {
    turn: Turn,
    writer: Box<dyn Writer>,
}

impl Output {
    async fn into_whole(mut self, agent: &str, arrived: Instant) -> Answer {
        let Ok(reply) = timeout_at(arrived + WHOLE_MAX, self.turn.reply()).await else {
            let why: String = format!(
                "agent {agent} has not replied within {} s, and works on: use `stream` or \
                 /v1/tasks for long work",
                WHOLE_MAX.as_secs()
            );
            return Err(Refusal::new(StatusCode::GATEWAY_TIMEOUT, "DEADLINE_EXCEEDED", why));
        };
        let whole: Value = self.writer.whole(&reply?, self.turn.reasoning().as_deref());
        Ok(json_response(StatusCode::OK, &whole))
    }

    /// Returns the next events of the stream, and the output unless they are the last.
    async fn events(mut self) -> (String, Option<Self>) {
        match timeout(SILENCE_MAX, self.turn.next()).await {
            Err(_) => (": working\n\n".into(), Some(self)),
            Ok(Step::Reasoning(text)) => {
                (in_pieces(&text, |it| self.writer.reasoning_delta(it)), Some(self))
            }
            Ok(Step::Delta(text)) => (in_pieces(&text, |it| self.writer.delta(it)), Some(self)),
            Ok(Step::End(Ok(reply))) => {
                let rest: String = in_pieces(&self.turn.rest(&reply), |it| self.writer.delta(it));
                (rest + &self.writer.closing(&reply, self.turn.reasoning().as_deref()), None)
            }
            Ok(Step::End(Err(refusal))) => (self.writer.failure(&refusal), None),
        }
    }

    fn into_stream(mut self) -> Answer {
        let opening: String = self.writer.opening(self.turn.reasoning().is_some());
        let rest = stream::unfold(Some(self), |output| async { Some(output?.events().await) });
        let events = stream::iter([opening]).chain(rest).map(|text| Ok(Bytes::from(text)));
        Ok(stream_response("text/event-stream", events))
    }
}

/// Parses a request. A large body gets its own thread, so that other requests need not wait.
async fn parse(
    entry: &HttpApi,
    sender: &Admitted,
    head: Parts,
    body: Bytes,
    envelope: Envelope,
) -> Result<(Prompt, Fingerprint), Refusal> {
    let arrived: Instant = Instant::now();
    let is_large: bool = body.len() > PLAIN_BYTES_MAX;
    let work = move || -> Result<(Prompt, Fingerprint), Refusal> {
        Ok((Prompt::read(&body, &envelope)?, Fingerprint::of(&head, &body, arrived)?))
    };
    if !is_large {
        return work();
    }
    let turn = entry.parsing.take(&sender.place.fleet).await;
    in_turn(turn, work).await.map_err(|_| Refusal::unavailable("this node is stopping"))?
}

/// Reads the header `Fleet-Failure-Status`.
fn wants_final_status(head: &Parts) -> Result<bool, Refusal> {
    match header(head, "fleet-failure-status")? {
        None => Ok(false),
        Some("400") => Ok(true),
        Some(other) => {
            let why = format!("\"{other:.40}\" is no choice: write 400, or leave the header out");
            Err(Refusal::invalid_field("Fleet-Failure-Status", &why))
        }
    }
}

/// Reads the header `Fleet-Events`.
fn wants_events(head: &Parts) -> Result<bool, Refusal> {
    let word: &str = header(head, "fleet-events")?.unwrap_or("false");
    // Python writes `True`.
    word.to_ascii_lowercase().parse().map_err(|_| {
        let why: String = format!("\"{word:.40}\" is no choice: write true or false");
        Refusal::invalid_field("Fleet-Events", &why)
    })
}

impl HttpApi {
    pub(super) async fn chat(
        &self,
        sender: &Admitted,
        head: &Parts,
        body: &mut Arriving,
        api: Api,
        ignores_user: bool,
    ) -> Answer {
        let envelope = Envelope {
            api,
            session: header(head, "fleet-session")?.map(str::to_owned),
            ignores_user,
            repeats: ChatRepeats::from_word(header(head, REPEATS_HEADER)?.unwrap_or("default"))
                .map_err(|why| Refusal::invalid_field("Fleet-Repeats", &why))?,
            wants_events: wants_events(head)?,
        };
        let wants_final_status = wants_final_status(head)?;
        let body: Bytes = body.whole(CHAT_BYTES_MAX, &sender.place).await?;
        let arrived: Instant = Instant::now();
        let (mut prompt, fingerprint): (Prompt, Fingerprint) =
            parse(self, sender, head.clone(), body, envelope).await?;
        let chain: Chain = Chain::resolve(&sender.client, &mut prompt).await?;
        self.repeats.forget_if_orphaned(&fingerprint, &sender.client).await;
        let previous: Option<String> = prompt.previous_response_id.take();
        let claim: Option<Claim> = previous
            .as_ref()
            .filter(|_| matches!(chain, Chain::Known(_)))
            .map(|id| self.continued.claim(id));
        let Prompt { is_streamed, wants_usage_chunk, wants_events, .. } = prompt;
        let (mut turn, ticket): (Turn, Ticket) = self.repeats.join_or_begin(fingerprint, |id| {
            claim.iter().try_for_each(Claim::check)?;
            Ok(Turn::begin(sender, prompt, id))
        })?;
        if wants_events {
            turn.show_events();
        }
        let answering = async move {
            let origin: Origin = turn.origin().await?;
            let agent: String = origin.agent.clone();
            let writer: Box<dyn Writer> = match api {
                Api::Chat => Box::new(Completion { origin, wants_usage_chunk }),
                Api::Responses => Box::new(ResponseWriter::new(origin, &chain, previous, claim)),
            };
            let output: Output = Output { turn, writer };
            if is_streamed {
                output.into_stream()
            } else {
                output.into_whole(&agent, arrived).await
            }
        };
        let (answer, failure): (Answer, Option<Refusal>) = match answering.await {
            Ok(response) => (Ok(response), None),
            Err(it) if wants_final_status => (Err(it.with_final_status()), None),
            Err(it) if is_langchain(head) => (Err(it.with_langchain_status()), None),
            Err(it) => (Err(it.clone()), Some(it).filter(Refusal::invites_forbidden_repeat)),
        };
        ticket.answered(failure);
        answer
    }
}
