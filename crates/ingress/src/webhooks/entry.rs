//! Passes a request from outside the cluster on to an agent.
//!
//! # Guarantees
//! - The agent gets the method, the query, the body and all headers but those of `headers.rs` as
//!   the caller sent them.
//! - A request never reaches an agent twice. While no byte of the request has reached the agent,
//!   the entry tries again, for instance because the agent moves. Afterwards, only the caller can
//!   decide to send the request again.
//! - An unknown agent, a stopped agent, a path that is not public and a wrong password have the
//!   same answer, so that callers cannot tell these cases apart. For an agent that waits for a
//!   node, the answer is 503 for every path, which reveals that the agent exists.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_proto::error::reason;
use fleet_types::AgentId;
use http::{
    HeaderValue, Request, Response, StatusCode, Uri,
    header::{CONTENT_LENGTH, RETRY_AFTER},
};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited, combinators::UnsyncBoxBody};
use hyper::{
    body::{Bytes, Incoming},
    client::conn::http1,
};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::bytes::BytesMut;
use tonic::{Code, Status};

use super::{
    callers::{Caller, Exchange},
    headers::clean,
};
use crate::{
    backend::{Backend, Connection},
    http_api::{self, HttpApi},
};

/// Beginning of the paths of all agents.
const PREFIX: &str = "/a/";
/// Largest request that waits for an agent, in bytes.
const WAITING_BYTES_MAX: usize = 256 * 1024;
/// Most requests that may wait at the same time, in total and for one agent.
const WAITING_MAX: [usize; 2] = [256, 64];
/// Longest time for which a request waits for an agent.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Longest time for which a request waits until its agent has woken.
const WAKE_WAIT_MAX: Duration = Duration::from_secs(fleet_types::limits::WAKE_SECONDS_MAX);

/// Longest time for one attempt to reach an agent.
const OPENING_MAX: Duration = Duration::from_secs(3);
/// Pause between two attempts to reach an agent.
const PAUSE: Duration = Duration::from_millis(250);
/// Largest request, in bytes.
const BODY_BYTES_MAX: usize = 25 << 20;
/// Longest time in which a caller must have sent a small body.
const SENDING_MAX: Duration = Duration::from_secs(30);
/// Longest time in which a body without a length must have ended to count as small.
const CHUNKS_MAX: Duration = Duration::from_secs(2);
/// Longest time in which the agent must begin its answer.
const ANSWERING_MAX: Duration = Duration::from_secs(110);
/// Time after which a caller should try again, in seconds.
const RETRY_AFTER_S: &str = "5";

type Error = Box<dyn std::error::Error + Send + Sync>;
type Body = UnsyncBoxBody<Bytes, Error>;

/// Passes requests on to agents.
pub(super) struct Entry {
    backend: Arc<dyn Backend>,
    /// The routes for the holders of grants; none unless the configuration opens them.
    api: Option<HttpApi>,
    waiting: Mutex<BTreeMap<AgentId, usize>>,
}

/// A request that waits for its agent. Dropping this value frees its place.
struct Place<'e> {
    entry: &'e Entry,
    id: AgentId,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut waiting = self.entry.waiting.lock().expect("no holder panics");
        if let Some(own) = waiting.get_mut(&self.id) {
            *own -= 1;
        }
        waiting.retain(|_, own| *own > 0);
    }
}

fn said(status: StatusCode, text: &'static str) -> Response<Body> {
    let body = Full::from(text).map_err(|never| match never {}).boxed_unsync();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
}

/// The answer to everybody who may not know more.
fn nothing_here() -> Response<Body> {
    said(StatusCode::NOT_FOUND, "not found\n")
}

fn away() -> Response<Body> {
    let mut response = said(StatusCode::SERVICE_UNAVAILABLE, "not available, try again later\n");
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_S));
    response
}

/// Splits the path of a request into the agent's name and the path for the agent.
fn addressee(path: &str) -> Option<(AgentId, &str)> {
    let mut parts = path.strip_prefix(PREFIX)?.splitn(3, '/');
    let (fleet, agent, _) = (parts.next()?, parts.next()?, parts.next()?);
    let id = AgentId { fleet: fleet.parse().ok()?, agent: agent.parse().ok()? };
    Some((id, &path[PREFIX.len() + fleet.len() + 1 + agent.len()..]))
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
    pub(super) fn new(backend: Arc<dyn Backend>, api: Option<HttpApi>) -> Self {
        Self { backend, api, waiting: Mutex::default() }
    }

    /// Lets a request wait for its agent, unless too many wait already.
    fn wait(&self, id: &AgentId) -> Option<Place<'_>> {
        let mut waiting = self.waiting.lock().expect("no holder panics");
        let all: usize = waiting.values().sum();
        let own = waiting.get(id).copied().unwrap_or(0);
        if all >= WAITING_MAX[0] || own >= WAITING_MAX[1] {
            return None;
        }
        waiting.insert(id.clone(), own + 1);
        Some(Place { entry: self, id: id.clone() })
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

    /// Reads the beginning of a body without a stated length. Returns the whole body, and whether
    /// the body is small and in memory, so that its request can wait for the agent.
    async fn read_chunked(
        caller: &Arc<Caller>,
        mut body: Incoming,
    ) -> Result<(Body, bool), Response<Body>> {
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
                    let whole = Full::new(begin.freeze()).map_err(|never| match never {});
                    return Ok((whole.boxed_unsync(), true));
                }
                Err(_) => break,
            }
            if !caller.hold(begin.len()) {
                return Err(away());
            }
        }
        Ok((streamed(begin.freeze(), body, caller.clone()), false))
    }

    /// Connects to an agent, and waits for the agent if the request `may_wait` or the agent wakes.
    async fn open(
        &self,
        id: &AgentId,
        path: &str,
        may_wait: bool,
    ) -> Result<Box<dyn Connection>, Status> {
        let began = Instant::now();
        let mut end = began + WAIT_MAX;
        let mut place = None;
        loop {
            // The agent's node may have lost its power a moment ago.
            let refusal = match timeout(OPENING_MAX, self.backend.open_public(id, path)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(refusal)) => refusal,
                Err(_) => Status::unavailable("the agent's node does not answer"),
            };
            let is_waking = reason(&refusal).as_deref() == Some("AGENT_WAKING");
            if is_waking {
                end = (Instant::now() + WAIT_MAX).min(began + WAKE_WAIT_MAX);
            }
            if !(may_wait || is_waking)
                || refusal.code() != Code::Unavailable
                || Instant::now() > end
            {
                return Err(refusal);
            }
            if place.is_none() {
                place = self.wait(id);
            }
            if place.is_none() {
                return Err(refusal);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Answers a request.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        caller: Arc<Caller>,
    ) -> Response<Body> {
        let exchange = Exchange(caller);
        let response = match &self.api {
            Some(api) if http_api::is_for_grants(request.uri().path()) => {
                // Only a known caller keeps its connection when room is short.
                Box::pin(api.answer_grant(request, || exchange.0.note(true))).await
            }
            _ => self.respond(request, &exchange.0).await,
        };
        // The exchange lasts as long as the body of the answer.
        let keep = move |frame| {
            let _kept = &exchange;
            frame
        };
        response.map(|body| body.map_frame(keep).boxed_unsync())
    }

    async fn respond(&self, request: Request<Incoming>, caller: &Arc<Caller>) -> Response<Body> {
        let whole = request.uri().path().to_owned();
        let Some((id, path)) = addressee(&whole) else { return nothing_here() };
        let stated = length(&request);
        let mut is_small = match stated {
            Some(length) if length > BODY_BYTES_MAX => {
                return said(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large\n");
            }
            Some(length) => length <= WAITING_BYTES_MAX,
            // A request without a length and without an encoding has no body.
            None => !request.headers().contains_key(http::header::TRANSFER_ENCODING),
        };
        let (mut head, body) = request.into_parts();
        let body: Body = if is_small {
            let length = stated.unwrap_or(0);
            // Take the whole body first, so that a slow caller occupies no connection of the agent.
            let read = Self::read(caller, body, length).await;
            caller.note(read.is_ok());
            match read {
                Ok(body) => Full::new(body).map_err(|never| match never {}).boxed_unsync(),
                Err(refusal) => return refusal,
            }
        } else if stated.is_none() {
            let chunked;
            (chunked, is_small) = match Self::read_chunked(caller, body).await {
                Ok(read) => read,
                Err(refusal) => return refusal,
            };
            chunked
        } else {
            streamed(Bytes::new(), body, caller.clone())
        };
        let connection = match self.open(&id, path, is_small).await {
            Ok(connection) => connection,
            Err(refusal) => {
                tracing::debug!(agent = %id, path, why = refusal.message(), "a webhook was refused");
                return if refusal.code() == Code::Unavailable { away() } else { nothing_here() };
            }
        };
        let target = match head.uri.query() {
            Some(query) => format!("{path}?{query}"),
            None => path.to_owned(),
        };
        let Ok(target) = target.parse::<Uri>() else { return nothing_here() };
        head.uri = target;
        clean(&mut head.headers);
        let passed = timeout(ANSWERING_MAX, pass(connection, Request::from_parts(head, body)));
        let passed = passed.await;
        caller.hold(0);
        caller.note(true);
        match passed {
            Ok(Ok(response)) => response,
            Ok(Err(error)) if is_too_long(&error) => {
                said(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large\n")
            }
            Ok(Err(error)) => {
                tracing::warn!(agent = %id, path, %error, "the agent did not answer a webhook");
                said(StatusCode::BAD_GATEWAY, "no answer\n")
            }
            Err(_) => {
                tracing::warn!(agent = %id, path, "the agent did not answer a webhook in time");
                said(StatusCode::GATEWAY_TIMEOUT, "no answer in time\n")
            }
        }
    }
}

/// Returns a large body, which passes on to the agent while the caller sends it. `begin` is
/// the part that was read already.
fn streamed(begin: Bytes, mut body: Incoming, caller: Arc<Caller>) -> Body {
    use hyper::body::Body as _;
    let frames = futures::stream::poll_fn(move |context| {
        let frame = std::task::ready!(std::pin::Pin::new(&mut body).poll_frame(context));
        caller.note(frame.is_none() || body.is_end_stream());
        std::task::Poll::Ready(frame)
    });
    let begin = (!begin.is_empty()).then(|| Ok(hyper::body::Frame::data(begin)));
    let frames = futures::StreamExt::chain(futures::stream::iter(begin), frames);
    Limited::new(http_body_util::StreamBody::new(frames), BODY_BYTES_MAX).boxed_unsync()
}

/// Sends a request over a new connection to the agent, and returns the answer.
async fn pass(
    connection: Box<dyn Connection>,
    request: Request<Body>,
) -> Result<Response<Body>, hyper::Error> {
    let (mut agent, transfer) = http1::handshake(TokioIo::new(connection)).await?;
    // This task ends with the connection, after the last byte of the answer. The caller sees
    // errors.
    tokio::spawn(transfer);
    let (mut head, body) = agent.send_request(request).await?.into_parts();
    if matches!(head.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return Ok(nothing_here());
    }
    clean(&mut head.headers);
    Ok(Response::from_parts(head, body.map_err(Error::from).boxed_unsync()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_names_the_agent() {
        let (id, path) = addressee("/a/shop/support/hooks/agent").unwrap();
        assert_eq!((id.to_string().as_str(), path), ("shop/support", "/hooks/agent"));
        assert_eq!(addressee("/a/shop/support/").unwrap().1, "/");
        for path in ["/", "/a/shop", "/a/shop/support", "/a//support/x", "/b/shop/support/x"] {
            assert!(addressee(path).is_none(), "{path}");
        }
    }
}
