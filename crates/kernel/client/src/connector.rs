//! Opens the TCP and TLS connection of a channel, and shares a failure among all waiting calls.
//!
//! A channel of tonic queues its calls, and gives a failed attempt to connect only to the first
//! call. With tonic's own connector, the fiftieth call for a dead node would wait for fifty
//! timeouts. This connector also does the TLS handshake, because the kernel still accepts TCP
//! connections for a daemon that hangs.

use std::{
    error::Error,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt, future::select_ok};
use http::Uri;
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use nix::sys::socket::{setsockopt, sockopt::TcpMaxSeg};
use rustls::pki_types::ServerName;
use tokio::{
    net::{TcpSocket, TcpStream, lookup_host},
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::{
    ConnectError,
    transport::{Channel, Endpoint},
};
use tower::{BoxError, ServiceExt, service_fn};

use crate::{
    identity::Identity,
    network::{self, Socket},
};

/// Longest time for the handshake of TCP, and again for the handshake of TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for which further calls get the previous failure. The queue empties in this time.
const SHARED_MAX: Duration = Duration::from_millis(250);
/// Shortest attempt whose failure is shared. A quick refusal delays no other call, and the daemon
/// may listen again at any moment.
const SLOW: Duration = Duration::from_millis(50);
/// Age from which a failure says nothing about the present. A channel stops polling an attempt
/// whose callers have left, so the next call may find a timeout that is long past.
const ABANDONED: Duration = Duration::from_secs(30);
/// Time without traffic after which the kernel probes a connection.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);
/// Size of the TCP segments that every IP network carries, in bytes (RFC 879).
const SMALL_SEGMENT_BYTES: u32 = 536;

type Connection = TokioIo<TlsStream<Box<dyn Socket>>>;

/// A failed attempt to connect.
#[derive(Clone)]
struct Failure {
    error: Arc<dyn Error + Send + Sync>,
    shared_until: Instant,
}

impl Failure {
    /// Notes the failure of a handshake that began at `began`.
    fn new(error: impl Into<BoxError>, began: Instant) -> Self {
        let took: Duration = began.elapsed();
        let is_shared: bool = (SLOW..ABANDONED).contains(&took);
        let shared: Duration = if is_shared { took.min(SHARED_MAX) } else { Duration::ZERO };
        Self { error: error.into().into(), shared_until: Instant::now() + shared }
    }
}

/// Opens a TCP connection on which both ends send only small segments.
async fn connect_small(uri: Uri) -> io::Result<TcpStream> {
    let connect = async |address: SocketAddr| -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        setsockopt(&socket, TcpMaxSeg, &SMALL_SEGMENT_BYTES)?;
        socket.set_nodelay(true)?;
        socket.connect(address).await
    };
    let addresses =
        lookup_host(uri.authority().map(ToString::to_string).unwrap_or_default()).await?;
    let attempts: Vec<_> = addresses.map(|address| connect(address).boxed()).collect();
    if attempts.is_empty() {
        return Err(io::Error::other("the name has no address"));
    }
    Ok(select_ok(attempts).await?.0)
}

/// Connects one channel to its node.
pub(crate) struct Connector {
    tcp: HttpConnector,
    has_small_packets: bool,
    tls: TlsConnector,
    name: ServerName<'static>,
    previous: Mutex<Option<Failure>>,
}

impl Connector {
    /// Creates a connector for a server whose certificate must contain `name`.
    pub(crate) fn new(identity: &Identity, name: String) -> Result<Self, BoxError> {
        let mut tcp: HttpConnector = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(TCP_KEEPALIVE));
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let tls: TlsConnector = Arc::new(identity.client_tls()?).into();
        Ok(Self {
            tcp,
            has_small_packets: false,
            tls,
            name: name.try_into()?,
            previous: Mutex::default(),
        })
    }

    pub(crate) fn with_small_packets(self) -> Self {
        Self { has_small_packets: true, ..self }
    }

    /// Returns a channel that connects on first use.
    pub(crate) fn into_channel(self, endpoint: Endpoint) -> Channel {
        let connector: Arc<Self> = Arc::new(self);
        Channel::new(service_fn(move |uri: Uri| connector.clone().connect(uri)), endpoint)
    }

    async fn connect_tcp(&self, uri: Uri) -> Result<Box<dyn Socket>, BoxError> {
        if let Some((network, address)) = network::replacement().zip(uri.authority()) {
            return Ok(timeout(CONNECT_TIMEOUT, network.connect(address.as_str())).await??);
        }
        if self.has_small_packets {
            return Ok(Box::new(timeout(CONNECT_TIMEOUT, connect_small(uri)).await??));
        }
        Ok(Box::new(self.tcp.clone().oneshot(uri).await?.into_inner()))
    }

    async fn attempt(&self, uri: Uri) -> Result<Connection, Failure> {
        let began: Instant = Instant::now();
        let stream = self.connect_tcp(uri).await.map_err(|error| Failure::new(error, began))?;
        let began: Instant = Instant::now();
        let handshake = self.tls.connect(self.name.clone(), stream);
        match timeout_at(began + CONNECT_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => Ok(TokioIo::new(stream)),
            Ok(Err(error)) => Err(Failure::new(error, began)),
            Err(elapsed) => Err(Failure::new(elapsed, began)),
        }
    }

    /// Fails with a [`ConnectError`], by which callers know that nothing was sent.
    async fn connect(self: Arc<Self>, uri: Uri) -> Result<Connection, ConnectError> {
        let previous: Option<Failure> = self.previous.lock().expect("no holder panics").clone();
        let failure: Failure = match previous.filter(|it| Instant::now() < it.shared_until) {
            Some(failure) => failure,
            None => match self.attempt(uri).await {
                Ok(connection) => return Ok(connection),
                Err(failure) => failure,
            },
        };
        *self.previous.lock().expect("no holder panics") = Some(failure.clone());
        Err(ConnectError(Box::new(failure.error)))
    }
}
