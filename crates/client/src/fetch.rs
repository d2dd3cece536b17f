//! Sends single requests to servers outside the cluster. No redirect is followed.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Request, Response, header::HOST, response::Parts};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    body::{Bytes, Incoming},
    client::conn::http1,
};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::outbound::{Error, Options, connect_with};

/// The limits of one request with its answer.
#[derive(Clone, Copy)]
pub struct Limits {
    /// Longest time from the lookup of the server's name to the last byte of the answer.
    pub time: Duration,
    /// Most bytes of the answer's body.
    pub bytes: usize,
}

/// The error of a request whose answer was not complete within this time.
#[derive(Debug, thiserror::Error)]
#[error("no answer within {} s", .0.as_secs())]
pub struct TimedOut(Duration);

/// An answer whose body is still to be read. Dropping this value closes the connection.
pub struct Answer {
    /// The status and the headers.
    pub head: Parts,
    body: Incoming,
    _connection: AbortOnDropHandle<hyper::Result<()>>,
}

impl Answer {
    /// Reads the body, and fails if it has more than `bytes_max` bytes.
    pub async fn read(self, bytes_max: usize) -> Result<Response<Bytes>, Error> {
        let body = Limited::new(self.body, bytes_max).collect().await?;
        Ok(Response::from_parts(self.head, body.to_bytes()))
    }
}

/// Sends a request whose URI is a whole `http` or `https` address, and reads the answer.
///
/// # Errors
/// When the server cannot be reached, or exceeds a limit. A slow server causes [`TimedOut`].
pub async fn fetch(
    request: Request<Bytes>,
    options: &Options,
    limits: Limits,
) -> Result<Response<Bytes>, Error> {
    let exchange = async { send(request, options).await?.read(limits.bytes).await };
    timeout(limits.time, exchange).await.map_err(|_| TimedOut(limits.time))?
}

/// Does the first half of [`fetch`], for a caller that decides by the status whether to read on, or
/// that has one deadline for several requests. The caller must limit the time.
pub async fn send(request: Request<Bytes>, options: &Options) -> Result<Answer, Error> {
    let (mut head, body) = request.into_parts();
    // HTTP/1.1 names the server in the first header, and only the path in the request line.
    let uri = head.uri;
    head.uri = uri.path_and_query().map_or("/", |it| it.as_str()).parse()?;
    let server = HeaderValue::from_str(uri.authority().map_or("", |it| it.as_str()))?;
    let mut headers: HeaderMap = HeaderMap::from_iter([(HOST, server)]);
    headers.extend(head.headers);
    head.headers = headers;

    let stream = TokioIo::new(Box::pin(connect_with(&uri, options)).await?);
    let (mut sender, connection) = http1::handshake(stream).await?;
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let answer = sender.send_request(Request::from_parts(head, Full::new(body))).await?;
    let (head, body) = answer.into_parts();
    Ok(Answer { head, body, _connection: connection })
}
