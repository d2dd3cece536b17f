//! Describes how `fleet-runner` runs a command-line program for each message of an agent.
//!
//! The host reads a [`Turn`] from a runtime definition, and gives it to the runner as JSON.

mod usage;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use crate::usage::{Usage, UsageSource};

/// Environment variable in which a daemon of release 0.7.0 passes the whole [`Turn`].
pub const TURN_VARIABLE: &str = "FLEET_TURN";
/// Environment variable that tells a program the folder of its task.
pub const FOLDER_VARIABLE: &str = "FLEET_TASK_DIR";
/// Words with which the runner refuses a message while too many others wait.
pub const TOO_MANY: &str = "too many messages wait";
/// Reason of a turn whose reply lacks its end.
pub const REPLY_CUT: &str = "the model reached its limit of output tokens within the reply: ask \
                             for a shorter reply, or for a file";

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
    /// Paths below HOME of the program's files for the session `{id}` or `{short_id}`.
    pub session_files: Vec<String>,
    /// Arguments that let the program use a task's folder. The folder follows them.
    pub allow_folder: Vec<String>,
    /// Finds the model's text while the model writes.
    pub delta: Option<Part>,
    /// Rules that turn JSON lines into readable lines of a task's log. The first match counts.
    pub progress: Vec<ProgressLine>,
    /// Finds the tokens and the cost.
    pub usage: Vec<UsageSource>,
    /// Notices a reply that exceeds the model's limit of output tokens.
    pub cut: Option<Cut>,
    /// Notices a program that runs on after its reply.
    pub background: Option<Background>,
}

/// Describes a step of a program in one line.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProgressLine {
    /// Values that the JSON line contains at least.
    pub when: Value,
    /// Word at the beginning of the line.
    pub label: String,
    /// Paths of the values that follow the label. The rule does not match if they find nothing.
    #[serde(default)]
    pub values: Vec<String>,
}

/// Joins the parts of a reply that the limit of tokens has cut. The turn fails if no part follows.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cut {
    /// Values of the lines that say that the model has reached the limit.
    pub when: Vec<Value>,
    /// Finds the parts.
    pub text: Part,
    /// Values of a line after which the earlier parts no longer belong to the reply.
    pub text_begins: Value,
    /// Values of lines that all three keys ignore. An empty table stands for any value.
    #[serde(default)]
    pub unless: Vec<Value>,
}

/// Describes a program that replies, waits for its work in the background, and may reply again.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Background {
    /// Finds the names of all work that runs in the background.
    pub names: Part,
    /// Values of the line that completes a reply.
    pub replied: Value,
    /// Values of the line with which the program begins to work on a further reply.
    pub resumed: Value,
}

/// The circumstances of a task's attempt, or of a message with attachments.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskOptions {
    /// Folder with the inputs and for the results; empty if there is none.
    pub folder: String,
    /// True if the program runs in the empty folder `work` inside that folder.
    pub clean_workspace: bool,
    /// Number of the attempt, from 1; 0 for a message.
    pub attempt: u32,
}

/// Facts about an answer besides its text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplyDetails {
    /// Tokens and cost of the turn; none if the agent has not reported them.
    pub usage: Option<Usage>,
    /// True if the reply is the file `result` in the task's folder, and the text is a placeholder.
    pub is_in_file: bool,
    /// True if bytes that are not UTF-8 may have been replaced in the text.
    pub is_altered: bool,
    /// True if the program has failed without reading its message, which thus is not the cause.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unread: bool,
    /// True if the reply ends at the model's limit of output tokens. Only the host sets this field.
    #[serde(skip)]
    pub is_cut: bool,
}

/// Finds values in the messages of an agent or of its program.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Part {
    /// Values that a message contains at least; all other messages are ignored.
    pub when: Value,
    /// Values of messages that are ignored in spite of `when`. An empty table stands for any value.
    #[serde(default)]
    pub unless: Vec<Value>,
    /// Path of the wanted values, such as `/payload/items/*/text`. `*` stands for every item of a
    /// list or table.
    pub value: String,
}

impl Part {
    /// Returns the wanted values of a message; none if the message is another one.
    pub fn find<'m>(&self, message: &'m Value) -> Option<Vec<&'m Value>> {
        let is_excepted: bool = self.unless.iter().any(|values| has(message, values));
        (contains(message, &self.when) && !is_excepted).then(|| values_at(message, &self.value))
    }
}

/// Returns the values at a path in which `*` stands for every item of a list or table.
pub fn values_at<'m>(message: &'m Value, path: &str) -> Vec<&'m Value> {
    let items = |value: &'m Value| {
        let of_table = value.as_object().into_iter().flat_map(|table| table.values());
        value.as_array().into_iter().flatten().chain(of_table)
    };
    path.split('/').skip(1).fold(vec![message], |found, name| match name {
        "*" => found.into_iter().flat_map(items).collect(),
        _ => found.into_iter().filter_map(|value| child(value, name)).collect(),
    })
}

/// Returns the value of a key, or the item of a list whose index is `name`.
fn child<'v>(value: &'v Value, name: &str) -> Option<&'v Value> {
    value.get(name).or_else(|| value.get(name.parse::<usize>().ok()?))
}

/// Works like [`contains`], but an empty table in `wanted` matches every value except null.
pub fn has(message: &Value, wanted: &Value) -> bool {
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

/// Returns whether a text may be cut at this character, which no usual key contains.
pub fn is_word_gap(character: char) -> bool {
    !character.is_ascii_graphic() || "\"',".contains(character)
}

/// Returns at most `chars_max` characters from the start of `text`. Leaves out a word that the
/// limit cuts, because the host would not recognize half a secret.
pub fn whole_words(text: &str, chars_max: usize) -> &str {
    let end = text.char_indices().nth(chars_max);
    end.map_or(text, |(end, _)| text[..end].trim_end_matches(|it: char| !is_word_gap(it)))
}
