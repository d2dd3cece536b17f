//! Ends a call in both directions when its caller loses the right to make it.

use std::{
    pin::{Pin, pin},
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll, Waker},
};

use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use hyper::body::{Bytes, Frame};
use tokio::sync::mpsc;
use tonic::{Status, body::Body};

type Polled = Option<Result<Frame<Bytes>, Status>>;

/// A body that another task can take away, even while a stalled reader does not poll the body.
#[derive(Default)]
struct Shared {
    body: Option<Body>,
    /// The frame that follows once the body is gone.
    last: Polled,
    reader: Option<Waker>,
}

struct Revocable {
    shared: Arc<Mutex<Shared>>,
    /// Tells the watching task that this body is still in use.
    _in_use: mpsc::Sender<()>,
}

impl hyper::body::Body for Revocable {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Polled> {
        let mut shared = self.shared.lock().expect("no holder panics");
        shared.reader = Some(context.waker().clone());
        match &mut shared.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(shared.last.take()),
        }
    }

    fn is_end_stream(&self) -> bool {
        let shared = self.shared.lock().expect("no holder panics");
        shared.body.as_ref().is_some_and(Body::is_end_stream)
    }
}

/// Makes a body revocable, and returns the handle for [`end`].
fn wrap(body: &mut Body, in_use: mpsc::Sender<()>) -> Weak<Mutex<Shared>> {
    let shared = Shared { body: Some(std::mem::take(body)), ..Shared::default() };
    let shared = Arc::new(Mutex::new(shared));
    let handle = Arc::downgrade(&shared);
    *body = Body::new(Revocable { shared, _in_use: in_use });
    handle
}

/// Drops a body, and gives its reader one last frame.
fn end(handle: &Weak<Mutex<Shared>>, last: Result<Frame<Bytes>, Status>) {
    let Some(shared) = handle.upgrade() else { return };
    let ended = Shared { last: Some(last), ..Shared::default() };
    let before = std::mem::replace(&mut *shared.lock().expect("no holder panics"), ended);
    before.reader.into_iter().for_each(Waker::wake);
}

/// Answers a request, and ends the request and the answer with the status that `revoked` returns.
pub(super) async fn answer<F: Future<Output = Response<Body>>>(
    mut request: Request<Body>,
    serve: impl FnOnce(Request<Body>) -> F,
    mut revoked: BoxFuture<'static, Status>,
) -> Response<Body> {
    let (in_use, mut users) = mpsc::channel(1);
    let requests = wrap(request.body_mut(), in_use.clone());
    let mut served = pin!(serve(request));
    let mut response = tokio::select! {
        response = &mut served => response,
        refusal = &mut revoked => {
            end(&requests, Err(refusal.clone()));
            return refusal.into_http();
        }
    };
    let answers = wrap(response.body_mut(), in_use);
    fleet_runtime::spawn(async move {
        let refusal = tokio::select! {
            _ = users.recv() => return,
            refusal = revoked => refusal,
        };
        let mut trailers = HeaderMap::new();
        let last = refusal.add_header(&mut trailers).map(|()| Frame::trailers(trailers));
        end(&answers, last);
        end(&requests, Err(refusal));
    });
    response
}
