//! The HTTP proxy for agents with `allowed_hosts`. The host decides which servers they reach.
//!
//! `CONNECT` opens a tunnel, whose bytes `tunnel.rs` copies unread. `forward.rs` passes on requests
//! for `http://` addresses, for which most programs open no tunnel.

mod forward;
mod target;
mod tunnel;

use std::{net::SocketAddrV4, sync::Arc};

use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::body::{Bytes, Incoming};
use tonic::{Code, Status};

use self::target::target;
pub(crate) use self::tunnel::Tunnels;
use crate::backend::Backend;

type Body = UnsyncBoxBody<Bytes, Box<dyn std::error::Error + Send + Sync>>;

/// The proxy for one connection of an agent.
#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) backend: Arc<dyn Backend>,
    /// The agent's end of the connection.
    pub(crate) client: SocketAddrV4,
    pub(crate) tunnels: Tunnels,
}

/// Returns whether a request is for the proxy. A program that ignores `NO_PROXY` also sends the
/// whole address of a route, which the listener answers itself.
pub(crate) fn is_asked(request: &Request<Incoming>) -> bool {
    let uri = request.uri();
    request.method() == Method::CONNECT
        || uri.scheme().is_some() && !target(uri).is_some_and(|it| it.host().is_loopback())
}

fn text(status: StatusCode, text: String) -> Response<Body> {
    let body = Full::new(Bytes::from(text)).map_err(|never| match never {});
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response
}

impl Proxy {
    async fn pass(self, request: Request<Incoming>) -> Result<Response<Body>, Status> {
        let is_tunnel = request.method() == Method::CONNECT;
        let uri = request.uri();
        let has_form = match uri.scheme_str() {
            None => uri.port().is_some(),
            Some(scheme) => !is_tunnel && matches!(scheme, "http" | "ws"),
        };
        let Some(host) = target(uri).filter(|_| has_form) else {
            let why = "the proxy takes `CONNECT HOST:PORT`, and requests for `http://HOST/`";
            return Err(Status::invalid_argument(why));
        };
        let outbound = self.backend.open_outbound(self.client, &host).await?;
        if is_tunnel {
            self.tunnels.spawn(hyper::upgrade::on(request), outbound);
            return Ok(text(StatusCode::OK, String::new()));
        }
        let passed = forward::pass(request, outbound, &self.tunnels).await;
        passed.map_err(|error| Status::unavailable(format!("{host} has not answered: {error}")))
    }

    /// Answers a request for which [`is_asked`] holds.
    pub(crate) async fn answer(self, request: Request<Incoming>) -> Response<Body> {
        self.pass(request).await.unwrap_or_else(|refusal| {
            let status = match refusal.code() {
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                Code::PermissionDenied => StatusCode::FORBIDDEN,
                Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
                _ => StatusCode::BAD_GATEWAY,
            };
            text(status, format!("{}\n", refusal.message()))
        })
    }
}
