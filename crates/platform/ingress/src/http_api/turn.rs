//! Runs a turn apart from its request, so that a repeat of the request can take the turn over.

use std::{sync::Arc, time::Duration};

use fleet_client::{Client, chat::Narrator};
use fleet_proto::{
    convert::api::timestamp,
    error::reason,
    resource::shortened,
    v1::{
        GetAgentRequest, SendMessageResponse, TokenCounts,
        agent_service_client::AgentServiceClient, send_message_response::Part,
    },
};
use fleet_runtime::clock;
use fleet_types::Timestamp;
use http::StatusCode;
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::{sync::watch, time::timeout};
use tonic::Code;

use super::{
    delivery,
    prompt::Prompt,
    refusal::Refusal,
    senders::{Admitted, Place},
};

/// Most bytes that pass before the complete reply.
const DELTAS_BYTES_MAX: usize = 1 << 20;
/// Most bytes of events. One turn has fewer, but a repeated turn sends its events again.
const REASONING_BYTES_MAX: usize = 2 << 20;
/// Longest wait for the leader's word on an agent, because a chat must work without a leader.
const LOOKUP_MAX: Duration = Duration::from_secs(2);

/// The facts about a turn that are known once an agent has the message.
#[derive(Clone)]
pub(super) struct Origin {
    /// Id of the turn: 32 hexadecimal digits.
    pub(super) id: String,
    /// Name of the agent, as `fleet/agent`.
    pub(super) agent: String,
    /// Time of the delivery, in seconds since 1970.
    pub(super) created: u64,
    /// The same by the cluster's time, which also dates the creation of agents.
    delivered: Timestamp,
}

impl Origin {
    /// Returns whether the agent is known to be deleted, even if another agent has its name now.
    pub(super) async fn has_lost_agent(&self, client: &Client) -> bool {
        let name: String = format!("fleets/{}", self.agent.replace('/', "/agents/"));
        let get = |link| {
            let request: GetAgentRequest = GetAgentRequest { name: name.clone() };
            async { AgentServiceClient::new(link).get_agent(request).await }
        };
        match timeout(LOOKUP_MAX, client.call(get)).await {
            Ok(Ok(answer)) => answer.agent.and_then(|it| it.create_time).is_some_and(|created| {
                let delivered = timestamp(self.delivered);
                (created.seconds, created.nanos) > (delivered.seconds, delivered.nanos)
            }),
            Ok(Err(refusal)) => {
                refusal.code() == Code::NotFound
                    || reason(&refusal).as_deref() == Some("ID_MISMATCH")
            }
            Err(_) => false,
        }
    }
}

/// Numbers of tokens, as OpenAI counts them.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    /// Tokens of prompts, including `cached` and `cache_write`.
    pub(super) input: u64,
    pub(super) cached: u64,
    pub(super) cache_write: u64,
    pub(super) output: u64,
    pub(super) total: u64,
}

/// The complete reply of an agent.
#[derive(Clone)]
pub(super) struct Reply {
    pub(super) text: String,
    /// All zero if the usage is unknown, because clients fail on an absent usage.
    pub(super) usage: Usage,
    /// True if the host has replaced bytes that were no UTF-8.
    is_inexact: bool,
    /// True if the turn may have run twice.
    is_repeated: bool,
    /// True if the text ends at the model's limit of output tokens.
    pub(super) is_cut: bool,
}

impl Reply {
    /// Adds the fields that OpenAI does not have to an answer.
    pub(super) fn mark(&self, answer: &mut Value) {
        for (field, is_set) in [("inexact", self.is_inexact), ("repeated", self.is_repeated)] {
            if is_set {
                answer[field] = true.into();
            }
        }
    }
}

/// News of a turn.
pub(super) enum Step {
    /// Events, as text.
    Reasoning(String),
    Delta(String),
    End(Result<Reply, Refusal>),
}

#[derive(Default)]
struct Progress {
    origin: Option<Origin>,
    reasoning: String,
    deltas: String,
    end: Option<Result<Reply, Refusal>>,
    may_have_arrived: bool,
}

/// A view of a turn. The node stops following the turn when the last view is dropped.
#[derive(Clone)]
pub(super) struct Turn {
    progress: watch::Receiver<Progress>,
    /// Number of bytes that this view has returned as deltas.
    shown: usize,
    /// The same number for the reasoning. None if the request has not asked for events.
    reasoning_shown: Option<usize>,
}

impl From<&TokenCounts> for Usage {
    fn from(counts: &TokenCounts) -> Self {
        let guessed: u64 = counts.estimated_tokens.saturating_sub(counts.estimated_output_tokens);
        let cached: u64 = counts.cached_input_tokens;
        let input: u64 = counts.input_tokens.saturating_add(cached).saturating_add(guessed);
        let output: u64 = counts.output_tokens.saturating_add(counts.estimated_output_tokens);
        let total: u64 = input.saturating_add(output);
        Self { input, cached, cache_write: counts.cache_write_tokens, output, total }
    }
}

/// Returns the JSON of a reply, without the code fence and the words that models put around it.
fn only_json(reply: &str) -> Result<String, Refusal> {
    let fenced: Option<&str> =
        reply.split_once("```").and_then(|(_, rest)| Some(rest.rsplit_once("```")?.0));
    let found: Option<&str> = [Some(reply), fenced.map(|it| it.trim_start_matches("json"))]
        .into_iter()
        .flatten()
        .find(|text| serde_json::from_str::<IgnoredAny>(text).is_ok());
    found.map(|text| text.trim().into()).ok_or_else(|| {
        let why: String = format!("the request asks for JSON, but the agent replied: {reply:.500}");
        Refusal::new(StatusCode::BAD_GATEWAY, "REPLY_NOT_JSON", why)
    })
}

/// Returns the part of the complete reply that a stream still lacks.
///
/// An agent may revise what it wrote first. A stream takes nothing back, so the revision follows.
fn missing(shown: &str, reply: &str) -> String {
    match reply.strip_prefix(shown) {
        Some(rest) => rest.into(),
        None if shown.contains(reply.trim()) => String::new(),
        None => format!("\n\n{reply}"),
    }
}

fn stopped() -> Refusal {
    Refusal::unavailable("this node is stopping, and the agent may have acted").without_repetition()
}

/// Delivers the message, publishes the deltas, and returns the reply.
async fn follow(
    client: &Client,
    mut prompt: Prompt,
    id: String,
    progress: &watch::Sender<Progress>,
) -> Result<Reply, Refusal> {
    let shows_deltas: bool = prompt.shows_deltas();
    let wants_json: bool = prompt.wants_json;
    let mut chat = delivery::prepare(client, &mut prompt, &id).await?;
    let sent = delivery::send(client, &prompt, &mut chat).await;
    progress.send_modify(|it| it.may_have_arrived = chat.may_have_arrived());
    sent?;
    let agent = shortened(&chat.request().name);
    let (created, delivered): (u64, Timestamp) = (clock::now().0 / 1_000, clock::cluster_now());
    let origin: Origin = Origin { id, agent, created, delivered };
    progress.send_modify(|it| it.origin = Some(origin));
    let mut narrator: Narrator = Narrator::default();
    loop {
        let answer: SendMessageResponse =
            chat.next_part().await.map_err(|it| Refusal::from(it).without_repetition())?;
        let has_room: bool = progress.borrow().deltas.len() < DELTAS_BYTES_MAX;
        match answer.part {
            Some(Part::Reply(text)) => {
                return Ok(Reply {
                    text: if wants_json { only_json(&text)? } else { text },
                    usage: answer.usage.as_ref().map(Usage::from).unwrap_or_default(),
                    is_inexact: answer.is_inexact,
                    is_repeated: answer.is_repeated,
                    is_cut: answer.is_cut,
                });
            }
            Some(Part::Delta(text)) if shows_deltas && has_room => {
                progress.send_modify(|it| it.deltas += &text);
            }
            Some(Part::Event(event)) if progress.borrow().reasoning.len() < REASONING_BYTES_MAX => {
                progress.send_modify(|it| it.reasoning += &narrator.tell(&event));
            }
            _ => {}
        }
    }
}

impl Turn {
    /// Begins a turn, which counts as an open request of the sender for as long as it runs.
    pub(super) fn begin(sender: &Admitted, prompt: Prompt, id: String) -> Self {
        let progress: watch::Sender<Progress> = watch::Sender::default();
        let turn: Self = Self { progress: progress.subscribe(), shown: 0, reasoning_shown: None };
        let client: Client = sender.client.clone();
        let place: Arc<Place> = sender.place.clone();
        fleet_runtime::spawn(async move {
            tokio::select! {
                end = Box::pin(follow(&client, prompt, id, &progress)) => {
                    progress.send_modify(|it| it.end = Some(end));
                }
                () = progress.closed() => {}
            }
            drop(place);
        });
        turn
    }

    /// Returns whether the turn has ended without reaching an agent.
    pub(super) fn is_void(&self) -> bool {
        let progress: &Progress = &self.progress.borrow();
        progress.end.is_some() && !progress.may_have_arrived
    }

    /// Returns the origin, if an agent has the message already.
    pub(super) fn known_origin(&self) -> Option<Origin> {
        self.progress.borrow().origin.clone()
    }

    /// Returns the number of bytes of the texts that the turn holds.
    pub(super) fn bytes(&self) -> usize {
        let progress: &Progress = &self.progress.borrow();
        let reply: usize = progress.end.iter().flatten().map(|it| it.text.len()).sum();
        progress.reasoning.len() + progress.deltas.len() + reply
    }

    /// Lets this view return events. A repeat of a request chooses for itself.
    pub(super) fn show_events(&mut self) {
        self.reasoning_shown = Some(0);
    }

    /// Returns all events so far as text; none if this view shows no events.
    pub(super) fn reasoning(&self) -> Option<String> {
        self.reasoning_shown.map(|_| self.progress.borrow().reasoning.clone())
    }

    /// Waits until an agent works on the message.
    pub(super) async fn origin(&mut self) -> Result<Origin, Refusal> {
        let is_known = |it: &Progress| -> bool { it.origin.is_some() || it.end.is_some() };
        match self.progress.wait_for(is_known).await.as_deref() {
            Ok(Progress { origin: Some(origin), .. }) => Ok(origin.clone()),
            Ok(Progress { end: Some(Err(refusal)), .. }) => Err(refusal.clone()),
            _ => Err(stopped()),
        }
    }

    /// Waits for the complete reply.
    pub(super) async fn reply(&mut self) -> Result<Reply, Refusal> {
        match self.progress.wait_for(|it| it.end.is_some()).await.as_deref() {
            Ok(Progress { end: Some(end), .. }) => end.clone(),
            _ => Err(stopped()),
        }
    }

    /// Waits for news. Nothing is lost if the caller stops waiting.
    pub(super) async fn next(&mut self) -> Step {
        let shown: usize = self.shown;
        let told: usize = self.reasoning_shown.unwrap_or(usize::MAX);
        let has_news = |it: &Progress| -> bool {
            it.reasoning.len() > told || it.deltas.len() > shown || it.end.is_some()
        };
        match self.progress.wait_for(has_news).await.as_deref() {
            Ok(Progress { reasoning, .. }) if reasoning.len() > told => {
                self.reasoning_shown = Some(reasoning.len());
                Step::Reasoning(reasoning[told..].into())
            }
            Ok(Progress { deltas, .. }) if deltas.len() > shown => {
                self.shown = deltas.len();
                Step::Delta(deltas[shown..].into())
            }
            Ok(Progress { end: Some(end), .. }) => Step::End(end.clone()),
            _ => Step::End(Err(stopped())),
        }
    }

    /// Returns the text that must follow the deltas.
    pub(super) fn rest(&self, reply: &Reply) -> String {
        missing(&self.progress.borrow().deltas, &reply.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_ends_with_the_complete_reply_and_repeats_nothing() {
        assert_eq!(missing("", "yes"), "yes");
        assert_eq!(missing("ye", "yes"), "s");
        assert_eq!(missing("let me look\nyes\n", "yes"), "");
        assert_eq!(missing("no", "yes"), "\n\nyes");
    }
}
