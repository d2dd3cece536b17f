//! Carries out one exchange with an agent: a login, a request and its answer.

use std::{collections::BTreeMap, future::Future, time::Duration};

pub(crate) use fleet_definition::reply::as_text;
use fleet_definition::{
    conversation::{Conversation, Exchange, ReplyDetails, Transport},
    definition::Step,
    masking::{answer_without_secrets, shortened},
    reply::{Progress, Reply},
    template::Variables,
    turn_events::TurnEvents,
};
use fleet_proto::{
    host::Assignment,
    v1::{TurnEvent, send_message_response::Part},
};
use futures::{FutureExt, SinkExt, future::OptionFuture};
use serde_json::Value;
use tokio_tungstenite::tungstenite::Message;

use crate::agent::{
    http::{Answer, Connection},
    probe::{Socket, open, receive},
};

/// Longest time in which an agent must have accepted a login.
const LOGIN_MAX: Duration = Duration::from_secs(20);
/// Longest message of an agent, in bytes.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// Longest part of an HTTP error that is read, in bytes.
const ERROR_BYTES_MAX: usize = 64 << 10;
/// Pause before an agent that still works on a request is asked for the reply again.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// Reason why a request has no reply, with the words of the agent or of the connection.
#[derive(Debug, PartialEq)]
pub(crate) enum Unanswered {
    /// The connection ended, and the agent may have acted.
    Lost(String),
    /// The agent has not acted, and may take the request later.
    NotNow(String),
    /// The agent refuses.
    Refused(String),
}

impl Unanswered {
    /// Removes the agent's secrets from the reason, because callers and viewers read the reason.
    pub(crate) fn masked(mut self, assignment: &Assignment) -> Self {
        let (Self::Lost(why) | Self::NotNow(why) | Self::Refused(why)) = &mut self;
        *why = answer_without_secrets(why, assignment);
        self
    }
}

/// Returns the values of a reply as one text.
pub(crate) fn joined(values: &[Value]) -> String {
    values.iter().map(as_text).collect::<Vec<String>>().join("\n\n")
}

/// An open connection to an agent.
enum Link {
    WebSocket(Box<Socket>),
    Http(Box<Connection>),
}

/// An exchange with an agent that has accepted the login.
pub(crate) struct LoggedIn {
    link: Link,
    exchange: Box<Exchange>,
}

/// An exchange whose request is on its way.
struct Running<'a, D> {
    exchange: &'a Exchange,
    reply: Reply<'a>,
    has_acted: bool,
    /// None unless the caller asks for events.
    events: Option<Box<TurnEvents>>,
    on_part: D,
}

impl LoggedIn {
    /// Logs in at an agent. `variables` has the values of the agent and of the request.
    ///
    /// # Errors
    /// If the agent does not accept the login; the text says why.
    pub(crate) async fn new(
        conversation: &Conversation,
        exchange: &Exchange,
        variables: &Variables,
    ) -> Result<Self, String> {
        let login: Vec<Step> = Step::filled(&conversation.login, variables)?;
        let url: String = variables.fill(conversation.url_of(exchange))?;
        let headers: BTreeMap<String, String> = variables.fill_headers(&conversation.headers)?;
        let exchange: Box<Exchange> = exchange.filled(variables)?.into();
        let opening = async {
            let link: Link = if conversation.kind == Transport::WebSocket {
                Link::WebSocket(open(&url, &headers, &login, ANSWER_BYTES_MAX).await?.0.into())
            } else {
                Link::Http(Connection::open(&url, &headers).await?.into())
            };
            Ok(Self { link, exchange })
        };
        let late = |_| Err("no answer to the login".to_owned());
        tokio::time::timeout(LOGIN_MAX, opening).await.unwrap_or_else(late)
    }

    /// Sends the request, and returns the values of the reply.
    pub(crate) async fn run<F: Future<Output = ()>>(
        self,
        on_delta: impl FnMut(String) -> F,
    ) -> Result<Vec<Value>, Unanswered> {
        self.run_turn(on_delta).await.0
    }

    /// Like [`Self::run`], and also returns the usage and the other details of the turn.
    pub(crate) async fn run_turn<F: Future<Output = ()>>(
        self,
        mut on_delta: impl FnMut(String) -> F,
    ) -> (Result<Vec<Value>, Unanswered>, ReplyDetails) {
        let on_part = move |part: Part| {
            let passing: Option<F> = match part {
                Part::Delta(text) => Some(on_delta(text)),
                Part::Event(_) | Part::Reply(_) => None,
            };
            OptionFuture::from(passing).map(drop)
        };
        self.run_with_events(None, on_part).await
    }

    /// Like [`Self::run_turn`], and passes on what `events` finds between the deltas.
    pub(crate) async fn run_with_events<F: Future<Output = ()>>(
        self,
        events: Option<Box<TurnEvents>>,
        on_part: impl FnMut(Part) -> F,
    ) -> (Result<Vec<Value>, Unanswered>, ReplyDetails) {
        let exchange: &Exchange = &self.exchange;
        let mut running =
            Running { exchange, reply: Reply::to(exchange), has_acted: false, events, on_part };
        let reply: Result<Vec<Value>, Unanswered> = match self.link {
            Link::WebSocket(mut socket) => running.over_websocket(&mut socket).await,
            Link::Http(connection) => running.over_http(*connection).await,
        };
        (reply, running.reply.details())
    }
}

impl<F: Future<Output = ()>, D: FnMut(Part) -> F> Running<'_, D> {
    async fn pass_events(&mut self, find: impl FnOnce(&mut TurnEvents) -> Vec<TurnEvent>) {
        let found: Vec<TurnEvent> = self.events.as_deref_mut().map(find).unwrap_or_default();
        for event in found {
            (self.on_part)(Part::Event(event)).await;
        }
    }

    fn refusal(&self, why: String) -> Unanswered {
        let passes: bool = self.exchange.is_passing(&why);
        if passes && !self.has_acted { Unanswered::NotNow(why) } else { Unanswered::Refused(why) }
    }

    /// Takes a message of the agent, and returns the reply once the reply is complete.
    async fn take(
        &mut self,
        message: Value,
        is_last: bool,
    ) -> Result<Option<Vec<Value>>, Unanswered> {
        self.has_acted |= self.exchange.has_acted(&message);
        let exchange: &Exchange = self.exchange;
        self.pass_events(|events| events.take(exchange, &message)).await;
        let progress: Progress = match self.reply.take(&message) {
            Progress::Deltas(_) if is_last => self.reply.finish(),
            progress => progress,
        };
        match progress {
            Progress::Replied(values) => {
                self.pass_events(TurnEvents::end_thinking).await;
                Ok(Some(values))
            }
            // The last words of the thinking stay back, because they may end within a secret.
            Progress::Failed(why) => Err(self.refusal(why)),
            Progress::Deltas(deltas) => {
                for delta in deltas {
                    // Some servers put an empty delta beside each piece of thinking.
                    if !delta.is_empty() {
                        self.pass_events(TurnEvents::end_thinking).await;
                    }
                    (self.on_part)(Part::Delta(delta)).await;
                }
                Ok(None)
            }
        }
    }

    async fn over_websocket(&mut self, socket: &mut Socket) -> Result<Vec<Value>, Unanswered> {
        let lost =
            |error: tokio_tungstenite::tungstenite::Error| Unanswered::Lost(error.to_string());
        let request: Message = Message::text(self.exchange.send.to_string());
        socket.send(request.clone()).await.map_err(lost)?;
        loop {
            let message: Value = receive(socket).await.map_err(Unanswered::Lost)?;
            if self.exchange.is_busy(&message) {
                self.has_acted = true;
                tokio::time::sleep(BUSY_PAUSE).await;
                socket.send(request.clone()).await.map_err(lost)?;
            } else if let Some(reply) = self.take(message, false).await? {
                // The reply is complete, so a failure to close does not matter.
                let _ = Socket::close(socket, None).await;
                return Ok(reply);
            }
        }
    }

    async fn over_http(&mut self, connection: Connection) -> Result<Vec<Value>, Unanswered> {
        let mut answer: Answer =
            connection.send(Some(&self.exchange.send)).await.map_err(Unanswered::Lost)?;
        if !answer.status().is_success() {
            let status: u16 = answer.status().as_u16();
            let body: String = answer.beginning(ERROR_BYTES_MAX).await;
            let json: Value = serde_json::from_str(&body).unwrap_or_default();
            let named: Option<&Value> =
                self.exchange.failed.iter().find_map(|it| it.find(&json)?.pop());
            let why: String = shortened(&named.map_or(body, as_text));
            return Err(self.refusal(format!("HTTP status {status}: {why}")));
        }
        let is_whole: bool = !answer.is_stream();
        while let Some(message) =
            answer.message(ANSWER_BYTES_MAX).await.map_err(Unanswered::Lost)?
        {
            if let Some(reply) = self.take(message, is_whole).await? {
                return Ok(reply);
            }
        }
        Err(Unanswered::Lost("http: the stream ended early".into()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::{Unanswered::*, *};

    const DEFINITION: &str = "name = 'r'\ndescription = ''\nports = 1\ncommand = []\n\
        probe.kind = 'tcp'\n[conversation]\nkind = 'openai'\nurl = 'http://127.0.0.1:{port}/chat'\n\
        headers.X-Session = '{session_uuid}'";

    /// Sends a message to a server that answers with one chunk for each byte of `body`.
    async fn ask(status: u16, kind: &str, body: &str) -> Result<Vec<Value>, Unanswered> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("r.toml"), DEFINITION).unwrap();
        let all = fleet_definition::Runtimes::load(&[folder.path().into()], &[].into()).unwrap();
        let talk = all.get(&"r".parse().unwrap()).unwrap().conversation.as_ref().unwrap();
        assert!(!talk.is_repeatable());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        let variables = Variables::default().with("port", port).with("text", "{hi}");
        let variables = variables.with_session("main");
        let logged_in = LoggedIn::new(talk, talk.message.as_ref().unwrap(), &variables).await;
        let (mut stream, _) = listener.accept().await.unwrap();
        let head = format!("HTTP/1.1 {status} X\r\nContent-Type: {kind}\r\n");
        let mut sent = format!("{head}Transfer-Encoding: chunked\r\n\r\n").into_bytes();
        sent.extend(body.bytes().flat_map(|byte| [b'1', b'\r', b'\n', byte, b'\r', b'\n']));
        stream.write_all(&[&sent[..], b"0\r\n\r\n"].concat()).await.unwrap();
        let reply = logged_in.unwrap().run(|_| async {}).await;
        let mut request = String::new();
        stream.read_to_string(&mut request).await.unwrap();
        assert!(request.starts_with("POST /chat ") && request.contains("\"{hi}\""), "{request}");
        // Agents store their sessions under this name, so no release may change it.
        assert!(request.contains("X-Session: 0d6e4079-e367-43eb-937c-00722f5891d2"), "{request}");
        reply
    }

    #[tokio::test]
    async fn only_a_complete_answer_over_http_is_a_reply() {
        let delta =
            ": ping\r\n\r\ndata: {\"choices\":\r\ndata:[{\"delta\":{\"content\":\"ü\"}}]}\n\n";
        let events =
            async |rest: &str| ask(200, "text/event-stream", &[delta, rest].concat()).await;
        assert_eq!(events(&format!("{delta}data: [DONE]")).await, Ok(vec!["üü".into()]));
        assert!(matches!(events("").await, Err(Lost(_))));
        let error = r#"{"error": {"message": "no"}}"#;
        assert_eq!(events(&format!("data: {error}")).await, Err(Refused("no".into())));
        let ended = r#"data: {"choices": [{"finish_reason": "error"}]}"#;
        assert!(matches!(events(ended).await, Err(Refused(_))));
        let whole = r#"{"choices": [{"message": {"content": "a"}}]}"#;
        assert_eq!(ask(200, "application/json", whole).await, Ok(vec!["a".into()]));
        let lines = format!("{whole}\n[DONE]\n");
        assert_eq!(ask(200, "application/x-ndjson", &lines).await, Ok(vec!["a".into()]));
        assert!(matches!(ask(200, "text/html", "<p>").await, Err(Refused(_))));
        assert_eq!(ask(401, "", error).await, Err(Refused("HTTP status 401: no".into())));
        assert_eq!(ask(429, "", "later").await, Err(NotNow("HTTP status 429: later".into())));
        let assignment = Assignment { token: "sesame".into(), ..Assignment::default() };
        let refusal = ask(401, "", "bad sesame").await.unwrap_err().masked(&assignment);
        assert_eq!(refusal, Refused("HTTP status 401: bad ***".into()));
    }
}
