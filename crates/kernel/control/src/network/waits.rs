//! Repeats a wait at the next leader, so that its caller needs no loop.

use std::time::Duration;

use fleet_types::limits::MESSAGE_BYTES_MAX;
use futures::{FutureExt, TryFutureExt};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::{Bytes, Frame};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status, body::Body};

/// Header with the milliseconds that a wait has spent at earlier leaders.
pub const WAITED_HEADER: &str = "fleet-waited-ms";
/// Longest time for which a wait looks for a leader.
const LEADERLESS_MAX: Duration = Duration::from_secs(30);
/// An attempt that has lasted this long had reached a leader.
const REACHED_AFTER: Duration = Duration::from_secs(10);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns whether a request is a unary wait that no other node repeats.
pub(crate) fn is_first_stop(request: &Request<Body>) -> bool {
    request.uri().path().starts_with("/fleet.v1.WaitService/WaitFor")
        && !request.headers().contains_key(WAITED_HEADER)
}

async fn read(body: Body) -> Result<Bytes, Status> {
    let whole = Limited::new(body, 4 * MESSAGE_BYTES_MAX).collect().await;
    let unreadable = |error| Status::invalid_argument(format!("the request is not read: {error}"));
    whole.map(http_body_util::Collected::to_bytes).map_err(unreadable)
}

/// Makes attempts until a leader has answered, or none is found for [`LEADERLESS_MAX`].
pub(crate) async fn repeat<F>(
    request: Request<Body>,
    mut attempt: impl FnMut(Request<Body>) -> F,
) -> Response<Body>
where
    F: Future<Output = Result<Response<Body>, Status>>,
{
    let (head, body) = request.into_parts();
    // Only an attempt reads the body, so that a caller with a wrong token takes no memory.
    let bytes = read(body).boxed().shared();
    let began = Instant::now();
    let mut lost = began;
    loop {
        let frames = bytes.clone().map_ok(Frame::data).into_stream();
        let mut request = Request::from_parts(head.clone(), Body::new(StreamBody::new(frames)));
        let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        request.headers_mut().insert(WAITED_HEADER, HeaderValue::from(waited_ms));
        let tried = Instant::now();
        let answer = attempt(request).await.unwrap_or_else(Status::into_http);
        if tried.elapsed() >= REACHED_AFTER {
            lost = Instant::now();
        }
        let code = Status::from_header_map(answer.headers()).map(|status| status.code());
        if code != Some(Code::Unavailable) || lost.elapsed() >= LEADERLESS_MAX {
            return answer;
        }
        sleep(PAUSE).await;
    }
}
