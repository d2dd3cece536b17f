//! The routes of HTTP that reach agents: tasks, chat in the format of OpenAI, and MCP.
//!
//! Two listeners serve them. The entry on loopback knows an agent by its key, and the public entry
//! knows a caller by the token of a grant.
//!
//! # Guarantees
//! - Every request becomes calls of the public API in the name of its sender, so the voters check
//!   all rights. No request is made with the rights of the node.
//! - No body is kept in memory before its sender is known.
//!
//! Read this file first, which chooses the route.
//!
//! - `senders.rs` finds out who sends a request, and limits the requests of each sender.
//! - `tasks.rs` answers `/v1/tasks`.
//! - `chat.rs` answers `/v1/chat/completions` and `/v1/models`. `prompt.rs` reads the request of a
//!   chat, `delivery.rs` gets the reply, and `completion.rs` writes the answer.
//! - `home.rs` answers `/home/sync`.
//! - `refusal.rs` turns errors into answers.
//!
//! This folder may import `backend`.

mod chat;
mod completion;
mod delivery;
mod home;
mod prompt;
mod refusal;
mod senders;
mod tasks;

use std::time::Duration;

use fleet_mcp::{Audience, Tools};
use http::{HeaderValue, Request, Response, StatusCode, header::CONTENT_TYPE, request::Parts};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::body::{Bytes, Incoming};
use serde_json::Value;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use self::senders::HttpApi;
use self::{refusal::Refusal, senders::Admitted};

type Error = Box<dyn std::error::Error + Send + Sync>;
type Body = UnsyncBoxBody<Bytes, Error>;
type Answer = Result<Response<Body>, Refusal>;

/// Largest request, in bytes. JSON can take several bytes for one byte of a prompt.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Longest time in which a caller must have sent its body.
const SENDING_MAX: Duration = Duration::from_secs(30);
/// Longest time to read the rest of a refused request.
const DISCARDING_MAX: Duration = Duration::from_secs(2);

/// Returns whether the entry on loopback leaves a path to [`HttpApi::answer_agent`].
pub(crate) fn is_for_agents(path: &str) -> bool {
    path == home::PATH || is_for_both(path)
}

fn is_for_both(path: &str) -> bool {
    ["/mcp", "/v1/tasks"].iter().any(|route| {
        path.strip_prefix(route).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

/// Returns whether the public entry leaves a path to [`HttpApi::answer_grant`].
pub(crate) fn is_for_grants(path: &str) -> bool {
    is_for_both(path) || path.starts_with("/v1/")
}

fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    let body = Full::from(value.to_string()).map_err(|never| match never {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Returns the value of a header; none if the request lacks the header.
fn header<'a>(head: &'a Parts, name: &str) -> Result<Option<&'a str>, Refusal> {
    let text = head.headers.get(name).map(HeaderValue::to_str).transpose();
    text.map_err(|_| Refusal::invalid(format!("{name}: use only visible characters of ASCII")))
}

async fn read(body: &mut Incoming) -> Result<Bytes, Refusal> {
    let whole = async {
        let mut whole = Vec::new();
        while let Some(part) = body.frame().await {
            let part = part.map_err(|_| Refusal::invalid("the request is incomplete"))?;
            whole.extend_from_slice(part.data_ref().map_or(&[], |data| data));
            if whole.len() > BODY_BYTES_MAX {
                let why = format!("a request may have {} MiB: send less", BODY_BYTES_MAX >> 20);
                return Err(Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "TOO_LONG", why));
            }
        }
        Ok(whole.into())
    };
    timeout(SENDING_MAX, whole).await.unwrap_or_else(|_| {
        let why = format!("the request has not arrived within {} s", SENDING_MAX.as_secs());
        Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "TOO_SLOW", why))
    })
}

async fn route(sender: &Admitted, head: Parts, body: Bytes) -> Answer {
    let client = &sender.client;
    let path = head.uri.path().to_owned();
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    let is_grant = sender.audience != Audience::Agent;
    match (head.method.as_str(), &parts[..]) {
        (_, ["mcp"]) => {
            let service = Tools::new(client.clone(), sender.audience).into_http();
            let response = service.handle(Request::from_parts(head, Full::new(body))).await;
            Ok(response.map(|body| body.map_err(|never| match never {}).boxed_unsync()))
        }
        ("POST", ["v1", "tasks"]) => tasks::submit(sender, &head, body).await,
        ("GET", ["v1", "tasks", fleet, id]) => tasks::get(client, &head, fleet, id).await,
        ("POST", ["v1", "tasks", fleet, id, "cancel"]) => tasks::cancel(client, fleet, id).await,
        ("GET", ["v1", "models"]) if is_grant => chat::models(client).await,
        ("GET", ["v1", "models", name @ ..]) if is_grant => chat::model(client, name).await,
        ("POST", ["v1", "chat", "completions"]) if is_grant => {
            chat::complete(client, &head, body).await
        }
        (method, _) => {
            let chat = if is_grant { "POST /v1/chat/completions, GET /v1/models, " } else { "" };
            let why = format!(
                "there is no {method:.20} {path:.80}: use {chat}POST /v1/tasks, \
                 GET /v1/tasks/FLEET/ID, POST /v1/tasks/FLEET/ID/cancel or POST /mcp"
            );
            Err(Refusal::new(StatusCode::NOT_FOUND, "ROUTE_NOT_FOUND", why))
        }
    }
}

async fn answer(
    sender: Result<Admitted, Refusal>,
    head: Parts,
    mut body: Incoming,
) -> Response<Body> {
    let whole = async { Ok::<_, Refusal>((sender?, read(&mut body).await?)) };
    let (sender, bytes) = match whole.await {
        Ok(whole) => whole,
        Err(refusal) => {
            // A client that is still sending would see a broken connection, and not the refusal.
            let discarding = async { while let Some(Ok(_)) = body.frame().await {} };
            let _ = timeout(DISCARDING_MAX, discarding).await;
            return refusal.into_response();
        }
    };
    let response = Box::pin(route(&sender, head, bytes)).await;
    let place = sender.place;
    let hold = move |frame| {
        let _held_by_the_body = &place;
        frame
    };
    response.unwrap_or_else(Refusal::into_response).map(|body| body.map_frame(hold).boxed_unsync())
}

impl HttpApi {
    /// Answers a request on loopback. `close` ends the connection that carries the request.
    pub(crate) async fn answer_agent(
        &self,
        request: Request<Incoming>,
        close: &CancellationToken,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let holder = match self.holder(&head) {
            Ok(holder) => holder,
            Err(refusal) => return answer(Err(refusal), head, body).await,
        };
        if head.uri.path() == home::PATH {
            return self.sync_home(&head, holder).await.unwrap_or_else(Refusal::into_response);
        }
        let sender = self.admit_agent(&holder.id);
        tokio::select! {
            response = answer(sender, head, body) => response,
            () = holder.lease_ended => {
                close.cancel();
                Refusal::unavailable("the lease of the agent has ended").into_response()
            }
        }
    }

    /// Answers a request on the public entry. Calls `on_admitted` once the grant is confirmed.
    pub(crate) async fn answer_grant(
        &self,
        request: Request<Incoming>,
        on_admitted: impl FnOnce(),
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let sender = self.admit_grant(&head).await;
        if sender.is_ok() {
            on_admitted();
        }
        answer(sender, head, body).await
    }
}
