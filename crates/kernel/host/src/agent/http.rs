//! Sends HTTP requests to an agent, and splits its responses into JSON messages.

use std::{collections::BTreeMap, mem};

use http_body_util::{BodyExt, Full};
use hyper::{
    Method, Request, Response, Uri,
    body::{Bytes, Incoming},
    client::conn::http1,
    header::{CONNECTION, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue},
};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, BufReader, DuplexStream, copy_bidirectional, duplex},
    net::TcpStream,
};
use tokio_util::task::AbortOnDropHandle;

use crate::agent::probe::connect;

/// Size of the buffer between the HTTP client and the socket, in bytes.
const BUFFER_BYTES: usize = 16 << 10;

/// Converts the headers of a definition. An error names no value, because values hold tokens.
pub(super) fn header_map(headers: &BTreeMap<String, String>) -> Result<HeaderMap, String> {
    let parse = |(name, value): (&String, &String)| -> Result<(HeaderName, HeaderValue), String> {
        let value: Option<HeaderValue> = HeaderValue::from_bytes(value.as_bytes()).ok();
        name.parse().ok().zip(value).ok_or_else(|| format!("bad header {name:?}"))
    };
    headers.iter().map(parse).collect()
}

/// A connection to an agent for one request, of which the agent has seen nothing yet.
pub(super) struct Connection {
    stream: TcpStream,
    uri: Uri,
    headers: HeaderMap,
}

/// Connects the client with the socket once the client has written its request.
///
/// A shell script may answer before it has read a request, and the client would refuse that answer.
async fn relay(client: DuplexStream, mut stream: TcpStream) -> std::io::Result<(u64, u64)> {
    let mut client: BufReader<DuplexStream> = BufReader::new(client);
    client.fill_buf().await?;
    copy_bidirectional(&mut client, &mut stream).await
}

impl Connection {
    /// Connects to the server of `url`.
    pub(super) async fn open(
        url: &str,
        headers: &BTreeMap<String, String>,
    ) -> Result<Self, String> {
        let uri: Uri = url.parse().map_err(|error| format!("the URL is not valid: {error}"))?;
        let host: &str = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let port: u16 = uri.port_u16().unwrap_or(80);
        let stream: TcpStream = connect(host, port).await?;
        Ok(Self { stream, headers: header_map(headers)?, uri })
    }

    /// Sends a POST request with `body`, or a GET request without a body.
    pub(super) async fn send(self, body: Option<&Value>) -> Result<Answer, String> {
        let Self { stream, uri, headers } = self;
        let mut head: hyper::http::request::Builder = Request::builder()
            .uri(uri.path_and_query().map_or("/", |it| it.as_str()))
            .header(HOST, uri.authority().map_or("", |it| it.as_str()))
            .header(CONNECTION, "close");
        if body.is_some() {
            head = head.method(Method::POST).header(CONTENT_TYPE, "application/json");
        }
        let body: Full<Bytes> = body.map(Value::to_string).unwrap_or_default().into();
        let mut request: Request<Full<Bytes>> = head.body(body).map_err(|e| e.to_string())?;
        request.headers_mut().extend(headers);
        let (near, far): (DuplexStream, DuplexStream) = duplex(BUFFER_BYTES);
        let mut client: http1::Builder = http1::Builder::new();
        client.title_case_headers(true).ignore_invalid_headers_in_responses(true);
        let (mut sender, driver) = client.handshake(TokioIo::new(near)).await.map_err(broken)?;
        let task: AbortOnDropHandle<()> =
            AbortOnDropHandle::new(fleet_runtime::spawn(async move {
                // The response reports the errors of the connection.
                let _ = tokio::join!(driver, relay(far, stream));
            }));
        let response: Response<Incoming> = sender.send_request(request).await.map_err(broken)?;
        Ok(Answer { response, unread: Vec::new(), _task: task })
    }
}

fn broken(error: hyper::Error) -> String {
    format!("http: {error}")
}

/// The response of an agent. Dropping the response closes the connection.
pub(super) struct Answer {
    response: Response<Incoming>,
    unread: Vec<u8>,
    _task: AbortOnDropHandle<()>,
}

impl Answer {
    pub(super) fn status(&self) -> hyper::StatusCode {
        self.response.status()
    }

    fn has_type(&self, word: &str) -> bool {
        let kind: Option<&HeaderValue> = self.response.headers().get(CONTENT_TYPE);
        kind.and_then(|it| it.to_str().ok()).is_some_and(|it| it.to_lowercase().contains(word))
    }

    /// Returns whether the body consists of server-sent events or of JSON lines.
    pub(super) fn is_stream(&self) -> bool {
        ["event-stream", "ndjson", "jsonl"].iter().any(|word| self.has_type(word))
    }

    /// Reads more of the body, unless `bytes_max` bytes wait. Returns false at the end of the body.
    async fn read(&mut self, bytes_max: usize) -> Result<bool, String> {
        if self.unread.len() > bytes_max {
            return Err("http: a message of the agent is too long".into());
        }
        let Some(frame) = self.response.frame().await else { return Ok(false) };
        self.unread.extend_from_slice(&frame.map_err(broken)?.into_data().unwrap_or_default());
        Ok(true)
    }

    /// Returns the body as far as it arrives, up to about `bytes_max` bytes.
    pub(super) async fn beginning(mut self, bytes_max: usize) -> String {
        while self.read(bytes_max).await == Ok(true) {}
        String::from_utf8_lossy(&self.unread).into_owned()
    }

    /// Returns the next line without its ending; none at the end of the body.
    async fn line(&mut self, bytes_max: usize) -> Result<Option<String>, String> {
        let mut searched: usize = 0;
        let length: usize = loop {
            if let Some(index) = self.unread[searched..].iter().position(|byte| *byte == b'\n') {
                break searched + index + 1;
            }
            searched = self.unread.len();
            if !self.read(bytes_max).await? {
                break searched;
            }
        };
        let line: Vec<u8> = self.unread.drain(..length).collect();
        let text: String = String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).into();
        Ok((length > 0).then_some(text))
    }

    /// Returns the data of the next server-sent event; none at the end of the body.
    async fn event(&mut self, bytes_max: usize) -> Result<Option<String>, String> {
        let mut data: String = String::new();
        while let Some(line) = self.line(bytes_max.saturating_sub(data.len())).await? {
            if let Some(more) = line.strip_prefix("data:") {
                data.extend([more.strip_prefix(' ').unwrap_or(more), "\n"]);
            } else if line.is_empty() && !data.is_empty() {
                break;
            }
            if data.len() > bytes_max {
                return Err("http: an event of the agent is too long".into());
            }
        }
        Ok(data.pop().map(|_| data))
    }

    /// Returns the next message; none at the end of the body. A message that is no JSON, such as
    /// `[DONE]`, becomes a JSON string.
    pub(super) async fn message(&mut self, bytes_max: usize) -> Result<Option<Value>, String> {
        let text: Option<String> = if self.has_type("event-stream") {
            self.event(bytes_max).await?
        } else if self.is_stream() {
            self.line(bytes_max).await?
        } else {
            while self.read(bytes_max).await? {}
            Some(String::from_utf8_lossy(&mem::take(&mut self.unread)).into_owned())
        };
        Ok(text.map(|text| serde_json::from_str(&text).unwrap_or(Value::String(text))))
    }
}
