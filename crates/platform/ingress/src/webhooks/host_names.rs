//! Passes the requests for the host name of an agent on, as a reverse proxy does.
//!
//! # Guarantees
//! - Paths, bodies, cookies and statuses pass unchanged. `headers.rs` has the exceptions.
//! - Nothing but the agent answers at the name: neither the page, nor the API, nor another agent.
//! - A request never reaches the agent twice. It waits while the agent is away.

use std::{net::IpAddr, sync::Arc, time::Duration};

use fleet_client::callers::Caller;
use fleet_proto::resource::{HOST_PREFIX, SOCKET_PREFIX};
use fleet_types::AgentId;
use http::{Request, Response, StatusCode, Uri, Version};
use http_body_util::BodyExt;
use hyper::{body::Incoming, upgrade};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::{
    entry::{Content, Entry},
    exchange::{Body, away, nothing_here, pass, said, whole},
    headers, sender, sockets,
    stored::Verdict,
};
use crate::backend::Connection;

/// Time for which a request waits for an absent agent. It covers the loss of the agent's node.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Largest request, in bytes.
const UPLOAD_BYTES_MAX: usize = 1 << 30;
/// Longest time in which neither the request's body goes on nor the agent begins its answer.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// Sends a request to its agent. Returns none after [`SILENCE_MAX`].
async fn pass_patiently(
    agent: Box<dyn Connection>,
    request: Request<Body>,
) -> Option<hyper::Result<Response<Body>>> {
    let progress: Arc<Notify> = Arc::default();
    let noted: Arc<Notify> = progress.clone();
    let note = move |frame| {
        noted.notify_one();
        frame
    };
    let request: Request<Body> = request.map(|body| body.map_frame(note).boxed_unsync());
    let silence = async { while timeout(SILENCE_MAX, progress.notified()).await.is_ok() {} };
    tokio::select! {
        answer = pass(agent, request) => Some(answer),
        () = silence => None,
    }
}

impl Entry {
    /// Answers a request for the host name `name` of the agent `id`.
    pub(super) async fn serve_host_name(
        &self,
        (name, id): (String, AgentId),
        mut request: Request<Incoming>,
        caller: &Arc<Caller>,
    ) -> Response<Body> {
        // A target with a host of its own would overrule `Host`.
        let Some(target) = request.uri().path_and_query().cloned() else { return nothing_here() };
        *request.uri_mut() = Uri::from(target);
        let found = sender::find(caller.machine, request.headers(), &self.proxies);
        let machine: IpAddr = found.unwrap_or(caller.machine);
        let is_socket: bool = sockets::is_asked(&request);
        let socket = match is_socket.then(|| self.sockets.count((machine, id.clone()))) {
            Some(Err(status)) => return sockets::too_many(status),
            Some(Ok(counted)) => Some((counted, upgrade::on(&mut request))),
            None => None,
        };
        let (mut head, body, bytes) = match Self::receive(request, caller, UPLOAD_BYTES_MAX).await {
            Ok((head, Content::Small(body))) => (head, whole(body.clone()), body.len()),
            Ok((head, Content::Streamed(body))) => (head, body, 0),
            Err(refusal) => return refusal,
        };
        headers::for_host_name(&mut head.headers, &name, machine, is_socket);
        let Some(place) = self.places.take(&id, bytes) else {
            self.inbox.note(&id, Verdict::Refused(format!("too many requests are open at {name}")));
            return away();
        };
        let path: String =
            format!("{}{HOST_PREFIX}{name}", if is_socket { SOCKET_PREFIX } else { "" });
        let attempt = || async {
            Ok((self.inbox.check(&id, &path).await?, self.backend.open_public(&id, &path).await?))
        };
        let opening =
            Self::retry_within(Instant::now(), WAIT_MAX, true, || Some(place.pause()), attempt);
        let (check, agent) = match opening.await {
            Ok(opened) => opened,
            // Browsers and crawlers must not take a stopped agent's pages for gone.
            Err(refusal) => {
                self.refuse(&id, &path, &refusal);
                return away();
            }
        };
        let answer = pass_patiently(agent, Request::from_parts(head, body)).await;
        caller.hold(0);
        caller.note(true);
        let mut response: Response<Body> = match answer {
            Some(Ok(response)) => response,
            failed => return self.unanswered(&id, &path, failed.and_then(Result::err)),
        };
        // Any visitor may cause an error of a website, so each answer counts as a success.
        self.inbox.note(&id, Verdict::Accepted { was_failing: check.is_failing });
        let is_upgraded: bool = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        headers::from_host_name(response.headers_mut(), is_upgraded);
        // The caller's connection can stay open, whatever the agent does with its own.
        *response.version_mut() = Version::HTTP_11;
        match (is_upgraded, socket) {
            (true, Some((counted, own))) => sockets::join(counted, own, upgrade::on(&mut response)),
            (true, None) => return said(StatusCode::BAD_GATEWAY, "no answer\n"),
            (false, _) => {}
        }
        let keep = move |frame| {
            let _kept = &place;
            frame
        };
        response.map(|body| body.map_frame(keep).boxed_unsync())
    }
}
