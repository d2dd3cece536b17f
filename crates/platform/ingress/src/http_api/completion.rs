//! Writes the reply of an agent as a chat completion.

use serde_json::{Value, json};

use super::{
    chat::Writer,
    refusal::Refusal,
    turn::{Origin, Reply, Usage},
};

const CHUNK: &str = "chat.completion.chunk";
/// OpenAI has no such field. DeepSeek has introduced this name, and chat programs know it.
const REASONING: &str = "reasoning_content";

pub(super) struct Completion {
    pub(super) origin: Origin,
    /// False if the usage must be in the last ordinary chunk, because the client may expect a
    /// choice in each chunk.
    pub(super) wants_usage_chunk: bool,
}

fn event(data: &Value) -> String {
    format!("data: {data}\n\n")
}

fn ending(reply: &Reply) -> &'static str {
    if reply.is_cut { "length" } else { "stop" }
}

/// Adds the fields that are known only at the end of the turn.
fn completed(mut object: Value, reply: &Reply) -> Value {
    let Usage { input, cached, output, total, .. } = reply.usage;
    object["usage"] = json!({
        "prompt_tokens": input,
        "completion_tokens": output,
        "total_tokens": total,
        "prompt_tokens_details": {"cached_tokens": cached},
    });
    reply.mark(&mut object);
    object
}

impl Completion {
    fn object(&self, kind: &str, choices: &[Value]) -> Value {
        let Origin { id, created, agent, .. } = &self.origin;
        let id: String = format!("chatcmpl-{id}");
        json!({"id": id, "object": kind, "created": created, "model": agent, "choices": choices})
    }

    fn chunk(&self, delta: &Value, finish_reason: Option<&str>) -> Value {
        self.object(CHUNK, &[json!({"index": 0, "delta": delta, "finish_reason": finish_reason})])
    }
}

impl Writer for Completion {
    fn whole(&mut self, reply: &Reply, reasoning: Option<&str>) -> Value {
        let mut message: Value = json!({"role": "assistant", "content": reply.text});
        if let Some(reasoning) = reasoning {
            message[REASONING] = reasoning.into();
        }
        let choice: Value = json!({"index": 0, "message": message, "finish_reason": ending(reply)});
        completed(self.object("chat.completion", &[choice]), reply)
    }

    fn opening(&mut self, _: bool) -> String {
        event(&self.chunk(&json!({"role": "assistant", "content": ""}), None))
    }

    fn reasoning_delta(&mut self, text: &str) -> String {
        event(&self.chunk(&json!({REASONING: text}), None))
    }

    fn delta(&mut self, text: &str) -> String {
        event(&self.chunk(&json!({"content": text}), None))
    }

    fn closing(&mut self, reply: &Reply, _: Option<&str>) -> String {
        let stop: Value = self.chunk(&json!({}), Some(ending(reply)));
        let events: String = if self.wants_usage_chunk {
            event(&stop) + &event(&completed(self.object(CHUNK, &[]), reply))
        } else {
            event(&completed(stop, reply))
        };
        events + "data: [DONE]\n\n"
    }

    fn failure(&mut self, refusal: &Refusal) -> String {
        event(&refusal.to_json())
    }
}
