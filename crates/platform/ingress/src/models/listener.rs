//! Accepts the connections of agents on loopback.
//!
//! Any process of the machine can connect, and a connection shows no key before its first request.
//! So a new connection displaces the connection that has waited for a request for the longest time.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_runtime::next_connection;
use http::Request;
use http_body_util::BodyExt;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::Entry;
use crate::{
    http_api::{self, HttpApi},
    proxy::{self, Proxy, Tunnels},
};

/// Most connections without a call of an agent.
const IDLE_MAX: usize = 2_048;

/// Longest time until the next request of a connection. Client libraries give up a connection
/// sooner, so none of them sends a request just when the entry closes.
const WAITING_MAX: Duration = Duration::from_secs(620);

/// Pause between two attempts to bind the port or to accept, and between two savings of the
/// counters.
const PAUSE: Duration = Duration::from_secs(1);

/// Most connections that the kernel queues, for example while the daemon restarts.
const BACKLOG: u32 = 4_096;

/// Longest time for which a stopping daemon lets open calls end. New calls wait for that long.
const DRAINING_MAX: Duration = Duration::from_secs(20);

/// The running listener.
#[derive(Clone)]
pub struct Listening {
    draining: CancellationToken,
    /// Closes all connections.
    cutting: CancellationToken,
    connections: TaskTracker,
}

impl Listening {
    /// Leaves new connections to the next daemon, and waits a limited time for open calls to end.
    pub async fn drain(&self) {
        self.draining.cancel();
        self.connections.close();
        tracing::info!(connections = self.connections.len(), "waiting for open calls of agents");
        if tokio::time::timeout(DRAINING_MAX, self.connections.wait()).await.is_err() {
            tracing::warn!(calls = self.connections.len(), "cutting the open calls of agents");
            // A call is counted when it ends, which must be before the daemon saves its counters.
            self.cutting.cancel();
            self.connections.wait().await;
        }
    }
}

/// The connections without a call of an agent, by the numbers that they got when they began to
/// wait.
#[derive(Default)]
struct Waiting {
    by_number: BTreeMap<u64, CancellationToken>,
    last: u64,
}

/// One connection.
struct Connection {
    waiting: Arc<Mutex<Waiting>>,
    /// Its latest number among the waiting connections.
    number: Mutex<u64>,
    close: CancellationToken,
}

impl Connection {
    fn begin_waiting(&self) {
        let mut waiting = self.waiting.lock().expect("no holder panics");
        if waiting.by_number.len() >= IDLE_MAX {
            waiting.by_number.pop_first().into_iter().for_each(|(_, close)| close.cancel());
        }
        waiting.last += 1;
        let number = waiting.last;
        let previous =
            std::mem::replace(&mut *self.number.lock().expect("no holder panics"), number);
        waiting.by_number.remove(&previous);
        waiting.by_number.insert(number, self.close.clone());
    }

    fn end_waiting(&self) {
        let number = *self.number.lock().expect("no holder panics");
        self.waiting.lock().expect("no holder panics").by_number.remove(&number);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.end_waiting();
    }
}

/// A request that is being answered. The connection waits again when this value is dropped.
struct Exchange(Arc<Connection>);

impl Drop for Exchange {
    fn drop(&mut self) {
        self.0.begin_waiting();
    }
}

async fn converse(
    entry: Arc<Entry>,
    api: Arc<HttpApi>,
    stream: TcpStream,
    connection: Arc<Connection>,
    listening: Listening,
) {
    let Ok(SocketAddr::V4(client)) = stream.peer_addr() else { return };
    let Listening { draining, cutting, connections } = listening;
    let tunnels = Tunnels { tasks: connections, draining: draining.clone(), cutting };
    let proxy = Proxy { backend: entry.backend.clone(), client, tunnels };
    let has_request: CancellationToken = CancellationToken::new();
    let first_request: CancellationToken = has_request.clone();
    // The first bytes of an answer must not wait for more.
    let _ = stream.set_nodelay(true);
    let close = connection.close.clone();
    let answer = service_fn(move |request: Request<Incoming>| {
        connection.end_waiting();
        has_request.cancel();
        let (entry, exchange) = (entry.clone(), Exchange(connection.clone()));
        let api = api.clone();
        let proxy = proxy::is_asked(&request).then(|| proxy.clone());
        async move {
            let close = &exchange.0.close;
            let response = if let Some(proxy) = proxy {
                Box::pin(proxy.answer(request)).await
            } else if http_api::is_for_agents(request.uri().path()) {
                Box::pin(api.answer_agent(request, close)).await
            } else {
                entry.answer(request, close).await
            };
            let hold = move |frame| {
                let _held_by_the_body = &exchange;
                frame
            };
            Ok::<_, Infallible>(response.map(|body| body.map_frame(hold)))
        }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(WAITING_MAX).max_buf_size(64 << 10);
    let mut http = Box::pin(server.serve_connection(TokioIo::new(stream), answer).with_upgrades());
    let mut must_end = Box::pin(futures::FutureExt::fuse(async move {
        draining.cancelled().await;
        // The first request of a new connection may still be on its way.
        let _ = tokio::time::timeout(PAUSE, first_request.cancelled()).await;
    }));
    // Without the box, the compiler cannot prove that the task may change its thread.
    let served: Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>> =
        Box::pin(std::future::poll_fn(move |context| {
            if must_end.as_mut().poll(context).is_ready() {
                http.as_mut().graceful_shutdown();
            }
            http.as_mut().poll(context)
        }));
    if let Some(Err(error)) = close.run_until_cancelled(served).await {
        tracing::debug!(%error, "a connection to the entry for models ended");
    }
}

/// Binds a port of loopback. The listener does not block.
///
/// # Errors
/// When another program has the port.
pub fn bind(port: u16) -> io::Result<std::net::TcpListener> {
    let socket: TcpSocket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    socket.listen(BACKLOG)?.into_std()
}

/// Opens the port, and keeps trying while another program has it. The node's agents run meanwhile.
async fn keep_opening<F>(entry: &Entry, port: u16, open: impl Fn(u16) -> F) -> TcpListener
where
    F: Future<Output = io::Result<std::net::TcpListener>>,
{
    loop {
        let bound: io::Result<TcpListener> = open(port).await.and_then(TcpListener::from_std);
        let problem =
            bound.as_ref().err().map(|error| format!("cannot bind 127.0.0.1:{port}: {error}"));
        *entry.problem.lock().expect("no holder panics") = problem.unwrap_or_default();
        match bound {
            Ok(socket) => return socket,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn accept(entry: Arc<Entry>, api: Arc<HttpApi>, socket: TcpListener, listening: Listening) {
    let waiting = Arc::new(Mutex::default());
    loop {
        let (stream, _) =
            next_connection(&socket, "a connection to the entry for models", PAUSE).await;
        let close: CancellationToken = listening.cutting.child_token();
        let connection = Connection { waiting: waiting.clone(), number: Mutex::default(), close };
        connection.begin_waiting();
        listening.connections.spawn(converse(
            entry.clone(),
            api.clone(),
            stream,
            Arc::new(connection),
            listening.clone(),
        ));
    }
}

async fn keep_saving(entry: Arc<Entry>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        if entry.counters.is_unsaved() || entry.failures.is_unsaved() {
            entry.save_counters().await;
        }
    }
}

/// Serves the entry and `api` on a port of loopback until `stop`. `open` returns the port's
/// listener, which stems from [`bind`].
pub fn listen<F>(
    entry: &Arc<Entry>,
    api: HttpApi,
    port: u16,
    open: impl Fn(u16) -> F + Send + Sync + 'static,
    stop: &CancellationToken,
) -> Listening
where
    F: Future<Output = io::Result<std::net::TcpListener>> + Send + 'static,
{
    fleet_runtime::spawn(stop.clone().run_until_cancelled_owned(keep_saving(entry.clone())));
    let writing = entry.actions.clone().keep_writing();
    fleet_runtime::spawn(stop.clone().run_until_cancelled_owned(writing));
    let listening: Listening = Listening {
        draining: stop.child_token(),
        cutting: CancellationToken::new(),
        connections: TaskTracker::new(),
    };
    let handle: Listening = listening.clone();
    let entry: Arc<Entry> = entry.clone();
    fleet_runtime::spawn(handle.draining.clone().run_until_cancelled_owned(async move {
        let socket: TcpListener = keep_opening(&entry, port, open).await;
        accept(entry, Arc::new(api), socket, listening).await;
    }));
    handle
}
