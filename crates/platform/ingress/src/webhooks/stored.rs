//! Answers the requests for stored paths, and sends stored requests to their agents.
//!
//! A request goes straight to an agent that is present and has an empty queue, so that the sender
//! gets the agent's own answer. Every other request joins the queue, and so does one that the
//! agent has failed, or whose copy is too late for the sender.

use std::{net::IpAddr, sync::Arc, time::Duration};

use fleet_core::model::Webhook;
use fleet_proto::{
    error::{metadata, reason},
    host::CheckPathResponse,
    storage::{HttpHeader, HttpRequest},
};
use fleet_types::{
    AgentId,
    limits::{WEBHOOK_BYTES_MAX, WEBHOOK_BYTES_MIN},
};
use http::{
    Request, Response, StatusCode,
    header::CONTENT_TYPE,
    request::{Builder, Parts},
};
use http_body_util::BodyExt;
use prost::Message;
use tokio::time::{Instant, error::Elapsed, timeout, timeout_at};
use tonic::{Code, Status};

use super::exchange::{
    ANSWERING_MAX, Body, Error, WAIT_MAX, away, for_sender, nothing_here, pass, said, whole,
};
use crate::backend::{Backend, Connection};

/// The header that tells the agent's node that no sender with a deadline waits for a request.
const STORED: &str = "fleet-stored";
/// Longest time to connect to an agent before its request is stored instead.
const OPENING_MAX: Duration = Duration::from_secs(1);
/// Least time for storing a request that the agent has left unanswered.
const STORING_MIN: Duration = Duration::from_secs(3);
/// Longest time to read the body of the answer to a stored request.
const DRAINING_MAX: Duration = Duration::from_secs(5);

/// The end of a request, as its sender saw it.
pub enum Verdict {
    /// The agent or the cluster accepted the request.
    Accepted {
        /// True if the leader took the agent's webhooks for failing before.
        was_failing: bool,
    },
    /// The cluster answered 503 or 429, for this reason.
    Refused(String),
    /// The agent gave no answer or a 5xx, as described.
    Failed(String),
}

impl Verdict {
    /// Judges the answer of an agent. A 4xx says nothing, because any stranger can cause it.
    pub(super) fn of(status: StatusCode, check: CheckPathResponse) -> Option<Self> {
        if status.is_server_error() {
            return Some(Self::Failed(format!("the agent answered {}", status.as_u16())));
        }
        (!status.is_client_error()).then_some(Self::Accepted { was_failing: check.is_failing })
    }
}

/// The cluster's queues and counts of webhooks.
#[tonic::async_trait]
pub trait Inbox: Send + Sync {
    /// Says whether a path is stored, and whether a request may go straight to its agent.
    ///
    /// # Errors
    /// If this node is a worker, and no voter answers.
    async fn check(&self, id: &AgentId, path: &str) -> Result<CheckPathResponse, Status>;

    /// Appends a request to the agent's queue. Keeps trying while no leader answers.
    /// The request counts against `sender`, if the agent limits its senders.
    ///
    /// # Errors
    /// `NOT_FOUND` if the agent is gone or stopped; another code if a limit is reached.
    async fn store(
        &self,
        id: &AgentId,
        request: HttpRequest,
        sender: Option<IpAddr>,
    ) -> Result<(), Status>;

    /// Counts the end of a request.
    fn note(&self, id: &AgentId, verdict: Verdict);
}

/// Returns a request in its stored form; none if the request is too large for that.
pub(super) fn storable(head: &Parts, body: &[u8]) -> Option<HttpRequest> {
    let headers = head.headers.iter().map(|(name, value)| HttpHeader {
        name: name.to_string(),
        value: value.as_bytes().to_vec(),
    });
    let request: HttpRequest = HttpRequest {
        method: head.method.to_string(),
        target: head.uri.to_string(),
        headers: headers.collect(),
        body: body.to_vec(),
    };
    (request.encoded_len() <= WEBHOOK_BYTES_MAX).then_some(request)
}

async fn send(
    connection: Box<dyn Connection>,
    head: Builder,
    stored: &HttpRequest,
) -> Result<Response<Body>, Error> {
    let mut head: Builder = head.method(&*stored.method).uri(&stored.target);
    for header in &stored.headers {
        head = head.header(&header.name, &*header.value);
    }
    let request: Request<Body> = head.body(whole(stored.body.clone().into()))?;
    Ok(timeout(ANSWERING_MAX, pass(connection, request)).await??)
}

/// Sends a stored request to its agent, and returns the status of the answer; none without answer.
pub async fn deliver(connection: Box<dyn Connection>, request: &HttpRequest) -> Option<u16> {
    let head: Builder = Request::builder().header(STORED, "true");
    let mut response: Response<Body> = send(connection, head, request).await.ok()?;
    // Some servers cancel their work when the caller hangs up before the end of the answer.
    let draining = async { while let Some(Ok(_)) = response.body_mut().frame().await {} };
    let _ = timeout(DRAINING_MAX, draining).await;
    Some(response.status().as_u16())
}

fn is_flood(refusal: &Status) -> bool {
    metadata(refusal, "subject").is_some_and(|it| Webhook::SENDER_LIMITS.contains(&it.as_str()))
}

/// A complete request for a stored path.
pub(super) struct Arrival {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) inbox: Arc<dyn Inbox>,
    pub(super) id: AgentId,
    pub(super) path: String,
    pub(super) request: HttpRequest,
    pub(super) sender: Option<IpAddr>,
    pub(super) check: CheckPathResponse,
    pub(super) began: Instant,
}

impl Arrival {
    /// An SMS with a wrong signature gets 403, because Twilio's console shows the status, and 404
    /// would hint at a wrong path.
    fn is_sms(&self) -> bool {
        self.check.is_signed && self.path == "/sms"
    }

    /// Returns the agent's own answer; none if the request must be stored.
    async fn try_agent(&self) -> Option<Response<Body>> {
        let opening = timeout(OPENING_MAX, self.backend.open_public(&self.id, &self.path));
        let response: Response<Body> = match opening.await.ok()? {
            Ok(connection) => send(connection, Request::builder(), &self.request).await.ok()?,
            Err(refusal) => return (reason(&refusal)? == "PATH_NOT_PUBLIC").then(nothing_here),
        };
        // The queue repeats a request after these statuses, and the sender may not.
        let must_repeat: bool = matches!(response.status().as_u16(), 408 | 429 | 500..);
        (!must_repeat).then_some(response)
    }

    async fn store(&self) -> Result<Result<(), Status>, Elapsed> {
        let end: Instant = (self.began + WAIT_MAX).max(Instant::now() + STORING_MIN);
        timeout_at(end, self.inbox.store(&self.id, self.request.clone(), self.sender)).await
    }

    /// Passes the request on or stores it, and returns the answer for the sender.
    pub(super) async fn answer(self) -> Response<Body> {
        if !self.check.must_queue
            && let Some(response) = self.try_agent().await
        {
            if let Some(verdict) = Verdict::of(response.status(), self.check) {
                self.inbox.note(&self.id, verdict);
            }
            if self.is_sms() && response.status() == StatusCode::FORBIDDEN {
                return said(StatusCode::FORBIDDEN, "");
            }
            return for_sender(response);
        }
        let why: String = match self.store().await {
            Ok(Ok(())) => {
                self.inbox.note(&self.id, Verdict::Accepted { was_failing: self.check.is_failing });
                // Meta repeats a request until it gets exactly 200.
                let status =
                    if self.check.is_signed { StatusCode::OK } else { StatusCode::ACCEPTED };
                // The body is empty, because some services show a body to the customer.
                let mut response: Response<Body> = said(status, "");
                response
                    .headers_mut()
                    .insert(CONTENT_TYPE, http::HeaderValue::from_static("text/plain"));
                return response;
            }
            Ok(Err(refusal)) if refusal.code() == Code::NotFound => {
                return if self.is_sms() {
                    said(StatusCode::FORBIDDEN, "")
                } else {
                    nothing_here()
                };
            }
            Ok(Err(refusal)) if is_flood(&refusal) => {
                let least: usize = WEBHOOK_BYTES_MIN >> 10;
                let why: String =
                    format!("{}, and each counts as at least {least} KiB", refusal.message());
                self.inbox.note(&self.id, Verdict::Refused(why));
                let mut response: Response<Body> = away();
                *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
                return response;
            }
            Ok(Err(refusal)) => refusal.message().to_owned(),
            Err(_) => "no majority of the voters stored the request in time".into(),
        };
        self.inbox.note(&self.id, Verdict::Refused(why));
        away()
    }
}
