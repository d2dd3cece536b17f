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
//! - `body.rs`, `form.rs` and `query.rs` read the parts of a request.
//! - `tasks.rs` and `task_output.rs` answer `/v1/tasks`.
//! - `members.rs` answers `/v1/models`, and chooses the member of a group.
//! - `chat.rs` answers `/v1/chat/completions` and `/v1/responses`, in these steps:
//!   1. `prompt.rs` and `messages.rs` read the request, and `chains.rs` its `previous_response_id`.
//!   2. `repeats.rs` looks for the turn of an earlier attempt.
//!   3. `turn.rs` and `delivery.rs` get the reply.
//!   4. `completion.rs` or `responses.rs` writes the answer.
//! - `home.rs` answers `/home/sync`, and takes a bot's reports of STOP and UNLINK.
//! - `public.rs` adds the routes that only the public listener has: `health.rs` for load
//!   balancers, and `management/` for the calls of the API as JSON.
//! - `refusal.rs` turns errors into answers.
//!
//! This folder may import `backend`.

mod body;
mod chains;
mod chat;
mod completion;
mod delivery;
mod form;
mod health;
mod home;
mod management;
mod members;
mod messages;
mod prompt;
mod public;
mod query;
mod refusal;
mod repeats;
mod responses;
mod senders;
mod task_output;
mod tasks;
mod turn;

use fleet_client::Client;
use fleet_mcp::{Audience, Tools};
use futures::{Stream, TryStreamExt};
use http::{
    HeaderValue, Request, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE},
    request::Parts,
};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Bytes, Frame, Incoming};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use self::{
    body::{Arriving, PLAIN_BYTES_MAX},
    prompt::Api,
    refusal::Refusal,
    senders::Admitted,
};
pub use self::{management::SecretRules, public::PublicApi, senders::HttpApi};

type Error = Box<dyn std::error::Error + Send + Sync>;
type Body = UnsyncBoxBody<Bytes, Error>;
type Answer = Result<Response<Body>, Refusal>;

/// Part of the base URL below which `user` names no session. Every client can set its base URL.
const IGNORE_USER: &str = "ignore-user";

/// Returns whether the entry on loopback leaves a path to [`HttpApi::answer_agent`].
pub(crate) fn is_for_agents(path: &str) -> bool {
    path.starts_with(home::PREFIX) || is_for_both(path)
}

fn is_for_both(path: &str) -> bool {
    ["/mcp", "/v1/tasks"].iter().any(|route| {
        path.strip_prefix(route).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

/// Returns whether the public entry leaves a path to [`HttpApi::answer_grant`].
fn is_for_grants(path: &str) -> bool {
    is_for_both(path) || path.starts_with("/v1/")
}

fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    let body = Full::from(value.to_string()).map_err(|never| match never {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn stream_response(
    content_type: &'static str,
    blocks: impl Stream<Item = Result<Bytes, Error>> + Send + 'static,
) -> Response<Body> {
    let mut response: Response<Body> =
        Response::new(StreamBody::new(blocks.map_ok(Frame::data)).boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Returns the value of a header; none if the request lacks the header.
fn header<'a>(head: &'a Parts, name: &str) -> Result<Option<&'a str>, Refusal> {
    let text = head.headers.get(name).map(HeaderValue::to_str).transpose();
    text.map_err(|_| Refusal::invalid(format!("{name}: use only visible characters of ASCII")))
}

fn no_route(head: &Parts, advice: &str) -> Answer {
    let why: String =
        format!("there is no {:.20} {:.80}: use {advice}", head.method.as_str(), head.uri.path());
    Err(Refusal::new(StatusCode::NOT_FOUND, "ROUTE_NOT_FOUND", why))
}

/// Answers a request about the task `id`. `rest` is the path that follows the id.
async fn route_task(client: &Client, head: &Parts, id: &str, rest: &[&str]) -> Answer {
    match (head.method.as_str(), rest) {
        ("GET", []) => tasks::get(client, head, id).await,
        ("POST", ["cancel"]) => tasks::cancel(client, id).await,
        ("GET", ["result"]) => task_output::result(client, head, id).await,
        ("GET", ["files"]) => task_output::files(client, head, id).await,
        ("GET", ["files", path @ ..]) => task_output::file(client, head, id, path).await,
        ("GET", ["log"]) => task_output::log(client, head, id).await,
        _ => no_route(head, "GET for the task, its /result, /files or /log, or POST for /cancel"),
    }
}

impl HttpApi {
    async fn route(&self, sender: &Admitted, mut head: Parts, body: &mut Arriving) -> Answer {
        let client = &sender.client;
        let path = head.uri.path().to_owned();
        let mut parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let ignores_user: bool = parts.starts_with(&["v1", IGNORE_USER]);
        if ignores_user {
            parts.remove(1);
        }
        match (head.method.as_str(), &parts[..]) {
            (_, ["mcp"]) => {
                let body: Bytes = body.whole(PLAIN_BYTES_MAX, &sender.place).await?;
                fleet_mcp::widen_accept(&mut head.headers);
                let service = Tools::new(client.clone(), sender.audience).into_http();
                let response = service.handle(Request::from_parts(head, Full::new(body))).await;
                Ok(response.map(|body| body.map_err(|never| match never {}).boxed_unsync()))
            }
            ("POST", ["v1", "tasks"]) => Box::pin(tasks::submit(sender, &head, body)).await,
            ("GET", ["v1", "tasks"]) => tasks::list(client, &head).await,
            (_, ["v1", "tasks", fleet, id, rest @ ..]) => {
                Box::pin(route_task(client, &head, &format!("{fleet}/{id}"), rest)).await
            }
            _ if sender.audience == Audience::Agent => {
                no_route(&head, "POST /v1/tasks, GET /v1/tasks/FLEET/ID or POST /mcp")
            }
            ("GET", ["v1", "models"]) => members::models(client).await,
            ("GET", ["v1", "models", name @ ..]) => members::model(client, name).await,
            ("POST", ["v1", "chat", "completions"]) => {
                self.chat(sender, &head, body, Api::Chat, ignores_user).await
            }
            ("POST", ["v1", "responses"]) => {
                self.chat(sender, &head, body, Api::Responses, ignores_user).await
            }
            _ => no_route(
                &head,
                "POST /v1/chat/completions, POST /v1/responses, GET /v1/models, POST /v1/tasks, \
                 GET /v1/tasks/FLEET/ID or POST /mcp",
            ),
        }
    }

    async fn answer(
        &self,
        sender: Result<Admitted, Refusal>,
        head: Parts,
        body: Incoming,
    ) -> Response<Body> {
        let mut body: Arriving = Arriving::new(&head, body);
        let answer: Answer = match &sender {
            Ok(sender) => Box::pin(self.route(sender, head, &mut body)).await,
            Err(refusal) => Err(refusal.clone()),
        };
        body.discard().await;
        let hold = move |frame| {
            let _held_by_the_body = &sender;
            frame
        };
        answer.unwrap_or_else(Refusal::into_response).map(|it| it.map_frame(hold).boxed_unsync())
    }

    /// Answers a request on loopback. `close` ends the connection that carries the request.
    pub(crate) async fn answer_agent(
        &self,
        request: Request<Incoming>,
        close: &CancellationToken,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let holder = match self.holder(&head) {
            Ok(holder) => holder,
            Err(refusal) => return self.answer(Err(refusal), head, body).await,
        };
        if head.uri.path().starts_with(home::PREFIX) {
            return self.answer_home(&head, holder).await.unwrap_or_else(Refusal::into_response);
        }
        let sender = self.admit_agent(&holder.id);
        tokio::select! {
            response = self.answer(sender, head, body) => response,
            () = holder.lease_ended => {
                close.cancel();
                Refusal::unavailable("the lease of the agent has ended").into_response()
            }
        }
    }

    /// Answers a request on the public entry. Calls `on_admitted` once the grant is confirmed.
    async fn answer_grant(
        &self,
        request: Request<Incoming>,
        on_admitted: impl FnOnce(),
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let sender = self.admit_grant(&head).await;
        if sender.is_ok() {
            on_admitted();
        }
        self.answer(sender, head, body).await
    }
}
