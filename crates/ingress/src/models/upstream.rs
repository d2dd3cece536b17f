//! Connects to providers, and keeps the connections for later calls.

use std::{sync::Arc, time::Duration};

use fleet_client::outbound;
use fleet_types::{AgentId, limits::WAKE_SECONDS_MAX};
use futures::{FutureExt, future::BoxFuture};
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper_util::{
    client::legacy::{self, Client, connect::Connected},
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::{Body, Error};
use crate::backend::{Backend, Connection};

/// End of the host names under which the pool knows agents. No real host has such a name.
const AGENT_DOMAIN: &str = ".agent.invalid";

/// Longest time to open a connection. This includes the wait for an agent that moves.
const CONNECTING_MAX: Duration = Duration::from_secs(15);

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

async fn connect_agent(backend: &dyn Backend, uri: &Uri) -> Result<Box<dyn Connection>, Error> {
    let names = uri.host().and_then(|host| host.strip_suffix(AGENT_DOMAIN)?.split_once('.'));
    let (agent, fleet) = names.ok_or("the address names no agent")?;
    let id = AgentId { fleet: fleet.parse()?, agent: agent.parse()? };
    // End a little earlier than the whole attempt, so that the caller learns the agent's reason.
    let end = Instant::now() + CONNECTING_MAX / 3 * 2;
    loop {
        match backend.open_route(&id).await {
            Err(refusal) if refusal.code() == Code::Unavailable && Instant::now() < end => {
                sleep(PAUSE).await
            }
            opened => return opened.map_err(|refusal| refusal.message().into()),
        }
    }
}

/// Opens connections to agents if it has a way to them, and otherwise to addresses.
#[derive(Clone)]
struct Connector(Option<Arc<dyn Backend>>);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Connection>>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let backend = self.0.clone();
        let connecting = async move {
            match &backend {
                Some(backend) => connect_agent(backend.as_ref(), &uri).await,
                None => Ok(Box::new(outbound::connect(&uri).await?) as Box<dyn Connection>),
            }
        };
        // An agent may have to wake before its node opens the connection.
        let waking = Duration::from_secs(if self.0.is_some() { WAKE_SECONDS_MAX } else { 0 });
        let limit = CONNECTING_MAX + waking;
        let late = move || format!("no connection within {} s", limit.as_secs());
        let timed = timeout(limit, connecting);
        async move { Ok(TokioIo::new(timed.await.map_err(|_| late())??)) }.boxed()
    }
}

/// The connections of this node to providers.
pub(super) struct Upstream {
    to_urls: Client<Connector, Body>,
    to_agents: Client<Connector, Body>,
}

impl Upstream {
    pub(super) fn new(backend: Arc<dyn Backend>) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(32);
        Self {
            to_urls: builder.build(Connector(None)),
            to_agents: builder.build(Connector(Some(backend))),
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
