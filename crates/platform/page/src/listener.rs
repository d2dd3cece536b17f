//! Accepts the connections of `fleet-cluster web`. Silent callers make room for others.

use std::{convert::Infallible, sync::Arc, time::Duration};

use fleet_client::callers::{Caller, Callers, Exchange};
use fleet_runtime::next_connection;
use http_body_util::BodyExt;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    time::{Instant, timeout},
};
use tokio_rustls::TlsAcceptor;

use crate::{CONNECTIONS_MAX, REQUEST_MAX, Site};

/// Pause between two readings of the certificate, which is renewed every few weeks.
const RELOADING: Duration = Duration::from_secs(60);
/// Pause after a connection that could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

async fn converse(site: Arc<Site>, caller: Caller, stream: impl AsyncRead + AsyncWrite + Unpin) {
    let caller = Arc::new(caller);
    let answer = service_fn(|request| {
        let site = site.clone();
        let exchange = Exchange(caller.clone());
        async move {
            let answer = site.answer(request, &exchange.0).await;
            let hold = move |never: Infallible| {
                let _held_by_the_body = &exchange;
                never
            };
            Ok::<_, Infallible>(answer.map(|body| body.map_err(hold).boxed_unsync()))
        }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(REQUEST_MAX).max_buf_size(64 << 10);
    // A browser that goes away is no failure.
    let _ = server.serve_connection(TokioIo::new(stream), answer).await;
}

/// Serves a page for good. `reload` returns the present certificate, or none to keep the last one.
pub async fn serve(
    listener: TcpListener,
    site: Site,
    mut tls: Option<TlsAcceptor>,
    reload: impl Fn() -> Option<TlsAcceptor>,
) -> Infallible {
    let site = Arc::new(site);
    let callers = Callers::new(CONNECTIONS_MAX);
    let mut read = Instant::now();
    loop {
        let (stream, from) =
            next_connection(&listener, "a browser's connection", ACCEPT_PAUSE).await;
        let Some(caller) = callers.admit(from.ip()) else { continue };
        if read.elapsed() > RELOADING {
            read = Instant::now();
            tls = reload().or(tls);
        }
        // Small changes must reach the browser at once.
        let _ = stream.set_nodelay(true);
        let site = site.clone();
        let tls = tls.clone();
        fleet_runtime::spawn(caller.close.clone().run_until_cancelled_owned(async move {
            let Some(tls) = tls else { return converse(site, caller, stream).await };
            if let Ok(Ok(stream)) = timeout(REQUEST_MAX, tls.accept(stream)).await {
                converse(site, caller, stream).await;
            }
        }));
    }
}
