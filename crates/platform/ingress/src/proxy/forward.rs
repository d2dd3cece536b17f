//! Passes one request without TLS on, over a connection of its own.

use futures::FutureExt;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header};
use http_body_util::BodyExt;
use hyper::{body::Incoming, client::conn::http1, upgrade};
use hyper_util::rt::TokioIo;

use super::{Body, Tunnels};
use crate::backend::Outbound;

/// Removes the headers that concern only one of the two connections.
fn remove_hop_headers(headers: &mut HeaderMap) {
    for name in ["proxy-authorization", "proxy-connection", "keep-alive"] {
        headers.remove(name);
    }
    if !headers.contains_key(header::UPGRADE) {
        headers.remove(header::CONNECTION);
    }
}

/// Returns the beginning of the server's answer. A WebSocket becomes a tunnel.
pub(super) async fn pass(
    mut request: Request<Incoming>,
    outbound: Outbound,
    tunnels: &Tunnels,
) -> anyhow::Result<Response<Body>> {
    let uri = request.uri().clone();
    // Another `Host` could choose a site on the same server that the list does not allow.
    let host = uri.authority().and_then(|it| it.as_str().rsplit('@').next()).unwrap_or_default();
    request.headers_mut().insert(header::HOST, HeaderValue::from_str(host)?);
    *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    remove_hop_headers(request.headers_mut());
    let agent = upgrade::on(&mut request);
    let mut client = http1::Builder::new();
    client.max_buf_size(64 << 10);
    let (mut sender, connection) = client.handshake(TokioIo::new(outbound.stream)).await?;
    let revoked = outbound.revoked.shared();
    fleet_runtime::spawn(
        futures::future::select(revoked.clone(), connection.with_upgrades().boxed()).map(drop),
    );
    let mut response = sender.send_request(request).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let stream = Box::new(TokioIo::new(upgrade::on(&mut response).await?));
        tunnels.spawn(agent, Outbound { stream, revoked: revoked.boxed() });
    }
    remove_hop_headers(response.headers_mut());
    Ok(response.map(|body| body.map_err(Into::into).boxed_unsync()))
}
