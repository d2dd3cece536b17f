//! Reads a request for a chat completion, and makes one message for an agent of it.

use fleet_mcp::tasks::parse_group;
use fleet_types::Group;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::refusal::Refusal;

/// Longest name of a session that reaches the agent as it is.
const PLAIN_SESSION_BYTES_MAX: usize = 48;

/// The fields that matter. Settings of a model, such as `temperature`, are the agent's own affair.
#[derive(Deserialize)]
struct Request {
    model: String,
    messages: Vec<Message>,
    stream: Option<bool>,
    user: Option<String>,
    n: Option<u32>,
    tools: Option<Vec<Value>>,
    functions: Option<Vec<Value>>,
    response_format: Option<Value>,
}

#[derive(Deserialize)]
struct Message {
    role: String,
    #[serde(default)]
    content: Value,
}

/// A message for an agent.
#[derive(Debug)]
pub(super) struct Prompt {
    pub(super) to: Group,
    pub(super) text: String,
    /// Name of the conversation at the agent; none if the request has the whole history.
    pub(super) session: Option<String>,
    pub(super) is_streamed: bool,
}

impl Message {
    fn text(&self) -> Result<String, Refusal> {
        let refused = |what: &str| {
            let why = format!("an agent takes only text, and no {what:.40}: leave that out");
            Refusal::invalid_field("messages", &why)
        };
        if !["system", "developer", "user", "assistant"].contains(&self.role.as_str()) {
            return Err(refused(&format!("message of the role {}", self.role)));
        }
        let of_part = |part: &Value| match (part["type"].as_str(), part["text"].as_str()) {
            (Some("text"), Some(text)) => Ok(text.to_owned()),
            (Some("text") | None, _) => Err(refused("part without a text")),
            (Some(kind), _) => Err(refused(kind)),
        };
        match &self.content {
            Value::String(text) => Ok(text.clone()),
            Value::Array(parts) => {
                Ok(parts.iter().map(of_part).collect::<Result<Vec<_>, _>>()?.join("\n"))
            }
            _ => Err(refused("content of another kind")),
        }
    }
}

/// Returns the name of the conversation for any text with which a client names its user.
///
/// The prefix keeps a user called `main` out of the agent's main conversation. Capital letters lead
/// to a hash, because a runtime may ignore case.
fn conversation(name: &str) -> String {
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    if name.len() <= PLAIN_SESSION_BYTES_MAX && name.bytes().all(is_plain) {
        return format!("chat.{name}");
    }
    format!("chat.hash.{}", const_hex::encode(&Sha256::digest(name)[..16]))
}

impl Request {
    /// Refuses the wishes that an agent cannot fulfil, and whose loss would break the client.
    fn check(&self) -> Result<(), Refusal> {
        for (field, list) in [("tools", &self.tools), ("functions", &self.functions)] {
            if list.as_ref().is_some_and(|list| !list.is_empty()) {
                let why = "an agent uses its own tools and calls none of a client: leave them out";
                return Err(Refusal::invalid_field(field, why));
            }
        }
        if let Some(count) = self.n.filter(|count| *count != 1) {
            let why = format!("an agent gives one reply, and not {count}: leave the field out");
            return Err(Refusal::invalid_field("n", &why));
        }
        if self.response_format.as_ref().is_some_and(|format| format["type"] != "text") {
            let why = "an agent replies in free text: ask for the format in the message";
            return Err(Refusal::invalid_field("response_format", why));
        }
        Ok(())
    }
}

impl Prompt {
    /// Reads the body of a request. `session` is the value of the header `Fleet-Session`.
    pub(super) fn read(body: &[u8], session: Option<&str>) -> Result<Self, Refusal> {
        let request: Request = serde_json::from_slice(body).map_err(|error| {
            Refusal::invalid(format!(
                "the body is no request for a chat: {:.300}",
                error.to_string()
            ))
        })?;
        request.check()?;
        let to = parse_group("model", &request.model)?;
        let mut names = [session, request.user.as_deref()].into_iter().flatten();
        let session = names.find(|name| !name.is_empty()).map(conversation);
        let Some((last, earlier)) = request.messages.split_last().filter(|it| it.0.role == "user")
        else {
            let why = "the last message must have the role user";
            return Err(Refusal::invalid_field("messages", why));
        };
        let mut text = last.text()?;
        if text.trim().is_empty() {
            return Err(Refusal::invalid_field("messages", "the last message is empty: write one"));
        }
        if session.is_none() && !earlier.is_empty() {
            let mut history = "Reply to the last message of this conversation.\n\n".to_owned();
            for message in earlier {
                history += &format!("[{}]\n{}\n\n", message.role, message.text()?);
            }
            text = format!("{history}[user]\n{text}");
        }
        // Nodes of earlier releases ignore `no_commands`.
        if text.trim_start().starts_with(['/', '!']) {
            text = format!("Message:\n{text}");
        }
        Ok(Self { to, text, session, is_streamed: request.stream.unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(mut request: Value, session: Option<&str>) -> Result<Prompt, Refusal> {
        request["model"] = json!("shop/web-*");
        Prompt::read(request.to_string().as_bytes(), session)
    }

    #[test]
    fn a_session_gets_the_last_message_and_others_get_the_history() {
        let parts = json!([{"type": "text", "text": "/clear"}]);
        let messages =
            json!([{"role": "system", "content": "be brief"}, {"role": "user", "content": parts}]);
        let whole = read(json!({"messages": messages}), None).unwrap();
        assert!(whole.text.ends_with("[system]\nbe brief\n\n[user]\n/clear"), "{whole:?}");
        let last = read(json!({"messages": messages, "user": "bob"}), Some("main")).unwrap();
        assert_eq!((&*last.text, last.session.as_deref()), ("Message:\n/clear", Some("chat.main")));
        assert_ne!(conversation("Ann").to_lowercase(), conversation("ann"));
    }

    #[test]
    fn wishes_that_no_agent_fulfils_are_refused_by_name() {
        let messages = json!([{"role": "user", "content": "hi"}]);
        let image = json!([{"role": "user", "content": [{"type": "image_url"}]}]);
        for (request, word) in [
            (json!({"messages": image}), "image_url"),
            (json!({"messages": messages, "tools": [{}]}), "tools: "),
            (json!({"messages": messages, "n": 2}), "n: "),
            (json!({"messages": []}), "role user"),
            (json!({}), "`messages`"),
        ] {
            assert!(read(request, None).unwrap_err().why.contains(word), "{word}");
        }
    }
}
