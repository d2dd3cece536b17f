//! Sends the requests of the web chat to a bot's channel. All of them are safe to repeat.

use std::time::Duration;

use fleet_proto::error::reason;
use fleet_types::AgentId;
use futures::{FutureExt, future::BoxFuture};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::{
    body::Bytes,
    client::conn::http1::{SendRequest, handshake},
};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{sleep, timeout},
};
use tonic::{Code, Status};

/// Nodes remove such headers from webhooks, so the bot knows that a request has passed the limits.
const MARK: &str = "x-forwarded-by";
const RESTING: &str = "AGENT_RESTING";
const REPLY_BYTES_MAX: usize = 1 << 20;
/// A bot holds a request for news for 3 s.
const NEWS_MAX: Duration = Duration::from_secs(5);
/// A reply can wait 10 s for the copy of HOME.
const ATTEMPT_MAX: Duration = Duration::from_secs(12);
/// Longest wait for a bot that moves.
const ABSENCE_MAX: Duration = Duration::from_secs(30);
pub(super) const PAUSE: Duration = Duration::from_millis(400);

type Connecting = BoxFuture<'static, Result<SendRequest<String>, Status>>;

pub(super) struct Gateways(Box<dyn Fn(AgentId, bool) -> Connecting + Send + Sync>);

/// Returns the body of a whole answer.
async fn exchange(mut sender: SendRequest<String>, body: &Value) -> Option<Bytes> {
    let request = Request::post(super::PATH).header("host", "localhost").header(MARK, "chat");
    let answer = sender.send_request(request.body(body.to_string()).ok()?).await.ok()?;
    Some(Limited::new(answer.into_body(), REPLY_BYTES_MAX).collect().await.ok()?.to_bytes())
}

impl Gateways {
    pub(super) fn new<C, F>(open: impl Fn(AgentId, bool) -> F + Send + Sync + 'static) -> Self
    where
        C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        F: Future<Output = Result<C, Status>> + Send + 'static,
    {
        Self(Box::new(move |bot, only_if_running| {
            let opening = open(bot, only_if_running);
            let connecting = async move {
                let (sender, transfer) = handshake(TokioIo::new(opening.await?))
                    .await
                    .map_err(|it| Status::unavailable(it.to_string()))?;
                fleet_runtime::spawn(transfer);
                Ok(sender)
            };
            connecting.boxed()
        }))
    }

    /// Sends a request, which starts a resting bot.
    pub(super) async fn ask(&self, bot: &AgentId, body: Value) -> Result<Value, StatusCode> {
        self.send(bot, body, false).await?.ok_or(StatusCode::SERVICE_UNAVAILABLE)
    }

    /// Sends a request that does not count as work of the bot. Returns none if the bot rests.
    pub(super) async fn ask_if_running(
        &self,
        bot: &AgentId,
        body: Value,
    ) -> Result<Option<Value>, StatusCode> {
        self.send(bot, body, true).await
    }

    async fn send(
        &self,
        bot: &AgentId,
        body: Value,
        only_if_running: bool,
    ) -> Result<Option<Value>, StatusCode> {
        let limit = if body["op"] == "news" { NEWS_MAX } else { ATTEMPT_MAX };
        let attempts = async {
            loop {
                match self.0(bot.clone(), only_if_running).await {
                    Ok(sender) => {
                        if let Ok(Some(reply)) = timeout(limit, exchange(sender, &body)).await {
                            // Only the browser repeats a request that the bot has answered.
                            let reply = serde_json::from_slice(&reply).map(Some);
                            return reply.map_err(|_| StatusCode::SERVICE_UNAVAILABLE);
                        }
                    }
                    Err(error) if reason(&error).is_some_and(|it| it == RESTING) => {
                        return Ok(None);
                    }
                    Err(error) if error.code() == Code::Unavailable || reason(&error).is_none() => {
                    }
                    Err(_) => return Err(StatusCode::NOT_FOUND),
                }
                sleep(PAUSE).await;
            }
        };
        timeout(ABSENCE_MAX, attempts).await.unwrap_or(Err(StatusCode::SERVICE_UNAVAILABLE))
    }
}
