//! Writes the reply of an agent in the form of the Responses API: one message with one text.
//!
//! If the client asks for events, an item of reasoning with one summary precedes the message.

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
    reasoning_id: String,
    /// Place of the message in the output of a stream.
    message_index: usize,
    /// Number of the next event.
    sequence: u64,
    claim: Option<Claim>,
}

fn part(text: &str) -> Value {
    json!({"type": "output_text", "text": text, "annotations": []})
}

fn summary(text: &str) -> Value {
    json!({"type": "summary_text", "text": text})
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
        let (item_id, reasoning_id): (String, String) = (format!("msg_{id}"), format!("rs_{id}"));
        Self { empty, item_id, reasoning_id, message_index: 0, sequence: 0, claim }
    }

    fn reasoning_item(&self, summary: &[Value]) -> Value {
        json!({"id": self.reasoning_id, "type": "reasoning", "summary": summary})
    }

    fn summary_event(&mut self, kind: &str, mut data: Value) -> String {
        data["item_id"] = self.reasoning_id.as_str().into();
        data["output_index"] = 0.into();
        data["summary_index"] = 0.into();
        self.event(&format!("response.reasoning_summary_{kind}"), data)
    }

    fn open_reasoning(&mut self) -> String {
        self.message_index = 1;
        let item: Value = json!({"output_index": 0, "item": self.reasoning_item(&[])});
        self.event("response.output_item.added", item)
            + &self.summary_event("part.added", json!({"part": summary("")}))
    }

    fn close_reasoning(&mut self, text: &str) -> String {
        let item: Value = json!({"output_index": 0, "item": self.reasoning_item(&[summary(text)])});
        self.summary_event("text.done", json!({"text": text}))
            + &self.summary_event("part.done", json!({"part": summary(text)}))
            + &self.event("response.output_item.done", item)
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
        data["output_index"] = self.message_index.into();
        data["content_index"] = 0.into();
        self.event(kind, data)
    }
}

impl Writer for ResponseWriter {
    fn whole(&mut self, reply: &Reply, reasoning: Option<&str>) -> Value {
        if let Some(claim) = &mut self.claim {
            claim.has_reply = true;
        }
        let Usage { input, cached, cache_write, output, total } = reply.usage;
        let mut response: Value = self.empty.clone();
        response["status"] = status(reply).into();
        let reasoning: Option<Value> = reasoning.map(|it| self.reasoning_item(&[summary(it)]));
        let message: Value = self.item(status(reply), &[part(&reply.text)]);
        response["output"] = reasoning.into_iter().chain([message]).collect();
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

    fn opening(&mut self, has_reasoning: bool) -> String {
        let response: Value = json!({"response": self.empty});
        let mut events: String = self.event("response.created", response.clone())
            + &self.event("response.in_progress", response);
        events.extend(has_reasoning.then(|| self.open_reasoning()));
        let item: Value = self.item("in_progress", &[]);
        let item: Value = json!({"output_index": self.message_index, "item": item});
        events
            + &self.event("response.output_item.added", item)
            + &self.text_event("response.content_part.added", json!({"part": part("")}))
    }

    fn reasoning_delta(&mut self, text: &str) -> String {
        self.summary_event("text.delta", json!({"delta": text}))
    }

    fn delta(&mut self, text: &str) -> String {
        self.text_event("response.output_text.delta", json!({"delta": text, "logprobs": []}))
    }

    fn closing(&mut self, reply: &Reply, reasoning: Option<&str>) -> String {
        let response: Value = self.whole(reply, reasoning);
        let index: usize = self.message_index;
        let item: Value = json!({"output_index": index, "item": response["output"][index]});
        reasoning.map(|text| self.close_reasoning(text)).unwrap_or_default()
            + &self.text_event(
                "response.output_text.done",
                json!({"text": reply.text, "logprobs": []}),
            )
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
