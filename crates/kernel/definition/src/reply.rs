//! Finds the reply to a request in the messages of an agent.

use std::mem;

use serde_json::Value;

use crate::{
    conversation::{Exchange, Part, ReplyDetails, contains},
    runner,
};

/// Longest reply that consists of deltas, in bytes.
const DELTA_BYTES_MAX: usize = 3 << 20;

/// Returns a text as it is, and any other value as JSON.
pub fn as_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns whether the list at the first `*` of a pointer exists and is empty.
fn has_empty_list(part: &Part, message: &Value) -> bool {
    let list: Option<&Value> = part.value.split_once("/*").and_then(|it| message.pointer(it.0));
    list.and_then(Value::as_array).is_some_and(Vec::is_empty)
}

/// Effect of one message on an exchange.
#[derive(Debug, PartialEq)]
pub enum Progress {
    /// The exchange goes on. The list has the new pieces of the reply.
    Deltas(Vec<String>),
    /// The reply is complete, and has these values.
    Replied(Vec<Value>),
    /// There is no reply, for this reason.
    Failed(String),
}

/// The reply so far.
pub struct Reply<'a> {
    exchange: &'a Exchange,
    /// Values of the last message that `reply` has matched.
    whole: Vec<Value>,
    /// The deltas since that message.
    deltas: String,
    details: ReplyDetails,
}

impl<'a> Reply<'a> {
    /// Begins an exchange whose variables are filled in.
    pub fn to(exchange: &'a Exchange) -> Self {
        Self {
            exchange,
            whole: Vec::new(),
            deltas: String::new(),
            details: ReplyDetails::default(),
        }
    }

    /// Returns the facts that the agent has sent besides the text, also after a failure.
    pub fn details(&self) -> ReplyDetails {
        self.details
    }

    /// Takes the next message of the agent.
    pub fn take(&mut self, message: &Value) -> Progress {
        self.exchange.usage.iter().for_each(|it| it.count(message, &mut self.details.usage));
        if self.exchange.is_turn {
            match runner::details(message) {
                Ok(details) => self.details = details,
                Err(why) => return Progress::Failed(why),
            }
        }
        if let Some(reason) = message["choices"][0]["finish_reason"].as_str() {
            self.details.is_cut = reason == "length";
        }
        let Exchange { reply, delta, failed, reply_begins, end, needs_text, .. } = self.exchange;
        let is = |values: &Option<Value>| values.as_ref().is_some_and(|it| contains(message, it));
        let find = |part: &Option<Part>| -> Option<Vec<Value>> {
            let found = part.as_ref()?.find(message)?.into_iter();
            Some(found.filter(|it| !(*needs_text && it.is_null())).cloned().collect())
        };
        let whole: Option<Vec<Value>> = find(reply);
        let is_last: bool = if end.is_some() { is(end) } else { whole.is_some() };
        let has_values: bool = whole.as_ref().is_some_and(|it| !it.is_empty());
        if end.is_none() && is_last && (has_values || !needs_text) {
            return Progress::Replied(whole.unwrap_or_default());
        }
        if let Some(why) = failed.iter().find_map(|failed| failed.find(message)) {
            let why: String = why.into_iter().map(as_text).collect::<Vec<String>>().join(" ");
            return Progress::Failed(if why.is_empty() { "no reason given".into() } else { why });
        }
        // Some servers with OpenAI's streams send the error as a text, which no `when` can match.
        if end.as_ref().is_some_and(|it| it == "[DONE]")
            && let Some(why) = message["error"].as_str().filter(|why| !why.is_empty())
        {
            return Progress::Failed(why.into());
        }
        if let Some(part) = reply.as_ref().filter(|_| end.is_none() && is_last) {
            // The pointer is right, and the agent has chosen silence.
            if has_empty_list(part, message) {
                return Progress::Replied(Vec::new());
            }
            let value: &str = &part.value;
            return Progress::Failed(format!(
                "its reply has nothing at {value}: correct `reply` in the runtime's definition, or \
                 use `end` for a reply that consists of deltas"
            ));
        }
        if is(reply_begins) && !is(&self.exchange.reply_continues) {
            *self = Self { details: self.details, ..Self::to(self.exchange) };
        }
        let deltas: Vec<String> = find(delta).iter().flatten().map(as_text).collect();
        if let Some(whole) = whole.filter(|values| values.iter().any(|it| it != "")) {
            (self.whole, self.deltas) = (whole, String::new());
        } else if end.is_some() {
            self.deltas.extend(deltas.iter().map(String::as_str));
        }
        if self.deltas.len() > DELTA_BYTES_MAX {
            let mib: usize = DELTA_BYTES_MAX >> 20;
            return Progress::Failed(format!("its reply is longer than {mib} MiB"));
        }
        if is_last { self.finish() } else { Progress::Deltas(deltas) }
    }

    /// Ends the exchange, because the agent has sent its last message.
    pub fn finish(&mut self) -> Progress {
        if self.exchange.end.is_none() {
            return Progress::Failed("its answer does not fit `reply` of its runtime".into());
        }
        if !self.deltas.trim().is_empty() {
            self.whole = vec![mem::take(&mut self.deltas).into()];
        }
        if self.exchange.needs_text && self.whole.iter().all(|it| as_text(it).trim().is_empty()) {
            return Progress::Failed("it ended the turn without a reply; see `agent logs`".into());
        }
        Progress::Replied(mem::take(&mut self.whole))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the reply or the failure after the `messages`.
    fn result(exchange: &Value, messages: Value) -> String {
        let exchange = Exchange { needs_text: true, ..fleet_text::from_json(exchange).unwrap() };
        let mut reply = Reply::to(&exchange);
        let ended = messages.as_array().unwrap().iter().find_map(|it| match reply.take(it) {
            Progress::Deltas(_) => None,
            Progress::Replied(values) => Some(values.iter().map(as_text).collect()),
            Progress::Failed(why) => Some(format!("failed: {why}")),
        });
        ended.unwrap()
    }

    #[test]
    fn the_reply_is_the_last_text_before_the_end() {
        let exchange = json!({
            "send": {}, "end": {"is": "end"}, "reply_begins": {"is": "tool"},
            "delta": {"when": {}, "value": "/delta"},
            "reply": {"when": {}, "unless": [{"kind": {}}], "value": "/text"},
            "failed": [{"when": {"ok": false}, "value": "/why"}],
        });
        let (end, a, b) = (json!({"is": "end"}), json!({"delta": "a"}), json!({"delta": "b"}));
        let note = json!({"text": "working", "kind": "progress"});
        let long = json!({"delta": "x".repeat(DELTA_BYTES_MAX)});
        for (messages, expected) in [
            (json!([{"text": "early"}, a, {"delta": null}, b, {"text": ""}, end]), "ab"),
            (json!([a, {"is": "tool"}, b, end]), "b"),
            (json!([a, {"text": "whole", "kind": null}, note, end]), "whole"),
            (json!([a, {"is": "end", "ok": false, "why": "400"}]), "failed: 400"),
            (json!([note, end]), "failed: it ended the turn without a reply; see `agent logs`"),
            (json!([a, long]), "failed: its reply is longer than 3 MiB"),
        ] {
            assert_eq!(result(&exchange, messages), expected);
        }
    }

    #[test]
    fn an_error_text_in_a_stream_is_no_success() {
        let exchange = json!({"send": {}, "end": "[DONE]", "delta": {"when": {}, "value": "/d"}});
        let stream = |error| json!([{"d": "half"}, {"error": error}, "[DONE]"]);
        assert_eq!(result(&exchange, stream("overloaded")), "failed: overloaded");
        assert_eq!(result(&exchange, stream("")), "half");
    }

    #[test]
    fn a_pointer_that_finds_nothing_is_no_success() {
        let exchange = json!({"send": {}, "reply": {"when": {}, "value": "/texts/0"}});
        assert!(result(&exchange, json!([{}])).contains("nothing at /texts/0"));
        assert_eq!(result(&exchange, json!([{"texts": [""]}])), "");
        let exchange = json!({"send": {}, "reply": {"when": {}, "value": "/texts/*/text"}});
        assert_eq!(result(&exchange, json!([{"texts": []}])), "");
        assert!(result(&exchange, json!([{"texts": [{}]}])).contains("nothing at"));
    }

    #[test]
    fn a_reply_of_nanobot_keeps_its_beginning() {
        let text = include_str!("../runtimes/nanobot.toml").into();
        let file = fleet_text::toml::document(&fleet_text::Text { name: "n".into(), text });
        let keys = file.unwrap().root.into_json();
        let (a, end) = (json!({"event": "delta", "text": "a"}), json!({"event": "turn_end"}));
        let cut = json!({"event": "stream_end", "resuming": true, "merge_next": true});
        let tool = json!({"event": "stream_end", "resuming": true});
        for (messages, expected) in
            [(json!([a, cut, a, end]), "aa"), (json!([a, tool, a, end]), "a")]
        {
            assert_eq!(result(&keys["conversation"]["message"], messages), expected);
        }
    }
}
