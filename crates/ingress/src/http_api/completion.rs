//! Writes the reply of an agent as a chat completion, whole or as a stream of events.
//!
//! The agent has the message by now, so no error here lets a client repeat its request.

use std::time::Duration;

use fleet_client::request_id;
use fleet_proto::v1::send_message_response::Part;
use fleet_runtime::clock;
use futures::{StreamExt, stream, stream::BoxStream};
use http::{
    HeaderValue, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE},
};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Answer, Error, json_response, refusal::Refusal};

/// Longest time for a request without a stream. The clients of OpenAI give up after ten minutes,
/// and would then send the message again.
const WHOLE_MAX: Duration = Duration::from_secs(570);
/// Longest silence within a stream, after which a comment keeps proxies from closing it.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Most bytes that pass before the complete reply.
const DELTAS_BYTES_MAX: usize = 1 << 20;

/// The parts of a reply. The stream has no end, so readers stop at the whole reply or an error.
type Parts = BoxStream<'static, Result<Part, Refusal>>;

/// A message that an agent works on.
pub(super) struct Turn {
    /// Name of the agent, as `fleet/agent`.
    agent: String,
    id: String,
    /// Time of the delivery, in seconds since 1970.
    created: u64,
    parts: Parts,
    /// The text that the stream has had so far.
    shown: String,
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

impl Turn {
    pub(super) fn new(agent: String, parts: Parts) -> Self {
        let id = format!("chatcmpl-{}", request_id());
        Self { agent, id, created: clock::now().0 / 1_000, parts, shown: String::new() }
    }

    /// Returns the next part of the reply. Nothing is lost if the caller stops waiting.
    async fn next(&mut self) -> Result<Part, Refusal> {
        self.parts.next().await.expect("the stream has no end")
    }

    fn object(&self, kind: &str, choice: &Value) -> Value {
        let Self { id, created, agent, .. } = self;
        json!({"id": id, "object": kind, "created": created, "model": agent, "choices": [choice]})
    }

    /// Waits for the complete reply to a request that arrived at `began`.
    pub(super) async fn into_whole(mut self, began: Instant) -> Answer {
        loop {
            let Ok(part) = timeout_at(began + WHOLE_MAX, self.next()).await else {
                let why = format!(
                    "agent {} has not replied within {} s, and works on: use `stream` or /v1/tasks \
                     for long work",
                    self.agent,
                    WHOLE_MAX.as_secs()
                );
                return Err(Refusal::new(StatusCode::GATEWAY_TIMEOUT, "DEADLINE_EXCEEDED", why));
            };
            if let Part::Reply(text) = part? {
                let message = json!({"role": "assistant", "content": text});
                let choice = json!({"index": 0, "message": message, "finish_reason": "stop"});
                return Ok(json_response(StatusCode::OK, &self.object("chat.completion", &choice)));
            }
        }
    }

    fn event(&self, delta: &Value, finish_reason: Option<&str>) -> String {
        let choice = json!({"index": 0, "delta": delta, "finish_reason": finish_reason});
        format!("data: {}\n\n", self.object("chat.completion.chunk", &choice))
    }

    /// Returns the next events of the stream, and the turn unless they are the last.
    async fn events(mut self) -> (String, Option<Self>) {
        match timeout(SILENCE_MAX, self.next()).await {
            Ok(Ok(Part::Delta(text))) if self.shown.len() < DELTAS_BYTES_MAX => {
                self.shown += &text;
                (self.event(&json!({"content": text}), None), Some(self))
            }
            Ok(Ok(Part::Delta(_))) | Err(_) => (": working\n\n".into(), Some(self)),
            Ok(Ok(Part::Reply(text))) => {
                let rest = self.event(&json!({"content": missing(&self.shown, &text)}), None);
                (rest + &self.event(&json!({}), Some("stop")) + "data: [DONE]\n\n", None)
            }
            Ok(Err(refusal)) => (format!("data: {}\n\n", refusal.to_json()), None),
        }
    }

    /// Passes the reply on while the agent writes it.
    pub(super) fn into_stream(self) -> Answer {
        let opening = self.event(&json!({"role": "assistant", "content": ""}), None);
        let rest = stream::unfold(Some(self), |turn| async { Some(turn?.events().await) });
        let frames = stream::iter([opening]).chain(rest);
        let frames = frames.map(|text| Ok::<_, Error>(Frame::data(Bytes::from(text))));
        let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(response)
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
