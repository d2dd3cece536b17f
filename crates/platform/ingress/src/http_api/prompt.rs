//! Reads a request for a chat completion or a response, and makes one message for an agent of it.

use fleet_mcp::tasks::parse_group;
use fleet_proto::v1::{Attachment, ChatRepeats};
use fleet_types::{Group, SessionName, limits::MESSAGE_TEXT_BYTES_MAX};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{body::too_large, messages, refusal::Refusal};

/// Most commas and opening brackets of a request. Parsed values take far more memory than text.
const VALUES_MAX: usize = 300_000;

/// The two APIs of OpenAI.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Api {
    Chat,
    Responses,
}

/// The settings that path and headers state.
pub(super) struct Envelope {
    pub(super) api: Api,
    /// Value of the header `Fleet-Session`.
    pub(super) session: Option<String>,
    pub(super) ignores_user: bool,
    /// Value of the header `Fleet-Repeats`.
    pub(super) repeats: ChatRepeats,
    /// Value of the header `Fleet-Events`.
    pub(super) wants_events: bool,
}

/// The fields that matter. Settings of a model, such as `temperature`, are the agent's own affair.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    model: String,
    stream: Option<bool>,
    user: Option<String>,
    tool_choice: Value,
    // Fields of chats.
    messages: Vec<Value>,
    n: Option<u32>,
    function_call: Value,
    response_format: Value,
    stream_options: Value,
    // Fields of Responses.
    input: Value,
    instructions: Option<String>,
    previous_response_id: Option<String>,
    conversation: Value,
    store: Option<bool>,
    background: Option<bool>,
    prompt: Value,
    text: Value,
}

/// The conversation to which a message belongs.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Session {
    /// The request has its whole history, and nobody continues the conversation.
    Once,
    /// The request begins a conversation that `previous_response_id` may continue.
    NewChain,
    Named(SessionName),
}

/// A message for an agent.
#[derive(Debug)]
pub(super) struct Prompt {
    pub(super) to: Group,
    pub(super) text: String,
    pub(super) attachments: Vec<Attachment>,
    pub(super) session: Session,
    pub(super) previous_response_id: Option<String>,
    pub(super) is_streamed: bool,
    /// True if a stream must end with a chunk that has only the usage.
    pub(super) wants_usage_chunk: bool,
    pub(super) wants_json: bool,
    pub(super) wants_events: bool,
    pub(super) repeats: ChatRepeats,
}

impl Request {
    fn parse(body: &[u8], api: Api) -> Result<Self, Refusal> {
        if memchr::memchr3_iter(b',', b'[', b'{', body).nth(VALUES_MAX).is_some() {
            let why: String = format!(
                "a request may have {VALUES_MAX} commas and brackets: attach data as a file"
            );
            return Err(too_large(why));
        }
        let mut request: Self = serde_json::from_slice(body).map_err(|error| {
            let why: String = error.to_string();
            Refusal::invalid(format!("the body is no request for a chat: {why:.300}"))
        })?;
        if api == Api::Chat {
            return Ok(Self {
                instructions: None,
                previous_response_id: None,
                conversation: Value::Null,
                store: Some(false),
                background: None,
                prompt: Value::Null,
                ..request
            });
        }
        request.messages = match request.input.take() {
            Value::Array(items) => items,
            text => vec![json!({"role": "user", "content": text})],
        };
        request.previous_response_id.take_if(|id| id.is_empty());
        request.instructions.take_if(|text| text.is_empty());
        Ok(request)
    }

    /// Refuses the wishes that an agent cannot fulfil, and whose loss would break the client.
    fn check(&self) -> Result<(), Refusal> {
        for (field, choice) in
            [("tool_choice", &self.tool_choice), ("function_call", &self.function_call)]
        {
            let choice: &Value = choice.get("allowed_tools").unwrap_or(choice);
            let mode: &Value = choice.get("mode").unwrap_or(choice);
            if !mode.is_null() && mode != "auto" && mode != "none" {
                let why: &str =
                    "an agent uses its own tools and calls none of a client: write auto";
                return Err(Refusal::invalid_field(field, why));
            }
        }
        if let Some(count) = self.n.filter(|count| *count != 1) {
            let why = format!("an agent gives one reply, and not {count}: leave the field out");
            return Err(Refusal::invalid_field("n", &why));
        }
        if self.background == Some(true) {
            let why: &str = "the cluster stores no response: use /v1/tasks for long work";
            return Err(Refusal::invalid_field("background", why));
        }
        if !self.prompt.is_null() {
            let why: &str = "the cluster stores no templates: use `instructions`";
            return Err(Refusal::invalid_field("prompt", why));
        }
        Ok(())
    }

    /// Returns the words that ask the agent for JSON; none for free text.
    fn demand_for_json(&self, api: Api) -> Result<Option<String>, Refusal> {
        let (field, format): (&str, &Value) = match api {
            Api::Chat => ("response_format", &self.response_format),
            Api::Responses => ("text.format", &self.text["format"]),
        };
        match format["type"].as_str() {
            _ if format.is_null() => Ok(None),
            Some("text") => Ok(None),
            Some("json_object") => Ok(Some("\n\nReply with only a JSON object.".into())),
            Some("json_schema") => {
                let schema: &Value = &format.get("json_schema").unwrap_or(format)["schema"];
                Ok(Some(format!("\n\nReply with only JSON that fits this schema: {schema}")))
            }
            other => {
                let why: String = format!(
                    "\"{:.40}\" is no type: write text, json_object or json_schema",
                    other.unwrap_or_default()
                );
                Err(Refusal::invalid_field(field, &why))
            }
        }
    }

    /// Lets the last `item_reference` continue its conversation, like a `previous_response_id`.
    ///
    /// The agent remembers the items up to that reference. Instructions stay, because they may
    /// differ in each request.
    fn follow_reference(&mut self, session: &Session) {
        let is_reference = |item: &Value| item["type"] == "item_reference";
        let Some(last) = self.messages.iter().rposition(is_reference) else { return };
        if !matches!(session, Session::Named(_)) && self.previous_response_id.is_none() {
            let id = self.messages[last]["id"].as_str().unwrap_or_default();
            self.previous_response_id = Some(id.replacen("msg_", "resp_", 1));
        }
        let news = self.messages.split_off(last + 1);
        self.messages.retain(|item| item["role"] == "system" || item["role"] == "developer");
        self.messages.extend(news);
    }

    fn conversation(&self) -> Option<&str> {
        let id: &Value = self.conversation.get("id").unwrap_or(&self.conversation);
        id.as_str().filter(|id| !id.is_empty())
    }

    fn session(&self, envelope: &Envelope) -> Session {
        let user: Option<&str> = self.user.as_deref().filter(|_| !envelope.ignores_user);
        let stated: Option<&str> = envelope.session.as_deref().filter(|name| !name.is_empty());
        if let (None, Some(id)) = (stated, self.conversation()) {
            // No text has the byte 0xff, so a conversation never opens the session of another user.
            let key: Vec<u8> = [user.unwrap_or_default().as_bytes(), id.as_bytes()].join(&0xff);
            let name: String = String::from_utf8_lossy(&key).into();
            return Session::Named(SessionName::of_chat_user(&name, Sha256::digest(key).into()));
        }
        match stated.or(user).filter(|name| !name.is_empty()) {
            Some(name) => {
                Session::Named(SessionName::of_chat_user(name, Sha256::digest(name).into()))
            }
            None if self.store == Some(false) => Session::Once,
            None => Session::NewChain,
        }
    }
}

impl Prompt {
    pub(super) fn read(body: &[u8], envelope: &Envelope) -> Result<Self, Refusal> {
        let mut request: Request = Request::parse(body, envelope.api)?;
        request.check()?;
        let to: Group = parse_group("model", &request.model)?;
        let session: Session = request.session(envelope);
        if envelope.api == Api::Responses {
            request.follow_reference(&session);
        }
        let has_only_news: bool =
            request.previous_response_id.is_some() || request.conversation().is_some();
        let stated: &[Value] = match session {
            Session::Named(_) if !has_only_news => messages::unseen(&request.messages),
            _ => &request.messages,
        };
        let instructions: Option<Value> =
            request.instructions.as_ref().map(|text| json!({"role": "system", "content": text}));
        let all: Vec<&Value> = instructions.iter().chain(stated).collect();
        let field: &str = if envelope.api == Api::Chat { "messages" } else { "input" };
        let (mut text, attachments): (String, Vec<Attachment>) = messages::join(field, &all)?;
        let demand: Option<String> = request.demand_for_json(envelope.api)?;
        text.extend(demand.as_deref());
        // `no_commands` covers only the signs that the runtime's definition names.
        if text.trim_start().starts_with(['/', '!']) {
            text = format!("Message:\n{text}");
        }
        if text.len() > MESSAGE_TEXT_BYTES_MAX {
            return Err(too_large(format!(
                "{field}: the texts have {} bytes, and {MESSAGE_TEXT_BYTES_MAX} are allowed: begin \
                 a new chat, or name a session with the header Fleet-Session",
                text.len()
            )));
        }
        Ok(Self {
            to,
            text,
            attachments,
            session,
            is_streamed: request.stream.unwrap_or_default(),
            wants_usage_chunk: request.stream_options["include_usage"] == true,
            wants_json: demand.is_some(),
            wants_events: envelope.wants_events,
            repeats: envelope.repeats,
            previous_response_id: request.previous_response_id,
        })
    }

    /// Returns whether the client gets text before the reply is complete. JSON needs a check first.
    pub(super) fn shows_deltas(&self) -> bool {
        self.is_streamed && !self.wants_json
    }
}
