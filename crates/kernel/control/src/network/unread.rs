//! Reads the rest of a request that was answered early, for example with a refusal.
//!
//! HTTP/2 resets a stream whose request nobody reads, and closes a connection after 1,024 such
//! resets. Callers share the connection from a worker to a voter, so one program that keeps trying
//! a revoked token would otherwise break the calls of all others.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use http_body_util::{BodyExt, Limited};
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use tokio::runtime::Handle;
use tonic::{Status, body::Body};

/// Longest time to wait for the rest of a request.
const REST_MAX: Duration = Duration::from_secs(1);

/// Most bytes of the rest of a request that are read.
const REST_BYTES_MAX: usize = 64 << 10;

/// The body of a request; none once it has ended.
struct ReadToEnd(Option<Body>);

/// Returns a body that is read to its end even if its reader drops it.
pub(crate) fn read_to_end(body: Body) -> Body {
    Body::new(ReadToEnd(Some(body)))
}

impl hyper::body::Body for ReadToEnd {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(body) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(context));
        if !matches!(frame, Some(Ok(_))) {
            self.0 = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for ReadToEnd {
    fn drop(&mut self) {
        let rest = self.0.take().filter(|body| !body.is_end_stream());
        if let Some((rest, runtime)) = rest.zip(Handle::try_current().ok()) {
            let mut rest = Limited::new(rest, REST_BYTES_MAX);
            let reading = async move { while let Some(Ok(_)) = rest.frame().await {} };
            runtime.spawn(tokio::time::timeout(REST_MAX, reading));
        }
    }
}
