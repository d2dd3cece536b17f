//! Connects to providers, and keeps the connections for later calls.
//!
//! The daemon's connections escape the limits of the agents' networks. So the addresses that no
//! agent may reach are refused here, after the name was resolved.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use fleet_host::egress::blocked_addresses;
use fleet_types::AgentId;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper_util::{
    client::legacy::{self, Client, connect::Connected},
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use tokio::{
    net::{TcpStream, lookup_host},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, RootCertStore, pki_types::ServerName},
};
use tonic::Code;

use super::{Body, Error};
use crate::access::{Agents, Connection};

/// End of the host names under which the pool knows agents. No real host has such a name.
const AGENT_DOMAIN: &str = ".agent.invalid";

/// Longest time to open a connection. This includes the wait for an agent that moves.
const CONNECTING_MAX: Duration = Duration::from_secs(15);

/// Time after which the next address of a provider is tried beside the previous ones (RFC 8305).
const NEXT_ADDRESS: Duration = Duration::from_millis(250);

/// Pause between two attempts to reach an agent.
const PAUSE: Duration = Duration::from_millis(250);

/// Time for which an unused connection stays open.
const IDLE_MAX: Duration = Duration::from_secs(50);

impl legacy::connect::Connection for Box<dyn Connection> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// Returns the base address under which the pool knows an agent.
pub(super) fn base_of(agent: &AgentId) -> String {
    format!("http://{}.{}{AGENT_DOMAIN}", agent.agent, agent.fleet)
}

/// Returns the settings of TLS, with the root certificates of this machine.
fn tls() -> TlsConnector {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    let config = CONFIG.get_or_init(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            tracing::warn!("this machine has no root certificates: install ca-certificates");
        }
        Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth())
    });
    TlsConnector::from(config.clone())
}

async fn connect_tcp(host: &str, port: u16) -> Result<TcpStream, Error> {
    let addresses: Vec<SocketAddr> = lookup_host((host, port)).await?.collect();
    let is_blocked = |it: &&SocketAddr| blocked_addresses().any(|ip| ip == it.ip().to_canonical());
    if let Some(blocked) = addresses.iter().find(is_blocked) {
        return Err(format!("this node blocks the address {} for agents", blocked.ip()).into());
    }
    let attempt = |(position, address): (u32, SocketAddr)| async move {
        if position > 0 {
            sleep(NEXT_ADDRESS * position).await;
        }
        TcpStream::connect(address).await
    };
    let mut attempts: FuturesUnordered<_> = (0..).zip(addresses).map(attempt).collect();
    let mut failure = io::Error::other("the name has no address");
    while let Some(result) = attempts.next().await {
        match result {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure.into())
}

async fn connect_url(uri: &Uri) -> Result<Box<dyn Connection>, Error> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_encrypted = uri.scheme_str() == Some("https");
    let stream =
        connect_tcp(host, uri.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 })).await?;
    stream.set_nodelay(true)?;
    if !is_encrypted {
        return Ok(Box::new(stream));
    }
    Ok(Box::new(tls().connect(ServerName::try_from(host.to_owned())?, stream).await?))
}

async fn connect_agent(agents: &Agents, uri: &Uri) -> Result<Box<dyn Connection>, Error> {
    let names = uri.host().and_then(|host| host.strip_suffix(AGENT_DOMAIN)?.split_once('.'));
    let (agent, fleet) = names.ok_or("the address names no agent")?;
    let id = AgentId { fleet: fleet.parse()?, agent: agent.parse()? };
    // End a little earlier than the whole attempt, so that the caller learns the agent's reason.
    let end = Instant::now() + CONNECTING_MAX / 3 * 2;
    loop {
        match agents.open_route(&id).await {
            Err(refusal) if refusal.code() == Code::Unavailable && Instant::now() < end => {
                sleep(PAUSE).await
            }
            opened => return opened.map_err(|refusal| refusal.message().into()),
        }
    }
}

/// Opens connections to agents if it has a way to them, and otherwise to addresses.
#[derive(Clone)]
struct Connector(Option<Agents>);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Connection>>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let agents = self.0.clone();
        let connecting = async move {
            match &agents {
                Some(agents) => connect_agent(agents, &uri).await,
                None => connect_url(&uri).await,
            }
        };
        let late = || format!("no connection within {} s", CONNECTING_MAX.as_secs());
        async move { Ok(TokioIo::new(timeout(CONNECTING_MAX, connecting).await.map_err(|_| late())??)) }.boxed()
    }
}

/// The connections of this node to providers.
pub(super) struct Upstream {
    to_urls: Client<Connector, Body>,
    to_agents: Client<Connector, Body>,
}

impl Upstream {
    pub(super) fn new(agents: Agents) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(32);
        Self {
            to_urls: builder.build(Connector(None)),
            to_agents: builder.build(Connector(Some(agents))),
        }
    }

    /// Sends a request, and returns the beginning of the answer. Follows no redirect.
    pub(super) async fn send(
        &self,
        mut request: Request<Body>,
        is_for_agent: bool,
    ) -> Result<Response<Incoming>, legacy::Error> {
        if !is_for_agent {
            return self.to_urls.request(request).await;
        }
        request
            .headers_mut()
            .insert(http::header::HOST, http::HeaderValue::from_static("localhost"));
        self.to_agents.request(request).await
    }
}
