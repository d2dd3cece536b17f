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

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    const LIMITS: Limits = Limits { time: Duration::from_secs(60), bytes: 5 };

    async fn server_and_request() -> (TcpListener, Request<Bytes>) {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = Request::get(format!("http://{}/a?b=c", server.local_addr().unwrap()));
        (server, request.header("accept", "*/*").body(Bytes::new()).unwrap())
    }

    /// Answers one request with `body`, and returns the lines of the request's head.
    async fn answer(server: &TcpListener, body: &str) -> Vec<String> {
        let mut lines = BufReader::new(server.accept().await.unwrap().0).lines();
        let mut head: Vec<String> = Vec::new();
        while let Some(line) = lines.next_line().await.unwrap().filter(|it| !it.is_empty()) {
            head.push(line);
        }
        let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        lines.get_mut().write_all(answer.as_bytes()).await.unwrap();
        head
    }

    #[tokio::test]
    async fn a_request_names_its_server_and_reads_a_limited_answer() {
        let options = Options::default();
        for (body, expected) in [("12345", Some(Bytes::from("12345"))), ("123456", None)] {
            let (server, request) = server_and_request().await;
            let (fetched, head) =
                tokio::join!(fetch(request, &options, LIMITS), answer(&server, body));
            let host = format!("host: {}", server.local_addr().unwrap());
            assert_eq!(head, ["GET /a?b=c HTTP/1.1", host.as_str(), "accept: */*"]);
            assert_eq!(fetched.ok().map(Response::into_body), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_times_out() {
        let (_server, request) = server_and_request().await;
        let error = fetch(request, &Options::default(), LIMITS).await.unwrap_err();
        assert!(error.is::<TimedOut>());
        assert_eq!(error.to_string(), "no answer within 60 s");
    }
}
