//! Receives webhooks from outside the cluster, and passes them on to agents.
//!
//! Telegram, Microsoft Teams and others send messages to a public HTTPS address. An agent has no
//! such address, and may run on another node tomorrow. So every node can have an entry, which takes
//! requests for all agents: `https://NAME/a/FLEET/AGENT/PATH`.
//!
//! The entry only passes on the paths that the agent or its runtime offers to the outside. The
//! agent's node decides that, see `fleet_host::access`. The agent itself must check who sent a
//! request, because each service signs its requests in its own way.
//!
//! The same listener also serves the routes that `http_api/public.rs` opens.
//!
//! Read `entry.rs` first: it answers a request. `headers.rs` removes headers that must not pass.
//! `certificate.rs` reads the certificate, and reads it again after each renewal. `callers.rs`
//! decides which connections make room for others. `stored.rs` answers for stored paths, and
//! `exchange.rs` sends one request to the agent that `path.rs` has found.
//!
//! This folder may import `backend` and `http_api`.

mod callers;
mod certificate;
mod entry;
mod exchange;
mod headers;
mod path;
mod stored;

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result};
use fleet_proto::node_report::WEBHOOKS_DOWN;
use fleet_runtime::Webhooks;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::Instant,
};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use self::{
    callers::{Caller, Callers},
    certificate::Certificate,
    entry::Entry,
};
pub use self::{
    certificate::check,
    stored::{Inbox, Verdict, deliver},
};
use crate::{backend::Backend, http_api::PublicApi};

/// Longest time for a caller to open a connection, and then to send the headers of a request.
const OPENING_MAX: Duration = Duration::from_secs(10);
/// Longest time for which a caller may take nothing of an answer.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// Pause after a connection that could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Shortest pause between two log lines about too many connections.
const LOG_PAUSE: Duration = Duration::from_secs(60);

/// Receives webhooks until `stop`, and returns a view of the entry's problem, in words.
///
/// The entry keeps trying while its certificate or its address cannot be used.
pub async fn receive(
    settings: Webhooks,
    backend: Arc<dyn Backend>,
    inbox: Arc<dyn Inbox>,
    api: PublicApi,
    pause: Duration,
    stop: CancellationToken,
) -> watch::Receiver<Option<String>> {
    let (problem, view) = watch::channel(None);
    let answering = Arc::new(Entry::new(backend, inbox, api));
    let mut entry = Listener {
        settings,
        answering,
        certificate: Arc::default(),
        is_bound: false,
        stop,
        problem,
    };
    // The first attempt precedes the node's registration, so that a registered node has its entry.
    entry.tend().await;
    tokio::spawn(async move {
        while entry.stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
            entry.tend().await;
        }
    });
    view
}

/// The entry of this node.
struct Listener {
    settings: Webhooks,
    answering: Arc<Entry>,
    certificate: Arc<Certificate>,
    is_bound: bool,
    stop: CancellationToken,
    problem: watch::Sender<Option<String>>,
}

impl Listener {
    /// Reads the certificate again, binds the address if that is still to do, and reports the
    /// result.
    async fn tend(&mut self) {
        let mut problem = self.certificate.renew(&self.settings);
        if !self.is_bound
            && self.certificate.is_present()
            && let Err(error) = self.bind().await
        {
            problem = Some(format!("{WEBHOOKS_DOWN}: {error:#}"));
        }
        if *self.problem.borrow() != problem {
            match &problem {
                Some(problem) => tracing::warn!("{problem}"),
                None => tracing::info!("the entry for webhooks works again"),
            }
            self.problem.send_replace(problem);
        }
    }

    async fn bind(&mut self) -> Result<()> {
        let address = self.settings.address;
        let socket =
            TcpListener::bind(address).await.with_context(|| format!("cannot bind {address}"))?;
        let tls = certificate::acceptor(self.certificate.clone())?;
        let serving = accept(socket, tls, self.answering.clone());
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(serving));
        let Webhooks { api, management, .. } = self.settings;
        tracing::info!(%address, api, management, "this node receives webhooks");
        self.is_bound = true;
        Ok(())
    }
}

async fn accept(socket: TcpListener, tls: TlsAcceptor, entry: Arc<Entry>) {
    let (callers, mut logged) = (Callers::default(), None::<Instant>);
    loop {
        let (stream, from) = match socket.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // The kernel may have no file descriptors or memory for the moment.
                tracing::warn!(%error, "a webhook's connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(caller) = callers.admit(from.ip()) else {
            if logged.is_none_or(|at| at.elapsed() > LOG_PAUSE) {
                logged = Some(Instant::now());
                tracing::warn!(%from, "refused a webhook, because too many callers are connected");
            }
            continue;
        };
        let (tls, entry) = (tls.clone(), entry.clone());
        tokio::spawn(async move {
            let close = caller.close.clone();
            let talk = converse(stream, tls, entry, Arc::new(caller));
            if let Some(Err(error)) = close.run_until_cancelled(talk).await {
                tracing::debug!(%from, "a webhook's connection ended: {error:#}");
            }
        });
    }
}

/// Answers the requests of one connection.
async fn converse(
    stream: TcpStream,
    tls: TlsAcceptor,
    entry: Arc<Entry>,
    caller: Arc<Caller>,
) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(SILENCE_MAX));
    let stream = tokio::time::timeout(OPENING_MAX, tls.accept(Box::pin(stream))).await??;
    let answer = service_fn(move |request| {
        let (entry, caller) = (entry.clone(), caller.clone());
        async move { Ok::<_, std::convert::Infallible>(entry.answer(request, caller).await) }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(OPENING_MAX).max_buf_size(64 * 1024);
    server.serve_connection(TokioIo::new(stream), answer).await?;
    Ok(())
}
