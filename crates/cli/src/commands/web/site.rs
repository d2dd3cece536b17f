//! Answers the requests of browsers.
//!
//! Agents can connect to loopback, so every request for data needs a session there, too. On
//! loopback the session travels in a header, because a browser would send a cookie to every port.

use std::sync::Arc;

use http::{HeaderValue, Method, Request, StatusCode, header, request::Parts};
use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};
use serde_json::json;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tonic::Status;

use super::{
    REQUEST_MAX,
    actions::{self, Action},
    answers::{Answer, Content, answer, failure, json_answer, refusal, streamed},
    session::{Proof, Session},
    tickets::{SESSION_MS, Tickets},
    visitors::{Visitors, permit},
};
use crate::commands::silence::KnownNodes;

const COOKIE: &str = "__Host-fleet";

/// Largest body of an action, in bytes.
const BODY_BYTES_MAX: usize = 128 << 10;

/// Longest path of a request, in bytes.
const PATH_BYTES_MAX: usize = 512;

macro_rules! script {
    ($name:literal) => {
        (concat!("/", $name), "text/javascript", include_str!(concat!("../../../page/", $name)))
    };
}

/// The files of the page, each with its path and its type.
const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("../../../page/index.html")),
    ("/page.css", "text/css", include_str!("../../../page/page.css")),
    ("/fleet.css", "text/css", include_str!("../../../page/fleet.css")),
    ("/icon.svg", "image/svg+xml", include_str!("../../../page/icon.svg")),
    script!("agent.js"),
    script!("channels.js"),
    script!("chat.js"),
    script!("cluster.js"),
    script!("dom.js"),
    script!("fleet.js"),
    script!("health.js"),
    script!("main.js"),
    script!("member.js"),
    script!("node.js"),
    script!("now.js"),
    script!("parts.js"),
    script!("server.js"),
    script!("silence.js"),
    script!("tasks.js"),
    script!("usage.js"),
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
    pub(super) visitors: Visitors,
    pub(super) nodes: KnownNodes,
    pub(super) tickets: Tickets,
    /// The values of `Host` that are answered, so that no other site can point its name here.
    pub(super) hosts: Vec<String>,
    /// True if the page has an address for other machines.
    pub(super) is_public: bool,
    /// True if tickets allow actions, which only a page on loopback can offer.
    pub(super) tickets_act: bool,
    /// Permits for the streams of all visitors.
    pub(super) streams: Arc<Semaphore>,
}

fn text_of(head: &Parts, name: impl header::AsHeaderName) -> &str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn bearer(head: &Parts) -> Option<&str> {
    text_of(head, header::AUTHORIZATION).strip_prefix("Bearer ")
}

async fn read_action(mut body: Incoming) -> Result<Action, Status> {
    let mut bytes: Vec<u8> = Vec::new();
    while let Some(frame) = body.frame().await {
        let part: Bytes = frame
            .map_err(|_| Status::invalid_argument("The request is incomplete."))?
            .into_data()
            .unwrap_or_default();
        bytes.extend(part);
        if bytes.len() > BODY_BYTES_MAX {
            let why: String = format!("The request has more than {BODY_BYTES_MAX} bytes.");
            return Err(Status::invalid_argument(why));
        }
    }
    serde_json::from_slice(&bytes).map_err(|error| {
        Status::invalid_argument(format!("The request is no action: {:.200}", error.to_string()))
    })
}

impl Site {
    fn proof(&self, head: &Parts) -> Option<Proof> {
        let text: &str = match self.is_public {
            true => text_of(head, header::COOKIE)
                .split(';')
                .find_map(|it| it.trim().strip_prefix(COOKIE)?.strip_prefix('='))?,
            false => bearer(head)?,
        };
        text.parse().map(Proof::Token).ok().or_else(|| self.tickets.rights(text).map(Proof::Ticket))
    }

    async fn session(&self, proof: &Proof) -> Result<Session, Status> {
        Ok(match proof {
            Proof::Ticket(rights) => Session {
                visitor: self.visitors.own.clone(),
                is_local: !self.is_public,
                reads_logs: rights.reads_logs,
                acts: self.tickets_act,
            },
            Proof::Token(token) => Session {
                visitor: self.visitors.of(token).await?,
                is_local: false,
                reads_logs: true,
                acts: true,
            },
        })
    }

    /// Returns the text that a browser shows with its further requests.
    fn renew(&self, proof: &Proof) -> String {
        match proof {
            Proof::Ticket(rights) => self.tickets.session(*rights),
            Proof::Token(token) => token.reveal(),
        }
    }

    /// Gives the browser a new cookie, so that a session lasts while it is used. Without a proof,
    /// deletes the cookie.
    fn with_cookie(&self, mut answer: Answer, proof: Option<&Proof>) -> Answer {
        let (session, seconds): (String, u64) =
            proof.map(|it| (self.renew(it), SESSION_MS / 1_000)).unwrap_or_default();
        let cookie = format!(
            "{COOKIE}={session}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Strict"
        );
        let cookie = HeaderValue::try_from(cookie).ok().filter(|_| self.is_public);
        answer.headers_mut().extend(cookie.map(|cookie| (header::SET_COOKIE, cookie)));
        answer
    }

    async fn log_in(&self, head: &Parts) -> Result<Answer, Status> {
        let code: &str = bearer(head).unwrap_or_default();
        let proof: Proof = if let Ok(token) = code.parse() {
            self.visitors.of(&token).await?;
            Proof::Token(token)
        } else if let Some(rights) = self.tickets.spend(code) {
            Proof::Ticket(rights)
        } else {
            let why: &str = "This link was used already, is too old, or is incomplete.";
            return Ok(refusal(StatusCode::UNAUTHORIZED, why));
        };
        let session = (!self.is_public).then(|| self.renew(&proof));
        Ok(self.with_cookie(json_answer(&json!({"session": session})), Some(&proof)))
    }

    /// Returns true if another site may have caused a request.
    ///
    /// `SameSite` is not enough, because it trusts other ports and the neighbours in a domain. A
    /// login may lack `Origin`, because no other site can set the header with the code.
    fn is_foreign(&self, head: &Parts) -> bool {
        let scheme: &str = if self.is_public { "https" } else { "http" };
        let own: String = format!("{scheme}://{}", text_of(head, header::HOST));
        let has_other_origin: bool = match text_of(head, header::ORIGIN) {
            "" => head.method == Method::POST && head.uri.path() != "/login",
            origin => !origin.eq_ignore_ascii_case(&own),
        };
        has_other_origin || !matches!(text_of(head, "sec-fetch-site"), "" | "none" | "same-origin")
    }

    async fn carry_out(
        &self,
        session: &Session,
        path: &str,
        body: Incoming,
    ) -> Result<Answer, Status> {
        let request: OwnedSemaphorePermit = permit(&session.visitor.requests)?;
        let content: Content = match path.strip_prefix("/act/") {
            Some(_) if !session.acts => {
                return Err(Status::permission_denied("This link only looks."));
            }
            Some(agent) => {
                let action: Action = timeout(REQUEST_MAX, read_action(body))
                    .await
                    .map_err(|_| Status::invalid_argument("The request arrived too slowly."))??;
                Box::pin(actions::run(&session.visitor.client, agent.into(), action)).await?
            }
            None => Box::pin(session.read(&self.nodes, path.trim_start_matches("/data/"))).await?,
        };
        Ok(match content {
            Content::Whole(value) => json_answer(&value),
            Content::Streamed(parts) => {
                let permits: [OwnedSemaphorePermit; 3] =
                    [request, permit(&session.visitor.streams)?, permit(&self.streams)?];
                streamed(parts, session.sees_nodes(), permits)
            }
        })
    }

    /// Answers a request that needs a session.
    async fn serve(&self, head: &Parts, body: Incoming) -> Result<Answer, Status> {
        let Some(proof) = self.proof(head) else {
            return Ok(refusal(StatusCode::UNAUTHORIZED, "This browser is not logged in."));
        };
        let session: Session = self.session(&proof).await?;
        let path: &str = head.uri.path();
        Ok(match self.carry_out(&session, path, body).await {
            Err(status) => failure(&status, session.sees_nodes()),
            // Only this rare request renews the cookie, so that no late answer undoes a logout.
            Ok(answer) if path == "/data/visitor/" => self.with_cookie(answer, Some(&proof)),
            Ok(answer) => answer,
        })
    }

    async fn route(&self, head: &Parts, body: Incoming) -> Result<Answer, Status> {
        let path = head.uri.path();
        if !self.hosts.iter().any(|it| it.eq_ignore_ascii_case(text_of(head, header::HOST))) {
            return Ok(refusal(StatusCode::FORBIDDEN, "The page has another address."));
        }
        Ok(match (head.method.as_str(), FILES.iter().find(|(known, ..)| *known == path)) {
            ("GET", Some((_, kind, text))) => answer(StatusCode::OK, kind, (*text).into()),
            _ if path.len() > PATH_BYTES_MAX => {
                refusal(StatusCode::URI_TOO_LONG, "The path is too long.")
            }
            _ if self.is_foreign(head) => {
                refusal(StatusCode::FORBIDDEN, "Only the page itself may ask.")
            }
            ("POST", _) if path == "/login" => self.log_in(head).await?,
            ("POST", _) if path == "/logout" => self.with_cookie(json_answer(&json!({})), None),
            ("POST", _) if path.starts_with("/act/") => self.serve(head, body).await?,
            ("GET", _) if path.starts_with("/data/") => self.serve(head, body).await?,
            ("GET", _) => refusal(StatusCode::NOT_FOUND, "There is no such page."),
            _ => refusal(StatusCode::METHOD_NOT_ALLOWED, "This path has no such method."),
        })
    }

    /// Answers a request.
    pub(super) async fn answer(&self, request: Request<Incoming>) -> Answer {
        let (head, body): (Parts, Incoming) = request.into_parts();
        let mut answer: Answer =
            self.route(&head, body).await.unwrap_or_else(|status| failure(&status, false));
        for (name, value) in HEADERS {
            answer.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_waits_for_a_script_to_import_it() {
        let (_, _, index) = FILES[0];
        for (path, ..) in &FILES[1..] {
            assert!(index.contains(&format!("{:?}", &path[1..])), "index.html lacks {path}");
        }
    }
}
