//! Speaks MCP to a server through a plain route. Errors are words that follow "the server".
//!
//! Each call has a session of its own, so that no state of one guest meets another guest.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex},
};

use fleet_client::outbound::Options;
use fleet_proto::{convert::bot_tools::server_path, host::FleetRoutes, v1::BotTools};
use fleet_types::AgentId;
use futures::{StreamExt, stream::BoxStream};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, header, response::Parts,
};
use http_body_util::{BodyExt, Limited};
use rmcp::{
    RoleClient, ServiceError,
    model::{ClientJsonRpcMessage, ProtocolVersion},
    service::{ClientLifecycleMode, ClientServiceExt, RunningService},
    transport::streamable_http_client::{
        StreamableHttpClient, StreamableHttpClientTransport, StreamableHttpClientTransportConfig,
        StreamableHttpError, StreamableHttpPostResponse,
    },
};
use serde_json::{Value, json};
use sse_stream::{Sse, SseStream};
use tokio::time::{Instant, timeout, timeout_at};

use super::{CALL_TIMEOUT, text_result};
use crate::models::{
    Body, Entry,
    answer::{JSON, whole},
    attempt::why_unreachable,
    failures::{Failures, Subject},
    faults::{Cause, Fault},
    mask::Masks,
    plain::{admit, masked},
    target::Target,
    upstream::{LastTarget, Upstream},
};

const SESSION_HEADER: &str = "mcp-session-id";
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// nanobot would move a longer result into a file that a guest's model cannot read.
const RESULT_CHARS_MAX: usize = 12_000;

type Headers = HashMap<HeaderName, HeaderValue>;
type Transported<T> = Result<T, StreamableHttpError<io::Error>>;

#[derive(Clone)]
pub(super) struct Server {
    pub(super) subject: Subject,
    /// The tools that the bot may call.
    pub(super) wanted: Vec<String>,
    /// Has the address and the credentials.
    request: Request<()>,
    keys: Vec<String>,
    connection: Option<Options>,
    upstream: Arc<Upstream>,
    failures: Arc<Failures>,
}

/// One session with a server.
#[derive(Clone)]
struct Link {
    server: Server,
    /// Only the call has these headers, because a cache could answer requests with one key alike.
    of_call: HeaderMap,
    /// The library's errors are written for programmers.
    last_fault: Arc<Mutex<Option<String>>>,
}

impl Link {
    fn fault(&self, why: String) -> StreamableHttpError<io::Error> {
        *self.last_fault.lock().expect("no holder panics") = Some(why.clone());
        io::Error::other(why).into()
    }

    async fn send(
        &self,
        method: Method,
        body: Value,
        session: Option<Arc<str>>,
        headers: Headers,
    ) -> Transported<Response<Body>> {
        let Server { request, keys, connection, upstream, .. } = &self.server;
        let mut request = request
            .clone()
            .map(|()| whole(body.as_object().map_or(String::new(), |_| body.to_string())));
        *request.method_mut() = method;
        request.headers_mut().extend(headers);
        if body["method"] == "tools/call" {
            request.headers_mut().extend(self.of_call.clone());
        }
        if let Some(Ok(id)) = session.map(|it| it.parse()) {
            request.headers_mut().insert(SESSION_HEADER, id);
        }
        let answer = timeout(3 * CALL_TIMEOUT, upstream.send(request, connection.clone())).await;
        let answer =
            answer.map_err(io::Error::from)?.map_err(|it| self.fault(why_unreachable(&it)))?;
        let masks = Masks::new(&Vec::from_iter(keys.iter().map(String::as_str)));
        Ok(answer.map(|it| Limited::new(masked(it, masks, false), ANSWER_BYTES_MAX).boxed_unsync()))
    }

    /// Begins with the older handshake, which costs most servers no failed request.
    async fn open(&self) -> Option<RunningService<RoleClient, ()>> {
        let latest =
            ClientLifecycleMode::Discover { preferred_versions: vec![ProtocolVersion::LATEST] };
        for mode in [ClientLifecycleMode::Initialize, latest] {
            let config = StreamableHttpClientTransportConfig::with_uri("route");
            let transport = StreamableHttpClientTransport::with_client(self.clone(), config);
            if let Ok(session) = ().serve_with_lifecycle(transport, mode).await {
                return Some(session);
            }
        }
        None
    }

    async fn finish<T>(
        &self,
        end: Instant,
        work: impl Future<Output = Option<T>>,
    ) -> Result<T, String> {
        let done = timeout_at(end, work).await.map_err(|_| "does not answer in time")?;
        let fault = self.last_fault.lock().expect("no holder panics").take();
        done.ok_or_else(|| fault.unwrap_or_else(|| "gives no valid answer of MCP over HTTP".into()))
    }
}

/// Puts an answer that is no success into words.
fn why_refused(head: &Parts) -> String {
    let texts = |name| head.headers.get_all(name).into_iter().filter_map(|it| it.to_str().ok());
    let status = head.status;
    if texts(header::WWW_AUTHENTICATE).any(|it| it.contains("resource_metadata")) {
        format!("answers {status} and asks for OAuth, but a route can send only a fixed key")
    } else if let Some(place) = texts(header::LOCATION).next() {
        // A query may repeat a key.
        let place = place.split('?').next().unwrap_or_default();
        format!("answers {status} and points to {place:.200}")
    } else {
        format!("answers {status}")
    }
}

impl StreamableHttpClient for Link {
    type Error = io::Error;

    async fn post_message(
        &self,
        _: Arc<str>,
        message: ClientJsonRpcMessage,
        session: Option<Arc<str>>,
        _: Option<String>,
        headers: Headers,
    ) -> Transported<StreamableHttpPostResponse> {
        let (head, body) =
            self.send(Method::POST, json!(message), session, headers).await?.into_parts();
        let text = |name: &str| head.headers.get(name).and_then(|it| it.to_str().ok());
        let session = text(SESSION_HEADER).map(String::from);
        let body = body.map_err(io::Error::other).boxed_unsync();
        if !head.status.is_success() {
            Err(self.fault(why_refused(&head)))
        } else if !matches!(message, ClientJsonRpcMessage::Request(_)) {
            Ok(StreamableHttpPostResponse::Accepted)
        } else if text("content-type").is_some_and(|it| it.starts_with("text/event-stream")) {
            Ok(StreamableHttpPostResponse::Sse(SseStream::new(body).boxed(), session))
        } else {
            let reply = serde_json::from_slice(&body.collect().await?.to_bytes())?;
            Ok(StreamableHttpPostResponse::Json(reply, session))
        }
    }

    async fn delete_session(
        &self,
        _: Arc<str>,
        session: Arc<str>,
        _: Option<String>,
        headers: Headers,
    ) -> Transported<()> {
        self.send(Method::DELETE, Value::Null, Some(session), headers).await.map(drop)
    }

    async fn get_stream(
        &self,
        _: Arc<str>,
        _: Option<Arc<str>>,
        _: Option<String>,
        _: Option<String>,
        _: Headers,
    ) -> Transported<BoxStream<'static, Result<Sse, sse_stream::Error>>> {
        Err(StreamableHttpError::ServerDoesNotSupportSse)
    }
}

/// Reduces a result to a text, which both gateways and all models take.
fn as_text(result: &Value) -> Value {
    let blocks = result["content"].as_array().into_iter().flatten();
    let texts = blocks.map(|it| {
        let text =
            [&it["text"], &it["resource"]["text"], &it["uri"]].into_iter().find_map(Value::as_str);
        text.unwrap_or("[You cannot open this part.]")
    });
    let mut text = Vec::from_iter(texts).join("\n");
    if text.is_empty() {
        text = result.get("structuredContent").map_or("No text.".into(), Value::to_string);
    }
    if text.chars().count() > RESULT_CHARS_MAX {
        text = format!("{text:.RESULT_CHARS_MAX$}\n[You cannot see the rest.]");
    }
    text_result(&text, result["isError"] == true)
}

impl Server {
    pub(super) fn new(
        entry: &Entry,
        fleet: &FleetRoutes,
        agent: &AgentId,
        stated: &BotTools,
    ) -> Result<Self, String> {
        let target = Target::called(fleet, agent, &stated.route).ok_or("has no route")?;
        let connection = target.connection();
        let head = Request::post("/")
            .header(header::CONTENT_TYPE, JSON)
            .header(header::ACCEPT, "application/json, text/event-stream")
            .body(())
            .expect("the headers are valid")
            .into_parts()
            .0;
        let mut request = admit(&target, &head, server_path(connection.is_none()))
            .map_err(|it| format!("cannot be called, because {}", it.why))?;
        request.extensions_mut().insert(LastTarget);
        if connection.is_none() {
            // Python's library for MCP refuses a local name without a port.
            request.headers_mut().insert(header::HOST, HeaderValue::from_static("localhost:80"));
        }
        Ok(Self {
            keys: target.keys().into_iter().map(String::from).chain(target.basic_login()).collect(),
            subject: target.subject,
            wanted: stated.tools.clone(),
            request,
            connection,
            upstream: entry.upstream.clone(),
            failures: entry.failures.clone(),
        })
    }

    /// Lets `status` know the health of the route.
    pub(super) fn noted<T>(&self, result: Result<T, String>) -> Result<T, String> {
        match &result {
            Ok(_) => self.failures.note_success(&self.subject),
            Err(why) => self.failures.note_fault(
                &self.subject,
                &Fault::new(Cause::Provider, format!("the server {why}")),
            ),
        }
        result
    }

    fn link(&self, of_call: HeaderMap) -> Link {
        Link { server: self.clone(), of_call, last_fault: Arc::default() }
    }

    pub(super) async fn list(&self, end: Instant) -> Result<Vec<Value>, String> {
        let link = self.link(HeaderMap::new());
        match link.finish(end, async { link.open().await?.list_all_tools().await.ok() }).await {
            Ok(tools) => Ok(tools.iter().map(|it| json!(it)).collect()),
            Err(why) => self.noted(Err(why)),
        }
    }

    pub(super) async fn call(
        &self,
        request: Value,
        headers: HeaderMap,
        end: Instant,
    ) -> Result<Value, String> {
        let link = self.link(headers);
        let work = async {
            match link.open().await?.call_tool(serde_json::from_value(request).ok()?).await {
                Ok(result) => Some(json!(result)),
                // The model can correct its arguments.
                Err(ServiceError::McpError(error)) => Some(text_result(&error.message, true)),
                Err(_) => None,
            }
        };
        self.noted(link.finish(end, work).await).map(|it| as_text(&it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_oauth_or_the_new_address() {
        for (status, name, value, end) in [
            (401, "www-authenticate", "Bearer resource_metadata=\"/meta\"", "only a fixed key"),
            (401, "www-authenticate", "Bearer", "401 Unauthorized"),
            (307, "location", "/mcp/?key=1", "points to /mcp/"),
        ] {
            let answer = Response::builder().status(status).header(name, value).body(()).unwrap();
            let why = why_refused(&answer.into_parts().0);
            assert!(why.ends_with(end), "{why}");
        }
    }
}
