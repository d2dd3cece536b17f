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
//! The same listener also serves the routes that `http_api/public.rs` opens. At the cluster's
//! domain (`domain.rs`) it serves the page, too, and `origin.rs` keeps agents apart from the page.
//! At the host name of an agent, only that agent answers (`host_names.rs`).
//!
//! Read `entry.rs` first: it answers a request. `headers.rs` removes headers that must not pass.
//! `certificate.rs` reads the certificate, and reads it again after each renewal. `tls.rs`
//! chooses the certificate of a connection. `stored.rs` answers for stored paths, and
//! `exchange.rs` sends one request to the agent that `path.rs` has found. `sender.rs` finds the
//! address that a stored request counts against. `sockets.rs` passes WebSockets on, and
//! `waiting.rs` limits the requests that wait.
//!
//! This folder may import `backend` and `http_api`.

mod certificate;
mod domain;
mod entry;
mod exchange;
mod headers;
mod host_names;
mod origin;
mod path;
mod sender;
mod sockets;
mod stored;
mod tls;
mod waiting;

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use fleet_client::callers::{Caller, Callers};
use fleet_proto::{
    host::{GetSiteResponse, OwnCertificate},
    node_report::WEBHOOKS_DOWN,
    v1::Member,
};
use fleet_runtime::{Webhooks, next_connection};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::Instant,
};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::rustls::ServerConfig;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

pub use fleet_page::Logins;

use self::{certificate::Certificate, entry::Entry};
pub use self::{
    certificate::check,
    domain::{Domain, DomainSource},
    stored::{Inbox, Verdict, deliver},
};
use crate::{backend::Backend, http_api::PublicApi};

/// Most connections of callers. The pools of `waiting.rs` and of the API's senders fit into them.
const CONNECTIONS_MAX: usize = 2_560;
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
/// Without `settings`, the node listens only while it serves the cluster's domain.
pub async fn receive(
    settings: Option<Webhooks>,
    backend: Arc<dyn Backend>,
    inbox: Arc<dyn Inbox>,
    api: PublicApi,
    domain: Domain,
    pause: Duration,
    stop: CancellationToken,
) -> watch::Receiver<Option<String>> {
    let (problem, view) = watch::channel(None);
    let proxies = settings.iter().flat_map(|it| it.proxies.clone()).collect();
    let mut entry = Listener {
        settings,
        site: domain.source.settings(),
        voters: backend.members(),
        answering: Arc::new(Entry::new(backend, inbox, api, domain, proxies)),
        certificate: Arc::default(),
        bound: None,
        problem,
    };
    // The first attempt precedes the node's registration, so that a registered node has its entry.
    entry.tend().await;
    fleet_runtime::spawn(stop.run_until_cancelled_owned(async move {
        loop {
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                Ok(()) = entry.site.changed() => {}
                Ok(()) = entry.voters.changed() => {}
            }
            entry.tend().await;
        }
    }));
    view
}

/// The entry of this node.
struct Listener {
    settings: Option<Webhooks>,
    site: watch::Receiver<Option<GetSiteResponse>>,
    voters: watch::Receiver<Vec<Member>>,
    answering: Arc<Entry>,
    certificate: Arc<Certificate>,
    /// The address in use, and the task that accepts its connections.
    bound: Option<(SocketAddr, AbortOnDropHandle<()>)>,
    problem: watch::Sender<Option<String>>,
}

/// Returns the problem of a listener without files, unless the cluster gives it a certificate.
fn lacks_certificate(site: &GetSiteResponse) -> Option<String> {
    let why = "[webhooks] names no certificate, and the cluster gives this node none: see \
               `fleet-cluster domain set`, which needs --worker for a worker";
    (!site.uses_acme).then(|| format!("{WEBHOOKS_DOWN}: {why}"))
}

impl Listener {
    /// Returns the address at which this node should listen now.
    fn address(&self, site: Option<&GetSiteResponse>) -> Option<SocketAddr> {
        let site = site.filter(|it| it.uses_acme);
        if let Some(settings) = &self.settings {
            let awaits_files = settings.has_files() && self.certificate.current().is_none();
            return (!awaits_files || site.is_some()).then_some(settings.address);
        }
        let port = site?.host.split_once(':').and_then(|(_, port)| port.parse().ok());
        Some((Ipv6Addr::UNSPECIFIED, port.unwrap_or(443)).into())
    }

    /// Reads the certificates again, binds the address if that is still to do, and reports the
    /// result.
    async fn tend(&mut self) {
        let site = self.site.borrow_and_update().clone();
        self.answering.domain.update(site.clone(), self.voters.borrow_and_update().clone());
        let mut problem = match &self.settings {
            Some(settings) if settings.has_files() => self.certificate.renew(settings),
            Some(_) => site.as_ref().and_then(lacks_certificate),
            None => None,
        };
        let address = self.address(site.as_ref());
        self.bound.take_if(|(bound, _)| Some(*bound) != address);
        if let Some(address) = address.filter(|_| self.bound.is_none())
            && let Err(error) = self.bind(address).await
        {
            problem = Some(format!("{WEBHOOKS_DOWN}: {error:#}"));
        }
        let names = self.bound.as_ref().and_then(|_| self.certificate.valid_names());
        let own = OwnCertificate { names: names.unwrap_or_default() };
        self.answering.domain.own_certificate.send_replace(Some(own));
        if *self.problem.borrow() != problem {
            match &problem {
                Some(problem) => tracing::warn!("{problem}"),
                None => tracing::info!("the entry for webhooks works again"),
            }
            self.problem.send_replace(problem);
        }
    }

    async fn bind(&mut self, address: SocketAddr) -> Result<()> {
        let mut socket = TcpListener::bind(address).await;
        if socket.is_err() && self.settings.is_none() {
            // The machine may lack IPv6.
            socket = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await;
        }
        let socket = socket.with_context(|| format!("cannot bind {address}"))?;
        let names = tls::ByName { own: self.certificate.clone(), entry: self.answering.clone() };
        let tls = certificate::config(Arc::new(names), b"http/1.1");
        let serving = fleet_runtime::spawn(accept(socket, tls, self.answering.clone()));
        tracing::info!(%address, "this node receives webhooks");
        self.bound = Some((address, AbortOnDropHandle::new(serving)));
        Ok(())
    }
}

async fn accept(socket: TcpListener, tls: Arc<ServerConfig>, entry: Arc<Entry>) {
    let (callers, mut logged) = (Callers::new(CONNECTIONS_MAX), None::<Instant>);
    loop {
        let (stream, from) = next_connection(&socket, "a webhook's connection", ACCEPT_PAUSE).await;
        let Some(caller) = callers.admit(from.ip()) else {
            if logged.is_none_or(|at| at.elapsed() > LOG_PAUSE) {
                logged = Some(Instant::now());
                tracing::warn!(%from, "refused a webhook, because too many callers are connected");
            }
            continue;
        };
        let (tls, entry) = (tls.clone(), entry.clone());
        fleet_runtime::spawn(async move {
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
    tls: Arc<ServerConfig>,
    entry: Arc<Entry>,
    caller: Arc<Caller>,
) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(SILENCE_MAX));
    let handshake = Box::pin(tls::accept(Box::pin(stream), tls, &entry.domain));
    let Some(stream) = tokio::time::timeout(OPENING_MAX, handshake).await?? else { return Ok(()) };
    let answer = service_fn(move |request| {
        let (entry, caller) = (entry.clone(), caller.clone());
        async move { Ok::<_, std::convert::Infallible>(entry.answer(request, caller).await) }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(OPENING_MAX).max_buf_size(64 * 1024);
    server.serve_connection(TokioIo::new(stream), answer).with_upgrades().await?;
    Ok(())
}
