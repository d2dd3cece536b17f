//! Carries both ends of the connections of TCP routes.
//!
//! The ends exchange parts of bytes, on one node or through `OpenConnection`. An empty part ends
//! one direction, like a FIN. The server's end finishes its answers after both directions have
//! ended. Everything else breaks the connection, and the client then gets a reset, so that it never
//! takes half an answer for a whole one.

use std::{
    collections::BTreeSet,
    io,
    net::{SocketAddr, SocketAddrV4},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use fleet_process::socket_owner;
use fleet_proto::{
    host::Assignment,
    v1::{ModelRoute, TcpRouting},
};
use fleet_types::{AgentId, HostPort};
use futures::{Stream, StreamExt, future::try_join};
use prost::bytes::{Bytes, BytesMut};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest},
    net::{
        TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{io::ReaderStream, sync::CancellationToken};
use tonic::Status;

use super::{Answers, CopyBarrier, held_bytes::held};
use crate::{
    host::{Host, class_of},
    lease::guard::Guard,
    proxy::Permit,
};

/// Most bytes in a part that waits for no copy.
const PART_BYTES: usize = 32 << 10;
/// Pause between probes of a client. They find a client that has closed its socket while the server
/// keeps its own direction open.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// Longest time for which the answers to a client that has gone are discarded.
const DISCARDING_MAX: Duration = Duration::from_secs(10);

/// The way to a server's end: the sender of the client's parts, and the server's parts.
pub type TcpLink = (mpsc::Sender<Bytes>, Answers<Bytes>);

fn broken(why: impl std::fmt::Display) -> Status {
    Status::aborted(format!("the connection broke: {why}"))
}

/// Writes the client's parts up to the empty one. Returns none if the client has gone.
async fn write(
    requests: &mut (impl Stream<Item = Bytes> + Unpin),
    server: &mut (impl AsyncWrite + Unpin),
) -> Option<io::Result<()>> {
    loop {
        let part: Bytes = requests.next().await?;
        if part.is_empty() {
            return Some(server.shutdown().await);
        }
        if let Err(error) = server.write_all(&part).await {
            return Some(Err(error));
        }
    }
}

async fn exchange(
    from_server: impl Stream<Item = io::Result<Bytes>>,
    mut to_server: impl AsyncWrite + Unpin,
    requests: impl Stream<Item = Bytes>,
    answers: &mpsc::Sender<Result<Bytes, Status>>,
) -> Result<(), Status> {
    let has_answered: CancellationToken = CancellationToken::new();
    let answering = async {
        let mut parts = pin!(from_server.chain(futures::stream::iter([Ok(Bytes::new())])));
        while let Some(part) = parts.next().await {
            answers.send(Ok(part.map_err(broken)?)).await.map_err(broken)?;
        }
        has_answered.cancel();
        Ok(())
    };
    let writing = async {
        let gone = || broken("the client has gone");
        let mut requests = pin!(requests);
        let written: io::Result<()> =
            write(&mut requests, &mut to_server).await.ok_or_else(gone)?;
        // A server that reads no more may have said why, so its last words come first.
        tokio::select! {
            () = has_answered.cancelled() => written.map_err(broken),
            _ = requests.count() => Err(gone()),
        }
    };
    try_join(answering, writing).await.map(drop)
}

/// Runs a server's end until `cut`, and returns the server's parts.
fn serve(
    from_server: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    to_server: impl AsyncWrite + Send + Unpin + 'static,
    requests: impl Stream<Item = Bytes> + Send + 'static,
    cut: impl Future<Output = ()> + Send + 'static,
) -> Answers<Bytes> {
    let (answers, received) = mpsc::channel(1);
    fleet_runtime::spawn(async move {
        let outcome: Result<(), Status> = tokio::select! {
            biased;
            () = cut => Err(broken("the lease has ended")),
            () = answers.closed() => return,
            outcome = exchange(from_server, to_server, requests, &answers) => outcome,
        };
        if let Err(error) = outcome {
            // This fails if the client has gone.
            let _ = answers.send(Err(error)).await;
        }
    });
    Box::pin(ReceiverStream::new(received))
}

/// The end of a connection at an agent of this node.
pub(super) struct ServerEnd {
    pub(super) host: Host,
    pub(super) id: AgentId,
    pub(super) assignment: Arc<Assignment>,
    pub(super) routing: TcpRouting,
}

impl ServerEnd {
    pub(super) fn serve(
        self,
        from_agent: impl AsyncRead + Send + Unpin + 'static,
        to_agent: impl AsyncWrite + Send + Unpin + 'static,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Answers<Bytes> {
        let Self { host, id, assignment, routing } = self;
        // The kernel drops the last packets of an agent without a lease, so no read would end.
        let guard: Guard = host.class_context(class_of(&assignment)).guard.clone();
        let parts = if routing.wait_for_copy {
            let fleet = id.fleet.clone();
            held(fleet, from_agent, move || CopyBarrier::new(&host, &id, &assignment).pass())
                .boxed()
        } else {
            ReaderStream::with_capacity(from_agent, PART_BYTES).boxed()
        };
        serve(parts, to_agent, requests, async move { guard.lease_ended().await })
    }
}

/// Passes the client's bytes on. Returns only if the connection is broken.
async fn send(
    mut client: ReadHalf<'_>,
    requests: mpsc::Sender<Bytes>,
    has_lease: impl Fn() -> bool,
) {
    let mut buffer: BytesMut = BytesMut::new();
    loop {
        buffer.reserve(PART_BYTES);
        let Ok(count) = client.read_buf(&mut buffer).await else { return };
        if !has_lease() {
            return;
        }
        let is_sent: bool = tokio::select! {
            biased;
            sent = requests.send(Bytes::copy_from_slice(&buffer)) => sent.is_ok(),
            _ = client.ready(Interest::ERROR) => return,
        };
        buffer.clear();
        if count == 0 || !is_sent {
            // The answers say how the connection ends, unless the client resets it first.
            let _ = client.ready(Interest::ERROR).await;
            return;
        }
    }
}

/// Passes the server's bytes on, until the answers end or fail.
async fn receive(mut client: WriteHalf<'_>, answers: &mut Answers<Bytes>) -> io::Result<()> {
    while let Some(Ok(part)) = answers.next().await {
        if part.is_empty() {
            // The answer is whole, and its last bytes must still arrive.
            SockRef::from(client.as_ref()).set_linger(None)?;
            client.shutdown().await?;
        }
        client.write_all(&part).await?;
    }
    Ok(())
}

/// Runs a client's end until `revoked`. The socket must reset its connection when it is dropped.
async fn carry(
    mut socket: TcpStream,
    (requests, mut answers): TcpLink,
    has_lease: impl Fn() -> bool,
    revoked: impl Future<Output = ()>,
) {
    let (from_client, to_client) = socket.split();
    tokio::select! {
        () = revoked => {}
        () = send(from_client, requests, has_lease) => {}
        _ = receive(to_client, &mut answers) => {}
    }
    drop(socket);
    // The end of the requests may wait behind bytes that the server reads only after its answer.
    let discarding = async { while let Some(Ok(_)) = answers.next().await {} };
    let _ = timeout(DISCARDING_MAX, discarding).await;
}

/// An agent of this node that has connected to the port of one of its TCP routes.
pub struct TcpClient {
    socket: TcpStream,
    /// The addresses of the client and of the listener.
    ends: (SocketAddrV4, SocketAddrV4),
    uid: u32,
    fleet: String,
    permit: Permit,
}

impl Host {
    /// Returns the ports of the TCP routes that the agents of this node have.
    pub fn tcp_ports(&self) -> watch::Receiver<BTreeSet<u16>> {
        self.proxy.tcp_routes.ports.subscribe()
    }

    /// Finds the agent and the route of a new connection. Resets the connection if there are none.
    pub fn admit_tcp_client(&self, socket: TcpStream) -> Option<TcpClient> {
        let options: SockRef<'_> = SockRef::from(&socket);
        // The kernel then also resets the connection if the daemon dies.
        options.set_linger(Some(Duration::ZERO)).ok()?;
        options.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE)).ok()?;
        socket.set_nodelay(true).ok()?;
        let ends = (socket.peer_addr().ok()?, socket.local_addr().ok()?);
        let (SocketAddr::V4(client), SocketAddr::V4(listener)) = ends else { return None };
        let uid: u32 = socket_owner(client, listener).ok()?;
        // After a reset of this connection, the owner would be that of a later one.
        socket.peer_addr().ok()?;
        let assignment = self.proxy.tcp_routes.client(uid)?;
        let now: Arc<Assignment> = assignment.borrow().clone();
        let guard: Guard = self.class_context(class_of(&now)).guard.clone();
        let permit: Permit = self.proxy.permit(assignment, guard, listener.port())?;
        Some(TcpClient { socket, ends: (client, listener), uid, fleet: now.fleet.clone(), permit })
    }
}

impl TcpClient {
    /// Returns the name of the route, as `fleet/route`.
    pub fn route_name(&self) -> String {
        format!("{}/{}", self.fleet, self.permit.name)
    }

    /// Returns the route.
    pub fn route(&self) -> &ModelRoute {
        &self.permit.route
    }

    /// Returns the limit of connections that the agent has reached, in words.
    pub fn reached_limit(&self) -> Option<&str> {
        self.permit.slot.as_ref().err().map(String::as_str)
    }

    /// Returns false once the client has closed its socket. A half-close does not count.
    pub fn is_waiting(&self) -> bool {
        socket_owner(self.ends.0, self.ends.1).is_ok_and(|uid| uid == self.uid)
    }

    /// Returns when the lease has ended, the route has changed, or the agent has left the node.
    pub async fn revoked(&self) {
        self.permit.revoked().await;
    }

    /// Connects to a server outside the cluster.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the server cannot be reached.
    pub async fn connect_outside(&self, server: &HostPort) -> Result<TcpLink, Status> {
        let failed =
            |why: String| Status::unavailable(format!("cannot connect to {server}: {why}"));
        let stream = self.permit.connect(server).await.map_err(failed)?;
        let (from_server, to_server) = tokio::io::split(stream);
        let (requests, received) = mpsc::channel(1);
        let parts = ReaderStream::with_capacity(from_server, PART_BYTES);
        let guard: Guard = self.permit.guard.clone();
        let cut = async move { guard.lease_ended().await };
        Ok((requests, serve(parts, to_server, ReceiverStream::new(received), cut)))
    }

    /// Carries bytes in both directions until the connection ends.
    pub async fn carry(self, link: TcpLink) {
        let Self { socket, permit, .. } = self;
        carry(socket, link, || permit.has_lease(), permit.revoked()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    /// Returns a client and a server with both ends between them, and the means to end the lease.
    async fn routed() -> (TcpStream, TcpStream, CancellationToken) {
        let (client, accepted) = pair().await;
        SockRef::from(&accepted).set_linger(Some(Duration::ZERO)).unwrap();
        let (connected, server) = pair().await;
        let (from_server, to_server) = connected.into_split();
        let (requests, received) = mpsc::channel(1);
        let lease = CancellationToken::new();
        let cut = lease.clone().cancelled_owned();
        let answers =
            serve(ReaderStream::new(from_server), to_server, ReceiverStream::new(received), cut);
        fleet_runtime::spawn(carry(accepted, (requests, answers), || true, pending()));
        (client, server, lease)
    }

    async fn say_all(from: &mut TcpStream, to: &mut TcpStream) {
        let said: Vec<u8> = vec![7; 8 << 20];
        let mut heard: Vec<u8> = Vec::new();
        let saying = async {
            from.write_all(&said).await?;
            from.shutdown().await
        };
        try_join(saying, to.read_to_end(&mut heard)).await.unwrap();
        assert!(heard == said);
    }

    #[tokio::test]
    async fn each_side_may_end_its_direction_first() {
        let (mut client, mut server, _lease) = routed().await;
        say_all(&mut client, &mut server).await;
        say_all(&mut server, &mut client).await;
        let (mut client, mut server, _lease) = routed().await;
        say_all(&mut server, &mut client).await;
        say_all(&mut client, &mut server).await;
    }

    #[tokio::test]
    async fn a_cut_is_no_end_of_the_answer() {
        let (mut client, _server, lease) = routed().await;
        lease.cancel();
        assert_eq!(client.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn a_side_that_has_gone_stops_the_writer_at_the_other_side() {
        for is_client_gone in [true, false] {
            let (client, server, _lease) = routed().await;
            let (gone, mut writer) =
                if is_client_gone { (client, server) } else { (server, client) };
            drop(gone);
            while writer.write_all(&[0; 1_000]).await.is_ok() {}
        }
    }
}
