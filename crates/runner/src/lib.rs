//! Describes how `fleet-runner` runs a command-line program for each message of an agent.
//!
//! The host reads a [`Turn`] from a runtime definition, and gives it to the runner as JSON.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Words with which the runner refuses a message while too many others wait.
pub const TOO_MANY: &str = "too many messages wait";

/// The way to run a program for one message, which the program reads from its standard input.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Turn {
    /// Working directory of the program, relative to HOME.
    pub directory: PathBuf,
    /// Characters that make a text a command to the program if the text begins with one.
    pub commands_begin_with: String,
    /// Finds the pieces of the reply in the JSON lines that the program prints. Without it, the
    /// whole standard output is the reply.
    pub reply: Option<Part>,
    /// Values of a line after which the earlier pieces no longer belong to the reply.
    pub reply_begins: Option<Value>,
    /// Finds the reason why the turn has failed, whatever the exit code.
    pub failed: Vec<Part>,
    /// Finds the program's own id for the session.
    pub session: Option<Part>,
    /// Arguments that continue a session. The program's id for the session follows them.
    pub resume: Vec<String>,
    /// Arguments for a session that nobody will continue.
    pub once: Vec<String>,
    /// Texts in a failure that say that the program no longer has the session.
    pub lost: Vec<String>,
}

/// Finds values in the messages of an agent or of its program.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Part {
    /// Values that a message contains at least; all other messages are ignored.
    pub when: Value,
    /// Values of messages that are ignored in spite of `when`. An empty table stands for any value.
    // The runner of an earlier release does not know the key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unless: Vec<Value>,
    /// Path of the wanted values, such as `/payload/items/*/text`. `*` stands for every item of a
    /// list.
    pub value: String,
}

impl Part {
    /// Returns the wanted values of a message; none if the message is another one.
    pub fn find<'m>(&self, message: &'m Value) -> Option<Vec<&'m Value>> {
        let is_excepted: bool = self.unless.iter().any(|values| has(message, values));
        (contains(message, &self.when) && !is_excepted).then(|| {
            let names = self.value.split('/').skip(1);
            names.fold(vec![message], |found, name| match name {
                "*" => found.into_iter().filter_map(Value::as_array).flatten().collect(),
                _ => found.into_iter().filter_map(|value| child(value, name)).collect(),
            })
        })
    }
}

/// Returns the value of a key, or the item of a list whose index is `name`.
fn child<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    value.get(name).or_else(|| value.get(name.parse::<usize>().ok()?))
}

/// Works like [`contains`], but an empty table in `wanted` matches every value except null.
fn has(message: &Value, wanted: &Value) -> bool {
    let Value::Object(wanted) = wanted else { return message == wanted };
    !message.is_null()
        && wanted.iter().all(|(key, value)| child(message, key).is_some_and(|it| has(it, value)))
}

/// Returns whether `message` contains at least the values of `wanted`.
pub fn contains(message: &Value, wanted: &Value) -> bool {
    match (message, wanted) {
        (Value::Object(message), Value::Object(wanted)) => wanted
            .iter()
            .all(|(key, value)| message.get(key).is_some_and(|found| contains(found, value))),
        (Value::Array(_), Value::Object(wanted)) if !wanted.is_empty() => wanted
            .iter()
            .all(|(index, value)| child(message, index).is_some_and(|it| contains(it, value))),
        (found, wanted) => found == wanted,
    }
}
