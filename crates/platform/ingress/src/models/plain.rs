//! Passes a request on to any HTTP API, with a credential that the agent never has.
//!
//! # Guarantees
//! - The credential goes only to the route's address, with a method and a path that a rule allows.
//!   The node follows no redirect, so the agent's next request is checked like its first.
//! - Bodies are streamed in both directions, and the log has no query, header or body.
//! - A request reaches the server twice only with an `Idempotency-Key` that the server honours. The
//!   node keeps the body of such a request in memory.

use std::time::Duration;

use fleet_proto::request_rule::{RequestRule, is_unambiguous};
use fleet_types::limits::ROUTE_TIMEOUT_S_MAX;
use futures::stream;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode,
    header::{self, HeaderName},
    request::Parts,
};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Bytes, Frame, Incoming};
use percent_encoding::percent_decode_str;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Body, Entry, Error,
    answer::{Refusal, whole},
    attempt::why_unreachable,
    faults::{Cause, Fault},
    formats,
    mask::Masks,
    target::Target,
    tools::CALLER_HEADERS,
    upstream::LastTarget,
};

/// Beginning of the paths of plain routes.
pub(super) const PREFIX: &str = "/routes/";

/// Longest time until the answer begins, which includes the upload.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(ROUTE_TIMEOUT_S_MAX as u64);

/// The header by which a server recognises a repeated call.
pub(super) const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Largest body of a request that the node repeats.
const REPEATED_BYTES_MAX: u64 = 256 << 10;

/// Pauses before the repeats of a cut call, in milliseconds. Together they outlast a restart.
pub(super) const REPEAT_PAUSES_MS: [u64; 9] =
    [250, 500, 1_000, 2_000, 4_000, 8_000, 8_000, 8_000, 8_000];

/// Size of the blocks in which the body of a refusal is masked.
const REFUSAL_BLOCK_BYTES: usize = 256 << 10;

/// Headers of an answer that describe the connection, or that offer the agent a login of its own.
const WITHHELD_HEADERS: [HeaderName; 8] = [
    header::ACCEPT_RANGES,
    header::ALT_SVC,
    header::CONNECTION,
    header::SET_COOKIE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::WWW_AUTHENTICATE,
];

/// Returns the request for the server, without its body, if a rule of the route allows it.
pub(super) fn admit(target: &Target<'_>, head: &Parts, path: &str) -> Result<Request<()>, Refusal> {
    let route = target.route;
    let ruled_path = if path.is_empty() { "/" } else { path };
    if !is_unambiguous(ruled_path) {
        let why = format!(
            "route {} does not allow {ruled_path:.200}, because servers read such a path in \
             different ways: avoid dot segments, doubled slashes and the signs \\ ; % ? and #, \
             also as %5C, %3B, %25, %3F and %23; no entry of `allow` changes that",
            target.subject.route
        );
        return Err(Refusal::new(StatusCode::FORBIDDEN, "request_not_allowed", why));
    }
    let mut rules = route.allow.iter().filter_map(|it| RequestRule::parse(it));
    // Several web frameworks take the method from this parameter.
    let names_method = formats::parameters(&head.uri)
        .any(|(name, _)| percent_decode_str(name).decode_utf8_lossy() == "_method");
    if names_method || !rules.any(|rule| rule.allows(head.method.as_str(), ruled_path)) {
        let why = format!(
            "route {} does not allow {} {ruled_path:.200}: it allows {}, without the parameter \
             _method; an admin can extend `allow`",
            target.subject.route,
            head.method,
            route.allow.join(", ")
        );
        return Err(Refusal::new(StatusCode::FORBIDDEN, "request_not_allowed", why));
    }
    let base = target.base();
    let base = if path.is_empty() { &base } else { base.trim_end_matches('/') };
    let query = formats::query_with(&head.uri, &route.query, |_, _| true);
    let mut request = target
        .request_to(head, &format!("{base}{path}{query}"))
        .map_err(|why| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "route_unavailable", why))?;
    // A server must be able to trust these headers, so only the node sets them.
    let forged = request
        .headers()
        .keys()
        .filter(|it| CALLER_HEADERS.contains(&it.as_str().replace('_', "-").as_str()));
    for name in Vec::from_iter(forged.cloned()) {
        request.headers_mut().remove(name);
    }
    // Plain routes have no fallbacks, so a call waits for the next process of its server.
    request.extensions_mut().insert(LastTarget);
    Ok(request)
}

/// Returns whether a status comes from a proxy that has lost its server, which may have acted.
pub(super) fn is_cut(status: StatusCode) -> bool {
    matches!(status.as_u16(), 502..=504)
}

/// Leads redirects and links that stay below the route's address back through the route.
fn localise_links(headers: &mut HeaderMap, target: &Target<'_>, of_agent: &Parts) {
    let Some(Ok(host)) = of_agent.headers.get(header::HOST).map(HeaderValue::to_str) else {
        return;
    };
    let local = format!("http://{host}{PREFIX}{}", target.subject.route);
    let base = target.base();
    let base = base.trim_end_matches('/');
    let origin: String = base.split('/').take(3).collect::<Vec<&str>>().join("/");
    let localise = |url: &str| {
        let lacks_origin = url.starts_with('/') && !url.starts_with("//");
        let url = if lacks_origin { format!("{origin}{url}") } else { url.to_owned() };
        match url.strip_prefix(base) {
            Some(rest) if rest.is_empty() || rest.starts_with(['/', '?', '>']) => {
                format!("{local}{rest}")
            }
            _ => url,
        }
    };
    for (name, value) in headers.iter_mut() {
        if (name == header::LOCATION || name == header::LINK)
            && let Ok(text) = value.to_str()
            && let Ok(new) = text.split('<').map(localise).collect::<Vec<_>>().join("<").parse()
        {
            *value = new;
        }
    }
}

/// Streams a body without the keys. An error breaks the agent's connection.
///
/// A refusal may quote a part of a key. Such parts are searched in large blocks, because a part
/// that spans two blocks may stay.
pub(super) fn masked(body: Incoming, masks: Masks, is_refusal: bool) -> Body {
    let frames = stream::try_unfold(Some((body, masks)), move |rest| async move {
        let Some((mut body, mut masks)) = rest else { return Ok::<_, Error>(None) };
        let mut block = Vec::new();
        let is_last = loop {
            let Some(frame) = body.frame().await.transpose()? else { break true };
            block.extend_from_slice(&frame.into_data().unwrap_or_default());
            if !is_refusal || block.len() >= REFUSAL_BLOCK_BYTES {
                break false;
            }
        };
        let mut passing = masks.pass(block.into(), is_last);
        if is_refusal {
            passing = masks.without_pieces(passing.into()).into();
        }
        Ok(Some((Frame::data(passing), (!is_last).then_some((body, masks)))))
    });
    StreamBody::new(frames).boxed_unsync()
}

async fn answer_for_agent(
    answer: Response<Incoming>,
    target: &Target<'_>,
    of_agent: &Parts,
) -> Response<Body> {
    let login = target.basic_login();
    let keys: Vec<&str> = target.keys().into_iter().chain(login.as_deref()).collect();
    let mut masks = Masks::new(&keys);
    let (mut head, body) = answer.into_parts();
    for name in WITHHELD_HEADERS {
        head.headers.remove(name);
    }
    localise_links(&mut head.headers, target, of_agent);
    for value in head.headers.values_mut() {
        let text = masks.pass(Bytes::copy_from_slice(value.as_bytes()), true);
        *value = HeaderValue::from_bytes(&text).expect("stars keep a header valid");
    }
    let mut response = Response::new(masked(body, masks, head.status.as_u16() >= 400));
    *response.status_mut() = head.status;
    *response.headers_mut() = head.headers;
    response
}

impl Entry {
    /// Returns the server's answer, or the fault in words that follow "the server".
    async fn exchange(
        &self,
        target: &Target<'_>,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, String> {
        let answer = timeout(ANSWER_TIMEOUT, self.upstream.send(request, target.connection()))
            .await
            .map_err(|_| format!("has not answered for {} s", ANSWER_TIMEOUT.as_secs()))?
            .map_err(|error| why_unreachable(&*error))?;
        // The node could not find the key in a compressed answer.
        if answer.headers().get_all(header::CONTENT_ENCODING).iter().any(|it| it != "identity") {
            return Err("compresses its answer although it was asked not to".into());
        }
        Ok(answer)
    }

    /// Like [`Entry::exchange`], and repeats a request that is cut before its answer begins, if
    /// the server acts only once on the request's key.
    async fn exchange_surely(
        &self,
        target: &Target<'_>,
        request: Request<Incoming>,
    ) -> Result<Response<Incoming>, String> {
        let is_small =
            request.body().size_hint().exact().is_some_and(|it| it <= REPEATED_BYTES_MAX);
        let has_key: bool = request.headers().contains_key(IDEMPOTENCY_KEY);
        if !(target.route.idempotent && has_key && is_small) {
            let request = request.map(|body| body.map_err(Error::from).boxed_unsync());
            return self.exchange(target, request).await;
        }
        let (head, body) = request.into_parts();
        let body = timeout(ANSWER_TIMEOUT, body.collect()).await.ok().and_then(Result::ok);
        let body: Bytes = body.ok_or("was not called, because the request broke off")?.to_bytes();
        let end: Instant = Instant::now() + ANSWER_TIMEOUT;
        let mut pauses = REPEAT_PAUSES_MS.into_iter().map(Duration::from_millis);
        let mut is_repeat: bool = false;
        loop {
            let request = Request::from_parts(head.clone(), whole(body.clone()));
            let answer = self.exchange(target, request).await;
            // A server answers 409 while it still works on the first request with a key.
            let is_open = |status| is_cut(status) || is_repeat && status == StatusCode::CONFLICT;
            let is_final: bool = answer.as_ref().is_ok_and(|it| !is_open(it.status()));
            match pauses.next().filter(|_| !is_final && Instant::now() < end) {
                Some(pause) => sleep(pause).await,
                None => return answer,
            }
            is_repeat = true;
        }
    }

    /// Sends an admitted request, logs the call, and notes the health of the route.
    pub(super) async fn pass_plain(
        &self,
        target: &Target<'_>,
        of_agent: &Parts,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let subject = &target.subject;
        let mut line = LogLine::begin(target, of_agent);
        let note = |cause, why: String| self.failures.note_fault(subject, &Fault::new(cause, why));
        let response = match self.exchange_surely(target, request).await {
            Ok(answer) => {
                match answer.status().as_u16() {
                    401 => note(Cause::Account, "status 401".into()),
                    status @ 502..=504 => note(Cause::Provider, format!("status {status}")),
                    _ => self.failures.note_success(subject),
                }
                answer_for_agent(answer, target, of_agent).await
            }
            Err(why) => {
                note(Cause::Provider, format!("the server {why}"));
                let why = format!("the server of route {} {why}", subject.route);
                Refusal::new(StatusCode::BAD_GATEWAY, "provider_failed", why).into_response()
            }
        };
        line.end(response.status());
        response
    }
}

/// Logs a call when dropped, so that an agent cannot hide a call by hanging up.
pub(super) struct LogLine<'a> {
    target: &'a Target<'a>,
    request: &'a Parts,
    began: Instant,
    /// 0 while the call has no answer.
    status: u16,
}

impl<'a> LogLine<'a> {
    pub(super) fn begin(target: &'a Target<'a>, request: &'a Parts) -> Self {
        Self { target, request, began: Instant::now(), status: 0 }
    }

    pub(super) fn end(&mut self, status: StatusCode) {
        self.status = status.as_u16();
    }
}

impl Drop for LogLine<'_> {
    fn drop(&mut self) {
        tracing::info!(
            agent = %self.target.subject.agent,
            method = format!("{:.10}", self.request.method.as_str()),
            path = format!("{:.200}", self.request.uri.path()),
            status = self.status,
            ms = self.began.elapsed().as_millis(),
            "route call"
        );
    }
}
