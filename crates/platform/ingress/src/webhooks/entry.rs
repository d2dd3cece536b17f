//! Passes a request from outside the cluster on to an agent.
//!
//! # Guarantees
//! - The agent gets the method, the query, the body and all headers but those of `headers.rs` as
//!   the caller sent them.
//! - A request never reaches an agent twice. While no byte of the request has reached the agent,
//!   the entry tries again, for instance because the agent moves. Afterwards, only the caller can
//!   decide to send the request again. Stored paths are the exception, see `stored.rs`.
//! - An unknown agent, a stopped agent, a path that is not public and a wrong password have the
//!   same answer, so that callers cannot tell these cases apart. For an agent that waits for a
//!   node, the answer is 503 for every path, which reveals that the agent exists.
//!
//! `host_names.rs` answers at the host names of agents, where other rules hold.

use std::{net::IpAddr, sync::Arc, time::Duration};

use fleet_client::callers::{Caller, Exchange};
use fleet_page::chat::{self, Chat};
use fleet_proto::{
    error::{is_parked, is_returning, reason},
    host::CheckPathResponse,
};
use fleet_types::{AgentId, limits::WEBHOOK_BYTES_MAX};
use http::{Request, Response, StatusCode, Uri, header::CONTENT_LENGTH, request::Parts};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::bytes::BytesMut;
use tonic::{Code, Status};

use super::{
    domain::Domain,
    exchange::{ANSWERING_MAX, Body, WAIT_MAX, away, for_sender, nothing_here, pass, said, whole},
    headers::clean,
    origin,
    path::addressee,
    sender,
    sockets::{Handshake, Sockets},
    stored::{Arrival, Inbox, Verdict, storable},
    waiting::{PAUSE, Place, Places},
};
use crate::{
    backend::{Backend, Connection},
    http_api::PublicApi,
};

/// Largest request that waits for an agent, in bytes.
const WAITING_BYTES_MAX: usize = 256 * 1024;
/// Longest time for which a request waits until its agent has woken, restarted or moved.
const WAKE_WAIT_MAX: Duration = Duration::from_secs(fleet_types::limits::WAKE_SECONDS_MAX);

/// Longest time for one attempt to reach an agent.
const OPENING_MAX: Duration = Duration::from_secs(3);
/// Largest request, in bytes.
const BODY_BYTES_MAX: usize = 25 << 20;
/// Longest time in which a caller must have sent a small body.
const SENDING_MAX: Duration = Duration::from_secs(30);
/// Longest time in which a body without a length must have ended to count as small.
const CHUNKS_MAX: Duration = Duration::from_secs(2);
/// Most requests for stored paths that go on after their senders have hung up.
const DETACHED_MAX: usize = 256;
/// Time after which a sender that hangs up counts as a failure of the agent.
const PATIENCE_MIN: Duration = Duration::from_secs(2);

/// The body of a request.
pub(super) enum Content {
    /// A small body in memory, whose request can wait for the agent.
    Small(Bytes),
    /// A large or slow body, which passes on while the caller sends it.
    Streamed(Body),
}

/// Counts the end of a request when it is dropped, so that a sender's timeout counts, too.
struct Tally<'e> {
    inbox: &'e dyn Inbox,
    id: &'e AgentId,
    /// Time since which the sender waits; none once the request has its answer.
    waits_since: Option<Instant>,
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        if let Some(waited) =
            self.waits_since.map(|it| it.elapsed()).filter(|it| *it >= PATIENCE_MIN)
        {
            let why: String = format!("the sender gave up after {} s", waited.as_secs());
            self.inbox.note(self.id, Verdict::Failed(why));
        }
    }
}

/// Passes requests on to agents.
pub(super) struct Entry {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) inbox: Arc<dyn Inbox>,
    detached: Arc<Semaphore>,
    api: PublicApi,
    chat: Arc<Chat>,
    pub(super) domain: Domain,
    pub(super) proxies: Vec<IpAddr>,
    pub(super) places: Places,
    pub(super) sockets: Sockets,
}

/// Returns whether a later attempt may succeed. A broken connection to a node has no reason.
fn is_away(refusal: &Status) -> bool {
    refusal.code() == Code::Unavailable || reason(refusal).is_none()
}

/// Returns the length that a caller states for the body; none if the caller states none.
fn length(request: &Request<Incoming>) -> Option<usize> {
    request.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

fn is_too_long(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.any(|cause| cause.is::<LengthLimitError>())
}

impl Entry {
    /// Passes requests on to `agents`.
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        inbox: Arc<dyn Inbox>,
        api: PublicApi,
        domain: Domain,
        proxies: Vec<IpAddr>,
    ) -> Self {
        let detached: Arc<Semaphore> = Arc::new(Semaphore::new(DETACHED_MAX));
        let agents = backend.clone();
        let chat = Chat::new(move |id, only_if_running| {
            let agents = agents.clone();
            async move {
                let opening = agents.open_web_chat(&id, chat::PATH, only_if_running);
                let opened = timeout(OPENING_MAX, opening).await;
                opened.map_err(|_| Status::unavailable("a node on the way does not answer"))?
            }
        });
        let sockets: Sockets = Sockets::default();
        Self {
            chat,
            backend,
            inbox,
            detached,
            api,
            domain,
            proxies,
            places: Places::default(),
            sockets,
        }
    }

    /// Reads a small body into memory, or returns the answer to a caller that does not send it.
    async fn read(
        caller: &Caller,
        mut body: Incoming,
        length: usize,
    ) -> Result<Bytes, Response<Body>> {
        let whole = async {
            // Copy the parts. Each of them may occupy much more memory than it has bytes.
            let mut whole = BytesMut::new();
            while let Some(part) = body.frame().await {
                let Ok(part) = part else {
                    return Err(said(StatusCode::BAD_REQUEST, "the request is incomplete\n"));
                };
                whole.extend_from_slice(part.data_ref().map_or(&[], |data| data));
                if !caller.hold(whole.len()) {
                    return Err(away());
                }
                if whole.len() > length {
                    return Err(said(StatusCode::BAD_REQUEST, "the request has another length\n"));
                }
            }
            Ok(whole.freeze())
        };
        let slow = said(StatusCode::REQUEST_TIMEOUT, "the request is too slow\n");
        timeout(SENDING_MAX, whole).await.unwrap_or(Err(slow))
    }

    /// Reads the beginning of a body without a stated length.
    async fn read_chunked(
        caller: &Arc<Caller>,
        mut body: Incoming,
        bytes_max: usize,
    ) -> Result<Content, Response<Body>> {
        let end = Instant::now() + CHUNKS_MAX;
        let mut begin = BytesMut::new();
        while begin.len() <= WAITING_BYTES_MAX {
            match timeout_at(end, body.frame()).await {
                Ok(Some(Ok(part))) => {
                    begin.extend_from_slice(part.data_ref().map_or(&[], |data| data))
                }
                Ok(Some(Err(_))) => {
                    return Err(said(StatusCode::BAD_REQUEST, "the request is incomplete\n"));
                }
                Ok(None) => {
                    caller.note(true);
                    return Ok(Content::Small(begin.freeze()));
                }
                Err(_) => break,
            }
            if !caller.hold(begin.len()) {
                return Err(away());
            }
        }
        Ok(Content::Streamed(streamed(begin.freeze(), body, caller.clone(), bytes_max)))
    }

    /// Connects to an agent, unless the request would overtake stored requests.
    async fn open(
        &self,
        id: &AgentId,
        path: &str,
        is_stored: bool,
    ) -> Result<Box<dyn Connection>, Status> {
        if is_stored && self.inbox.check(id, path).await?.must_queue {
            return Err(Status::unavailable(format!(
                "the request cannot be stored, because it is slow or has over {} KiB",
                WEBHOOK_BYTES_MAX >> 10
            )));
        }
        self.backend.open_public(id, path).await
    }

    /// Makes an attempt, and repeats it if the agent returns, or if the request is small. Only a
    /// small request has `bytes` in memory.
    async fn retry<T, F: Future<Output = Result<T, Status>>>(
        &self,
        id: &AgentId,
        began: Instant,
        bytes: Option<usize>,
        attempt: impl Fn() -> F,
    ) -> Result<T, Status> {
        let mut place: Option<Place> = None;
        let pause = move || {
            place = place.take().or_else(|| self.places.take(id, bytes.unwrap_or(0)));
            place.as_ref().map(Place::pause)
        };
        Self::retry_within(began, WAIT_MAX, bytes.is_some(), pause, attempt).await
    }

    /// Makes an attempt, and repeats it for `wait` if the request `may_wait`. While the agent wakes
    /// or restarts, every request waits, and for longer. `pause` returns none without a place.
    pub(super) async fn retry_within<T, F: Future<Output = Result<T, Status>>>(
        began: Instant,
        wait: Duration,
        may_wait: bool,
        mut pause: impl FnMut() -> Option<Duration>,
        attempt: impl Fn() -> F,
    ) -> Result<T, Status> {
        let mut end = began + wait;
        let mut has_hope: bool = may_wait;
        loop {
            // The agent's node may have lost its power a moment ago.
            let refusal = match timeout_at(end.min(Instant::now() + OPENING_MAX), attempt()).await {
                Ok(Ok(result)) => return Ok(result),
                Ok(Err(refusal)) => refusal,
                Err(_) => Status::unavailable("a node on the way to the agent does not answer"),
            };
            if is_returning(&refusal) || reason(&refusal).as_deref() == Some("AGENT_WAKING") {
                end = (Instant::now() + wait).min(began + WAKE_WAIT_MAX);
                has_hope = true;
            }
            let may_return = is_away(&refusal) && !is_parked(&refusal);
            if !has_hope || !may_return || Instant::now() + 2 * PAUSE > end {
                return Err(refusal);
            }
            let Some(pause) = pause() else { return Err(refusal) };
            tokio::time::sleep_until((Instant::now() + pause).min(end - PAUSE)).await;
        }
    }

    /// Answers a request.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        caller: Arc<Caller>,
    ) -> Response<Body> {
        let exchange = Exchange(caller);
        let path = request.uri().path();
        let page = self.domain.page_for(request.headers());
        let is_chat_or_task = path.starts_with("/v1/") && self.domain.serves(request.headers());
        let response = if let Some(addressee) = self.domain.agent_for(request.headers()) {
            Box::pin(self.serve_host_name(addressee, request, &exchange.0)).await
        } else if is_chat_or_task || self.api.has_route(path, page.is_some()) {
            // Only a known caller keeps its connection when room is short.
            Box::pin(self.api.answer(request, page.is_some(), || exchange.0.note(true))).await
        } else if chat::is_asked(path) {
            let answer = Box::pin(self.chat.answer(request, &exchange.0)).await;
            answer.map(|body| body.map_err(|never| match never {}).boxed_unsync())
        } else if let Some(page) = page.filter(|_| !path.starts_with("/a/")) {
            let answer = Box::pin(page.answer(request, &exchange.0)).await;
            answer.map(|body| body.map_err(|never| match never {}).boxed_unsync())
        } else if !self.domain.may_be_addressed(request.headers()) {
            self.reach_agent(request, &exchange.0).await
        } else if origin::is_loaded_by_page(request.headers()) {
            nothing_here()
        } else {
            origin::isolate(self.reach_agent(request, &exchange.0).await)
        };
        // The exchange lasts as long as the body of the answer.
        let keep = move |frame| {
            let _kept = &exchange;
            frame
        };
        response.map(|body| body.map_frame(keep).boxed_unsync())
    }

    /// Passes a request on as a WebSocket if the agent has such a path, and otherwise as a webhook.
    async fn reach_agent(
        &self,
        mut request: Request<Incoming>,
        caller: &Arc<Caller>,
    ) -> Response<Body> {
        let sender: Option<IpAddr> = sender::find(caller.machine, request.headers(), &self.proxies);
        if let Some(handshake) = Handshake::of(&mut request, sender.unwrap_or(caller.machine)) {
            let attempt = || self.backend.open_public(&handshake.id, &handshake.public_path);
            let opening = self.retry(&handshake.id, Instant::now(), Some(0), attempt);
            caller.note(true);
            if let Some(answer) = Box::pin(self.sockets.answer(&handshake, opening, is_away)).await
            {
                return answer;
            }
            caller.note(false);
        }
        self.respond(request, caller).await
    }

    /// Reads a small body completely, so that a slow caller occupies no connection of the agent.
    pub(super) async fn receive(
        request: Request<Incoming>,
        caller: &Arc<Caller>,
        bytes_max: usize,
    ) -> Result<(Parts, Content), Response<Body>> {
        // A request without a length and without an encoding has no body.
        let is_chunked: bool = request.headers().contains_key(http::header::TRANSFER_ENCODING);
        let stated: Option<usize> = length(&request).or((!is_chunked).then_some(0));
        let (head, body) = request.into_parts();
        let content: Content = match stated {
            None => Self::read_chunked(caller, body, bytes_max).await?,
            Some(length @ ..=WAITING_BYTES_MAX) => {
                let read: Result<Bytes, Response<Body>> = Self::read(caller, body, length).await;
                caller.note(read.is_ok());
                Content::Small(read?)
            }
            Some(length) if length > bytes_max => {
                return Err(said(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large\n"));
            }
            Some(_) => Content::Streamed(streamed(Bytes::new(), body, caller.clone(), bytes_max)),
        };
        Ok((head, content))
    }

    /// Counts a request that has not reached its agent, and returns the answer.
    pub(super) fn refuse(&self, id: &AgentId, path: &str, refusal: &Status) -> Response<Body> {
        tracing::debug!(agent = %id, path, why = refusal.message(), "a webhook was refused");
        if !is_away(refusal) {
            return nothing_here();
        }
        // The message of a host may quote the agent's log, which viewers of the status may not see.
        let why: &str = match reason(refusal).as_deref() {
            Some("AGENT_AWAY") => "the agent was away, or did not listen on the port of the path",
            _ => refusal.message(),
        };
        self.inbox.note(id, Verdict::Refused(why.into()));
        away()
    }

    /// Answers a request for a stored path, and goes on if the sender hangs up meanwhile.
    async fn answer_stored(&self, arrival: Arrival) -> Response<Body> {
        let answering = Box::pin(arrival.answer());
        let Ok(permit) = self.detached.clone().try_acquire_owned() else { return answering.await };
        let detached = fleet_runtime::spawn(async move {
            let _held = permit;
            answering.await
        });
        detached.await.unwrap_or_else(|_| away())
    }

    async fn respond(&self, request: Request<Incoming>, caller: &Arc<Caller>) -> Response<Body> {
        let uri: Uri = request.uri().clone();
        let Some((id, path)) = addressee(uri.path()) else { return nothing_here() };
        let (mut head, content) = match Self::receive(request, caller, BODY_BYTES_MAX).await {
            Ok(received) => received,
            Err(refusal) => return refusal,
        };
        let target: String =
            uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
        let Ok(target) = target.parse::<Uri>() else { return nothing_here() };
        head.uri = target;
        let sender: Option<IpAddr> = sender::find(caller.machine, &head.headers, &self.proxies);
        clean(&mut head.headers);
        let began: Instant = Instant::now();
        let bytes: Option<usize> =
            if let Content::Small(it) = &content { Some(it.len()) } else { None };
        let check: CheckPathResponse =
            match self.retry(&id, began, bytes, || self.inbox.check(&id, path)).await {
                Ok(check) => check,
                Err(refusal) => return self.refuse(&id, path, &refusal),
            };
        let body: Body = match content {
            Content::Streamed(body) => body,
            Content::Small(body) => {
                if check.is_stored
                    && let Some(request) = storable(&head, &body)
                {
                    let Some(_place) = self.place_for(&id, bytes) else { return away() };
                    let arrival: Arrival = Arrival {
                        backend: self.backend.clone(),
                        inbox: self.inbox.clone(),
                        id,
                        path: path.into(),
                        request,
                        sender,
                        check,
                        began,
                    };
                    return self.answer_stored(arrival).await;
                }
                whole(body)
            }
        };
        // The sender of a streamed body may be slow itself.
        let mut tally: Tally<'_> =
            Tally { inbox: &*self.inbox, id: &id, waits_since: bytes.map(|_| began) };
        let opening = self.retry(&id, began, bytes, || self.open(&id, path, check.is_stored));
        let response: Response<Body> = match opening.await {
            Ok(connection) => {
                let request: Request<Body> = Request::from_parts(head, body);
                let response: Response<Body> =
                    self.forward(&id, check, connection, request, bytes).await;
                caller.hold(0);
                caller.note(true);
                response
            }
            Err(refusal) => self.refuse(&id, path, &refusal),
        };
        tally.waits_since.take();
        response
    }

    /// Admits a request that keeps its connection and its `bytes` until its agent has answered.
    fn place_for(&self, id: &AgentId, bytes: Option<usize>) -> Option<Place> {
        let place: Option<Place> = self.places.take(id, bytes.unwrap_or(0));
        if place.is_none() {
            self.inbox.note(id, Verdict::Refused("too many requests are open".into()));
        }
        place
    }

    /// Sends a request to its agent once, counts the result, and returns the answer.
    async fn forward(
        &self,
        id: &AgentId,
        check: CheckPathResponse,
        connection: Box<dyn Connection>,
        request: Request<Body>,
        bytes: Option<usize>,
    ) -> Response<Body> {
        let Some(place) = self.place_for(id, bytes) else { return away() };
        let path: String = request.uri().path().to_owned();
        match timeout(ANSWERING_MAX, pass(connection, request)).await {
            Ok(Ok(response)) => {
                if let Some(verdict) = Verdict::of(response.status(), check) {
                    self.inbox.note(id, verdict);
                }
                let keep = move |frame| {
                    let _kept = &place;
                    frame
                };
                for_sender(response).map(|body| body.map_frame(keep).boxed_unsync())
            }
            failed => self.unanswered(id, &path, failed.ok().and_then(Result::err)),
        }
    }

    /// Counts a request that has ended with an error, or without one in a timeout, and returns the
    /// answer.
    pub(super) fn unanswered(
        &self,
        id: &AgentId,
        path: &str,
        error: Option<hyper::Error>,
    ) -> Response<Body> {
        match error {
            Some(error) if is_too_long(&error) => {
                said(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large\n")
            }
            // The sender's body broke off, which is no failure of the agent.
            Some(error) if error.is_user() => {
                said(StatusCode::BAD_REQUEST, "the request is incomplete\n")
            }
            Some(error) => {
                tracing::warn!(agent = %id, path, %error, "the agent did not answer a webhook");
                let why: &str = "the connection to the agent broke before its answer (502)";
                self.inbox.note(id, Verdict::Failed(why.into()));
                said(StatusCode::BAD_GATEWAY, "no answer\n")
            }
            None => {
                tracing::warn!(agent = %id, path, "the agent did not answer a webhook in time");
                self.inbox
                    .note(id, Verdict::Failed("the agent did not answer in time (504)".into()));
                said(StatusCode::GATEWAY_TIMEOUT, "no answer in time\n")
            }
        }
    }
}

/// Returns a large body, which passes on to the agent while the caller sends it. `begin` is
/// the part that was read already.
fn streamed(begin: Bytes, mut body: Incoming, caller: Arc<Caller>, bytes_max: usize) -> Body {
    use hyper::body::Body as _;
    let frames = futures::stream::poll_fn(move |context| {
        let frame = std::task::ready!(std::pin::Pin::new(&mut body).poll_frame(context));
        let is_complete: bool = frame.is_none() || body.is_end_stream();
        // `begin` has passed on. Nothing could free its room while the caller awaits the answer.
        if is_complete {
            caller.hold(0);
        }
        caller.note(is_complete);
        std::task::Poll::Ready(frame)
    });
    let begin = (!begin.is_empty()).then(|| Ok(hyper::body::Frame::data(begin)));
    let frames = futures::StreamExt::chain(futures::stream::iter(begin), frames);
    Limited::new(http_body_util::StreamBody::new(frames), bytes_max).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use fleet_client::callers::Callers;
    use hyper::{server::conn::http1, service::service_fn};
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn an_upload_that_has_passed_on_takes_no_room_from_other_callers() {
        let callers = Callers::new(2);
        let [uploader, other] =
            [1, 2].map(|it| Arc::new(callers.admit([192, 0, 2, it].into()).unwrap()));
        let (mut near, far) = duplex(1_024);
        let head = "POST / HTTP/1.1\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
        near.write_all(format!("{head}0\r\n\r\n").as_bytes()).await.unwrap();
        assert!(uploader.hold(64 << 20));
        let serve = service_fn(|request: Request<Incoming>| {
            let body: Body = streamed(Bytes::new(), request.into_body(), uploader.clone(), 1_024);
            async { body.collect().await.map(|_| said(StatusCode::OK, "")) }
        });
        http1::Builder::new().serve_connection(TokioIo::new(far), serve).await.unwrap();
        assert!(other.hold(1));
    }
}
