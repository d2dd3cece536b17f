//! Connects to providers, and keeps the connections to addresses for later calls.
//!
//! Each call to an agent has a connection of its own. So the agent's node knows which calls are
//! open, and can refuse a new one before its first byte while the agent is being stopped.
//!
//! A connection breaks once the provider's machine has been silent for 30 s. A call would otherwise
//! wait for 10 minutes on a node that has lost its uplink, and keep its agent from leaving. Only a
//! silence that begins while a large request is being sent goes unnoticed.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_client::outbound::{self, Options};
use fleet_proto::error::is_parked;
use fleet_types::{AgentId, limits::WAKE_SECONDS_MAX};
use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use http::{
    HeaderMap, Request, Response, Uri,
    header::{CONTENT_LENGTH, HOST, LINK, LOCATION},
};
use hyper::{
    body::{Body as _, Incoming},
    client::conn::http1,
};
use hyper_util::{
    client::legacy::{self, Client, connect::Connected},
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use socket2::{SockRef, TcpKeepalive};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::either::Either;
use tonic::Code;

use super::{Body, Error, reached::Reached};
use crate::backend::{Backend, Connection};

/// End of the host names under which routes know agents. No real host has such a name.
const AGENT_DOMAIN: &str = ".agent.invalid";

/// Longest time to open a connection. This includes the wait for an agent that moves.
const CONNECTING_MAX: Duration = Duration::from_secs(15);

/// Further wait for an agent that starts or moves, if the call has no other target. The official
/// libraries give up after 600 s.
const START_WAIT: Duration = Duration::from_secs(290);

/// Marks a request that has no further target, and therefore waits for an agent's start.
#[derive(Clone)]
pub(super) struct LastTarget;

/// Pause between two attempts to reach an agent.
const PAUSE: Duration = Duration::from_millis(250);

/// Time for which an unused connection stays open.
const IDLE_MAX: Duration = Duration::from_secs(50);

/// Longest time without an acknowledged packet. A thinking model's machine still acknowledges them.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(30);

/// Finds such a silence while a call waits for its answer.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);

/// Largest request that uses a kept connection. A machine buffers this much for a busy server.
const KEPT_BYTES_MAX: u64 = 48 << 10;

/// Says whether a connection serves later calls, too.
#[derive(Clone, Copy, PartialEq)]
enum Use {
    Kept,
    Once,
}

fn length_of(request: &Request<Body>) -> Option<u64> {
    let stated = || request.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
    request.body().size_hint().upper().or_else(stated)
}

fn break_on_silence(stream: &outbound::Stream, usage: Use) -> io::Result<()> {
    let socket: SockRef<'_> = match stream {
        Either::Left(plain) => SockRef::from(plain),
        Either::Right(encrypted) => SockRef::from(encrypted.get_ref().0),
    };
    socket.set_tcp_keepalive(&KEEPALIVE)?;
    // A kept connection may be dead before a request leaves, which the keepalive does not notice.
    // This limit does, but would also end a large request that a busy server leaves unread.
    socket.set_tcp_user_timeout((usage == Use::Kept).then_some(UNACKNOWLEDGED_MAX))
}

impl legacy::connect::Connection for Box<dyn Connection> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// Returns the base address under which routes know an agent.
pub(super) fn base_of(agent: &AgentId) -> String {
    format!("http://{}.{}{AGENT_DOMAIN}", agent.agent, agent.fleet)
}

fn late(limit: Duration) -> Error {
    format!("no connection within {} s", limit.as_secs()).into()
}

/// Returns a connection to an agent, and the port on which the agent listens.
async fn connect_agent(
    backend: &dyn Backend,
    uri: &Uri,
    start_wait: Duration,
) -> Result<(Box<dyn Connection>, u32), Error> {
    let names = uri.host().and_then(|host| host.strip_suffix(AGENT_DOMAIN)?.split_once('.'));
    let (agent, fleet) = names.ok_or("the address names no agent")?;
    let id = AgentId { fleet: fleet.parse()?, agent: agent.parse()? };
    // End a little earlier than the whole attempt, so that the caller learns the agent's reason.
    let end = Instant::now() + CONNECTING_MAX / 3 * 2 + start_wait;
    loop {
        match backend.open_route(&id).await {
            Err(refusal)
                if refusal.code() == Code::Unavailable
                    && !is_parked(&refusal)
                    && Instant::now() < end =>
            {
                sleep(PAUSE).await
            }
            opened => return opened.map_err(|refusal| refusal.message().into()),
        }
    }
}

/// Replaces the origin `own`, which an agent has taken from `Host`, in its redirects and links.
/// On the caller's node, that port may belong to another agent.
fn rebase_links(headers: &mut HeaderMap, own: &str, base: &str) {
    let rebase = |url: &str| match url.strip_prefix(own) {
        Some(rest) if rest.is_empty() || rest.starts_with(['/', '?', '>']) => {
            format!("{base}{rest}")
        }
        _ => url.to_owned(),
    };
    for (name, value) in headers.iter_mut() {
        if (name == LOCATION || name == LINK)
            && let Ok(text) = value.to_str()
            && let Ok(new) = Vec::from_iter(text.split('<').map(rebase)).join("<").parse()
        {
            *value = new;
        }
    }
}

fn exchange(
    stream: Box<dyn Connection>,
    request: Request<Body>,
) -> BoxFuture<'static, hyper::Result<Response<Incoming>>> {
    let handshake = http1::handshake::<_, Body>(TokioIo::new(stream));
    let answer = handshake.and_then(|(mut sender, connection)| {
        fleet_runtime::spawn(connection);
        sender.send_request(request)
    });
    answer.boxed()
}

/// Sends a request as a program beside the agent would, because many servers refuse each other
/// `Host`, as a guard against DNS rebinding.
async fn send_to_agent(
    backend: &dyn Backend,
    mut request: Request<Body>,
) -> Result<Response<Incoming>, Error> {
    let uri: Uri = request.uri().clone();
    let start_wait: Duration =
        request.extensions().get::<LastTarget>().map_or(Duration::ZERO, |_| START_WAIT);
    // An agent may have to wake before its node opens the connection.
    let limit: Duration = CONNECTING_MAX + Duration::from_secs(WAKE_SECONDS_MAX) + start_wait;
    let connecting = timeout(limit, connect_agent(backend, &uri, start_wait));
    let (stream, port) = connecting.await.map_err(|_| late(limit))??;
    let host: String = format!("localhost:{port}");
    request.headers_mut().insert(HOST, host.parse()?);
    let query: String = uri.query().map(|it| format!("?{it}")).unwrap_or_default();
    *request.uri_mut() = format!("{}{query}", uri.path()).parse()?;
    let mut answer: Response<Incoming> = exchange(stream, request).await?;
    let base: String = format!("http://{}", uri.host().unwrap_or_default());
    rebase_links(answer.headers_mut(), &format!("http://{host}"), &base);
    Ok(answer)
}

/// Opens connections to addresses.
#[derive(Clone)]
struct Connector(Arc<Options>, Arc<Reached>, Use);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Connection>>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self(options, reached, usage) = self.clone();
        let connecting = async move {
            let connect = || outbound::connect_with(&uri, &options);
            let stream = reached.connect(uri.host().unwrap_or_default(), connect).await?;
            break_on_silence(&stream, usage)?;
            Ok::<_, Error>(Box::new(stream) as Box<dyn Connection>)
        };
        let timed = timeout(CONNECTING_MAX, connecting);
        async move { Ok(TokioIo::new(timed.await.map_err(|_| late(CONNECTING_MAX))??)) }.boxed()
    }
}

type Pool = Client<Connector, Body>;

fn pool(connector: Connector) -> Pool {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_MAX)
        .pool_max_idle_per_host(32)
        .build(connector)
}

/// Sends a request over a connection of its own, which needs no node.
pub(super) async fn send_once(
    request: Request<Body>,
    options: Options,
) -> Result<Response<Incoming>, Error> {
    Ok(pool(Connector(Arc::new(options), Arc::default(), Use::Once)).request(request).await?)
}

/// The connections of this node to providers.
pub(super) struct Upstream {
    /// The pools with the times of their last use. Routes share a pool only if their options are
    /// equal, so that no route uses a connection that only another route's CA has verified.
    to_urls: Mutex<HashMap<Options, (Pool, Instant)>>,
    reached: Arc<Reached>,
    backend: Arc<dyn Backend>,
}

impl Upstream {
    pub(super) fn new(backend: Arc<dyn Backend>) -> Self {
        Self { to_urls: Mutex::default(), reached: Arc::default(), backend }
    }

    fn new_pool(&self, options: Options, usage: Use) -> Pool {
        pool(Connector(Arc::new(options), self.reached.clone(), usage))
    }

    fn pool_for(&self, options: Options) -> Pool {
        let mut pools: MutexGuard<'_, HashMap<Options, (Pool, Instant)>> =
            self.to_urls.lock().expect("no holder panics");
        if let Some((known, used)) = pools.get_mut(&options) {
            *used = Instant::now();
            return known.clone();
        }
        pools.retain(|_, (_, used)| used.elapsed() < IDLE_MAX);
        let new: Pool = self.new_pool(options.clone(), Use::Kept);
        pools.insert(options, (new.clone(), Instant::now()));
        new
    }

    /// Sends a request, and returns the beginning of the answer. Follows no redirect.
    ///
    /// `options` is none if the provider is an agent.
    pub(super) async fn send(
        &self,
        request: Request<Body>,
        options: Option<Options>,
    ) -> Result<Response<Incoming>, Error> {
        let Some(options) = options else {
            return Box::pin(send_to_agent(self.backend.as_ref(), request)).await;
        };
        let pool: Pool = match length_of(&request) {
            Some(..=KEPT_BYTES_MAX) => self.pool_for(options),
            _ => self.new_pool(options, Use::Once),
        };
        Ok(pool.request(request).await?)
    }
}
