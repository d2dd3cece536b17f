//! Carries out one exchange with an agent: a login, a request and its answer.

use std::{future::Future, time::Duration};

use fleet_definition::{
    conversation::{Conversation, Exchange},
    definition::Step,
    template::Variables,
};
use futures::SinkExt;
use serde_json::Value;
use tokio_tungstenite::tungstenite::Message;

use crate::agent::probe::{Socket, open, receive};

/// Longest time in which an agent must have accepted a login.
const LOGIN_MAX: Duration = Duration::from_secs(20);
/// Longest message of an agent, in bytes.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// Pause before an agent that still works on a request is asked for the reply again.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// Reason why a request has no reply, with the words of the agent or of the connection.
pub(crate) enum Unanswered {
    /// The connection ended, and the agent may have acted.
    Lost(String),
    /// The agent has not acted, and may take the request later.
    NotNow(String),
    /// The agent refuses.
    Refused(String),
}

/// An exchange with an agent that has accepted the login.
pub(crate) struct LoggedIn {
    socket: Socket,
    exchange: Exchange,
}

/// Returns a text as it is, and any other value as JSON.
pub(crate) fn as_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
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
        let fill = |step: &Step| match step {
            Step::Send(value) => variables.fill_json(value).map(Step::Send),
            Step::Expect(_) => Ok(step.clone()),
        };
        let login = conversation.login.iter().map(fill).collect::<Result<Vec<_>, _>>()?;
        let url = variables.fill(&conversation.url)?;
        let exchange = exchange.filled(variables)?;
        let opened = tokio::time::timeout(LOGIN_MAX, open(&url, &login, ANSWER_BYTES_MAX)).await;
        let (socket, _) = opened.unwrap_or_else(|_| Err("no answer to the login".into()))?;
        Ok(Self { socket, exchange })
    }

    /// Sends the request, and returns the values of the reply.
    pub(crate) async fn run<F: Future<Output = ()>>(
        self,
        mut on_delta: impl FnMut(String) -> F,
    ) -> Result<Vec<Value>, Unanswered> {
        let Self { mut socket, exchange } = self;
        let lost =
            |error: tokio_tungstenite::tungstenite::Error| Unanswered::Lost(error.to_string());
        let request = Message::text(exchange.send.to_string());
        socket.send(request.clone()).await.map_err(lost)?;
        let mut has_acted = false;
        loop {
            let message = receive(&mut socket).await.map_err(Unanswered::Lost)?;
            has_acted |= exchange.has_acted(&message);
            if exchange.is_busy(&message) {
                has_acted = true;
                tokio::time::sleep(BUSY_PAUSE).await;
                socket.send(request.clone()).await.map_err(lost)?;
                continue;
            }
            if let Some(found) = exchange.reply.find(&message) {
                let found = found.into_iter().cloned().collect();
                // The reply is complete, so a failure to close does not matter.
                let _ = socket.close(None).await;
                return Ok(found);
            }
            if let Some(why) = exchange.failed.iter().find_map(|failed| failed.find(&message)) {
                let why = why.into_iter().map(as_text).collect::<Vec<_>>().join(" ");
                let passes = !has_acted && exchange.passing.iter().any(|text| why.contains(text));
                return Err(if passes {
                    Unanswered::NotNow(why)
                } else {
                    Unanswered::Refused(why)
                });
            }
            let delta = exchange.delta.as_ref().and_then(|delta| delta.find(&message));
            for part in delta.into_iter().flatten() {
                on_delta(as_text(part)).await;
            }
        }
    }
}
