//! Serves the host over a WebSocket with JSON messages.
//!
//! | the host sends `type` | with | the runner answers |
//! |---|---|---|
//! | `login` | `token` | `welcome` |
//! | `turn` | the fields of [`Message`] | any number of `delta`, then `reply`, each with `text` |
//! | `turn_in_folder` | the same | the same; only a daemon of release 0.7.0 sends this type |
//! | `cancel` | `request` | `cancelled` |
//!
//! Any answer may be `failed` instead, with `error.message`. A runner keeps running during an
//! upgrade, so newer hosts must keep to these messages. The last answer of a turn has `details`.

use std::{
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
    time::Duration,
};

use serde::Deserialize;
use serde_json::{Value, json};
use subtle::ConstantTimeEq;
use tungstenite::{Message as Frame, WebSocket, protocol::WebSocketConfig};

use crate::board::{Board, Job, Message, Outcome};

/// Most connections at a time.
const CONNECTIONS_MAX: usize = 256;
/// Longest silence of a caller whose message is due, and longest wait for a caller to read.
const PATIENCE: Duration = Duration::from_secs(30);
/// Longest message before the login, in bytes.
const LOGIN_BYTES_MAX: usize = 4 << 10;
/// Longest message after the login, in bytes. JSON may need six bytes for one of a text.
const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Pause between two pings, which reveal that a waiting caller has gone.
const PING_PAUSE: Duration = Duration::from_secs(5);
/// Pause after a connection that could not be accepted, for example for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

type Socket = WebSocket<Uninterrupted>;

/// A node freezes its agent for a copy of HOME. That interrupts calls on a socket with a timeout.
struct Uninterrupted(TcpStream);

fn repeating(mut call: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

impl Read for Uninterrupted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        repeating(|| self.0.read(buffer))
    }
}

impl Write for Uninterrupted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        repeating(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Request {
    Login {
        token: String,
    },
    #[serde(alias = "turn_in_folder")]
    Turn(Message),
    Cancel {
        request: String,
    },
}

/// Serves each connection in a thread of its own. Never returns.
pub fn accept(listener: &TcpListener, board: &Arc<Board>, token: &str) {
    // Each connection holds a clone, so the number of clones is the number of connections.
    let token: Arc<str> = token.into();
    for stream in listener.incoming() {
        let Ok(stream) = stream else {
            thread::sleep(ACCEPT_PAUSE);
            continue;
        };
        if Arc::strong_count(&token) <= CONNECTIONS_MAX {
            let (board, token) = (board.clone(), token.clone());
            // Without a thread the connection closes, and the host tries again.
            let _ = thread::Builder::new().spawn(move || serve(stream, &board, &token));
        }
    }
}

fn failed(why: &str) -> Value {
    json!({"type": "failed", "ok": false, "error": {"message": why}})
}

fn send(socket: &mut Socket, message: &Value) -> Option<()> {
    socket.send(Frame::text(message.to_string())).ok()
}

/// Returns the next request; none when the connection has ended.
fn receive(socket: &mut Socket) -> Option<Request> {
    loop {
        let Frame::Text(text) = socket.read().ok()? else { continue };
        match serde_json::from_str(&text) {
            Ok(request) => return Some(request),
            Err(error) => {
                send(socket, &failed(&format!("this is no request to a runner: {error}")));
                return None;
            }
        }
    }
}

/// Serves one connection until it ends.
fn serve(stream: TcpStream, board: &Board, token: &str) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    stream.set_write_timeout(Some(PATIENCE)).ok()?;
    let most = Some(LOGIN_BYTES_MAX);
    let config = WebSocketConfig::default().read_buffer_size(LOGIN_BYTES_MAX);
    let config = config.max_message_size(most).max_frame_size(most);
    let socket = &mut tungstenite::accept_with_config(Uninterrupted(stream), Some(config)).ok()?;
    match receive(socket)? {
        Request::Login { token: shown } if shown.as_bytes().ct_eq(token.as_bytes()).into() => {}
        _ => return send(socket, &failed("log in with the agent's token first")),
    }
    socket.set_config(|config| {
        config.max_message_size = Some(MESSAGE_BYTES_MAX);
        config.max_frame_size = Some(MESSAGE_BYTES_MAX);
    });
    send(socket, &json!({"type": "welcome"}))?;
    loop {
        let answer = match receive(socket)? {
            Request::Login { .. } => json!({"type": "welcome"}),
            Request::Turn(message) => follow(socket, &board.submit(message))?,
            Request::Cancel { request } => {
                board.cancel(&request);
                json!({"type": "cancelled"})
            }
        };
        send(socket, &answer)?;
    }
}

/// Sends the output of a turn, and returns the last answer. The turn goes on without its caller.
fn follow(socket: &mut Socket, job: &Job) -> Option<Value> {
    let mut streamed: usize = 0;
    loop {
        let (output, outcome) = job.news(PING_PAUSE, &mut streamed);
        if !output.is_empty() {
            send(socket, &json!({"type": "delta", "text": output}))?;
        } else if outcome.is_none() {
            socket.send(Frame::Ping(Vec::new().into())).ok()?;
        }
        let Some(Outcome { text, details }) = outcome else { continue };
        let mut answer: Value = match text {
            Ok(text) => json!({"type": "reply", "text": text}),
            Err(why) => failed(&why),
        };
        answer["details"] = json!(details);
        return Some(answer);
    }
}
