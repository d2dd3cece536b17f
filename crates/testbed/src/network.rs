//! A network in memory, which drops packets as a firewall or a dead machine does.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{pending, ready},
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use fleet_client::network::{Incoming, Network, Socket};
use fleet_types::NodeId;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpConnectInfo;

/// Most bytes of a connection that wait for their reader.
const WINDOW_BYTES: usize = 1 << 20;
/// Most connections that wait for a listener.
const BACKLOG: usize = 1_024;

/// A caller, and the address that it calls.
type Way = (NodeId, String);

/// All machines and connections. The default drops nothing.
#[derive(Default)]
pub(crate) struct Switch(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    listeners: BTreeMap<String, (NodeId, mpsc::Sender<End>)>,
    blocked: BTreeSet<Way>,
    off: BTreeSet<NodeId>,
    /// The open connections, each with the flag that cuts it.
    open: Vec<(Way, Arc<AtomicBool>)>,
}

impl Tables {
    fn carries(&self, way: &Way) -> bool {
        let is_off = self.listeners.get(&way.1).is_some_and(|(node, _)| self.off.contains(node));
        !is_off && !self.off.contains(&way.0) && !self.blocked.contains(way)
    }

    fn cut_connections(&self) {
        for (_, is_cut) in self.open.iter().filter(|(way, _)| !self.carries(way)) {
            is_cut.store(true, Relaxed);
        }
    }
}

impl Switch {
    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns the network as a node sees it.
    pub(crate) fn plug(self: &Arc<Self>, node: NodeId) -> Arc<dyn Network> {
        Arc::new(Plug { switch: self.clone(), node })
    }

    pub(crate) fn reaches(&self, from: NodeId, address: &str) -> bool {
        self.tables().carries(&(from, address.into()))
    }

    pub(crate) fn is_on(&self, node: NodeId) -> bool {
        !self.tables().off.contains(&node)
    }

    /// Drops the packets of all connections from a node to an address.
    pub(crate) fn block(&self, from: NodeId, address: &str) {
        let mut tables = self.tables();
        tables.blocked.insert((from, address.into()));
        tables.cut_connections();
    }

    pub(crate) fn set_power(&self, node: NodeId, is_on: bool) {
        let mut tables = self.tables();
        if is_on {
            tables.off.remove(&node);
        } else {
            tables.off.insert(node);
            tables.cut_connections();
        }
    }
}

struct Plug {
    switch: Arc<Switch>,
    node: NodeId,
}

impl Network for Plug {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let mut tables = self.switch.tables();
        let way = (self.node, address.to_owned());
        if !tables.carries(&way) {
            return pending().boxed();
        }
        let is_cut = Arc::<AtomicBool>::default();
        let (near, far) = duplex(WINDOW_BYTES);
        let far = End { bytes: far, is_cut: is_cut.clone() };
        if tables.listeners.get(address).is_none_or(|(_, queue)| queue.try_send(far).is_err()) {
            return ready(Err(io::ErrorKind::ConnectionRefused.into())).boxed();
        }
        tables.open.retain(|(_, flag)| Arc::strong_count(flag) > 1);
        tables.open.push((way, is_cut.clone()));
        ready(Ok(Box::new(End { bytes: near, is_cut }) as Box<dyn Socket>)).boxed()
    }

    fn listen(&self, address: SocketAddr) -> Incoming {
        let (queue, accepted) = mpsc::channel(BACKLOG);
        self.switch.tables().listeners.insert(address.to_string(), (self.node, queue));
        let ends = TcpConnectInfo { local_addr: Some(address), remote_addr: Some(address) };
        ReceiverStream::new(accepted)
            .map(move |end| Ok((Box::new(end) as Box<dyn Socket>, ends.clone())))
            .boxed()
    }
}

/// One end of a connection. After a cut, it learns nothing more, not even of the other end's close.
struct End {
    bytes: DuplexStream,
    is_cut: Arc<AtomicBool>,
}

impl AsyncRead for End {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_cut.load(Relaxed) {
            return Poll::Pending;
        }
        Pin::new(&mut self.bytes).poll_read(context, buffer)
    }
}

impl AsyncWrite for End {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_cut.load(Relaxed) {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.bytes).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.bytes).poll_shutdown(context)
    }
}
