//! Checks every request before a service sees it. The gate finds out who is calling, whether the
//! caller may make the call, and which node answers.
//!
//! TLS has checked the certificate already. The gate looks the call up in the table of methods
//! (`network/methods`), and gives the services a [`Principal`] for a node or a [`Caller`] for
//! anybody else. A call for the leader that reaches another node is forwarded unchanged, streams
//! included, so callers need not know the leader.
//!
//! Only voters check tokens. A worker passes every call with a token on to a voter, and a voter
//! reaches the node of an agent with its own certificate, so that no token travels to a worker.
//! A certificate cannot be passed on, and no node takes a worker's word, so a worker refuses it.

use std::{
    collections::HashMap,
    convert::Infallible,
    future::Future,
    net::{IpAddr, Ipv4Addr},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use fleet_client::{GrantToken, addresses::machine};
use fleet_core::{Rejection, State, model::Provider};
use fleet_proto::{
    error::from_rejection,
    resource,
    v1::{ConnectionStart, OpenConnectionRequest, open_connection_request::Part},
};
use fleet_raft::Node;
use fleet_runtime::shares::{self, Pool};
use fleet_types::{ClusterId, NodeId, Principal};
use futures::{FutureExt, future::BoxFuture};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::BodyExt;
use prost::Message;
use tonic::{
    Code, Status,
    body::Body,
    transport::server::{TcpConnectInfo, TlsConnectInfo},
};
use tower::{Layer, Service, ServiceExt};

use super::{
    admission::{self, Admitted, CALLER_HEADER, Call},
    caller::Caller,
    grants,
    leader_link::LeaderLink,
    membership::Membership,
    messages,
    pki::{self, Holder},
};
use crate::{
    network::{
        deadline,
        forwarding::{Destination, ForwardedCall, Forwarder},
        methods::{Answerer, Callers, METRICS, Method},
        outcome, plain_http, unread, waits,
    },
    proposer::not_leader,
};

/// Header of calls that one node forwards for another. The value counts how often the call was
/// forwarded.
pub const HOPS_HEADER: &str = "fleet-passed-on";
/// A call is forwarded at most this often, from a worker to a voter and from the voter to the
/// leader.
const HOPS_MAX: u32 = 2;
/// Most simultaneous calls of callers without a certificate, who can ask to join and for a node's
/// health. The number is limited because each call takes memory until it is answered.
const ANONYMOUS_MAX: usize = 64;
const ANONYMOUS_PER_MACHINE_MAX: usize = 8;
/// Longest time for a call without a certificate, including its arrival.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Most certificates whose holders are remembered.
const KNOWN_MAX: usize = 1_024;

/// Header with which a node asks a voter for a connection to the agent behind a model route.
pub const ROUTE_HEADER: &str = "fleet-model-route";

/// Hands a request to the services of this node.
pub(super) type Serve = Box<dyn FnOnce(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send>;

/// The callers that a listener admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admits {
    /// Everybody whom the table of methods admits.
    Operators,
    /// Nodes of the cluster.
    Nodes,
}

/// The layer that checks the requests of a listener.
#[derive(Clone)]
pub struct Gate {
    cluster: ClusterId,
    admits: Admits,
    /// Forwards calls to other nodes; none where calls are never forwarded.
    forwarder: Option<Arc<Forwarder>>,
    /// Reaches the leader; none where only nodes call.
    pub(super) leader: Option<Arc<LeaderLink>>,
    known: Arc<Mutex<HashMap<Vec<u8>, Option<Holder>>>>,
    anonymous_calls: Pool<IpAddr>,
    /// Knows the nodes and the grants; none on a worker.
    pub(super) raft: Option<Node>,
    /// Knows what the leader last reported to this node.
    host: Option<Arc<dyn Membership>>,
}

fn unavailable(reason: &str, message: &str) -> Status {
    fleet_proto::error::status(Code::Unavailable, reason, message, &[])
}

/// Returns how often a call was forwarded.
pub fn hops(headers: &HeaderMap) -> u32 {
    let value = headers.get(HOPS_HEADER).and_then(|value| value.to_str().ok());
    value.map_or(0, |text| text.parse().unwrap_or(HOPS_MAX))
}

fn remote_address(request: &Request<Body>) -> IpAddr {
    let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
    let from = connection.and_then(|it| it.get_ref().remote_addr());
    from.map_or(Ipv4Addr::UNSPECIFIED.into(), |from| from.ip())
}

/// Returns the first message of a call of `OpenConnection`, which stays in the request.
async fn connection_start(request: &mut Request<Body>) -> Result<ConnectionStart, Status> {
    let (first, body) = messages::peek(std::mem::take(request.body_mut())).await?;
    *request.body_mut() = body;
    match first.and_then(|bytes| OpenConnectionRequest::decode(bytes).ok()?.part) {
        Some(Part::Start(start)) => Ok(start),
        _ => Err(admission::not_allowed("the first message names no agent")),
    }
}

/// Returns whether a node has an agent whose fleet has a route to the port that `start` names.
fn has_route(state: &State, node: NodeId, start: &ConnectionStart) -> bool {
    let Ok(target) = resource::parse_agent("name", &start.name) else { return false };
    let target = Provider::Agent(target);
    let fleets = state.placed_on(node).filter_map(|id| state.fleets().get(&id.fleet));
    let mut routes = fleets.flat_map(|fleet| fleet.models.routes.values());
    start.port_offset == 0 && routes.any(|route| route.provider == target)
}

/// Sends a call to another node, and returns its answer.
async fn forward(
    forwarder: Arc<Forwarder>,
    Destination { channel, address, turn }: Destination,
    mut request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let limit = deadline::of(request.headers());
    let hops = hops(request.headers());
    if hops >= HOPS_MAX {
        return Err(not_leader(None));
    }
    request.headers_mut().insert(HOPS_HEADER, HeaderValue::from(hops + 1));
    let call = ForwardedCall::new(forwarder, turn);
    let answer = channel.oneshot(request).await.unwrap_or_else(|error| {
        if let Some(limit) = limit.filter(|_| deadline::is_cause(&error)) {
            return deadline::passed(limit).into_http();
        }
        outcome::of_forwarded(&error, &address).into_http()
    });
    let code = Status::from_header_map(answer.headers()).map(|status| status.code());
    // A member that is unavailable, or does not know the outcome, may no longer lead. The next call
    // then goes to another member.
    if !matches!(code, Some(Code::Unavailable | Code::Unknown)) {
        call.answered();
    }
    Ok(answer)
}

/// Turns an error of gRPC into an error of HTTP. Otherwise Prometheus would take a refusal for an
/// empty list of metrics.
fn as_plain_http(answer: Response<Body>) -> Response<Body> {
    let Some(status) = Status::from_header_map(answer.headers()) else { return answer };
    let mut plain = Response::new(Body::new(format!("{}\n", status.message())));
    *plain.status_mut() = match status.code() {
        Code::Unauthenticated => http::StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => http::StatusCode::FORBIDDEN,
        _ => http::StatusCode::SERVICE_UNAVAILABLE,
    };
    plain
}

impl Gate {
    /// Creates a gate for a listener that only nodes call, and whose calls are never forwarded.
    pub fn for_nodes(cluster: ClusterId) -> Self {
        Self {
            cluster,
            admits: Admits::Nodes,
            forwarder: None,
            leader: None,
            known: Arc::default(),
            anonymous_calls: Pool::new(ANONYMOUS_MAX, ANONYMOUS_PER_MACHINE_MAX),
            raft: None,
            host: None,
        }
    }

    /// Creates the gate of the public API, which forwards calls that this node does not answer.
    pub fn for_api(cluster: ClusterId, forwarder: Arc<Forwarder>, leader: Arc<LeaderLink>) -> Self {
        let (forwarder, leader) = (Some(forwarder), Some(leader));
        Self { admits: Admits::Operators, forwarder, leader, ..Self::for_nodes(cluster) }
    }

    /// Checks callers against the state of `raft`, or on a worker against what `host` has heard.
    #[must_use]
    pub fn with_nodes_of(self, raft: Option<Node>, host: Arc<dyn Membership>) -> Self {
        Self { raft, host: Some(host), ..self }
    }

    /// Returns whether a node was removed. Its certificate is still valid.
    fn is_removed(&self, node: NodeId) -> bool {
        let Some(raft) = &self.raft else {
            return self.host.as_ref().is_some_and(|host| host.is_removed(node));
        };
        // The number of a node is the index of the entry that admitted the node, so this voter may
        // not know a node with a higher number yet.
        let applied = *raft.applied_index().borrow();
        let is_known = |state: &State| {
            state.cluster().is_none() || state.nodes().contains_key(&node) || node.0 > applied
        };
        !raft.read(is_known)
    }

    /// Returns whether the cluster refuses the certificates of operators.
    pub(super) fn have_certificates_ended(&self) -> bool {
        let is_in_state = |raft: &Node| raft.read(State::certificates_ended).is_some();
        self.host.as_ref().is_some_and(|host| host.are_certificates_ended())
            || self.raft.as_ref().is_some_and(is_in_state)
    }

    fn holder(&self, request: &Request<Body>) -> Option<Holder> {
        let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>()?;
        let certificates = connection.peer_certs()?;
        let der = certificates.first()?.as_ref();
        let mut known = self.known.lock().expect("no holder panics");
        if let Some(holder) = known.get(der) {
            return holder.clone();
        }
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        let holder = pki::holder(&self.cluster, der);
        known.insert(der.to_vec(), holder.clone());
        holder
    }

    /// Takes a slot for the call of a caller without a known credential, if a slot is free.
    fn take_slot(&self, from: IpAddr) -> Result<shares::Part<IpAddr>, Status> {
        let busy = "too many callers without a certificate at once; try again";
        self.anonymous_calls.take(machine(from)).ok_or_else(|| unavailable("OVERLOADED", busy))
    }

    /// Returns the sender of a call, unless the certificate and the headers rule the call out.
    fn admit(&self, request: &Request<Body>) -> Result<Admitted, Status> {
        let holder = self.holder(request);
        let node = holder.as_ref().and_then(Holder::node);
        let method = Method::of(request.uri().path());
        let admits_removed = method.callers == Callers::VotersEvenIfRemoved && self.raft.is_none();
        if let Some(node) = node.filter(|node| !admits_removed && self.is_removed(*node)) {
            return Err(from_rejection(&Rejection::NodeUnknown(node)));
        }
        let call = Call {
            cluster: &self.cluster,
            method,
            holder: holder.as_ref(),
            headers: request.headers(),
            // Consensus calls often, and its port takes no certificate of an operator anyway.
            has_ended: self.admits == Admits::Operators && self.have_certificates_ended(),
        };
        match (self.admits, node) {
            (Admits::Operators, _) => call.admit(),
            (Admits::Nodes, Some(node))
                if method.callers == Callers::Nodes || call.is_from_trusted_node() =>
            {
                Ok(Admitted::Node(node))
            }
            (Admits::Nodes, _) => Err(admission::refusal(call.holder)),
        }
    }

    /// Returns the holder of a token. Asks the leader before it refuses a token, because the grant
    /// may be newer than the state of this voter.
    async fn identify(
        &self,
        raft: &Node,
        token: &GrantToken,
        takes_invitation: bool,
        from: IpAddr,
    ) -> Result<Caller, Status> {
        let find = if takes_invitation { grants::check_with_invitations } else { grants::check };
        let leader = self.leader.as_ref().ok_or_else(|| not_leader(None))?;
        let check = || find(raft, leader, &token.name, &grants::hash(token)).map(Caller::Grant);
        if let Ok(caller) = check() {
            return Ok(caller);
        }
        let _slot = self.take_slot(from)?;
        Box::pin(leader.catch_up()).await?;
        check()
    }

    /// Returns the node to which a call goes next; none if this node answers.
    fn next(
        &self,
        request: &Request<Body>,
    ) -> Result<Option<(Arc<Forwarder>, Destination)>, Status> {
        let answerer = Method::of(request.uri().path()).answerer;
        let Some(forwarder) = self.forwarder.clone().filter(|_| answerer != Answerer::CalledNode)
        else {
            return Ok(None);
        };
        if self.raft.is_none() && hops(request.headers()) > 0 {
            // Nodes forward these calls to voters only.
            return Err(not_leader(None));
        }
        Ok(forwarder.next(answerer)?.map(|destination| (forwarder, destination)))
    }

    /// Answers a call that needs no further check, or forwards it.
    async fn route(&self, request: Request<Body>, serve: Serve) -> Result<Response<Body>, Status> {
        match self.next(&request)? {
            Some((forwarder, destination)) => {
                Box::pin(forward(forwarder, destination, request)).await
            }
            None => Ok(serve(request).await),
        }
    }

    /// Passes a call with a token on from a worker to a voter.
    async fn relay(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        if let Some((forwarder, destination)) = self.next(&request)? {
            return forward(forwarder, destination, request).await;
        }
        let forwarder = self.forwarder.clone().ok_or_else(|| not_leader(None))?;
        // A command must end with its caller, so the call gets a connection that closes then.
        let (destination, closes) = forwarder.to_voter()?;
        let hold = move |frame| {
            let _held_by_the_body = &closes;
            frame
        };
        let answer = forward(forwarder, destination, request).await?;
        let has_body = !hyper::body::Body::is_end_stream(answer.body());
        Ok(if has_body { answer.map(|body| Body::new(body.map_frame(hold))) } else { answer })
    }

    /// Answers a checked caller, or forwards the call.
    async fn answer_caller(
        &self,
        caller: Caller,
        mut request: Request<Body>,
        serve: Serve,
    ) -> Result<Response<Body>, Status> {
        caller.check_role_for(request.uri().path())?;
        let next: Option<(Arc<Forwarder>, Destination)> = self.next(&request)?;
        if self.raft.is_none() {
            return Err(admission::not_via_worker());
        }
        let Some((forwarder, destination)) = next else {
            return self.serve(caller, request, serve).await;
        };
        let name = HeaderValue::try_from(caller.name()).expect("names are ASCII");
        request.headers_mut().insert(CALLER_HEADER, name);
        Box::pin(forward(forwarder, destination, request)).await
    }

    /// Answers an admitted call, or forwards it.
    ///
    /// Calls to other nodes are boxed, because each call would otherwise carry their state.
    async fn answer(
        self: Arc<Self>,
        admitted: Admitted,
        mut request: Request<Body>,
        serve: Serve,
    ) -> Result<Response<Body>, Status> {
        let from = remote_address(&request);
        match admitted {
            Admitted::Anonymous => {
                let _slot = self.take_slot(from)?;
                let answer =
                    tokio::time::timeout(ANONYMOUS_TIMEOUT, self.route(request, serve)).await;
                answer
                    .map_err(|_| unavailable("OVERLOADED", "the call took too long; try again"))?
            }
            Admitted::Node(node) => {
                request.extensions_mut().insert(Principal::Node(node));
                self.route(request, serve).await
            }
            Admitted::Webhook => {
                if connection_start(&mut request).await?.public_path.is_empty() {
                    return Err(admission::not_via_worker());
                }
                Ok(serve(request).await)
            }
            Admitted::ModelRoute(node) => {
                let start = connection_start(&mut request).await?;
                let raft = self.raft.as_ref().ok_or_else(|| not_leader(None))?;
                if !raft.read(|state| has_route(state, node, &start)) {
                    return Err(admission::not_allowed("no agent of the node has a route there"));
                }
                request.headers_mut().remove(HOPS_HEADER);
                Ok(serve(request).await)
            }
            Admitted::AgentOn(node, agent) => {
                let raft = self.raft.as_ref().ok_or_else(|| not_leader(None))?;
                if raft.read(|state| state.home_of(&agent)) != Some(node) {
                    return Err(unavailable("AGENT_MOVED", "the calling agent is on another node"));
                }
                self.answer_caller(Caller::Agent(agent), request, serve).await
            }
            Admitted::Known(caller) => self.answer_caller(caller, request, serve).await,
            Admitted::Token(token) => {
                let Some(raft) = &self.raft else { return Box::pin(self.relay(request)).await };
                let takes_invitation = request.uri().path() == grants::ACCEPT_INVITATION;
                let caller = self.identify(raft, &token, takes_invitation, from).await?;
                self.answer_caller(caller, request, serve).await
            }
        }
    }
}

impl<S> Layer<S> for Gate {
    type Service = Gated<S>;

    fn layer(&self, inner: S) -> Gated<S> {
        Gated { gate: Arc::new(self.clone()), inner }
    }
}

/// A service behind a [`Gate`].
#[derive(Clone)]
pub struct Gated<S> {
    gate: Arc<Gate>,
    inner: S,
}

type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

fn serve_with<S>(services: S) -> Serve
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Send + 'static,
    S::Future: Send,
{
    Box::new(move |request| {
        outcome::of_served(services.oneshot(request)).map(|Ok(response)| response).boxed()
    })
}

impl<S> Service<Request<Body>> for Gated<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        // Calls between nodes need no such limit, because nodes understand the errors of expired
        // timers.
        let is_public = self.gate.admits == Admits::Operators;
        let request = if is_public { request.map(unread::read_to_end) } else { request };
        if let Some(refusal) = plain_http::refusal(&request) {
            return Box::pin(std::future::ready(Ok(refusal)));
        }
        let limit = deadline::of(request.headers()).filter(|_| is_public);
        let finish =
            if request.uri().path() == METRICS { as_plain_http } else { std::convert::identity };
        let admitted = match self.gate.admit(&request) {
            Ok(admitted) => admitted,
            Err(refusal) => return Box::pin(std::future::ready(Ok(finish(refusal.into_http())))),
        };
        let ready = self.inner.clone();
        let inner = std::mem::replace(&mut self.inner, ready);
        let gate = self.gate.clone();
        // A worker cannot check a token, and must not hold the requests of unknown callers.
        let can_check = gate.raft.is_some() || !matches!(admitted, Admitted::Token(_));
        let answer: Answer = if is_public && can_check && waits::is_first_stop(&request) {
            let attempt = move |request| {
                let gate = gate.clone();
                let serve = serve_with(inner.clone());
                let admitted = gate.admit(&request);
                async move { gate.answer(admitted?, request, serve).await }.boxed()
            };
            Box::pin(waits::repeat(request, attempt).map(Ok))
        } else {
            let answer = gate.answer(admitted, request, serve_with(inner));
            Box::pin(answer.map(move |answer| Ok(finish(answer.unwrap_or_else(Status::into_http)))))
        };
        match limit {
            Some(limit) => deadline::within(limit, answer),
            None => answer,
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::Member;
    use fleet_types::NodeId;
    use tokio::{net::TcpListener, sync::watch, time::Instant};

    use super::*;
    use crate::auth::pki::Authority;

    const LIST: &str = "/fleet.v1.NodeService/ListNodes";

    #[tokio::test]
    async fn a_member_that_does_not_answer_is_not_called_next() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api_address = silent.local_addr().unwrap().to_string();
        let member =
            |node_id| Member { node_id, api_address: api_address.clone(), ..Member::default() };
        let (_members, known) = watch::channel((1..=3).map(member).collect());
        let cluster = "0123456789abcdef".parse().unwrap();
        let identity = Authority::create(&cluster).unwrap().issue_admin().unwrap();
        let forwarder = Arc::new(Forwarder::new(NodeId(9), None, known, identity));
        let gate =
            Gate::for_api(cluster, forwarder.clone(), Arc::new(LeaderLink::new(forwarder, None)));
        let turn =
            || gate.forwarder.as_ref().unwrap().next(Answerer::Leader).unwrap().unwrap().turn;
        let before = turn();
        let own: Serve = Box::new(|_| std::future::ready(Response::new(Body::empty())).boxed());
        let request = Request::builder().uri(LIST).body(Body::empty()).unwrap();
        let mut call = Arc::new(gate.clone()).answer(Admitted::Anonymous, request, own).boxed();
        assert!(futures::poll!(&mut call).is_pending());
        assert_eq!(turn(), before);
        drop(call);
        assert_eq!(turn(), before + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn anonymous_callers_take_few_slots_and_not_for_long() {
        let cluster = "0123456789abcdef".parse().unwrap();
        let gate = Gate { admits: Admits::Operators, ..Gate::for_nodes(cluster) };
        let silent = |_| std::future::pending::<Result<Response<Body>, Infallible>>();
        let mut gated = gate.layer(tower::service_fn(silent));
        let mut ask = || {
            let request = Request::builder().uri("/fleet.v1.JoinService/JoinCluster");
            let request = request.header("content-type", "application/grpc");
            gated.call(request.body(Body::empty()).unwrap())
        };
        let refused = |answer: Result<Response<Body>, _>| {
            let status = Status::from_header_map(answer.unwrap().headers()).unwrap();
            fleet_proto::error::reason(&status).as_deref() == Some("OVERLOADED")
        };
        let began = Instant::now();
        let mut waiting: Vec<_> = (0..ANONYMOUS_PER_MACHINE_MAX).map(|_| ask()).collect();
        for answer in &mut waiting {
            assert!(futures::poll!(answer).is_pending());
        }
        assert!(refused(ask().await), "there is no slot left");
        assert_eq!(began.elapsed(), Duration::ZERO);
        for answer in waiting {
            assert!(refused(answer.await));
        }
    }
}
