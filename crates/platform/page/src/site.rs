//! Answers the requests of browsers.
//!
//! Agents can connect to loopback, so every request for data needs a session there, too. On
//! loopback the session travels in a header, because a browser would send a cookie to every port.

use std::sync::Arc;

use fleet_client::{Client, Context, Relay, callers::Caller, silence::KnownNodes};
use http::{HeaderValue, Method, Request, StatusCode, header, request::Parts};
use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};
use serde_json::json;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tonic::Status;

use crate::{
    REQUEST_MAX,
    actions::{self, Action},
    answers::{Answer, Content, answer, failure, json_answer, refusal, streamed},
    calls, files,
    login::{self, Logins},
    session::{Proof, Session},
    tickets::{SESSION_MS, Tickets},
    visitors::{Visitor, Visitors, Voters, permit},
};

const COOKIE: &str = "__Host-fleet";

/// Most open streams of all browsers, so that connections remain for other requests.
const STREAMS_MAX: usize = 384;

/// Largest body of an action, in bytes.
const BODY_BYTES_MAX: usize = 128 << 10;

/// Largest body with a part of a file, in bytes.
const PART_BYTES_MAX: usize = 512 << 10;
/// Longest path of a request, in bytes.
const PATH_BYTES_MAX: usize = 512;

/// Headers of every answer.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
         img-src 'self' blob:; media-src blob:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
    // Tells nginx not to hold the stream back.
    ("x-accel-buffering", "no"),
];

/// The settings of a page that `fleet-cluster web` serves.
pub struct Own {
    /// The context whose rights the tickets give.
    pub context: Context,
    /// The client of that context.
    pub client: Client,
    /// The nodes of that context.
    pub nodes: KnownNodes,
    /// Checks the codes of `web link`.
    pub tickets: Tickets,
    /// The values of `Host` that are answered.
    pub hosts: Vec<String>,
    /// True if the page has an address for other machines.
    pub is_public: bool,
    /// True if tickets allow actions, which only a page on loopback can offer.
    pub tickets_act: bool,
}

/// The server of the page.
pub struct Site {
    visitors: Visitors,
    /// The visitor for whom tickets stand; none on a node, which never lends its own rights.
    own: Option<Arc<Visitor>>,
    /// None unless people log in at a provider.
    logins: Option<Arc<dyn Logins>>,
    nodes: KnownNodes,
    tickets: Tickets,
    /// The values of `Host` that are answered, so that no other site can point its name here.
    hosts: Vec<String>,
    is_public: bool,
    tickets_act: bool,
    /// Permits for the streams of all visitors.
    streams: Arc<Semaphore>,
}

/// Returns the value of a cookie. A site beside the page can add cookies that are not ASCII.
pub(crate) fn cookie<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    let all = head.headers.get(header::COOKIE)?.as_bytes().split(|byte| *byte == b';');
    let mut all = all.filter_map(|it| str::from_utf8(it.trim_ascii()).ok());
    all.find_map(|it| it.strip_prefix(name)?.strip_prefix('='))
}

fn text_of(head: &Parts, name: impl header::AsHeaderName) -> &str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn bearer(head: &Parts) -> Option<&str> {
    text_of(head, header::AUTHORIZATION).strip_prefix("Bearer ")
}

pub(crate) async fn read_body(mut body: Incoming, bytes_max: usize) -> Result<Vec<u8>, Status> {
    let mut bytes: Vec<u8> = Vec::new();
    while let Some(frame) = body.frame().await {
        let part: Bytes = frame
            .map_err(|_| Status::invalid_argument("The request is incomplete."))?
            .into_data()
            .unwrap_or_default();
        bytes.extend(part);
        if bytes.len() > bytes_max {
            let why: String = format!("The request has more than {bytes_max} bytes.");
            return Err(Status::invalid_argument(why));
        }
    }
    Ok(bytes)
}

fn parse_action(bytes: &[u8]) -> Result<Action, Status> {
    serde_json::from_slice(bytes).map_err(|error| {
        Status::invalid_argument(format!("The request is no action: {:.200}", error.to_string()))
    })
}

impl Site {
    /// Returns the page of `fleet-cluster web`.
    pub fn of_context(own: Own) -> Self {
        let Own { context, client, nodes, tickets, hosts, is_public, tickets_act } = own;
        Self {
            own: Some(Arc::new(Visitor::own(client.clone(), &context))),
            visitors: Visitors::new(Voters::OfContext(context.into(), client)),
            logins: None,
            nodes,
            tickets,
            hosts,
            is_public,
            tickets_act,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        }
    }

    /// Returns the page that a node serves at `host`. The node stores nothing about a login.
    pub fn of_node(
        host: String,
        relay: Relay,
        nodes: KnownNodes,
        logins: Option<Arc<dyn Logins>>,
    ) -> Self {
        Self {
            own: None,
            visitors: Visitors::new(Voters::OfNode(relay)),
            logins,
            nodes,
            tickets: Tickets::temporary(),
            hosts: vec![host],
            is_public: true,
            tickets_act: false,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        }
    }

    /// Learns the rights of the context before an outage. After a failure, a request asks again.
    pub async fn learn_rights(&self) {
        if let Some(own) = &self.own {
            let _ = own.identify().await;
        }
    }

    fn proof(&self, head: &Parts) -> Option<Proof> {
        let text: &str = match self.is_public {
            true => cookie(head, COOKIE)?,
            false => bearer(head)?,
        };
        text.parse().map(Proof::Token).ok().or_else(|| self.tickets.rights(text).map(Proof::Ticket))
    }

    async fn session(&self, proof: &Proof) -> Result<Session, Status> {
        Ok(match proof {
            Proof::Ticket(rights) => Session {
                visitor: self.own.clone().ok_or_else(|| Status::unauthenticated("no context"))?,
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
        if let Some(cookie) = cookie {
            answer.headers_mut().append(header::SET_COOKIE, cookie);
        }
        answer
    }

    async fn log_in(&self, head: &Parts) -> Result<Answer, Status> {
        let code: &str = bearer(head).unwrap_or_default();
        let proof: Proof = if let Ok(token) = code.parse() {
            Proof::Token(Box::pin(self.visitors.admit(token)).await?)
        } else if let Some(rights) = self.tickets.spend(code) {
            Proof::Ticket(rights)
        } else {
            let why: &str = "This link was used already, is too old, or is incomplete.";
            return Ok(refusal(StatusCode::UNAUTHORIZED, why));
        };
        let session = (!self.is_public).then(|| self.renew(&proof));
        Ok(self.with_cookie(json_answer(&json!({"session": session})), Some(&proof)))
    }

    async fn log_out(&self, head: &Parts) -> Answer {
        if let (Some(logins), Some(Proof::Token(token))) = (&self.logins, self.proof(head)) {
            // The browser must forget its token even while no leader can end the session.
            let _ = logins.end(&token).await;
        }
        self.with_cookie(json_answer(&json!({})), None)
    }

    /// Answers the two steps of a login at the provider, to which other sites may lead.
    async fn visit_provider(&self, head: &Parts) -> Answer {
        let Some(logins) = self.logins.as_deref() else {
            return refusal(StatusCode::NOT_FOUND, "This page has no login provider.");
        };
        if head.uri.path() == login::START {
            return login::start(logins, head).await;
        }
        match login::finish(logins, head).await {
            Ok(token) => self.with_cookie(login::redirect("/", ""), Some(&Proof::Token(token))),
            Err(status) => login::refused(&status),
        }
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
        caller: &Caller,
    ) -> Result<Answer, Status> {
        let request: OwnedSemaphorePermit = permit(&session.visitor.requests)?;
        let (kind, rest) = path[1..].split_once('/').unwrap_or_default();
        if kind != "data" && !session.acts {
            let why: &str = "This link only looks. To act, serve the page with --actions.";
            return Err(Status::permission_denied(why));
        }
        let slow = |_| Status::invalid_argument("The request arrived too slowly.");
        let bytes_max =
            if rest == "BotService/PutKnowledge" { PART_BYTES_MAX } else { BODY_BYTES_MAX };
        let body = timeout(REQUEST_MAX, read_body(body, bytes_max)).await.map_err(slow)??;
        // Only a visitor who has logged in keeps a connection when room is short.
        caller.note(true);
        let content: Content = match kind {
            "call" => {
                let json = Box::pin(calls::run(&session.visitor, rest, &body)).await?;
                return Ok(answer(StatusCode::OK, "application/json", json));
            }
            "act" => {
                let action = parse_action(&body)?;
                Box::pin(actions::run(&session.visitor.client, rest.into(), action)).await?
            }
            _ => Box::pin(session.read(&self.nodes, rest)).await?,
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
    async fn serve(&self, head: &Parts, body: Incoming, caller: &Caller) -> Result<Answer, Status> {
        let Some(proof) = self.proof(head) else {
            return Ok(refusal(StatusCode::UNAUTHORIZED, "This browser is not logged in."));
        };
        let session: Session = self.session(&proof).await?;
        let path: &str = head.uri.path();
        Ok(match self.carry_out(&session, path, body, caller).await {
            Err(status) => failure(&status, session.sees_nodes()),
            // Only this rare request renews the cookie, so that no late answer undoes a logout.
            Ok(answer) if path == "/data/visitor/" => self.with_cookie(answer, Some(&proof)),
            Ok(answer) => answer,
        })
    }

    async fn route(&self, head: &Parts, body: Incoming, caller: &Caller) -> Result<Answer, Status> {
        let path = head.uri.path();
        if !self.hosts.iter().any(|it| it.eq_ignore_ascii_case(text_of(head, header::HOST))) {
            return Ok(refusal(StatusCode::FORBIDDEN, "The page has another address."));
        }
        Ok(match (head.method.as_str(), files::find(path)) {
            ("GET", Some((kind, text))) => answer(StatusCode::OK, kind, text),
            ("GET", _) if matches!(path, login::START | login::CALLBACK) => {
                self.visit_provider(head).await
            }
            _ if path.len() > PATH_BYTES_MAX => {
                refusal(StatusCode::URI_TOO_LONG, "The path is too long.")
            }
            _ if self.is_foreign(head) => {
                refusal(StatusCode::FORBIDDEN, "Only the page itself may ask.")
            }
            ("POST", _) if path == "/login" => self.log_in(head).await?,
            ("POST", _) if path == "/logout" => self.log_out(head).await,
            ("GET", _) if path == "/login" => {
                json_answer(&json!({"hasProvider": self.logins.is_some()}))
            }
            ("POST", _) if path.starts_with("/act/") || path.starts_with("/call/") => {
                self.serve(head, body, caller).await?
            }
            ("GET", _) if path.starts_with("/data/") => self.serve(head, body, caller).await?,
            ("GET", _) => refusal(StatusCode::NOT_FOUND, "There is no such page."),
            _ => refusal(StatusCode::METHOD_NOT_ALLOWED, "This path has no such method."),
        })
    }

    /// Answers a request.
    pub async fn answer(&self, request: Request<Incoming>, caller: &Caller) -> Answer {
        let (head, body): (Parts, Incoming) = request.into_parts();
        let mut answer: Answer = Box::pin(self.route(&head, body, caller))
            .await
            .unwrap_or_else(|status| failure(&status, false));
        for (name, value) in HEADERS {
            answer.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        answer
    }
}
