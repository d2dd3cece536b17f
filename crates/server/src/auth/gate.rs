//! Checks every request before a service sees it. The gate finds out who is calling, whether the
//! caller may make the call, and which node answers.
//!
//! TLS has checked the certificate already. The gate turns it into a [`Principal`] for the
//! services, and looks the call up in the table of methods (`network/methods.rs`). A call for the
//! leader that reaches another node is forwarded unchanged, streams included, so callers need not
//! know the leader.

use std::{
    collections::HashMap,
    future::Future,
    net::Ipv4Addr,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use fleet_core::{Rejection, State};
use fleet_host::Host;
use fleet_proto::error::from_rejection;
use fleet_raft::Node;
use fleet_types::{ClusterId, NodeId, Principal};
use http::{HeaderMap, HeaderValue, Request, Response};
use tonic::{
    Code, Status,
    body::Body,
    transport::server::{TcpConnectInfo, TlsConnectInfo},
};
use tower::{Layer, Service};

use super::pki;
use crate::network::{
    connection_limits::{Slot, SlotLimits, Slots},
    deadline,
    forwarding::{Destination, ForwardedCall, Forwarder},
    methods::{Answerer, Callers, Method},
    outcome,
};

/// Header of calls that one node forwards for another. The value counts how often the call was
/// forwarded.
pub(crate) const HOPS_HEADER: &str = "fleet-passed-on";
/// A call is forwarded at most this often, from a worker to a voter and from the voter to the
/// leader.
const HOPS_MAX: u32 = 2;
/// Most simultaneous calls of callers without a certificate, who can ask to join and for a node's
/// health. The number is limited because each call takes memory until it is answered.
const ANONYMOUS_MAX: SlotLimits = SlotLimits { total: 64, per_machine: 8 };
/// Longest time for a call without a certificate, including its arrival.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Most certificates whose holders are remembered.
const KNOWN_MAX: usize = 1_024;

/// The callers that a listener admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admits {
    /// Operators, nodes that forward calls of operators, and callers without a certificate that
    /// join or ask for a node's health.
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
    known: Arc<Mutex<HashMap<Vec<u8>, Option<Principal>>>>,
    anonymous_calls: Slots,
    /// Knows which nodes were removed; none on a worker.
    raft: Option<Node>,
    /// Knows which nodes were removed, as the leader last reported to this node.
    host: Option<Host>,
}

impl Gate {
    /// Creates a gate that admits the callers of `admits`, and forwards calls that this node does
    /// not answer by `forwarder`.
    pub fn new(cluster: ClusterId, admits: Admits, forwarder: Option<Forwarder>) -> Self {
        let forwarder = forwarder.map(Arc::new);
        Self {
            cluster,
            admits,
            forwarder,
            known: Arc::default(),
            anonymous_calls: Slots::default(),
            raft: None,
            host: None,
        }
    }

    /// Refuses nodes that were removed from the cluster, as far as `raft` knows, or `host` on a
    /// worker.
    #[must_use]
    pub fn with_nodes_of(self, raft: Option<Node>, host: Host) -> Self {
        Self { raft, host: Some(host), ..self }
    }

    /// Creates a gate for a listener that only nodes call, and whose calls are never forwarded.
    pub fn for_nodes(cluster: ClusterId) -> Self {
        Self::new(cluster, Admits::Nodes, None)
    }

    /// Returns whether a node was removed. Certificates have no end that would keep the node out.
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

    fn principal(&self, request: &Request<Body>) -> Option<Principal> {
        let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>()?;
        let certificates = connection.peer_certs()?;
        let der = certificates.first()?.as_ref();
        let mut known = self.known.lock().expect("no holder panics");
        if let Some(principal) = known.get(der) {
            return *principal;
        }
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        let principal = pki::principal(&self.cluster, der);
        known.insert(der.to_vec(), principal);
        principal
    }

    /// Takes a slot for the call of a caller without a certificate, if a slot is free.
    fn take_slot(&self, request: &Request<Body>) -> Option<Slot> {
        let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
        let from = connection.and_then(|it| it.get_ref().remote_addr());
        let from = from.map_or(Ipv4Addr::UNSPECIFIED.into(), |from| from.ip());
        self.anonymous_calls.take(from, ANONYMOUS_MAX)
    }

    /// Returns the caller of an admitted call; none for a caller without a certificate.
    fn admit(&self, request: &Request<Body>) -> Result<Option<Principal>, Status> {
        let principal = self.principal(request);
        let callers = Method::of(request.uri().path()).callers;
        let admits_removed = callers == Callers::NodesEvenIfRemoved && self.raft.is_none();
        if let Some(Principal::Node(node)) = principal
            && !admits_removed
            && self.is_removed(node)
        {
            return Err(from_rejection(&Rejection::NodeUnknown(node)));
        }
        let is_forwarded = hops(request.headers()) > 0;
        let allowed = match self.admits {
            Admits::Nodes => matches!(principal, Some(Principal::Node(_))),
            Admits::Operators => may_call(callers, principal, is_forwarded),
        };
        if allowed {
            return Ok(principal);
        }
        let (message, way_out) = match principal {
            None => (
                "the call has no client certificate of this cluster",
                "use the context that init wrote",
            ),
            Some(_) => ("the certificate does not allow this call", "use an operator's context"),
        };
        let message = format!("{message}; {way_out}");
        let code = if principal.is_none() { Code::Unauthenticated } else { Code::PermissionDenied };
        Err(fleet_proto::error::status(code, "NOT_ALLOWED", message, &[]))
    }
}

/// Returns whether the API listener admits `principal` to a method that is meant for `callers`.
fn may_call(callers: Callers, principal: Option<Principal>, is_forwarded: bool) -> bool {
    let is_for_nodes = matches!(callers, Callers::Nodes | Callers::NodesEvenIfRemoved);
    match principal {
        // The node that received the call first has checked the rights of its caller.
        Some(Principal::Node(_)) => is_for_nodes || is_forwarded,
        Some(Principal::Admin) => !is_for_nodes && !is_forwarded,
        None => callers == Callers::Anyone && !is_forwarded,
    }
}

/// Returns how often a call was forwarded.
pub(crate) fn hops(headers: &HeaderMap) -> u32 {
    let value = headers.get(HOPS_HEADER).and_then(|value| value.to_str().ok());
    value.map_or(0, |text| text.parse().unwrap_or(HOPS_MAX))
}

impl<S> Layer<S> for Gate {
    type Service = Gated<S>;

    fn layer(&self, inner: S) -> Gated<S> {
        Gated { gate: self.clone(), inner }
    }
}

/// A service behind a [`Gate`].
#[derive(Clone)]
pub struct Gated<S> {
    gate: Gate,
    inner: S,
}

type Answer<E> = Pin<Box<dyn Future<Output = Result<Response<Body>, E>> + Send>>;

fn refuse<E: 'static>(status: Status) -> Answer<E> {
    Box::pin(async move { Ok(status.into_http()) })
}

fn unavailable(reason: &str, message: String) -> Status {
    fleet_proto::error::status(Code::Unavailable, reason, message, &[])
}

/// Answers a caller without a certificate, or refuses the call after [`ANONYMOUS_TIMEOUT`].
async fn with_timeout<E>(answer: Answer<E>, _slot: Slot) -> Result<Response<Body>, E> {
    let late = || unavailable("OVERLOADED", "the call took too long; try again".into());
    tokio::time::timeout(ANONYMOUS_TIMEOUT, answer).await.unwrap_or_else(|_| Ok(late().into_http()))
}

impl<S> Service<Request<Body>> for Gated<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Answer<S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // Calls between nodes need no such limit, because nodes understand the errors of expired
        // timers.
        let is_public = self.gate.admits == Admits::Operators;
        match deadline::of(request.headers()).filter(|_| is_public) {
            Some(limit) => deadline::within(limit, self.admit_and_answer(request)),
            None => self.admit_and_answer(request),
        }
    }
}

impl<S> Gated<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    /// Answers a call if its caller may make it.
    fn admit_and_answer(&mut self, request: Request<Body>) -> Answer<S::Error> {
        match self.gate.admit(&request) {
            Ok(Some(principal)) => self.answer(request, Some(principal)),
            Ok(None) => match self.gate.take_slot(&request) {
                Some(slot) => Box::pin(with_timeout(self.answer(request, None), slot)),
                None => {
                    let busy = "too many callers without a certificate at once; try again";
                    refuse(unavailable("OVERLOADED", busy.into()))
                }
            },
            Err(status) => refuse(status),
        }
    }

    /// Answers an admitted call, or forwards it.
    fn answer(
        &mut self,
        mut request: Request<Body>,
        principal: Option<Principal>,
    ) -> Answer<S::Error> {
        let answerer = Method::of(request.uri().path()).answerer;
        let is_for_leader = answerer != Answerer::CalledNode;
        let forwarder = self.gate.forwarder.clone().filter(|_| is_for_leader);
        let is_from_node = matches!(principal, Some(Principal::Node(_)));
        if forwarder.is_some() && is_from_node && self.gate.raft.is_none() {
            // Nodes forward these calls to voters only.
            return refuse(crate::proposer::not_leader(None));
        }
        let next = match forwarder.as_ref().map(|forwarder| forwarder.next(answerer)).transpose() {
            Ok(next) => next.flatten(),
            Err(status) => return refuse(status),
        };
        if let (Some(Destination { mut channel, turn }), Some(forwarder)) = (next, forwarder) {
            let limit = deadline::of(request.headers());
            let hops = hops(request.headers());
            if hops >= HOPS_MAX {
                return refuse(crate::proposer::not_leader(None));
            }
            request.headers_mut().insert(HOPS_HEADER, HeaderValue::from(hops + 1));
            let call = ForwardedCall::new(forwarder, turn);
            return Box::pin(async move {
                let answer = match std::future::poll_fn(|cx| channel.poll_ready(cx)).await {
                    Ok(()) => channel.call(request).await,
                    Err(error) => Err(error),
                };
                let answer = answer.unwrap_or_else(|error| {
                    if let Some(limit) = limit.filter(|_| deadline::is_cause(&error)) {
                        return deadline::passed(limit).into_http();
                    }
                    outcome::of_forwarded(&error).into_http()
                });
                let code = Status::from_header_map(answer.headers()).map(|status| status.code());
                // A member that is unavailable, or does not know the outcome, may no longer lead.
                // The next call then goes to another member.
                if !matches!(code, Some(Code::Unavailable | Code::Unknown)) {
                    call.answered();
                }
                Ok(answer)
            });
        }
        if let Some(principal) = principal {
            request.extensions_mut().insert(principal);
        }
        let ready = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, ready);
        Box::pin(outcome::of_served(async move { inner.call(request).await }))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use fleet_proto::v1::Member;
    use fleet_types::NodeId;
    use tokio::{net::TcpListener, sync::watch, time::Instant};

    use super::*;
    use crate::auth::pki::Authority;

    const LIST: &str = "/fleet.v1.NodeService/ListNodes";
    const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";

    #[tokio::test]
    async fn a_member_that_does_not_answer_is_not_called_next() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api_address = silent.local_addr().unwrap().to_string();
        let member =
            |node_id| Member { node_id, api_address: api_address.clone(), ..Member::default() };
        let (_members, known) = watch::channel((1..=3).map(member).collect());
        let cluster = "0123456789abcdef".parse().unwrap();
        let identity = Authority::create(&cluster).unwrap().issue_admin().unwrap();
        let forwarder = Forwarder::new(NodeId(9), None, known, identity);
        let gate = Gate::new(cluster, Admits::Operators, Some(forwarder));
        let turn =
            || gate.forwarder.as_ref().unwrap().next(Answerer::Leader).unwrap().unwrap().turn;
        let before = turn();
        let own = |_| std::future::ready(Ok::<_, Infallible>(Response::new(Body::empty())));
        let request = Request::builder().uri(LIST).body(Body::empty()).unwrap();
        let mut call = gate.layer(tower::service_fn(own)).answer(request, Some(Principal::Admin));
        assert!(futures::poll!(&mut call).is_pending());
        assert_eq!(turn(), before);
        drop(call);
        assert_eq!(turn(), before + 1);
    }

    #[test]
    fn each_caller_reaches_only_its_own_methods() {
        let node = Some(Principal::Node(NodeId(1)));
        let admin = Some(Principal::Admin);
        // The columns say who is admitted: no certificate, an operator, a node.
        for (callers, direct) in [
            (Callers::Anyone, [true, true, false]),
            (Callers::Operators, [false, true, false]),
            (Callers::Nodes, [false, false, true]),
            (Callers::NodesEvenIfRemoved, [false, false, true]),
        ] {
            let admitted =
                |is_forwarded| [None, admin, node].map(|it| may_call(callers, it, is_forwarded));
            assert_eq!(admitted(false), direct, "{callers:?}");
            assert_eq!(admitted(true), [false, false, true], "only nodes forward: {callers:?}");
        }
    }

    #[test]
    fn anonymous_callers_may_only_join_and_ask_for_health() {
        let cluster = "0123456789abcdef".parse().unwrap();
        let gate = Gate::new(cluster, Admits::Operators, None);
        let is_admitted = |path: &str| {
            gate.admit(&Request::builder().uri(path).body(Body::empty()).unwrap()).is_ok()
        };
        assert!(is_admitted("/fleet.v1.JoinService/JoinCluster") && is_admitted(HEALTH_CHECK));
        let others =
            [LIST, "/grpc.health.v1.Health/Watch", "/grpc.reflection.v1.ServerReflection/X"];
        assert!(!others.into_iter().any(is_admitted));
    }

    #[tokio::test(start_paused = true)]
    async fn anonymous_callers_take_few_slots_and_not_for_long() {
        let cluster = "0123456789abcdef".parse().unwrap();
        let gate = Gate::new(cluster, Admits::Operators, None);
        let silent = |_| std::future::pending::<Result<Response<Body>, Infallible>>();
        let mut gated = gate.layer(tower::service_fn(silent));
        let mut ask = || {
            let request = Request::builder().uri("/fleet.v1.JoinService/JoinCluster");
            gated.call(request.body(Body::empty()).unwrap())
        };
        let refused = |answer: Result<Response<Body>, _>| {
            let status = Status::from_header_map(answer.unwrap().headers()).unwrap();
            fleet_proto::error::reason(&status).as_deref() == Some("OVERLOADED")
        };
        let began = Instant::now();
        let waiting: Vec<_> = (0..ANONYMOUS_MAX.per_machine).map(|_| ask()).collect();
        assert!(refused(ask().await), "there is no slot left");
        assert_eq!(began.elapsed(), Duration::ZERO);
        for answer in waiting {
            assert!(refused(answer.await));
        }
    }
}
