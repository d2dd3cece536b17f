//! Describes the conversations between the host and agents of a runtime.

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::runtimes::{definition::Step, template::Variables};

/// Conversations with agents over a WebSocket.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conversation {
    /// URL of the agent.
    pub url: String,
    /// Messages to send and to expect before every exchange.
    #[serde(default)]
    pub login: Vec<Step>,
    /// Sends a message to the agent. Variables: `{text}`, `{session}`, `{to}` and `{request}`.
    pub message: Option<Exchange>,
    /// Lists the agent's tools. Variable: `{to}`.
    pub list_tools: Option<Exchange>,
    /// Calls a tool. Variables: `{tool}`, `{arguments}`, `{session}`, `{to}` and `{request}`.
    pub invoke_tool: Option<Exchange>,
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

/// Finds values in the agent's messages.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Part {
    /// Values that a message contains at least; all other messages are ignored.
    pub when: Value,
    /// Path of the wanted values, such as `/payload/items/*/text`. `*` stands for every item of a
    /// list.
    pub value: String,
}

impl Exchange {
    /// Returns the exchange with values in place of the variables.
    pub(crate) fn filled(&self, variables: &Variables) -> Result<Self, String> {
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
    pub(crate) fn is_busy(&self, message: &Value) -> bool {
        self.busy.as_ref().is_some_and(|busy| contains(message, busy))
    }

    /// Returns whether a message shows that the agent has begun to act on the request.
    pub(crate) fn has_acted(&self, message: &Value) -> bool {
        let delta = self.delta.iter().map(|delta| &delta.when);
        delta.chain(&self.acted).any(|wanted| contains(message, wanted))
    }
}

impl Part {
    /// Returns the wanted values of a message; none if the message is another one.
    pub(crate) fn find<'m>(&self, message: &'m Value) -> Option<Vec<&'m Value>> {
        contains(message, &self.when).then(|| {
            let names = self.value.split('/').skip(1);
            names.fold(vec![message], |found, name| match name {
                "*" => found.into_iter().filter_map(Value::as_array).flatten().collect(),
                _ => found.into_iter().filter_map(|value| value.get(name)).collect(),
            })
        })
    }
}

/// Returns whether `message` contains at least the values of `wanted`.
pub(crate) fn contains(message: &Value, wanted: &Value) -> bool {
    match (message, wanted) {
        (Value::Object(message), Value::Object(wanted)) => wanted
            .iter()
            .all(|(key, value)| message.get(key).is_some_and(|found| contains(found, value))),
        (found, wanted) => found == wanted,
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
