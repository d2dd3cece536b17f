//! Writes the reply of an agent in the form of the Responses API: one message with one text.

use serde_json::{Value, json};

use super::{
    chains::{Chain, Claim},
    chat::Writer,
    refusal::Refusal,
    turn::{Origin, Reply, Usage},
};

pub(super) struct ResponseWriter {
    /// The response before the agent has written anything.
    empty: Value,
    item_id: String,
    /// Number of the next event.
    sequence: u64,
    claim: Option<Claim>,
}

fn part(text: &str) -> Value {
    json!({"type": "output_text", "text": text, "annotations": []})
}

fn status(reply: &Reply) -> &'static str {
    if reply.is_cut { "incomplete" } else { "completed" }
}

impl ResponseWriter {
    pub(super) fn new(
        origin: Origin,
        chain: &Chain,
        previous: Option<String>,
        claim: Option<Claim>,
    ) -> Self {
        let id = chain.id_of(&origin);
        let empty: Value = json!({
            "id": format!("resp_{id}"),
            "object": "response",
            "created_at": origin.created,
            "model": origin.agent,
            "status": "in_progress",
            "previous_response_id": previous,
            "output": [],
            "error": null,
            "incomplete_details": null,
            "usage": null,
            "text": {"format": {"type": "text"}},
            "tools": [],
            "tool_choice": "none",
            "parallel_tool_calls": false,
        });
        Self { empty, item_id: format!("msg_{id}"), sequence: 0, claim }
    }

    fn item(&self, status: &str, content: &[Value]) -> Value {
        json!({
            "id": self.item_id,
            "type": "message",
            "role": "assistant",
            "status": status,
            "content": content,
        })
    }

    fn event(&mut self, kind: &str, mut data: Value) -> String {
        data["type"] = kind.into();
        data["sequence_number"] = self.sequence.into();
        self.sequence += 1;
        format!("event: {kind}\ndata: {data}\n\n")
    }

    fn text_event(&mut self, kind: &str, mut data: Value) -> String {
        data["item_id"] = self.item_id.as_str().into();
        data["output_index"] = 0.into();
        data["content_index"] = 0.into();
        self.event(kind, data)
    }
}

impl Writer for ResponseWriter {
    fn whole(&mut self, reply: &Reply) -> Value {
        if let Some(claim) = &mut self.claim {
            claim.has_reply = true;
        }
        let Usage { input, cached, cache_write, output, total } = reply.usage;
        let mut response: Value = self.empty.clone();
        response["status"] = status(reply).into();
        response["output"] = json!([self.item(status(reply), &[part(&reply.text)])]);
        response["usage"] = json!({
            "input_tokens": input,
            "input_tokens_details": {"cached_tokens": cached, "cache_write_tokens": cache_write},
            "output_tokens": output,
            "output_tokens_details": {"reasoning_tokens": 0},
            "total_tokens": total,
        });
        if reply.is_cut {
            response["incomplete_details"] = json!({"reason": "max_output_tokens"});
        }
        reply.mark(&mut response);
        response
    }

    fn opening(&mut self) -> String {
        let response: Value = json!({"response": self.empty});
        let item: Value = json!({"output_index": 0, "item": self.item("in_progress", &[])});
        self.event("response.created", response.clone())
            + &self.event("response.in_progress", response)
            + &self.event("response.output_item.added", item)
            + &self.text_event("response.content_part.added", json!({"part": part("")}))
    }

    fn delta(&mut self, text: &str) -> String {
        self.text_event("response.output_text.delta", json!({"delta": text, "logprobs": []}))
    }

    fn closing(&mut self, reply: &Reply) -> String {
        let response: Value = self.whole(reply);
        let item: Value = json!({"output_index": 0, "item": response["output"][0]});
        self.text_event("response.output_text.done", json!({"text": reply.text, "logprobs": []}))
            + &self.text_event("response.content_part.done", json!({"part": part(&reply.text)}))
            + &self.event("response.output_item.done", item)
            + &self.event(&format!("response.{}", status(reply)), json!({"response": response}))
    }

    fn failure(&mut self, refusal: &Refusal) -> String {
        // The libraries raise an exception only for the nested form. The schema has the flat form.
        let mut error: Value = refusal.to_json();
        for key in ["code", "message", "param"] {
            error[key] = error["error"][key].clone();
        }
        let mut response: Value = self.empty.clone();
        response["status"] = "failed".into();
        response["error"] = json!({"code": "server_error", "message": refusal.why});
        self.event("error", error) + &self.event("response.failed", json!({"response": response}))
    }
}
