//! Runs the probes that a runtime defines.

use std::{collections::BTreeMap, io, time::Duration};

use fleet_definition::{
    conversation::contains,
    definition::{Probe, ProbeKind, Step},
    masking::shortened,
};
use fleet_types::PortBlock;
use futures::{SinkExt, StreamExt};
use serde_json::Value;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio_tungstenite::{
    MaybeTlsStream, WebSocketStream, connect_async_with_config,
    tungstenite::{self, Message, client::IntoClientRequest, protocol::WebSocketConfig},
};

use crate::agent::http::{Answer, Connection, header_map};

/// Beginning of the error of a probe that has timed out.
pub(super) const NO_ANSWER: &str = "no answer within";

/// Longest HTTP response that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Longest WebSocket message that a probe accepts, in bytes. The daemon holds it in its own memory,
/// to which the agent's limits do not apply.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Probes a quiet connection to an agent. An agent that ends with its lease can send no more
/// packets, so nothing else tells the caller to try again. A frozen agent's kernel still answers.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(3))
    .with_interval(Duration::from_secs(1))
    .with_retries(3);

/// Probes an agent once.
///
/// # Errors
/// If the agent is not ready; the text says why.
pub(crate) async fn run(probe: &Probe, block: PortBlock) -> Result<(), String> {
    ask(probe, block).await.map(drop)
}

/// Probes an agent once, and returns the last expected message of a WebSocket or the JSON body of
/// an HTTP response; null otherwise.
///
/// # Errors
/// If the agent is not ready; the text says why.
pub(crate) async fn ask(probe: &Probe, block: PortBlock) -> Result<Value, String> {
    let port = block.base.saturating_add(probe.port_offset);
    let probing = async {
        match probe.kind {
            ProbeKind::None => Ok(Value::Null),
            ProbeKind::Tcp => connect("127.0.0.1", port).await.map(|_| Value::Null),
            // These futures take some KiB. The boxes free them between two probes.
            ProbeKind::Http => Box::pin(http(port, probe)).await,
            ProbeKind::WebSocket => Box::pin(websocket(probe)).await,
            // Only the agent's task knows the process, beside which the command runs.
            ProbeKind::Command => Err("a probe by command needs the agent's process".into()),
        }
    };
    // The text may come from the agent, so limit its length.
    in_time(probe, probing).await.map_err(|why| shortened(&why))
}

/// Ends `probing` when the time of the probe is over.
pub(super) async fn in_time<T>(
    probe: &Probe,
    probing: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let answer = tokio::time::timeout(Duration::from_millis(probe.timeout_ms), probing).await;
    answer.unwrap_or_else(|_| Err(format!("{NO_ANSWER} {} ms", probe.timeout_ms)))
}

/// Explains a failed connection. A starting agent does not listen yet, which is no network error.
fn no_connection(port: u16, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => format!("nothing listens on port {port}"),
        _ => format!("port {port}: {error}"),
    }
}

fn keep_alive(stream: &TcpStream) {
    // This fails only on a broken connection, which the next read reports.
    let _ = SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE);
}

/// Opens a connection to an agent, which breaks also if the agent ends in silence.
pub(crate) async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let stream = TcpStream::connect((host, port)).await;
    stream.inspect(keep_alive).map_err(|error| no_connection(port, &error))
}

async fn http(port: u16, probe: &Probe) -> Result<Value, String> {
    let Probe { path, body, headers, .. } = probe;
    // An agent's owner may write the path, which must not reach into the host part of the URL.
    let url: String = format!("http://127.0.0.1:{port}/{}", path.strip_prefix('/').unwrap_or(path));
    let answer: Answer = Connection::open(&url, headers).await?.send(None).await?;
    if answer.status() != 200 {
        return Err(format!("GET {path} answered {}", answer.status().as_u16()));
    }
    let content: String = answer.beginning(ANSWER_BYTES_MAX).await;
    if !content.contains(body) {
        return Err(format!("GET {path}: body lacks {body:?}"));
    }
    Ok(serde_json::from_str(&content).unwrap_or_default())
}

/// Returns the port of a WebSocket's URL; 80 when the URL has none.
fn port_of(url: &str) -> u16 {
    let uri = url.parse::<tungstenite::http::Uri>().ok();
    uri.and_then(|uri| uri.port_u16()).unwrap_or(80)
}

async fn websocket(probe: &Probe) -> Result<Value, String> {
    let (mut socket, answer) =
        open(&probe.url, &probe.headers, &probe.steps, MESSAGE_BYTES_MAX).await?;
    // The probe has succeeded already, so a failure to close does not matter.
    let _ = socket.close(None).await;
    Ok(answer)
}

/// An open WebSocket of an agent.
pub(crate) type Socket = WebSocketStream<MaybeTlsStream<TcpStream>>;

/// Opens a WebSocket of an agent, and exchanges the messages in `steps`. Messages of the agent may
/// have `bytes_max` bytes. Returns the last expected message, too.
///
/// # Errors
/// If the agent does not answer as expected; the text says why.
pub(crate) async fn open(
    url: &str,
    headers: &BTreeMap<String, String>,
    steps: &[Step],
    bytes_max: usize,
) -> Result<(Socket, Value), String> {
    let most = Some(bytes_max);
    let config = WebSocketConfig::default().max_message_size(most).max_frame_size(most);
    let mut request: hyper::Request<()> =
        url.into_client_request().map_err(|error| format!("websocket: {error}"))?;
    request.headers_mut().extend(header_map(headers)?);
    let connected = connect_async_with_config(request, Some(config), false).await;
    let (mut socket, _) = connected.map_err(|error| match error {
        tungstenite::Error::Io(error) => no_connection(port_of(url), &error),
        error => format!("websocket: {error}"),
    })?;
    keep_alive(socket.get_ref().get_ref());
    let mut last = Value::Null;
    for step in steps {
        match step {
            Step::Send(value) => {
                let sent = socket.send(Message::text(value.to_string())).await;
                sent.map_err(|e| format!("websocket: {e}"))?;
            }
            Step::Expect(wanted) => loop {
                let json = receive(&mut socket).await?;
                if contains(&json, wanted) {
                    last = json;
                    break;
                }
                let refusal: Option<Vec<&Value>> = steps.iter().find_map(|step| match step {
                    Step::Failed(failed) => failed.find(&json),
                    _ => None,
                });
                // A user's runtime file may have no step `failed`, and rely on this form.
                let is_usual_refusal: bool = json.get("ok") == Some(&Value::Bool(false))
                    && !steps.iter().any(|step| matches!(step, Step::Failed(_)));
                let usual: Option<Vec<&Value>> =
                    is_usual_refusal.then(|| json.pointer("/error/message").into_iter().collect());
                if let Some(found) = refusal.or(usual) {
                    let why: Option<&str> = found.into_iter().find_map(Value::as_str);
                    return Err(format!("refused: {}", why.unwrap_or("no reason given")));
                }
            },
            Step::Failed(_) => {}
        }
    }
    Ok((socket, last))
}

/// Returns the next JSON message of an agent.
///
/// # Errors
/// If the connection ends; the text says why.
pub(crate) async fn receive(socket: &mut Socket) -> Result<Value, String> {
    loop {
        let message = socket.next().await.ok_or("websocket: closed")?;
        match message.map_err(|e| format!("websocket: {e}"))? {
            Message::Text(text) => {
                if let Ok(json) = serde_json::from_str(&text) {
                    return Ok(json);
                }
            }
            Message::Close(frame) => {
                let why = frame.map(|f| f.reason.to_string()).unwrap_or_default();
                return Err(format!("websocket: closed by the agent: {why}"));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_definition::template::Variables;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn a_message_matches_if_it_contains_the_expected_part() {
        let message = json!({"id": "1", "ok": true, "payload": {"type": "hello-ok", "x": 1}});
        assert!(contains(&message, &json!({"ok": true, "payload": {"type": "hello-ok"}})));
        assert!(!contains(&message, &json!({"ok": false})));
        assert!(!contains(&message, &json!({"payload": {"type": "other"}})));
    }

    #[tokio::test]
    async fn an_http_probe_checks_status_and_body() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        fleet_runtime::spawn(async move {
            for answer in ["200 OK", "200 OK", "503 Busy"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let _ = stream.read(&mut [0; 1024]).await;
                let body = "3\r\n\"al\r\n4\r\nive\"\r\n0\r\n\r\n";
                let text = format!("HTTP/1.1 {answer}\r\nTransfer-Encoding: chunked\r\n\r\n{body}");
                stream.write_all(text.as_bytes()).await.unwrap();
            }
        });
        let probe = |body| fleet_text::from_json(&json!({"kind": "http", "body": body})).unwrap();
        assert_eq!(http(port, &probe("alive")).await, Ok("alive".into()));
        assert!(http(port, &probe("ready")).await.unwrap_err().contains("lacks"));
        assert!(http(port, &probe("")).await.unwrap_err().contains("503"));
    }

    #[tokio::test]
    async fn a_tcp_probe_needs_a_listener() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let probe: Probe =
            fleet_text::from_json(&json!({"kind": "tcp", "port_offset": 2})).unwrap();
        let block = PortBlock { base: port - 2, size: 4 };
        assert_eq!(run(&probe, block).await, Ok(()));
        drop(listener);
        let said = format!("nothing listens on port {port}");
        assert_eq!(run(&probe, block).await, Err(said.clone()));
        let url = format!("ws://127.0.0.1:{port}/");
        let probe = Probe { url, ..probe };
        assert_eq!(websocket(&probe).await, Err(said), "a gateway that starts is not ready yet");
    }

    /// Starts a gateway that speaks OpenClaw's protocol, accepts one token and reports `health`.
    async fn gateway(health: Value) -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        fleet_runtime::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut socket = tokio_tungstenite::accept_async(stream).await.unwrap();
                let challenge = json!({"type": "event", "event": "connect.challenge"});
                socket.send(Message::text(challenge.to_string())).await.unwrap();
                while let Some(Ok(Message::Text(text))) = socket.next().await {
                    let request: Value = serde_json::from_str(&text).unwrap();
                    let connects = request["method"] == "connect";
                    let knows = request["params"]["auth"]["token"] == "right";
                    let answer = match (connects, knows) {
                        (true, true) => json!({"ok": true, "payload": {"type": "hello-ok"}}),
                        (true, false) => json!({"ok": false, "error": {"message": "who?"}}),
                        (false, _) => json!({"ok": true, "payload": health}),
                    };
                    let mut answer = answer;
                    answer["id"] = request["id"].clone();
                    socket.send(Message::text(answer.to_string())).await.unwrap();
                }
            }
        });
        port
    }

    #[tokio::test]
    async fn an_openclaw_gateway_is_ready_after_login_and_health_check() {
        let runtimes = fleet_definition::Runtimes::load(&[], &BTreeMap::new()).unwrap();
        let probe = &runtimes.get(&"openclaw".parse().unwrap()).unwrap().probe;
        let mut short = probe.clone();
        short.timeout_ms = 300;
        let ask = async |port: u16, token: &str, probe: &Probe| {
            let block = PortBlock { base: port, size: 1 };
            let variables = Variables::default().with("token", token);
            let variables = variables.with_number("port", port.into());
            run(&probe.filled(&variables)?, block).await
        };
        let well = gateway(json!({"ok": true})).await;
        assert_eq!(ask(well, "right", probe).await, Ok(()));
        assert_eq!(ask(well, "wrong", probe).await, Err("refused: who?".into()));
        let ill = gateway(json!({"ok": false})).await;
        assert_eq!(ask(ill, "right", &short).await, Err("no answer within 300 ms".into()));
        let wordy = gateway(json!({"ok": true, "why": "x".repeat(MESSAGE_BYTES_MAX)})).await;
        assert!(ask(wordy, "right", probe).await.unwrap_err().contains("too long"));
    }
}
