//! Shortens the earlier turns in the request of a bot.
//!
//! Problem: a gateway sends a whole conversation with each message, and a guest cannot begin a new
//! one. So turns grow dearer, and one refused photo or word makes every later turn fail.
//!
//! Choice: the node leaves turns out of the request, in the same way for every gateway and format.
//! The gateway's transcript keeps them.
//!
//! Guarantees: the instructions and the present turn stay as they are, so a refused new message
//! stays refused. A turn leaves as a whole, so no result of a tool loses its call.

use http::StatusCode;
use hyper::body::Bytes;
use serde_json::{Value, json};

use super::{
    answer::Refusal,
    estimate::{MEDIA_TOKENS, TOKEN_BYTES},
};

const NOTE: &str = "[an attachment that you can no longer see]";
const MEDIA_TYPES: [&str; 8] = [
    "image_url",
    "video_url",
    "input_audio",
    "file",
    "input_image",
    "input_file",
    "image",
    "document",
];

/// Most commas and opening brackets of a request, because each parsed value takes memory.
const VALUES_MAX: usize = 200_000;

/// The beginning moves in steps of this part of the limit, because providers cache a stable prefix.
const STEP_DIVISOR: u64 = 4;

/// Each repeat after a refusal keeps this part of the earlier turns.
const KEPT_DIVISOR: usize = 3;

/// Most requests with fewer turns, of which the last has none.
const CUTS_MAX: u32 = 3;

/// This part of a context stays free for the answer.
const ANSWER_DIVISOR: u64 = 8;

/// The keys that limit an answer. vLLM refuses a request whose answer might not fit.
const OUTPUT_KEYS: [&str; 3] = ["max_tokens", "max_completion_tokens", "max_output_tokens"];

/// The request for one turn of a conversation.
pub(super) struct History {
    request: Value,
    /// Key of the list with the messages.
    key: &'static str,
    cuts: u32,
}

fn parts_of(message: &Value) -> &[Value] {
    message["content"].as_array().or(message["parts"].as_array()).map_or(&[], |it| it)
}

fn is_media(part: &Value) -> bool {
    MEDIA_TYPES.iter().any(|it| part["type"] == *it)
        || ["inlineData", "fileData"].iter().any(|it| part.get(it).is_some())
}

/// Returns whether an item is the call of a tool, or its result.
fn is_about_tool(item: &Value) -> bool {
    let kind = item["type"].as_str().unwrap_or_default();
    matches!(kind, "tool_use" | "tool_result")
        || kind.contains("_call")
        || item["tool_calls"].get(0).is_some()
        || item.get("functionCall").is_some()
        || parts_of(item).iter().any(is_about_tool)
}

fn tokens_of(value: &Value) -> u64 {
    match value {
        Value::String(text) => (text.len() as u64).div_ceil(TOKEN_BYTES),
        Value::Array(items) => items.iter().map(tokens_of).sum(),
        Value::Object(_) if is_media(value) => MEDIA_TOKENS,
        Value::Object(entries) => entries.values().map(tokens_of).sum(),
        _ => 0,
    }
}

/// Replaces each attachment of a message by a note, and returns whether there was any.
fn remove_media(message: &mut Value, note: &Value) -> bool {
    let mut has_removed = false;
    for key in ["content", "parts", "output"] {
        for part in message.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten() {
            if is_media(part) {
                part.clone_from(note);
                has_removed = true;
            } else {
                has_removed |= remove_media(part, note);
            }
        }
    }
    has_removed
}

impl History {
    /// Reads a request; none if it has no list of messages.
    pub(super) fn read(body: &[u8]) -> Option<Self> {
        if memchr::memchr3_iter(b',', b'[', b'{', body).nth(VALUES_MAX).is_some() {
            return None;
        }
        let request: Value = serde_json::from_slice(body).ok()?;
        let key =
            ["messages", "input", "contents"].into_iter().find(|it| request[it].is_array())?;
        Some(Self { request, key, cuts: 0 })
    }

    /// Refuses a request whose earlier turns lie with the provider, where the node cannot shorten
    /// them. After this code, a gateway repeats the request with the whole conversation.
    pub(super) fn require_whole(&self) -> Result<(), Refusal> {
        if self.request["previous_response_id"].is_null() {
            return Ok(());
        }
        let why = "send the whole conversation instead of `previous_response_id`";
        Err(Refusal::new(StatusCode::BAD_REQUEST, "previous_response_not_found", why))
    }

    pub(super) fn body(&self) -> Bytes {
        self.request.to_string().into()
    }

    fn messages(&mut self) -> &mut Vec<Value> {
        self.request[self.key].as_array_mut().expect("`read` has found a list")
    }

    /// Returns the position at which each turn begins. The last turn is the present one.
    fn turns(&mut self) -> Vec<usize> {
        let mut turns = Vec::new();
        // Gateways also write as the user within a turn, for example after the result of a tool.
        let mut has_ended = true;
        for (position, message) in self.messages().iter().enumerate() {
            match message["role"].as_str() {
                _ if is_about_tool(message) => has_ended = false,
                Some("assistant" | "model") => has_ended = true,
                Some("user") if has_ended => {
                    turns.push(position);
                    has_ended = false;
                }
                _ => {}
            }
        }
        turns
    }

    /// Drops the oldest turns until the earlier ones fit a limit. Returns whether any has left.
    pub(super) fn limit(&mut self, tokens_max: u64) -> bool {
        let turns = self.turns();
        let messages = self.messages();
        let sizes: Vec<u64> =
            turns.windows(2).map(|it| messages[it[0]..it[1]].iter().map(tokens_of).sum()).collect();
        let excess = sizes.iter().sum::<u64>().saturating_sub(tokens_max);
        let mut owed = excess.next_multiple_of(tokens_max.div_ceil(STEP_DIVISOR));
        let mut dropped = 0;
        while owed > 0 && dropped < sizes.len() {
            owed = owed.saturating_sub(sizes[dropped]);
            dropped += 1;
        }
        if dropped > 0 {
            messages.drain(turns[0]..turns[dropped]);
        }
        dropped > 0
    }

    /// Drops turns, and lowers the limit of the answer, so that the request fits a context of this
    /// many tokens. Returns whether the request has changed.
    pub(super) fn fit(&mut self, context: u64) -> bool {
        let turns = self.turns();
        let (Some(&first), Some(&last)) = (turns.first(), turns.last()) else { return false };
        let sum = |messages: &[Value]| -> u64 { messages.iter().map(tokens_of).sum() };
        let earlier: u64 = sum(&self.messages()[first..last]);
        let present: u64 = sum(&self.messages()[last..]);
        // A model reads the keys of a tool's schema, too.
        let tools: &Value = &self.request["tools"];
        let keys = (tools.to_string().len() as u64 / TOKEN_BYTES).saturating_sub(tokens_of(tools));
        // The request itself is no attachment, whatever keys it has.
        let whole: u64 =
            self.request.as_object().into_iter().flatten().map(|it| tokens_of(it.1)).sum();
        // Prices and other languages take half as many tokens again as English instructions.
        let fixed: u64 = whole + keys - earlier + present / 2;
        let step: u64 = (context / ANSWER_DIVISOR).max(1);
        // Whole steps keep the beginning in place while the size of the present turn varies.
        let room: u64 = context.saturating_sub(fixed + step) / step * step;
        let has_dropped: bool = self.limit((room * 2 / 3).max(1));
        let free: u64 = context.saturating_sub(fixed + room.min(earlier * 3 / 2)).max(step);
        self.limit_answer(free) || has_dropped
    }

    /// Like [`Self::fit`], after a server has refused the request. The estimate may then be too low,
    /// so the answer gets only its own part of the context.
    pub(super) fn fit_again(&mut self, context: u64) -> bool {
        let has_changed: bool = self.fit(context);
        self.limit_answer((context / ANSWER_DIVISOR).max(1)) || has_changed
    }

    /// Returns whether the request has asked for a longer answer.
    fn limit_answer(&mut self, tokens_max: u64) -> bool {
        let mut has_changed: bool = false;
        for key in OUTPUT_KEYS {
            if self.request[key].as_u64().is_some_and(|it| it > tokens_max) {
                self.request[key] = tokens_max.into();
                has_changed = true;
            }
        }
        has_changed
    }

    /// Drops the earlier attachments, or else some turns. Returns false if nothing earlier is left.
    pub(super) fn shorten(&mut self) -> bool {
        let turns = self.turns();
        let [first, .., present] = turns[..] else { return false };
        let note = match self.key {
            "input" => json!({"type": "input_text", "text": NOTE}),
            "contents" => json!({"text": NOTE}),
            _ => json!({"type": "text", "text": NOTE}),
        };
        let mut has_removed = false;
        for message in &mut self.messages()[first..present] {
            has_removed |= remove_media(message, &note);
        }
        if !has_removed {
            self.cuts += 1;
            let earlier = turns.len() - 1;
            let kept = if self.cuts < CUTS_MAX { (earlier + 1) / KEPT_DIVISOR } else { 0 };
            self.messages().drain(first..turns[earlier - kept]);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a turn with a photo and a tool in each format, without its answer.
    fn formats() -> [(&'static str, Value); 4] {
        let user = |part: Value| json!({"role": "user", "content": [part]});
        let note = user(json!({"type": "text", "text": "context"}));
        let photo = |kind: &str| user(json!({"type": kind, "data": "PHOTO"}));
        let call = json!({"role": "assistant", "tool_calls": [{}]});
        let remark = json!({"role": "assistant", "content": "Let me look."});
        let tool_use = json!({"role": "assistant", "content": [{"type": "tool_use"}]});
        let of_google = |role: &str, key: &str| json!({"role": role, "parts": [{key: "PHOTO"}]});
        let google_call = json!({"role": "model", "parts": [{"functionCall": {}}]});
        [
            ("messages", json!([photo("image_url"), call, {"role": "tool"}, note])),
            ("messages", json!([photo("image"), tool_use, user(json!({"type": "tool_result"}))])),
            ("input", json!([photo("input_image"), remark, {"type": "function_call"}, note])),
            ("contents", json!([of_google("user", "inlineData"), google_call, note])),
        ]
    }

    fn history(key: &str, turn: &Value, earlier: usize) -> History {
        let mut messages = vec![json!({"role": "system", "content": "persona"})];
        for number in 0..=earlier {
            messages.extend_from_slice(turn.as_array().unwrap());
            messages.push(json!({"role": "assistant", "content": format!("answer {number:03}")}));
        }
        messages.pop();
        History::read(json!({key: messages}).to_string().as_bytes()).unwrap()
    }

    #[test]
    fn repeats_lose_attachments_and_then_turns_but_never_the_present_turn() {
        for (key, turn) in formats() {
            let mut long = history(key, &turn, 90);
            let mut seen = Vec::new();
            while long.shorten() {
                let text = long.request.to_string();
                seen.push((text.matches("PHOTO").count(), text.matches("answer").count()));
            }
            assert_eq!(seen, [(1, 90), (1, 30), (1, 10), (1, 0)], "{turn}");
            assert_eq!(long.body(), history(key, &turn, 0).body());
        }
    }

    #[test]
    fn a_request_that_looks_like_an_attachment_still_fits_its_context() {
        let turn = json!([{"role": "user", "content": "word ".repeat(200)}]);
        let mut long = history("messages", &turn, 200);
        long.request["inlineData"] = true.into();
        assert!(long.fit(4_096));
        assert!((long.body().len() as u64) < 4_096 * TOKEN_BYTES);
    }

    #[test]
    fn a_request_fits_a_context_with_its_answer() {
        let turn = json!([{"role": "user", "content": "word ".repeat(20)}]);
        let mut long = history("messages", &turn, 200);
        long.request["max_tokens"] = 8_192.into();
        assert!(!long.fit(200_000));
        assert!(long.fit(2_048));
        assert!((700..1_200).contains(&tokens_of(&long.request)), "{}", long.request);
        assert!(long.request.to_string().contains("answer 199"));
        assert!((256..600).contains(&long.request["max_tokens"].as_u64().unwrap()));
        assert!(!long.fit(2_048), "a repeat with the same request would never end");
    }

    #[test]
    fn a_refused_first_message_leaves_room_for_an_error_of_the_estimate() {
        let mut first = history("messages", &json!([{"role": "user", "content": "Hallo"}]), 0);
        first.request["max_tokens"] = 8_192.into();
        assert!(first.fit(4_096) && first.request["max_tokens"].as_u64() > Some(4_000));
        assert!(first.fit_again(4_096));
        assert_eq!(first.request["max_tokens"], 512);
        assert!(!first.fit_again(4_096), "a repeat with the same request would never end");
    }

    #[test]
    fn a_limit_keeps_the_latest_turns_and_rarely_moves_their_beginning() {
        let turn = json!([{"role": "user", "content": "word ".repeat(20)}]);
        let mut beginnings = Vec::new();
        for earlier in 100..200 {
            let mut long = history("messages", &turn, earlier);
            assert!(long.limit(2_000));
            assert!((1_450..2_050).contains(&tokens_of(&long.request)));
            assert!(long.request.to_string().contains(&format!("answer {:03}", earlier - 1)));
            beginnings.push(long.messages()[2].clone());
        }
        beginnings.dedup();
        assert!(beginnings.len() < 10, "{beginnings:?}");
        assert!(!history("messages", &turn, 3).limit(2_000));
    }
}
