//! Sends one request to an agent, and builds the answers that the listener gives itself.

use std::time::Duration;

use http::{HeaderValue, Request, Response, StatusCode, header::RETRY_AFTER};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{body::Bytes, client::conn::http1};
use hyper_util::rt::TokioIo;

use super::headers::clean;
use crate::backend::Connection;

/// Longest time until a request gets 503. Many senders give up after 10 s.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(8);
/// Longest time in which the agent must begin its answer.
pub(super) const ANSWERING_MAX: Duration = Duration::from_secs(110);
/// Time after which a caller should try again, in seconds.
const RETRY_AFTER_S: &str = "5";

pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;
pub(super) type Body = UnsyncBoxBody<Bytes, Error>;

pub(super) fn whole(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}

pub(super) fn said(status: StatusCode, text: &'static str) -> Response<Body> {
    let mut response: Response<Body> = Response::new(whole(text.into()));
    *response.status_mut() = status;
    response
}

/// The answer to everybody who may not know more.
pub(super) fn nothing_here() -> Response<Body> {
    said(StatusCode::NOT_FOUND, "not found\n")
}

pub(super) fn away() -> Response<Body> {
    let mut response: Response<Body> =
        said(StatusCode::SERVICE_UNAVAILABLE, "not available, try again later\n");
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_S));
    response
}

/// Sends a request over a new connection to the agent, and returns the answer.
pub(super) async fn pass(
    connection: Box<dyn Connection>,
    request: Request<Body>,
) -> Result<Response<Body>, hyper::Error> {
    let (mut agent, transfer) = http1::handshake(TokioIo::new(connection)).await?;
    // This task ends with the connection, after the last byte of the answer. The caller sees
    // errors.
    fleet_runtime::spawn(transfer.with_upgrades());
    Ok(agent.send_request(request).await?.map(|body| body.map_err(Error::from).boxed_unsync()))
}

/// Returns the answer of an agent as the sender may see it.
pub(super) fn for_sender(mut response: Response<Body>) -> Response<Body> {
    if matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return nothing_here();
    }
    clean(response.headers_mut());
    response
}
