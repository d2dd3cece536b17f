//! Describes the conversations between the host and agents of a runtime.

use std::collections::BTreeMap;

pub use fleet_runner::{Part, REPLY_CUT, ReplyDetails, TaskOptions, Usage, UsageSource, contains};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{
    definition::{Definition, Step},
    runner,
    template::Variables,
    turn_events::ToolRule,
};

/// Lowest `text_bytes_max`, which leaves room for the path of a file.
const TEXT_BYTES_MIN: usize = 4096;

/// Protocol of a conversation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// JSON messages over a WebSocket.
    #[default]
    WebSocket,
    /// A POST request with JSON. The response is JSON, JSON lines or server-sent events.
    Http,
    /// HTTP, with a chat completion as the default for `message`.
    OpenAi,
}

/// The way in which the files of a message reach the agent's model.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attachments {
    /// Entry of the list `{images}` for one image. Variables: `{name}`, `{path}`, `{media_type}`
    /// and `{base64}`.
    pub image: Option<Value>,
    /// Words with `{path}` that make the program read a file that a message names.
    pub mention: Option<String>,
}

/// Conversations with agents.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conversation {
    /// URL of the agent.
    pub url: String,
    /// Protocol at that URL.
    #[serde(default)]
    pub kind: Transport,
    /// Headers of each HTTP request, or of the WebSocket's handshake.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// `openai`: name of the model in the request.
    #[serde(default)]
    model: String,
    /// True if the agent ends its work on a message when the connection closes.
    #[serde(default)]
    pub closing_cancels: bool,
    /// True if the agent acts only once on messages with the same `{request}`.
    repeatable: Option<bool>,
    /// Longest `{text}` that the agent takes, in bytes. A longer text goes into a file.
    pub text_bytes_max: Option<usize>,
    /// Messages to send and to expect before every exchange.
    #[serde(default)]
    pub login: Vec<Step>,
    /// Sends a message to the agent. Variables: `{text}`, `{session}`, `{to}`, `{request}`,
    /// `{images}`, `{log}` and `{seconds_max}`.
    pub message: Option<Exchange>,
    /// Ends the work on a message. The reply means that the agent no longer works on it. Variables:
    /// `{request}`, `{session}` and `{to}`.
    pub cancel: Option<Exchange>,
    /// Characters that make a text a command to the agent's program if the text begins with one.
    #[serde(default = "usual_command_characters")]
    pub commands_begin_with: String,
    /// Lists the agent's tools. Variable: `{to}`.
    pub list_tools: Option<Exchange>,
    /// Calls a tool. Variables: `{tool}`, `{arguments}`, `{session}`, `{to}` and `{request}`.
    pub invoke_tool: Option<Exchange>,
}

impl Conversation {
    /// Returns the template for the URL of an exchange.
    pub fn url_of<'a>(&'a self, exchange: &'a Exchange) -> &'a str {
        exchange.url.as_ref().unwrap_or(&self.url)
    }

    /// Returns whether the host may send a message again that the agent may have got.
    pub fn is_repeatable(&self) -> bool {
        let names_request = |message: &Exchange| -> bool {
            let all: Value = json!([message.send, self.url_of(message), self.headers]);
            all.to_string().contains("{request}")
        };
        self.repeatable.unwrap_or_else(|| self.message.as_ref().is_some_and(names_request))
    }

    /// Returns `text`, below the line `heading` if the agent would take the text for a command.
    pub fn without_command(&self, heading: &str, text: &str) -> String {
        let is_command: bool =
            text.trim_start().starts_with(|first: char| self.commands_begin_with.contains(first));
        if is_command { format!("{heading}\n{text}") } else { text.into() }
    }
}

fn chat_completion(model: &str) -> Exchange {
    let exchange: Value = json!({
        "send": {
            "model": model, "stream": true, "messages": [{"role": "user", "content": "{text}"}],
        },
        "delta": {"when": {}, "value": "/choices/0/delta/content"},
        "reply": {"when": {}, "value": "/choices/0/message/content"},
        "end": "[DONE]",
        "failed": [
            {"when": {"error": {}}, "value": "/error/message"},
            {"when": {"choices": {"0": {"finish_reason": "error"}}}, "value": "/error"},
        ],
        "passing": ["HTTP status 429", "HTTP status 503"],
        "usage": [{
            "when": {}, "cumulative": true, "input_tokens": ["/usage/prompt_tokens"],
            "cached_tokens": ["/usage/prompt_tokens_details/cached_tokens"],
            "output_tokens": ["/usage/completion_tokens"],
        }],
    });
    serde_json::from_value(exchange).expect("this is an exchange")
}

/// Adds the defaults to a definition's conversation, and refuses keys that do not fit together.
pub(crate) fn complete(definition: &mut Definition) -> Result<(), String> {
    let Some(conversation) = &mut definition.conversation else { return Ok(()) };
    if let Some(bytes) = conversation.text_bytes_max.filter(|it| *it < TEXT_BYTES_MIN) {
        return Err(format!(
            "conversation.text_bytes_max: {bytes} is too small: state at least {TEXT_BYTES_MIN}"
        ));
    }
    let Conversation { kind, model, login, message, cancel, list_tools, invoke_tool, .. } =
        conversation;
    if *kind == Transport::OpenAi && message.is_none() {
        *message = Some(chat_completion(model));
    } else if !model.is_empty() {
        return Err("conversation.model needs kind = \"openai\" without `message`".into());
    }
    if let Some(message) = message {
        message.needs_text = message.may_be_empty != Some(true);
    }
    for (key, exchange) in [
        ("conversation.message", message),
        ("conversation.cancel", cancel),
        ("conversation.list_tools", list_tools),
        ("conversation.invoke_tool", invoke_tool),
        ("idle.next_job", &mut definition.idle.next_job),
        ("idle.suspend", &mut definition.idle.suspend),
        ("idle.resume", &mut definition.idle.resume),
    ] {
        let Some(it) = exchange else { continue };
        runner::check_paths(&format!("{key}.usage"), it.usage.iter().flat_map(UsageSource::paths))?;
        check_event_rules(key, it)?;
        if it.reply.is_none() && (it.end.is_none() || it.needs_text && it.delta.is_none()) {
            return Err(format!("{key} needs reply, or delta and end"));
        }
        if it.reply_begins.is_some() && it.end.is_none() {
            return Err(format!("{key}.reply_begins needs end"));
        }
        if it.reply_continues.is_some() && it.reply_begins.is_none() {
            return Err(format!("{key}.reply_continues needs reply_begins"));
        }
        if *kind != Transport::WebSocket && (it.busy.is_some() || !login.is_empty()) {
            return Err(format!("conversation.login and {key}.busy need kind = \"websocket\""));
        }
    }
    Ok(())
}

fn check_event_rules(key: &str, exchange: &Exchange) -> Result<(), String> {
    let Exchange { thinking, tool_begins, tool_ends, .. } = exchange;
    let has_rules: bool = thinking.is_some() || tool_begins.is_some() || tool_ends.is_some();
    if has_rules && key != "conversation.message" {
        return Err(format!(
            "{key} has no events: move thinking, tool_begins and tool_ends to conversation.message"
        ));
    }
    if tool_begins.as_ref().is_some_and(|it| it.failed.is_some()) {
        return Err(format!("{key}.tool_begins.failed has no effect: move it to tool_ends"));
    }
    runner::check_paths(&format!("{key}.thinking"), thinking.iter().map(|it| &it.value))?;
    [("tool_begins", tool_begins), ("tool_ends", tool_ends)].iter().try_for_each(|(name, rule)| {
        runner::check_paths(&format!("{key}.{name}"), rule.iter().flat_map(ToolRule::paths))
    })
}

fn usual_command_characters() -> String {
    "/!".into()
}

/// A request and its answer.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exchange {
    /// The request. Entries whose text is empty are left out.
    pub send: Value,
    /// Finds the next part of the answer, for agents that stream their answers.
    pub delta: Option<Part>,
    /// Finds the next piece of the model's thinking.
    pub(crate) thinking: Option<Part>,
    /// Finds the calls of tools that begin.
    pub(crate) tool_begins: Option<ToolRule>,
    /// Finds the calls of tools that have ended.
    pub(crate) tool_ends: Option<ToolRule>,
    /// Finds the complete answer, which ends an exchange without `end`.
    pub reply: Option<Part>,
    /// Values of the last message. The answer is then the last `reply`, or the deltas after it.
    pub end: Option<Value>,
    /// Values of a message after which the earlier texts no longer belong to the answer.
    pub reply_begins: Option<Value>,
    /// Values of a message that keeps the earlier texts in spite of `reply_begins`.
    pub(crate) reply_continues: Option<Value>,
    /// True if a message may succeed without any text.
    pub(crate) may_be_empty: Option<bool>,
    /// True if an answer without text is a failure.
    #[serde(skip)]
    pub(crate) needs_text: bool,
    /// URL in place of the conversation's URL.
    pub(crate) url: Option<String>,
    /// Finds the reason why there is no answer, which ends the exchange, too.
    #[serde(default)]
    pub failed: Vec<Part>,
    /// Values of a message that says that the agent still works on an earlier request with the same
    /// id. The host then sends the request again every second.
    pub busy: Option<Value>,
    /// Texts in the reason of `failed` that say that the same request may succeed later.
    #[serde(default)]
    pub passing: Vec<String>,
    /// Values of messages that show, like `delta`, that the agent has begun to act on the request.
    /// No refusal counts as passing after such a message.
    #[serde(default)]
    pub acted: Vec<Value>,
    /// Finds the tokens and the cost of the turn.
    #[serde(default)]
    pub usage: Vec<UsageSource>,
    /// True if the exchange is the turn of a runner.
    #[serde(skip)]
    pub(crate) is_turn: bool,
}

impl Exchange {
    /// Returns whether a refusal says that the agent may take the request later.
    pub fn is_passing(&self, why: &str) -> bool {
        // A runner's other errors quote its program, whose words must not cause a repeat.
        let fits = |it: &String| if self.is_turn { why.starts_with(it) } else { why.contains(it) };
        self.passing.iter().any(fits)
    }

    /// Returns the exchange with values in place of the variables.
    pub fn filled(&self, variables: &Variables) -> Result<Self, String> {
        let list = |values: &[Value]| -> Result<Vec<Value>, String> {
            values.iter().map(|it| variables.fill_json(it)).collect()
        };
        let optional = |value: &Option<Value>| list(value.as_slice()).map(|mut it| it.pop());
        let part = |part: &Part| -> Result<Part, String> {
            let when: Value = variables.fill_json(&part.when)?;
            Ok(Part { when, unless: list(&part.unless)?, value: part.value.clone() })
        };
        let tool_rule = |rule: &ToolRule| -> Result<ToolRule, String> {
            let mut filled: ToolRule = rule.clone();
            filled.calls = part(&rule.calls)?;
            Ok(filled)
        };
        let mut send: Value = without_empty(&self.send, variables.fill_json(&self.send)?);
        if self.is_turn {
            send["task"] = serde_json::json!(variables.task);
        }
        let mut usage: Vec<UsageSource> = self.usage.clone();
        for source in &mut usage {
            source.when = variables.fill_json(&source.when)?;
        }
        Ok(Self {
            send,
            usage,
            delta: self.delta.as_ref().map(part).transpose()?,
            thinking: self.thinking.as_ref().map(part).transpose()?,
            tool_begins: self.tool_begins.as_ref().map(tool_rule).transpose()?,
            tool_ends: self.tool_ends.as_ref().map(tool_rule).transpose()?,
            reply: self.reply.as_ref().map(part).transpose()?,
            end: optional(&self.end)?,
            reply_begins: optional(&self.reply_begins)?,
            reply_continues: optional(&self.reply_continues)?,
            failed: self.failed.iter().map(part).collect::<Result<_, _>>()?,
            busy: optional(&self.busy)?,
            acted: list(&self.acted)?,
            ..self.clone()
        })
    }
}

impl Exchange {
    /// Returns whether a message says that the agent still works on an earlier request.
    pub fn is_busy(&self, message: &Value) -> bool {
        self.busy.as_ref().is_some_and(|busy| contains(message, busy))
    }

    /// Returns whether a message shows that the agent has begun to act on the request.
    pub fn has_acted(&self, message: &Value) -> bool {
        let early = self.reply.iter().filter(|_| self.end.is_some());
        let tools = self.tool_begins.iter().chain(&self.tool_ends).map(|rule| &rule.calls);
        let events = self.thinking.iter().chain(tools);
        let texts = self.delta.iter().chain(early).chain(events).map(|part| &part.when);
        texts.chain(&self.acted).any(|wanted| contains(message, wanted))
    }
}

/// Returns a request without the entries of its template whose text is empty, because the caller
/// did not state them. Values that a caller states stay as they are.
fn without_empty(template: &Value, filled: Value) -> Value {
    match (template, filled) {
        (Value::Object(template), Value::Object(filled)) => {
            let stated = filled.into_iter().filter(|(_, value)| value != "");
            let entry = |(key, value): (String, Value)| match template.get(&key) {
                Some(template) => (key, without_empty(template, value)),
                None => (key, value),
            };
            Value::Object(stated.map(entry).collect::<Map<_, _>>())
        }
        (_, filled) => filled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_found_in_lists() {
        let part = Part {
            when: json!({"id": "2"}),
            unless: Vec::new(),
            value: "/groups/*/tools/*/name".into(),
        };
        let message = json!({"id": "2", "groups": [{"tools": [{"name": "a"}, {}]}, {}, {"tools": [{"name": "b"}]}]});
        assert_eq!(part.find(&message), Some(vec![&json!("a"), &json!("b")]));
        assert_eq!(part.find(&json!({"id": "3"})), None);
        assert_eq!(part.find(&json!({"id": "2"})), Some(Vec::new()));
    }

    #[test]
    fn entries_that_nobody_stated_are_left_out() {
        let template = json!({"params": {"to": "{to}", "text": "{text}", "args": "{args}"}});
        let filled = json!({"params": {"to": "", "text": "x", "args": {"content": ""}}});
        let sent = without_empty(&template, filled);
        assert_eq!(sent, json!({"params": {"text": "x", "args": {"content": ""}}}));
    }
}
