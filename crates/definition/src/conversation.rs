//! Describes the conversations between the host and agents of a runtime.

pub use fleet_runner::Part;
pub use fleet_runner::contains;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::{definition::Step, template::Variables};

/// Conversations with agents over a WebSocket.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conversation {
    /// URL of the agent.
    pub url: String,
    /// Messages to send and to expect before every exchange.
    #[serde(default)]
    pub login: Vec<Step>,
    /// Sends a message to the agent. Variables: `{text}`, `{session}`, `{to}`, `{request}`, `{log}`
    /// and `{seconds_max}`.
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
    /// Finds the complete answer, which ends the exchange.
    pub reply: Part,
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
}

impl Exchange {
    /// Returns the exchange with values in place of the variables.
    pub fn filled(&self, variables: &Variables) -> Result<Self, String> {
        let part = |part: &Part| {
            let when = variables.fill_json(&part.when)?;
            Ok::<_, String>(Part { when, value: part.value.clone() })
        };
        Ok(Self {
            send: without_empty(&self.send, variables.fill_json(&self.send)?),
            delta: self.delta.as_ref().map(part).transpose()?,
            reply: part(&self.reply)?,
            failed: self.failed.iter().map(part).collect::<Result<_, _>>()?,
            busy: self.busy.as_ref().map(|busy| variables.fill_json(busy)).transpose()?,
            passing: self.passing.clone(),
            acted: self.acted.iter().map(|it| variables.fill_json(it)).collect::<Result<_, _>>()?,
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
        let delta = self.delta.iter().map(|delta| &delta.when);
        delta.chain(&self.acted).any(|wanted| contains(message, wanted))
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
    use serde_json::json;

    use super::*;

    #[test]
    fn parts_are_found_in_lists() {
        let part = Part { when: json!({"id": "2"}), value: "/groups/*/tools/*/name".into() };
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
