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
use futures::{FutureExt, StreamExt, future::BoxFuture, task::AtomicWaker};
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
    /// The blocked ways, each as often as faults block it.
    blocked: Vec<Way>,
    off: BTreeSet<NodeId>,
    /// The open connections.
    open: Vec<(Way, Arc<Wire>)>,
}

/// The fate of a connection.
#[derive(Default)]
struct Wire {
    is_cut: AtomicBool,
    /// True once the way of a cut connection has healed. Both ends then get an error, because the
    /// bytes of the meantime are gone.
    is_reset: AtomicBool,
    readers: [AtomicWaker; 2],
}

impl Tables {
    fn carries(&self, way: &Way) -> bool {
        let is_off = self.listeners.get(&way.1).is_some_and(|(node, _)| self.off.contains(node));
        !is_off && !self.off.contains(&way.0) && !self.blocked.contains(way)
    }

    fn cut_connections(&self) {
        for (_, wire) in self.open.iter().filter(|(way, _)| !self.carries(way)) {
            wire.is_cut.store(true, Relaxed);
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

    /// Returns whether packets get through, and the listener has not ended.
    pub(crate) fn reaches(&self, from: NodeId, address: &str) -> bool {
        let tables = self.tables();
        let has_ended = tables.listeners.get(address).is_some_and(|(_, queue)| queue.is_closed());
        tables.carries(&(from, address.into())) && !has_ended
    }

    pub(crate) fn is_on(&self, node: NodeId) -> bool {
        !self.tables().off.contains(&node)
    }

    /// Drops the packets of all connections from a node to an address.
    pub(crate) fn block(&self, from: NodeId, address: &str) {
        let mut tables = self.tables();
        tables.blocked.push((from, address.into()));
        tables.cut_connections();
    }

    /// Takes one [`Switch::block`] back.
    pub(crate) fn unblock(&self, from: NodeId, address: &str) {
        let mut tables = self.tables();
        let healed: Way = (from, address.into());
        let position = tables.blocked.iter().position(|way| *way == healed);
        tables.blocked.swap_remove(position.expect("a blocked way"));
        for (way, wire) in &tables.open {
            if *way == healed && tables.carries(way) && wire.is_cut.load(Relaxed) {
                wire.is_reset.store(true, Relaxed);
                wire.readers.iter().for_each(AtomicWaker::wake);
            }
        }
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
        let wire = Arc::<Wire>::default();
        let (near, far) = duplex(WINDOW_BYTES);
        let far = End { bytes: far, wire: wire.clone(), side: 1 };
        if tables.listeners.get(address).is_none_or(|(_, queue)| queue.try_send(far).is_err()) {
            return ready(Err(io::ErrorKind::ConnectionRefused.into())).boxed();
        }
        tables.open.retain(|(_, wire)| Arc::strong_count(wire) > 1);
        tables.open.push((way, wire.clone()));
        ready(Ok(Box::new(End { bytes: near, wire, side: 0 }) as Box<dyn Socket>)).boxed()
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
    wire: Arc<Wire>,
    side: usize,
}

impl AsyncRead for End {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.wire.readers[self.side].register(context.waker());
        if self.wire.is_reset.load(Relaxed) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if self.wire.is_cut.load(Relaxed) {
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
        if self.wire.is_cut.load(Relaxed) {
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
