//! Carries bytes between a caller and a port of an agent.

use std::time::Duration;

use fleet_definition::{config_merge, definition::PublicPath, launch_plan::block};
use fleet_proto::{
    error::invalid_field,
    resource::{HOST_PREFIX, SOCKET_PREFIX},
    v1::{
        ConnectionOpened, ConnectionStart, OpenConnectionRequest, OpenConnectionResponse,
        agent::State, agent_spec::Idle, open_connection_request, open_connection_response::Part,
    },
};
use fleet_runtime::clock;
use fleet_types::{AgentId, FleetName};
use futures::{Stream, StreamExt, future::ready, stream};
use prost::bytes::Bytes;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, tcp::OwnedReadHalf},
    time::{Instant, sleep},
};
use tokio_util::io::{InspectReader, ReaderStream, StreamReader};
use tonic::{Code, Status, Streaming};

use super::{
    Answers, CopyBarrier, Target, WAKE_WAIT,
    counted::Counted,
    held_bytes::held,
    held_response::{FromAgent, ToAgent, hold},
    public, refused,
    sockets::{self, Socket},
    tcp_route::ServerEnd,
};
use crate::{
    agent::probe::connect,
    host::Host,
    node::{calls::CallKind, rest::Visit},
};

/// Most bytes in one message.
const PART_BYTES: usize = 64 * 1024;

/// Time for which a request from outside waits until its agent has woken. The entry for webhooks
/// then asks again, and can so tell a slow wake from a lost node.
const PUBLIC_WAKE_WAIT: Duration = Duration::from_secs(2);

/// Time after its launch in which an agent may still open a port.
const LISTEN_MAX: Duration = Duration::from_secs(30);

/// Writes what the caller sends, until the caller closes its side or the agent does not read any
/// more.
async fn write(mut requests: Streaming<OpenConnectionRequest>, mut agent: ToAgent) {
    while let Ok(Some(request)) = requests.message().await {
        if let Some(open_connection_request::Part::Data(data)) = request.part
            && agent.write_all(&data).await.is_err()
        {
            return;
        }
    }
    // This fails if the agent has closed the connection already.
    let _ = agent.shutdown().await;
}

/// Returns the bytes in the requests of a caller, up to the first error.
fn data_of(requests: Streaming<OpenConnectionRequest>) -> impl Stream<Item = Bytes> + Send {
    requests.scan((), |(), request| {
        ready(match request.ok().and_then(|it| it.part) {
            Some(open_connection_request::Part::Data(data)) => Some(data),
            _ => None,
        })
    })
}

/// Returns a reader that keeps its agent awake until the reader is dropped.
fn visiting(from_agent: OwnedReadHalf, visit: Option<Visit>) -> impl AsyncRead + Send + Unpin {
    InspectReader::new(from_agent, move |_| {
        let _kept = &visit;
    })
}

/// Returns whether a connection serves a visitor of a host name.
fn is_for_host_name(start: &ConnectionStart) -> bool {
    start.public_path.trim_start_matches(SOCKET_PREFIX).starts_with(HOST_PREFIX)
}

/// The bytes of an agent that wait for a copy of its HOME.
enum Held {
    /// The status of a webhook's answer, which is all that its sender reads.
    Status(CopyBarrier),
    /// Every byte at a host name, because any part of a stream can acknowledge a write.
    Bytes(FleetName, CopyBarrier),
}

/// An open connection to an agent.
pub struct Connection {
    agent: TcpStream,
    opened: ConnectionOpened,
    visit: Option<Visit>,
    /// None if a stop of the agent need not wait for this connection.
    counted: Option<Counted>,
    /// Set for a request from outside the cluster.
    barrier: Option<Held>,
    /// Set for a connection of a TCP route.
    tcp_route: Option<Box<ServerEnd>>,
    /// Set for a WebSocket from outside the cluster.
    socket: Option<Box<Socket>>,
}

impl Connection {
    /// Wraps a connection to an agent that never rests.
    pub fn new(agent: TcpStream, opened: ConnectionOpened) -> Self {
        Self {
            agent,
            opened,
            visit: None,
            counted: None,
            barrier: None,
            tcp_route: None,
            socket: None,
        }
    }

    fn split(self) -> (FromAgent, ToAgent) {
        let (from_agent, to_agent) = self.agent.into_split();
        let from_agent: FromAgent = Box::new(visiting(from_agent, self.visit));
        // The call counts until its held bytes have left, so that no move overtakes them.
        let (from_agent, barrier): (FromAgent, Option<CopyBarrier>) = match self.barrier {
            Some(Held::Bytes(fleet, barrier)) => {
                let parts = held(fleet, from_agent, move || barrier.clone().pass());
                (Box::new(StreamReader::new(parts.boxed())), None)
            }
            Some(Held::Status(barrier)) => (from_agent, Some(barrier)),
            None => (from_agent, None),
        };
        let (from_agent, to_agent): (FromAgent, ToAgent) = match self.counted {
            Some(counted) => counted.watch(from_agent, Box::new(to_agent)),
            None => (from_agent, Box::new(to_agent)),
        };
        match (self.socket, barrier) {
            (Some(socket), _) => socket.carry(from_agent, to_agent),
            (None, Some(barrier)) => hold(from_agent, to_agent, |it| barrier.pass_within(it)),
            (None, None) => (from_agent, to_agent),
        }
    }

    /// Returns the port on which the agent listens.
    pub fn port(&self) -> u32 {
        self.opened.port
    }

    /// Returns the connection for a caller on this node.
    pub fn into_stream(self) -> impl AsyncRead + AsyncWrite + Send + Unpin {
        let (from_agent, to_agent) = self.split();
        tokio::io::join(from_agent, to_agent)
    }

    /// Takes the parts that the client of a TCP route sends, and returns the agent's parts.
    pub fn carry_tcp_route(
        mut self,
        requests: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Answers<Bytes> {
        let Some(end) = self.tcp_route.take() else {
            return Box::pin(stream::iter([Err(Status::internal("the start named no TCP route"))]));
        };
        let (from_agent, to_agent) = self.split();
        end.serve(from_agent, to_agent, requests)
    }

    /// Carries bytes in both directions. `requests` lacks the first request, which named the port.
    pub fn carry(
        self,
        requests: Streaming<OpenConnectionRequest>,
    ) -> Answers<OpenConnectionResponse> {
        let opened = OpenConnectionResponse { part: Some(Part::Opened(self.opened.clone())) };
        if self.tcp_route.is_some() {
            let parts = self.carry_tcp_route(data_of(requests));
            let data = parts.map(|it| Ok(OpenConnectionResponse { part: Some(Part::Data(it?)) }));
            return Box::pin(stream::iter([Ok(opened)]).chain(data));
        }
        let (from_agent, to_agent) = self.split();
        fleet_runtime::spawn(write(requests, to_agent));
        let data = ReaderStream::with_capacity(from_agent, PART_BYTES);
        let data = data.map(|data| match data {
            Ok(data) => Ok(OpenConnectionResponse { part: Some(Part::Data(data)) }),
            Err(error) => Err(Status::aborted(format!("the agent's connection broke: {error}"))),
        });
        Box::pin(stream::iter([Ok(opened)]).chain(data))
    }
}

fn not_public(id: &AgentId, path: &str) -> Status {
    let why = format!("answers no requests from outside for {path:?}");
    refused(Code::NotFound, "PATH_NOT_PUBLIC", id, &why)
}

impl Host {
    /// Returns the number of the port on which an agent answers requests from outside.
    fn public_port(&self, id: &AgentId, start: &ConnectionStart) -> Result<u32, Status> {
        let path = &start.public_path;
        let assignment = self.assigned(id).ok_or_else(|| self.moved(id))?;
        if start.needs_web_chat && !assignment.spec.iter().any(|it| it.has_web_chat()) {
            return Err(not_public(id, path));
        }
        if let Some(path) =
            path.strip_prefix(SOCKET_PREFIX).or(is_for_host_name(start).then_some(path))
        {
            return sockets::port(&assignment, path).ok_or_else(|| not_public(id, path));
        }
        let definition = self.node().definition(&assignment);
        let texts = assignment.spec.iter().map(|spec| spec.config_json.as_str());
        let mut config = config_merge::combine(texts).unwrap_or_default();
        let mut is_used = |it: &&PublicPath| {
            it.when.is_empty() || !config_merge::values_at(&mut config, &it.when).is_empty()
        };
        let known = definition.iter().flat_map(|definition| &definition.public);
        let known: Vec<&PublicPath> = known.filter(&mut is_used).collect();
        let file = definition.as_ref().ok().and_then(|definition| definition.config.as_ref());
        let size = block(&assignment).size;
        let offset = |full: u16| file.map_or(full, |file| file.offset_in(full, size));
        let known = known.into_iter().map(|it| (it.path.as_str(), offset(it.port).into()));
        let listeners = file.map(|file| file.public_paths(&config, size)).unwrap_or_default();
        let known = known.chain(listeners.iter().map(|it| (it.0.as_str(), it.1.into())));
        let own = assignment.spec.iter().flat_map(|spec| &spec.public_paths);
        let own = own.map(|(path, port)| (path.as_str(), *port));
        public::port(path, known.chain(own)).ok_or_else(|| not_public(id, path))
    }

    /// Finds an agent with `idle: stop`, and neither starts it nor keeps it running. Returns none
    /// for any other agent.
    fn find_unvisited(&self, id: &AgentId) -> Option<Result<Target, Status>> {
        let assignment = self.assigned(id).filter(|it| it.run && !it.is_moving)?;
        assignment.spec.as_ref().filter(|spec| spec.idle() == Idle::Stop)?;
        let seen = self.observed().of(id).filter(|seen| seen.generation == assignment.generation);
        Some(match seen.map_or((false, 0), |seen| (seen.is_resting, seen.pid)) {
            (true, _) => {
                let why = "rests: connect without `only_if_running` to start it";
                Err(refused(Code::FailedPrecondition, "AGENT_RESTING", id, why))
            }
            (false, 0) => Err(self.away(id, "it is starting")),
            (false, pid) => Ok(Target { id: id.clone(), assignment, pid, visit: None }),
        })
    }

    /// Returns the status for a port on which nothing listens.
    fn closed(&self, id: &AgentId, why: &str) -> Status {
        let may_open: bool = self.observed().of(id).is_some_and(|seen| match seen.state() {
            State::Ready => {
                Duration::from_millis(clock::now().0.saturating_sub(seen.since_ms)) < LISTEN_MAX
            }
            state => matches!(state, State::Provisioning | State::Starting | State::Stopping),
        });
        if may_open { self.returning(id, why) } else { self.away(id, why) }
    }

    /// Connects to a port, for which an agent that has just come back from a stop gets `wait`.
    ///
    /// An agent without a probe is ready before it listens, and some open further ports later.
    async fn open_port(
        &self,
        target: &Target,
        port: u16,
        wait: Duration,
    ) -> Result<TcpStream, Status> {
        let began: Instant = Instant::now();
        loop {
            let why: String = match connect("127.0.0.1", port).await {
                Ok(agent) => return Ok(agent),
                Err(why) => why,
            };
            if let Some(end) = self.observed().of(&target.id).filter(|it| it.pid != target.pid) {
                return Err(self
                    .closed(&target.id, if end.message.is_empty() { &why } else { &end.message }));
            }
            match target.visit.as_ref().and_then(Visit::process_age).filter(|it| *it < LISTEN_MAX) {
                None => return Err(self.closed(&target.id, &why)),
                Some(_) if began.elapsed() >= wait => return Err(self.waking(&target.id)),
                // The pause adds at most a twentieth to the time of the start.
                Some(age) => sleep(age / 20).await,
            }
        }
    }

    /// Connects to a port of an agent on this node.
    ///
    /// # Errors
    /// If the agent does not run here, or nothing listens on the port. No byte has reached the
    /// agent then.
    pub async fn connect(
        &self,
        id: &AgentId,
        start: &ConnectionStart,
    ) -> Result<Connection, Status> {
        // Strangers must not learn whether the agent runs.
        let number = match start.public_path.as_str() {
            "" => start.port_offset,
            _ => self.public_port(id, start)?,
        };
        let wait = if start.public_path.is_empty() { WAKE_WAIT } else { PUBLIC_WAKE_WAIT };
        let target = match start.only_if_running.then(|| self.find_unvisited(id)).flatten() {
            Some(found) => found?,
            None => self.reach_within(id, wait).await?,
        };
        if (start.refuse_starting || is_for_host_name(start))
            && let Some(seen) = self.observed().of(id).filter(|it| it.state() == State::Starting)
        {
            return Err(self.returning(
                id,
                format!("it is starting: {}", seen.message).trim_end_matches(": "),
            ));
        }
        let block = block(&target.assignment);
        let offset = u16::try_from(number).ok().filter(|offset| *offset < block.size);
        let Some(port) = offset.map(|offset| block.base + offset) else {
            let value = number.to_string();
            let why = format!("{value} is too large: agent {id} has {} ports", block.size);
            return Err(invalid_field("PORT_INVALID", "start.port_offset", &value, why));
        };
        let is_request: bool = start.carries_one_request || !start.public_path.is_empty();
        let kind: CallKind = if is_request { CallKind::Request } else { CallKind::Bytes };
        let counted: Counted =
            Counted::admit(target.calls(), kind).ok_or_else(|| self.ending(id))?;
        // The web chat always has an open request for news, and repeats each of its requests.
        let counted: Option<Counted> = (!start.needs_web_chat).then_some(counted);
        let admit = |path| Socket::admit(self, id, &target.assignment, path, number).map(Box::new);
        let socket = start.public_path.strip_prefix(SOCKET_PREFIX).map(admit).transpose()?;
        let agent: TcpStream = self.open_port(&target, port, wait).await?;
        let (definition, variables) = self.definition(&target)?;
        // Small messages must not wait for more bytes.
        let _ = agent.set_nodelay(true);
        let is_first =
            offset == Some(0) && start.public_path.is_empty() && start.tcp_route.is_none();
        let has_page = is_first && !definition.page.is_empty();
        let page = if has_page {
            variables.fill(&definition.page).unwrap_or_default()
        } else {
            String::new()
        };
        let node_display_name = self.node().node_name.to_string();
        let tcp_route: Option<Box<ServerEnd>> = start.tcp_route.map(|routing| {
            let assignment = target.assignment.clone();
            Box::new(ServerEnd { host: self.clone(), id: id.clone(), assignment, routing })
        });
        let is_tcp_route: bool = tcp_route.is_some();
        let opened = ConnectionOpened { node_display_name, port: port.into(), page, is_tcp_route };
        let is_webhook: bool = !start.public_path.is_empty() && socket.is_none();
        let barrier = || CopyBarrier::new(self, id, &target.assignment);
        let of_host_name: Option<Held> =
            is_for_host_name(start).then(|| Held::Bytes(id.fleet.clone(), barrier()));
        let barrier = of_host_name.or_else(|| is_webhook.then(|| Held::Status(barrier())));
        Ok(Connection { agent, opened, visit: target.visit, counted, barrier, tcp_route, socket })
    }
}
