//! Carries the messages of MCP over a plain route, and notes how far one attempt has come.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, header, response::Parts,
};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::{Bytes, Frame};
use rmcp::{
    RoleClient,
    model::{ClientConfig, ClientJsonRpcMessage, GetExtensions, ProtocolVersion},
    service::{ClientInitializeError, ClientLifecycleMode, ClientServiceExt, RunningService},
    transport::streamable_http_client::{
        StreamableHttpClient, StreamableHttpClientTransport, StreamableHttpClientTransportConfig,
        StreamableHttpError, StreamableHttpPostResponse,
    },
};
use serde_json::{Value, json};
use sse_stream::{Sse, SseStream};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{
    CALL_TIMEOUT,
    client::Server,
    outcome::{Progress, Rejected, words_of},
};
use crate::models::{
    Body, Error, answer::whole, attempt::why_unreachable, mask::Masks, plain::masked,
};

const SESSION_HEADER: &str = "mcp-session-id";
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// Most characters of a server's explanation that the operator reads.
const EXPLANATION_CHARS_MAX: usize = 300;
/// Pause before a stream is resumed, unless the server states one in `retry`.
const RESUMING_PAUSE: Duration = Duration::from_secs(1);
/// Shortest such pause, so that no server keeps the node busy.
const RESUMING_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Most broken connections of one answer. A server may close its streams in order at will.
const BREAKS_MAX: usize = 3;

type Headers = HashMap<HeaderName, HeaderValue>;
type Transported<T> = Result<T, StreamableHttpError<io::Error>>;
type Events = BoxStream<'static, Result<Sse, sse_stream::Error>>;

/// One attempt. A session keeps the link that has opened it, so each later request of the session
/// brings its own link in its extensions.
#[derive(Clone)]
pub(super) struct Link {
    server: Server,
    /// Only the call has these headers, because a cache could answer requests with one key alike.
    of_call: HeaderMap,
    progress: Arc<Mutex<Progress>>,
    /// Ends the attempt. The library would go on sending, or wait for a result that cannot come.
    ended: CancellationToken,
}

/// An answer in events, which a server may spread over several connections.
struct Streamed {
    link: Link,
    events: Events,
    session: Option<Arc<str>>,
    headers: Headers,
    /// Empty while the answer cannot be resumed.
    last_id: String,
    pause: Duration,
    breaks: usize,
    has_result: bool,
}

fn events_of(body: Body) -> Events {
    SseStream::new(body.map_err(io::Error::other)).boxed()
}

fn has_events(headers: &HeaderMap) -> bool {
    let media = headers.get(header::CONTENT_TYPE);
    media.is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream"))
}

impl Streamed {
    /// Asks for the events after the last one. Returns none if they cannot come.
    async fn resume(&mut self) -> Option<()> {
        let id: HeaderValue = self.last_id.parse().ok().filter(|_| !self.last_id.is_empty())?;
        self.headers.insert(HeaderName::from_static("last-event-id"), id);
        while self.breaks < BREAKS_MAX {
            sleep(self.pause.max(RESUMING_PAUSE_MIN)).await;
            let (session, headers) = (self.session.clone(), self.headers.clone());
            // No refusal of this request says that the call has not acted.
            match self.link.send(Method::GET, Value::Null, session, headers).await {
                Ok(answer) if answer.status().is_success() && has_events(answer.headers()) => {
                    self.events = events_of(answer.into_body());
                    return Some(());
                }
                Ok(answer) if !answer.status().is_server_error() => return None,
                _ => self.breaks += 1,
            }
        }
        None
    }

    /// Returns the next event, and ends the attempt if the events end without a result.
    async fn next_event(&mut self) -> Option<Sse> {
        loop {
            match self.events.next().await {
                Some(Ok(mut event)) => {
                    // With the id, the library would go on resuming after the attempt has ended.
                    if let Some(id) = event.id.take() {
                        self.last_id = id;
                    }
                    self.pause = event.retry.map_or(self.pause, Duration::from_millis);
                    let data: &str = event.data.as_deref().unwrap_or_default();
                    let message: Value = serde_json::from_str(data).unwrap_or_default();
                    self.has_result |= message.get("result").or(message.get("error")).is_some();
                    return Some(event);
                }
                _ if self.has_result => return None,
                Some(Err(_)) => self.breaks += 1,
                None => {}
            }
            if self.resume().await.is_none() {
                self.link.progress().fault = Some("ends its answer before the result".into());
                self.link.ended.cancel();
                return None;
            }
        }
    }
}

impl Link {
    pub(super) fn new(server: &Server, of_call: HeaderMap) -> Self {
        let ended = CancellationToken::new();
        Self { server: server.clone(), of_call, progress: Arc::default(), ended }
    }

    pub(super) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no holder panics")
    }

    fn fault(&self, why: String) -> StreamableHttpError<io::Error> {
        self.progress().fault = Some(why.clone());
        io::Error::other(why).into()
    }

    /// Returns the body of the call itself, which notes when a connection takes it.
    fn body_of_call(&self, text: String) -> Body {
        let link: Self = self.clone();
        let frame = async move {
            let mut progress = link.progress();
            // The model may have read by now that the tool was not called.
            if link.ended.is_cancelled() {
                return Err(Error::from("the call was given up"));
            }
            progress.is_sent = true;
            Ok(Frame::data(Bytes::from(text)))
        };
        StreamBody::new(stream::once(frame)).boxed_unsync()
    }

    /// Passes the events of an answer on, until the result or the end of the attempt.
    fn until_result(&self, body: Body, session: Option<Arc<str>>, headers: Headers) -> Events {
        let answer = Streamed {
            link: self.clone(),
            events: events_of(body),
            session,
            headers,
            last_id: String::new(),
            pause: RESUMING_PAUSE,
            breaks: 0,
            has_result: false,
        };
        let events = stream::unfold(answer, |mut answer: Streamed| async move {
            let event: Sse = answer.next_event().await?;
            Some((Ok(event), answer))
        });
        events.take_until(self.ended.clone().cancelled_owned()).boxed()
    }

    async fn send(
        &self,
        method: Method,
        body: Value,
        session: Option<Arc<str>>,
        headers: Headers,
    ) -> Transported<Response<Body>> {
        let Server { request, keys, connection, upstream, .. } = &self.server;
        let text: String = body.as_object().map_or(String::new(), |_| body.to_string());
        let mut request: Request<()> = request.clone();
        *request.method_mut() = method;
        request.headers_mut().extend(headers);
        let mut request: Request<Body> = if body["method"] == "tools/call" {
            request.headers_mut().extend(self.of_call.clone());
            request.headers_mut().insert(header::CONTENT_LENGTH, text.len().into());
            request.map(|()| self.body_of_call(text))
        } else {
            request.map(|()| whole(text))
        };
        if let Some(Ok(id)) = session.map(|it| it.parse()) {
            request.headers_mut().insert(SESSION_HEADER, id);
        }
        let answer = timeout(3 * CALL_TIMEOUT, upstream.send(request, connection.clone())).await;
        let answer =
            answer.map_err(io::Error::from)?.map_err(|it| self.fault(why_unreachable(&*it)))?;
        let masks = Masks::new(&Vec::from_iter(keys.iter().map(String::as_str)));
        let is_refusal: bool = !answer.status().is_success();
        let limited = |body| Limited::new(masked(body, masks, is_refusal), ANSWER_BYTES_MAX);
        Ok(answer.map(|body| limited(body).boxed_unsync()))
    }

    async fn post(
        &self,
        message: ClientJsonRpcMessage,
        session: Option<Arc<str>>,
        headers: Headers,
    ) -> Transported<StreamableHttpPostResponse> {
        let has_session: bool = session.is_some();
        self.progress().has_session = has_session;
        let is_request: bool = matches!(message, ClientJsonRpcMessage::Request(_));
        let sending = self.send(Method::POST, json!(message), session.clone(), headers.clone());
        let (head, body) = sending.await?.into_parts();
        let stated = head.headers.get(SESSION_HEADER).and_then(|it| it.to_str().ok());
        let stated: Option<String> = stated.map(String::from);
        if !head.status.is_success() {
            let body: Bytes = body.collect().await.map(|it| it.to_bytes()).unwrap_or_default();
            let is_sent: bool = self.progress().is_sent;
            // A refused reply to the server's ping does not say that the call has not acted.
            if is_request || !is_sent {
                // The library tries another handshake after a refusal, whose answer says less.
                self.progress().rejected.get_or_insert(Rejected::read(&head, &body, has_session));
            }
            // The refusal of a call may quote a guest's arguments, which no log may have.
            let words: String = if is_sent { String::new() } else { words_of(&body) };
            Err(self.fault(why_refused(&head) + &explanation(&words)))
        } else if !is_request {
            Ok(StreamableHttpPostResponse::Accepted)
        } else if has_events(&head.headers) {
            let session: Option<Arc<str>> = session.or_else(|| stated.as_deref().map(Arc::from));
            Ok(StreamableHttpPostResponse::Sse(self.until_result(body, session, headers), stated))
        } else {
            let body: Bytes = body.collect().await.map_err(io::Error::other)?.to_bytes();
            let reply = serde_json::from_slice(&body)?;
            Ok(StreamableHttpPostResponse::Json(reply, stated))
        }
    }

    /// Notes the message of an error of JSON-RPC that quotes no guest.
    pub(super) fn note_error(&self, message: &str) {
        self.progress().fault = Some(format!("answers with an error{}", explanation(message)));
    }

    /// Begins with the older handshake, which costs most servers no failed request.
    pub(super) async fn open(&self) -> Option<RunningService<RoleClient, ClientConfig>> {
        let latest =
            ClientLifecycleMode::Discover { preferred_versions: vec![ProtocolVersion::LATEST] };
        let mut first_fault: Option<String> = None;
        // Some servers repeat the offered version, and the latest one has no sessions.
        let older = (ClientLifecycleMode::Initialize, ProtocolVersion::LATEST_WITH_INITIALIZE);
        for (mode, version) in [older, (latest, ProtocolVersion::LATEST)] {
            let client: ClientConfig = ClientConfig::default().with_protocol_version(version);
            let config = StreamableHttpClientTransportConfig::with_uri("route");
            let transport = StreamableHttpClientTransport::with_client(self.clone(), config);
            match client.serve_with_lifecycle(transport, mode).await {
                Ok(session) => {
                    self.progress().rejected = None;
                    return Some(session);
                }
                Err(ClientInitializeError::JsonRpcError(error)) => self.note_error(&error.message),
                Err(_) => {}
            }
            // An older server says of the second handshake only that it knows no such request.
            let mut progress = self.progress();
            first_fault = first_fault.or(progress.fault.take());
            progress.fault.clone_from(&first_fault);
        }
        None
    }

    /// Runs the attempt until `end`, and returns its fault if `work` yields nothing.
    pub(super) async fn finish<T>(
        &self,
        end: Instant,
        work: impl Future<Output = Option<T>>,
    ) -> Result<T, String> {
        // The session outlasts a gateway that hangs up, but the attempt must not.
        let _ends = self.ended.clone().drop_guard();
        let done = timeout_at(end, self.ended.run_until_cancelled(work)).await;
        let done: Option<T> = done.map_err(|_| "does not answer in time")?.flatten();
        let fault: Option<String> = self.progress().fault.take();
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

/// Quotes a server's words in one line. A page of HTML has too few words in its beginning.
fn explanation(words: &str) -> String {
    let parts = words.split(|it: char| it.is_whitespace() || it.is_control());
    let line: String = Vec::from_iter(parts.filter(|it| !it.is_empty())).join(" ");
    if line.is_empty() || line.starts_with('<') {
        return String::new();
    }
    format!(" (\"{line:.EXPLANATION_CHARS_MAX$}\")")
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
        let own: Option<Self> = match &message {
            ClientJsonRpcMessage::Request(it) => it.request.extensions().get::<Self>().cloned(),
            _ => None,
        };
        let posting = Box::pin(own.as_ref().unwrap_or(self).post(message, session, headers));
        let Some(own) = &own else { return posting.await };
        let posted = own.ended.run_until_cancelled(posting).await;
        posted.unwrap_or(Err(StreamableHttpError::TransportChannelClosed))
    }

    async fn delete_session(
        &self,
        _: Arc<str>,
        session: Arc<str>,
        _: Option<String>,
        headers: Headers,
    ) -> Transported<()> {
        // The address of an old route may lead to another owner's server, who must not get the key.
        if self.server.conversation.as_ref().is_some_and(|it| !it.has_its_route()) {
            return Ok(());
        }
        self.send(Method::DELETE, Value::Null, Some(session), headers).await.map(drop)
    }

    /// Opens no stream for the server's own messages, which would keep the server from resting
    /// and delay its stops.
    async fn get_stream(
        &self,
        _: Arc<str>,
        _: Option<Arc<str>>,
        _: Option<String>,
        _: Option<String>,
        _: Headers,
    ) -> Transported<Events> {
        Err(StreamableHttpError::ServerDoesNotSupportSse)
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

    #[test]
    fn an_explanation_is_one_short_line() {
        assert_eq!(explanation("Invalid\r\n\u{1b}Host \n"), " (\"Invalid Host\")");
        assert_eq!(explanation(&"ä".repeat(999)).chars().count(), EXPLANATION_CHARS_MAX + 5);
        assert_eq!(explanation(" <html>proxy</html>") + &explanation("\n"), "");
    }
}
