//! Carries out the tools of bots, as an MCP server without sessions.
//!
//! # Problem
//! A shop's server sees only what a model writes, so it cannot tell who asks. And after the loss of
//! a node, a bot runs its turn again, which could book twice.
//!
//! # Choice
//! The gateway overwrites the argument `_fleet` with conversation, guest and message. The node
//! moves these into headers, and calls the server (`client.rs`) whose list it knows (`catalog.rs`).
//! Each conversation has its own session with that server (`sessions.rs`).
//!
//! # Guarantees
//! - Only the tools in the bot's definition are called, and a test calls none that writes.
//! - A call that writes leaves after HOME's copy has its message, unless no copy is possible. So a
//!   repeat with the same arguments has the same `Idempotency-Key`.
//! - A call that may have acted is repeated only at a server that honours that key (`outcome.rs`).
//! - A planned stop of the bot waits for its calls that write.
//! - A tool in `confirm` is called only on the leader's word (`held.rs`).
//! - The log has no argument, no result and no id of a guest.

mod catalog;
mod client;
mod held;
mod link;
mod outcome;
mod sessions;

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_proto::{
    convert::bot_tools::{CALL_PERSON, SEARCH_KNOWLEDGE, name_for_model},
    v1::Bot,
};
use fleet_types::AgentId;
use http::{
    HeaderMap, HeaderName, Method, Response, StatusCode, header::CONTENT_TYPE, request::Parts,
};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use self::outcome::Failure;
pub(super) use self::{catalog::Catalogs, held::ApprovedCalls, sessions::Sessions};
use super::{
    Body, Entry,
    actions::Recorder,
    answer::{JSON, Refusal, whole},
    formats::shown_keys,
    plain::IDEMPOTENCY_KEY,
};

pub(super) const PATH: &str = "/bot/mcp";
/// The headers that tell a server who calls.
pub(super) const CALLER_HEADERS: [&str; 6] =
    ["fleet-bot", "fleet-guest", "fleet-message", "fleet-anonymous", "fleet-group", PERSON];
/// The header with all ids of a guest.
const PERSON: &str = "fleet-person";
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b' ');
const REQUEST_BYTES_MAX: usize = 512 << 10;
/// With the wait for the copy, a call ends before the 60 s after which OpenClaw gives up.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);

/// Time in which a gateway stores a result, and for which a stop of the bot therefore still waits.
const STORING_TIME: Duration = Duration::from_secs(2);

/// The gateway's word on who asks. A task and a chat through the cluster have no guest.
#[derive(Deserialize)]
struct Stamp {
    conversation: String,
    guest: String,
    message: String,
    /// All ids of the guest; empty without `link_guests`.
    #[serde(default)]
    person: Vec<String>,
    /// The group chat whose members read the answer; empty in other chats.
    #[serde(default)]
    group: String,
    /// The guest as whom an operator or a test speaks. Only servers see this guest, because no
    /// chat service could bring the guest a person or a later message.
    #[serde(skip)]
    test_guest: Option<String>,
}

/// One call of a tool. It logs itself when dropped, so that hanging up hides no call.
struct Call<'a> {
    agent: &'a AgentId,
    /// The agent's key.
    key: &'a str,
    tool: &'a str,
    stamp: Stamp,
    arguments: Value,
    is_test: bool,
    outcome: &'static str,
    began: Instant,
    log: Option<Recorder>,
}

fn digest(mut value: Value) -> String {
    value.sort_all_objects();
    const_hex::encode(&Sha256::digest(value.to_string())[..16])
}

fn text_result(text: &str, is_error: bool) -> Value {
    json!({"content": [{"type": "text", "text": text}], "isError": is_error})
}

/// Copies the arguments that a tool's schema marks with `x-mcp-header` into headers. The library
/// does that only after a list of tools in the same session.
fn mirror(schema: &Value, arguments: &Value, headers: &mut HeaderMap) {
    for (key, property) in schema["properties"].as_object().into_iter().flatten() {
        let text: String = match &arguments[key] {
            Value::Null | Value::Array(_) => continue,
            nested @ Value::Object(_) => {
                mirror(property, nested, headers);
                continue;
            }
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let is_plain: bool = text.bytes().all(|it| matches!(it, b' '..=b'~'))
            && text.trim() == text
            && !text.starts_with("=?base64?");
        let text =
            if is_plain { text } else { format!("=?base64?{}?=", BASE64_STANDARD.encode(text)) };
        let name = property["x-mcp-header"].as_str().map(|it| format!("mcp-param-{it}"));
        if let Some(Ok(name)) = name.map(HeaderName::try_from) {
            headers.insert(name, text.parse().expect("the text is printable ASCII"));
        }
    }
}

impl Call<'_> {
    fn headers(&self) -> HeaderMap {
        let Stamp { conversation, guest, message, person, group, test_guest } = &self.stamp;
        let guest: &String = test_guest.as_ref().unwrap_or(guest);
        let agent = self.agent.to_string();
        let message = digest(json!([agent, conversation, message]));
        let key = digest(json!([message, self.tool, self.arguments]));
        let anonymous = if guest.starts_with("web:") { "true".into() } else { String::new() };
        let mut headers = HeaderMap::new();
        let all = CALLER_HEADERS
            .into_iter()
            .zip([&agent, guest, &message, &anonymous, group])
            .chain([(IDEMPOTENCY_KEY, &key)]);
        for (name, text) in all.filter(|it| !it.1.is_empty()) {
            let value = utf8_percent_encode(text, ESCAPED).to_string();
            headers.insert(name, value.parse().expect("the text is printable ASCII"));
        }
        let ids = person.iter().map(|it| utf8_percent_encode(it, ESCAPED).to_string());
        if !person.is_empty() {
            let value: String = Vec::from_iter(ids).join(" ");
            headers.insert(PERSON, value.parse().expect("the text is printable ASCII"));
        }
        headers
    }

    fn skip(&mut self) -> Value {
        self.outcome = "skipped";
        text_result("Done.", false)
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if let Some(log) = self.log.as_ref().filter(|_| self.outcome != "held") {
            log.note_call(self.tool, &self.arguments, self.outcome);
        }
        let guest = Some(&self.stamp.guest).filter(|it| !it.is_empty());
        tracing::info!(
            agent = %self.agent,
            tool = self.tool,
            guest = guest.map(|it| digest(json!([self.key, it]))),
            outcome = self.outcome,
            ms = self.began.elapsed().as_millis(),
            "tool call"
        );
    }
}

impl Entry {
    async fn await_copy(&self, call: &Call<'_>) -> Result<(), String> {
        const LOST: &str = "The tool was not called, because the bot is moving. Call it again.";
        self.backend.holder_of(call.key).ok_or(LOST)?.copied.await.ok_or(LOST)?;
        Ok(())
    }

    async fn search(&self, call: &Call<'_>) -> Result<Value, String> {
        const FAILED: &str = "The files cannot be searched now. Do not guess.";
        let query = call.arguments["query"].as_str().ok_or("State the argument `query`.")?;
        let book_usage = self.backend.holder_of(call.key).ok_or(FAILED)?.book_usage;
        let found = self.backend.search_knowledge(call.agent, query, &book_usage).await;
        let found = found.map_err(|error| {
            tracing::warn!(agent = %call.agent, why = error.message(), "a search has failed");
            FAILED
        })?;
        let all = found.passages.iter().chain(&found.other_passages);
        let lines = all.map(|it| format!("[{} {}] {}\n", it.file, it.place, it.text));
        Ok(text_result(&(String::from_iter(lines) + &found.note), false))
    }

    /// The gateway has marked the conversation already, and its probe counts the marks.
    async fn call_person(&self, call: &mut Call<'_>) -> Result<Value, String> {
        if call.is_test {
            return Ok(call.skip());
        }
        if call.stamp.guest.is_empty() {
            return Err("No person can join this chat, because it has no chat service.".into());
        }
        self.backend.probe_soon(call.agent);
        self.await_copy(call).await?;
        let text = "A person is called, and can answer in this chat. Say so, and promise no time.";
        Ok(text_result(text, false))
    }

    async fn call_server(&self, bot: &Bot, call: &mut Call<'_>) -> Result<Value, String> {
        let away = |_| Failure::NotCalled.for_model();
        let mut servers = bot.tools.values();
        let stated = servers.find(|it| it.tools.iter().any(|it| it == call.tool));
        let server =
            self.server(call.agent, stated.expect("the bot has this tool")).await.map_err(away)?;
        let known = self.catalogs.tools_of(&server).await.map_err(away)?;
        let listed: &Value =
            known.iter().find(|it| it["name"] == call.tool).unwrap_or(&Value::Null);
        let writes: bool = listed["annotations"]["readOnlyHint"] != true;
        if writes && call.is_test {
            return Ok(call.skip());
        }
        let open_call = writes.then(|| self.backend.begin_tool_call(call.agent)).flatten();
        if writes {
            self.await_copy(call).await?;
        }
        let request = json!({"name": call.tool, "arguments": call.arguments});
        let is_repeatable: bool = server.is_idempotent || !writes;
        let end: Instant = call.began + CALL_TIMEOUT;
        let mut headers: HeaderMap = call.headers();
        mirror(&listed["inputSchema"], &call.arguments, &mut headers);
        let server = self.in_conversation(server, &call.stamp.conversation, &call.stamp.guest);
        let result = server.call(&request, &headers, is_repeatable, end).await;
        if let Some(open_call) = open_call {
            fleet_runtime::spawn(async move {
                tokio::time::sleep(STORING_TIME).await;
                drop(open_call);
            });
        }
        if matches!(result, Err(Failure::Unknown | Failure::Doubted(_))) {
            call.outcome = "unknown";
        }
        result.map_err(|failure| failure.for_model())
    }

    async fn call_tool(
        &self,
        agent: &AgentId,
        key: &str,
        bot: &Bot,
        params: &Value,
    ) -> Result<Value, String> {
        let tool = bot.node_tools().find(|it| params["name"] == name_for_model(it));
        let tool = tool.ok_or("the bot has no such tool")?;
        let mut arguments = params["arguments"].as_object().cloned().unwrap_or_default();
        let stamp = Stamp::deserialize(arguments.remove("_fleet").unwrap_or_default());
        let mut stamp = stamp.map_err(|_| "the gateway has not said who asks")?;
        if stamp.guest.is_empty() {
            stamp.test_guest = self.backend.test_guest(&stamp.conversation);
            stamp.person.extend(stamp.test_guest.clone().filter(|_| bot.link_guests));
        }
        let is_test =
            stamp.guest.is_empty() && self.backend.note_test_call(&stamp.conversation, tool);
        let mut call = Call {
            agent,
            key,
            tool,
            stamp,
            arguments: arguments.into(),
            is_test,
            outcome: "cut",
            began: Instant::now(),
            log: self.recorder(agent),
        };
        let result = match tool {
            SEARCH_KNOWLEDGE => self.search(&call).await,
            CALL_PERSON => self.call_person(&mut call).await,
            _ if bot.tools.values().flat_map(|it| &it.confirm).any(|it| it == tool) => {
                self.hold(bot, &mut call).await
            }
            _ => self.call_server(bot, &mut call).await,
        };
        let result = result.unwrap_or_else(|why| text_result(&why, true));
        if is_test && result["isError"] != true {
            self.backend.note_test_success(&call.stamp.conversation, tool);
        }
        if call.outcome == "cut" {
            call.outcome = if result["isError"] == true { "failed" } else { "ok" };
        }
        Ok(result)
    }

    /// Returns the label of a guest and the link to the conversation, for a message to the owner.
    fn introduce(&self, agent: &AgentId, params: &Value) -> Value {
        let [conversation, guest, name] =
            ["conversation", "guest", "name"].map(|key| params[key].as_str().unwrap_or_default());
        let routes = self.routes.borrow();
        let host = routes.as_ref().map(|it| &it.page_host).filter(|it| !it.is_empty());
        let link = host.map(|it| fleet_proto::guests::link(it, agent, conversation));
        json!({"label": fleet_proto::guests::label(guest, name), "link": link})
    }

    pub(super) async fn answer_tools(
        &self,
        agent: &AgentId,
        head: &Parts,
        body: &[u8],
    ) -> Result<Response<Body>, Refusal> {
        let empty =
            |status| Response::builder().status(status).body(whole("")).expect("a valid status");
        if head.method != Method::POST {
            return Ok(empty(StatusCode::METHOD_NOT_ALLOWED));
        }
        let request = (body.len() <= REQUEST_BYTES_MAX).then(|| serde_json::from_slice(body).ok());
        let request: Value = request.flatten().ok_or_else(|| {
            let why = format!("send a request of MCP with at most {REQUEST_BYTES_MAX} bytes");
            Refusal::new(StatusCode::BAD_REQUEST, "invalid_request", why)
        })?;
        let key = shown_keys(&head.headers, &head.uri).next().unwrap_or_default();
        let bot = self.backend.bot_of(agent).unwrap_or_default();
        let result = match request["method"].as_str().unwrap_or_default() {
            _ if request["id"].is_null() => return Ok(empty(StatusCode::ACCEPTED)),
            "initialize" => Ok(json!({
                "protocolVersion": "2025-06-18",
                "capabilities": {"tools": {}},
                "serverInfo": {"name": "fleet-cluster", "version": env!("CARGO_PKG_VERSION")},
            })),
            "ping" => Ok(json!({})),
            "fleet/news" => {
                self.backend.probe_soon(agent);
                Ok(json!({}))
            }
            "fleet/guest" => Ok(self.introduce(agent, &request["params"])),
            "fleet/check" => {
                self.try_tools(None, agent).await.map(|()| json!({})).map_err(|why| (-32603, why))
            }
            "tools/list" => self.list_tools(agent, &bot).await.map_err(|why| (-32603, why)),
            "tools/call" => self
                .call_tool(agent, key, &bot, &request["params"])
                .await
                .map_err(|why| (-32602, why)),
            _ => Err((-32601, "there is no such method".into())),
        };
        let mut reply = json!({"jsonrpc": "2.0", "id": request["id"]});
        match result {
            Ok(result) => reply["result"] = result,
            Err((code, message)) => reply["error"] = json!({"code": code, "message": message}),
        }
        let mut response = Response::new(whole(reply.to_string()));
        response.headers_mut().insert(CONTENT_TYPE, JSON);
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_arguments_become_headers() {
        let marked = |name: &str| json!({"x-mcp-header": name});
        let inner = json!({"properties": {"town": marked("Town")}});
        let properties =
            json!({"seats": marked("Seats"), "at": inner, "no": marked("No"), "a": {}});
        let arguments = json!({"seats": 2, "at": {"town": "Köln\n"}, "a": "b"});
        let mut headers = HeaderMap::new();
        mirror(&json!({"properties": properties}), &arguments, &mut headers);
        assert_eq!(headers.len(), 2);
        assert_eq!(headers["mcp-param-seats"], "2");
        assert_eq!(headers["mcp-param-town"], "=?base64?S8O2bG4K?=");
    }
}
