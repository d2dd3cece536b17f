//! Lets a test put a simulated network below the TLS connections between nodes.

use std::{cell::RefCell, io, net::SocketAddr, sync::Arc};

use futures::{future::BoxFuture, stream::BoxStream};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::server::TcpConnectInfo;

/// One end of a connection.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// The connections that a listener accepts.
pub type Incoming = BoxStream<'static, io::Result<(Box<dyn Socket>, TcpConnectInfo)>>;

/// A replacement for TCP, as one machine sees it.
pub trait Network: Send + Sync {
    /// Connects to `host:port`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>>;

    /// Accepts connections at an address.
    fn listen(&self, address: SocketAddr) -> Incoming;
}

thread_local! {
    static REPLACEMENT: RefCell<Option<Arc<dyn Network>>> = const { RefCell::new(None) };
}

/// Sets the network of this thread; none for TCP.
pub fn replace_for_tests(network: Option<Arc<dyn Network>>) {
    REPLACEMENT.set(network);
}

/// Returns the simulated network of this thread, if a test has set one.
pub fn replacement() -> Option<Arc<dyn Network>> {
    REPLACEMENT.with_borrow(Clone::clone)
}
