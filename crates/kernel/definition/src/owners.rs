//! Describes how the host links an account and admits a person, without a command beside the agent.
//!
//! All exchanges use the address and the login of the table `conversation`.

use fleet_proto::v1::WaitingPerson;
use serde::Deserialize;
use serde_json::Value;

use crate::{
    channels::DEFAULT_ACCOUNT,
    conversation::{Exchange, contains},
    masking::shortened,
};

/// The table `link` of a runtime definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Link {
    /// Asks for the first code. Variables: `{channel}`, `{account}` and `{relink}`.
    pub start: Exchange,
    /// Waits for the next code or for the outcome. Has the further variable `{code}`.
    pub wait: Exchange,
    /// JSON pointer to the QR code in a reply, as the `data:` URL of a PNG image.
    code: String,
    /// JSON pointer to the agent's words in a reply.
    words: String,
    /// Values of a reply that reports a linked account.
    linked: Value,
    /// Beginnings of words that report a linked account, too.
    #[serde(default)]
    linked_words: Vec<String>,
}

/// The meaning of a reply to an exchange of [`Link`].
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// The person must scan this image.
    Code(String),
    /// The account is linked; has the agent's words.
    Linked(String),
    /// The attempt has ended; has the agent's words.
    Failed(String),
}

/// Returns the text or number at a JSON pointer, on one short line; empty for other values.
fn text_at(value: &Value, pointer: &str) -> String {
    match value.pointer(pointer) {
        Some(Value::String(text)) => shortened(text),
        Some(Value::Number(number)) => number.to_string(),
        _ => String::new(),
    }
}

impl Link {
    /// Returns the meaning of a reply.
    pub fn progress(&self, reply: &Value) -> Progress {
        let words: String = text_at(reply, &self.words);
        if contains(reply, &self.linked) || self.linked_words.iter().any(|it| words.starts_with(it))
        {
            return Progress::Linked(words);
        }
        let code: Option<&str> = reply.pointer(&self.code).and_then(Value::as_str);
        code.map_or(Progress::Failed(words), |code| Progress::Code(code.into()))
    }
}

/// The table `persons` of a runtime definition. Its texts are JSON pointers into one person.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Persons {
    /// Lists the waiting persons. Each value of the reply is a person.
    pub list: Exchange,
    /// Admits a person. Variables: `{channel}`, `{account}` and `{id}`.
    pub admit: Exchange,
    channel: String,
    #[serde(default)]
    account: String,
    id: String,
    sender: String,
    /// The first of these pointers that finds a text gives the name.
    #[serde(default)]
    name: Vec<String>,
}

impl Persons {
    /// Reads a value of the reply to `list`.
    pub fn read(&self, person: &Value) -> WaitingPerson {
        let channel: String = text_at(person, &self.channel);
        let name: Option<String> =
            self.name.iter().map(|it| text_at(person, it)).find(|name| !name.is_empty());
        WaitingPerson {
            channel: match text_at(person, &self.account).as_str() {
                "" | DEFAULT_ACCOUNT => channel,
                account => format!("{channel}/{account}"),
            },
            id: text_at(person, &self.id),
            sender: text_at(person, &self.sender),
            display_name: name.unwrap_or_default(),
        }
    }
}
