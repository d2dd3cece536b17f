//! The web chat of bots, at `/chat/FLEET/AGENT`.
//!
//! The bot's channel `web` stores each chat in HOME, so any node can serve any visitor. A browser
//! draws a secret, whose hash is the visitor's id. The owner sees only that hash.
//!
//! - `gateway.rs` talks to a bot, and `news.rs` lets all waiting visitors share one request to it.
//! - `newcomers.rs` limits new visitors by their address, which no bot learns.
//! - `local.rs` serves a chat on an operator's machine.
//!
//! # Guarantees
//! - A message gets its 2xx after the copy of HOME has it, like any webhook.
//! - A visitor who only waits neither starts a resting bot nor keeps a bot from resting.
//! - A bot supplies no script, markup or header, because the owners' page has the same origin.
//!   Its look enters the page as JSON, and its texts as text nodes.

mod gateway;
pub mod local;
mod newcomers;
mod news;

use std::{sync::Arc, time::Duration};

use fleet_client::callers::Caller;
use fleet_proto::convert::bots::is_origin;
use fleet_types::AgentId;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tonic::Status;

use self::{gateway::Gateways, newcomers::Newcomers, news::News};
use crate::{
    REQUEST_MAX,
    answers::{Answer, answer, json_answer, refusal},
    files,
    site::read_body,
};

/// The public path of a bot's channel.
pub const PATH: &str = "/chat";
const PREFIX: &str = "/chat/";
const PAGE: &str = "/visitor.html";
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'self'";
const BODY_BYTES_MAX: usize = 32 << 10;
const TEXT_CHARS_MAX: usize = 4_000;
const NAME_CHARS_MAX: usize = 64;
const ADDRESS_CHARS: std::ops::RangeInclusive<usize> = 3..=200;
/// Length of a secret and of a message's id, in hexadecimal digits.
const DIGITS: usize = 32;
/// Proxies close a request after 60 s.
const WAIT_S_MAX: u64 = 50;
/// Longest wait for a bot's look, during which a visitor sees nothing.
const LOOK_WAIT: Duration = Duration::from_secs(3);

/// Returns whether a path belongs to the web chat.
pub fn is_asked(path: &str) -> bool {
    path.starts_with(PREFIX)
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Wish {
    Write {
        id: String,
        text: String,
    },
    /// Leaves a way to reach the visitor.
    Contact {
        name: String,
        address: String,
    },
    /// Waits until the chat has another version.
    Read {
        version: String,
        wait_s: u64,
        /// From the previous reply. With it, a quiet chat costs the bot nothing.
        unchanged_at: Option<String>,
        /// True if the previous reply had no message, and the visitor has not written since.
        #[serde(default)]
        is_empty: bool,
    },
}

/// Serves the web chats of all bots.
pub struct Chat {
    gateways: Gateways,
    news: News,
    newcomers: Newcomers,
}

fn is_random(text: &str) -> bool {
    text.len() == DIGITS && text.bytes().all(|it| it.is_ascii_hexdigit())
}

fn is_contact(name: &str, address: &str) -> bool {
    name.chars().count() <= NAME_CHARS_MAX
        && ADDRESS_CHARS.contains(&address.trim().chars().count())
        && !name.chars().chain(address.chars()).any(char::is_control)
}

fn stored(reply: &Value) -> Result<Value, StatusCode> {
    match (reply["is_stored"] == true, reply["is_final"] == true) {
        (true, _) => Ok(json!({})),
        (false, true) => Err(StatusCode::FORBIDDEN),
        (false, false) => Err(StatusCode::TOO_MANY_REQUESTS),
    }
}

/// Returns a script or a style sheet. Each page of a shop loads some, so browsers may keep them.
fn file(path: &str, headers: &HeaderMap) -> Option<Answer> {
    let (kind, text) = files::find_for_visitor(path).filter(|_| path != PAGE)?;
    let tag = format!("\"{}\"", const_hex::encode(&Sha256::digest(&text)[..8]));
    // A proxy that compresses puts `W/` before the tag.
    let known = headers.get(header::IF_NONE_MATCH);
    let mut file = match known.is_some_and(|it| it.as_bytes().ends_with(tag.as_bytes())) {
        true => answer(StatusCode::NOT_MODIFIED, kind, String::new()),
        false => answer(StatusCode::OK, kind, text),
    };
    file.headers_mut().insert(header::ETAG, tag.parse().expect("plain text"));
    file.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Some(file)
}

fn explain(status: StatusCode) -> Answer {
    refusal(
        status,
        match status {
            StatusCode::BAD_REQUEST => {
                "The request is not valid. A message has 1 to 4,000 characters, a name up to 64, \
                 and an address 3 to 200."
            }
            StatusCode::FORBIDDEN => "This chat does not take that from this visitor.",
            StatusCode::NOT_FOUND => "This chat is closed, or does not exist.",
            StatusCode::TOO_MANY_REQUESTS => {
                "This chat takes no more messages now. Try again later."
            }
            _ => "The chat does not answer right now. Try again in a moment.",
        },
    )
}

impl Chat {
    /// Returns a server that reaches the [`PATH`] of a bot through `open`.
    ///
    /// The second argument of `open` is the value for `ConnectionStart.only_if_running`.
    pub fn new<C, F>(open: impl Fn(AgentId, bool) -> F + Send + Sync + 'static) -> Arc<Self>
    where
        C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        F: Future<Output = Result<C, Status>> + Send + 'static,
    {
        Arc::new(Self {
            gateways: Gateways::new(open),
            news: News::default(),
            newcomers: Newcomers::default(),
        })
    }

    /// Without its bot, the page has no look, and waits for the bot by itself.
    async fn page(&self, bot: &AgentId, headers: &HeaderMap) -> Result<Answer, StatusCode> {
        let asked = timeout(LOOK_WAIT, self.gateways.ask(bot, json!({"op": "about"}))).await;
        let is_framed: bool = headers.get("sec-fetch-dest").is_some_and(|it| it == "iframe");
        let (status, about): (StatusCode, Value) =
            match asked.unwrap_or(Err(StatusCode::SERVICE_UNAVAILABLE)) {
                Ok(about) => (StatusCode::OK, about),
                // Only the bot knows which sites may frame its chat, so the widget must wait.
                Err(status) if is_framed => return Err(status),
                Err(status) => (status, Value::Null),
            };
        let origins = about["origins"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let policy =
            format!("{POLICY} {}", Vec::from_iter(origins.filter(|it| is_origin(it))).join(" "));
        // Without `<`, no text can end its element.
        let look = about["look"].to_string().replace('<', "\\u003c");
        let (kind, html) = files::find_for_visitor(PAGE).expect("the program has the page");
        let mut page = answer(status, kind, html.replace("{look}", &look));
        page.headers_mut()
            .insert(header::CONTENT_SECURITY_POLICY, policy.parse().expect("plain text"));
        Ok(page)
    }

    async fn read(
        self: &Arc<Self>,
        bot: &AgentId,
        visitor: &str,
        version: &str,
        wait_s: u64,
        unchanged_at: Option<String>,
    ) -> Result<Value, StatusCode> {
        let request = json!({"op": "read", "visitor": visitor, "version": version});
        let reply = match unchanged_at.filter(|_| self.news.follows(bot)) {
            Some(position) => json!({"unchanged_at": position}),
            None => self.gateways.ask(bot, request.clone()).await?,
        };
        let Some(position) = reply["unchanged_at"].as_str() else { return Ok(reply) };
        let wait = Duration::from_secs(wait_s.min(WAIT_S_MAX));
        match timeout(wait, self.await_change(bot, visitor, position)).await {
            Ok(()) => self.gateways.ask(bot, request).await,
            Err(_) => Ok(reply),
        }
    }

    async fn converse(
        self: &Arc<Self>,
        bot: &AgentId,
        request: Request<Incoming>,
        caller: &Caller,
    ) -> Result<Value, StatusCode> {
        let (head, body) = request.into_parts();
        let secret = head
            .headers
            .get(header::AUTHORIZATION)
            .and_then(|it| it.to_str().ok()?.strip_prefix("Bearer "));
        let secret = secret.filter(|it| is_random(it)).ok_or(StatusCode::BAD_REQUEST)?;
        let visitor = const_hex::encode(&Sha256::digest(format!("{bot} {secret}"))[..12]);
        let body =
            timeout(REQUEST_MAX, read_body(body, BODY_BYTES_MAX)).await.ok().and_then(Result::ok);
        match body.and_then(|it| serde_json::from_slice(&it).ok()) {
            Some(Wish::Read { version, is_empty: true, .. }) if version.len() <= DIGITS => {
                let request = json!({"op": "read", "visitor": visitor, "version": version});
                Ok(self.gateways.ask_if_running(bot, request).await?.unwrap_or_else(|| json!({})))
            }
            Some(Wish::Read { version, wait_s, unchanged_at, .. }) if version.len() <= DIGITS => {
                self.read(bot, &visitor, &version, wait_s, unchanged_at).await
            }
            Some(Wish::Write { id, text })
                if is_random(&id)
                    && !text.trim().is_empty()
                    && text.chars().count() <= TEXT_CHARS_MAX =>
            {
                let mut request =
                    json!({"op": "write", "visitor": visitor, "id": id, "text": text});
                let mut reply = self.gateways.ask(bot, request.clone()).await?;
                if reply["is_unknown"] == true {
                    // The bot counts a refusal, so that its owner learns of it.
                    request["is_admitted"] =
                        self.newcomers.admit(bot, caller.machine, &visitor).into();
                    reply = self.gateways.ask(bot, request).await?;
                }
                stored(&reply)
            }
            Some(Wish::Contact { name, address }) if is_contact(&name, &address) => {
                let contact = json!({"name": name.trim(), "address": address.trim()});
                let request = json!({"op": "contact", "visitor": visitor, "contact": contact});
                stored(&self.gateways.ask(bot, request).await?)
            }
            _ => Err(StatusCode::BAD_REQUEST),
        }
    }

    /// Answers a request. Its connection counts as silent, so visitors make room for webhooks.
    pub async fn answer(self: &Arc<Self>, request: Request<Incoming>, caller: &Caller) -> Answer {
        let path = request.uri().path().strip_prefix(PATH).unwrap_or_default();
        let result = match file(path, request.headers()) {
            Some(file) => Ok(file),
            None => match path.trim_matches('/').parse() {
                Ok(bot) if request.method() == Method::POST => {
                    self.converse(&bot, request, caller).await.map(|it| json_answer(&it))
                }
                Ok(bot) => self.page(&bot, request.headers()).await,
                Err(_) => Err(StatusCode::NOT_FOUND),
            },
        };
        let mut answer = result.unwrap_or_else(explain);
        for (name, value) in [("x-content-type-options", "nosniff"), ("cache-control", "no-store")]
        {
            answer.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
        }
        answer
    }
}
