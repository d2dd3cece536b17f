//! Answers the requests of browsers.
//!
//! Agents can connect to loopback, so every request for data needs a session there, too. On
//! loopback the session travels in a header, because a browser would send a cookie to every port.

use std::convert::Infallible;

use fleet_client::Client;
use futures::StreamExt;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use http_body_util::{BodyExt, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Bytes, Frame};
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::{
    data,
    tickets::{Rights, SESSION_MS, Tickets},
};
use crate::commands::silence::KnownNodes;

type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;

const COOKIE: &str = "__Host-fleet";

/// The files of the page, each with its path and its type.
const FILES: [(&str, &str, &str); 11] = [
    ("/", "text/html; charset=utf-8", include_str!("../../../page/index.html")),
    ("/page.css", "text/css", include_str!("../../../page/page.css")),
    ("/icon.svg", "image/svg+xml", include_str!("../../../page/icon.svg")),
    ("/main.js", "text/javascript", include_str!("../../../page/main.js")),
    ("/dom.js", "text/javascript", include_str!("../../../page/dom.js")),
    ("/cluster.js", "text/javascript", include_str!("../../../page/cluster.js")),
    ("/parts.js", "text/javascript", include_str!("../../../page/parts.js")),
    ("/now.js", "text/javascript", include_str!("../../../page/now.js")),
    ("/agent.js", "text/javascript", include_str!("../../../page/agent.js")),
    ("/silence.js", "text/javascript", include_str!("../../../page/silence.js")),
    ("/node.js", "text/javascript", include_str!("../../../page/node.js")),
];

/// Headers of every answer.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
    // Tells nginx not to hold the stream back.
    ("x-accel-buffering", "no"),
];

/// The server of the page.
pub(super) struct Site {
    pub(super) client: Client,
    pub(super) nodes: KnownNodes,
    pub(super) tickets: Tickets,
    /// The values of `Host` that are answered, so that no other site can point its name here.
    pub(super) hosts: Vec<String>,
    /// True if the page has an address for other machines.
    pub(super) is_public: bool,
}

fn answer(status: StatusCode, kind: &'static str, text: String) -> Answer {
    let mut answer = Response::new(text.boxed_unsync());
    *answer.status_mut() = status;
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}

fn json_answer(value: &Value) -> Answer {
    answer(StatusCode::OK, "application/json", value.to_string())
}

fn refusal(status: StatusCode, why: &str) -> Answer {
    answer(status, "text/plain; charset=utf-8", why.into())
}

fn of_status(status: Status) -> Answer {
    let code = match status.code() {
        Code::NotFound | Code::InvalidArgument => StatusCode::NOT_FOUND,
        Code::PermissionDenied | Code::Unauthenticated => StatusCode::FORBIDDEN,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    refusal(code, status.message())
}

fn text_of(head: &Parts, name: header::HeaderName) -> &str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl Site {
    fn rights(&self, head: &Parts) -> Option<Rights> {
        let mut cookies = text_of(head, header::COOKIE).split(';');
        let session = match self.is_public {
            true => cookies.find_map(|it| it.trim().strip_prefix(COOKIE)?.strip_prefix('=')),
            false => text_of(head, header::AUTHORIZATION).strip_prefix("Bearer "),
        };
        self.tickets.rights(session?)
    }

    /// Gives the browser a new cookie, so that a session lasts while it is used.
    fn with_cookie(&self, mut answer: Answer, rights: Rights) -> Answer {
        let session = self.tickets.session(rights);
        let seconds = SESSION_MS / 1_000;
        let cookie = format!(
            "{COOKIE}={session}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Strict"
        );
        let cookie = HeaderValue::try_from(cookie).ok().filter(|_| self.is_public);
        answer.headers_mut().extend(cookie.map(|cookie| (header::SET_COOKIE, cookie)));
        answer
    }

    fn log_in(&self, head: &Parts) -> Answer {
        let code = text_of(head, header::AUTHORIZATION).strip_prefix("Bearer ");
        let Some(rights) = code.and_then(|code| self.tickets.spend(code)) else {
            return refusal(StatusCode::UNAUTHORIZED, "This link was used already, or is too old.");
        };
        let session = (!self.is_public).then(|| self.tickets.session(rights));
        self.with_cookie(json_answer(&json!({"session": session})), rights)
    }

    async fn data(&self, path: &str, rights: Rights) -> Result<Answer, Status> {
        let (kind, name) = path.split_once('/').unwrap_or((path, ""));
        let value = match kind {
            "changes" => {
                let lines = data::changes(&self.client, self.nodes.clone(), name).await?;
                let body = StreamBody::new(lines.map(|line| Ok(Frame::data(line.into()))));
                let head = answer(StatusCode::OK, "application/x-ndjson", String::new());
                return Ok(head.map(|_| BodyExt::boxed_unsync(body)));
            }
            "silence" => self.nodes.explain_if_leaderless(&self.client).await.into(),
            "agent" => data::agent(&self.client, name).await?,
            "node" => data::node(&self.client, name).await?,
            "log" if rights.reads_logs => data::log(&self.client, name).await?,
            "log" => {
                return Err(Status::permission_denied(
                    "Logs need a link that was made with --logs.",
                ));
            }
            _ => return Err(Status::not_found("there is no such data")),
        };
        Ok(json_answer(&value))
    }

    async fn route(&self, head: &Parts) -> Answer {
        let path = head.uri.path();
        if !self.hosts.iter().any(|it| it.eq_ignore_ascii_case(text_of(head, header::HOST))) {
            return refusal(StatusCode::FORBIDDEN, "The page has another address.");
        }
        if head.method == Method::POST && path == "/login" {
            return self.log_in(head);
        }
        if head.method != Method::GET {
            return refusal(StatusCode::METHOD_NOT_ALLOWED, "The page only looks.");
        }
        if let Some((_, kind, text)) = FILES.iter().find(|(known, ..)| *known == path) {
            return answer(StatusCode::OK, kind, (*text).into());
        }
        match (path.strip_prefix("/data/"), self.rights(head)) {
            (None, _) => refusal(StatusCode::NOT_FOUND, "There is no such page."),
            (_, None) => refusal(StatusCode::UNAUTHORIZED, "This browser is not logged in."),
            (Some(rest), Some(rights)) => {
                self.with_cookie(self.data(rest, rights).await.unwrap_or_else(of_status), rights)
            }
        }
    }

    /// Answers a request.
    pub(super) async fn answer<B>(&self, request: Request<B>) -> Answer {
        let (head, _) = request.into_parts();
        let mut answer = self.route(&head).await;
        for (name, value) in HEADERS {
            answer.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        answer
    }
}
