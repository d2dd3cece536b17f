//! Registers nodes with the leader, which grants each of them an epoch.

use std::{cmp::Ordering, sync::Arc};

use fleet_client::Identity;
use fleet_core::{
    NodeAddress, NodeReport, NodeStatus, Operation, Outcome, RegisterNode, Role, SetNodeAddress,
    check_register,
    commands::RecordNews,
    model::NodeNews,
    older_versions,
    rules::{OLDEST_PEER, OLDEST_PEER_RELEASE},
};
use fleet_proto::{
    convert::api::{parse_installed, parse_labels},
    error::{invalid_field, reason, status},
    host::{
        ExchangeKeysRequest, ExchangeKeysResponse, MeetRequest, MeetResponse, RegisterRequest,
        RegisterResponse, RenewCertificateRequest, RenewCertificateResponse, TakeOfficeRequest,
        TakeOfficeResponse, TellNewsRequest, TellNewsResponse,
        registration_service_server::RegistrationService, tell_news_request::News,
    },
    v1::Member,
};
use fleet_raft::Node;
use fleet_runtime::clock::{self, raw_ms};
use fleet_types::{Epoch, HostPort, NodeId, PortRange, Principal, Resources};
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tonic::{Code, Request, Status};

use crate::{
    auth::{membership::Membership, pki::Authority},
    data_dir::VoterSecrets,
    lease::{machines::Machine, table::Leases},
    network::reachability,
    proposer::{Build, Proposer, SMALL},
};

/// Most entries in a node's list of things that it lacks.
pub const DEGRADED_MAX: usize = 8;
/// Most bytes of one entry in that list.
pub const DEGRADED_BYTES_MAX: usize = 256;

/// Reason of the refusal of a node that does not know the last recovery of the cluster.
pub const RECOVERED: &str = "CLUSTER_RECOVERED";

/// Longest lifetime of a renewed certificate, in seconds. It is one year.
const CERTIFICATE_S_MAX: u64 = 365 * 24 * 3_600;

/// Serves `RegistrationService` on every node. Only the leader grants epochs.
pub struct Service {
    /// Proposes commands to Raft; none on a worker.
    pub proposer: Option<Proposer>,
    /// The leader's record of the leases that it grants.
    pub leases: Arc<Leases>,
    /// Raft and the voters' secrets; none on a worker.
    pub voter: Option<VoterContext>,
    /// This node's certificate, with which it calls nodes that register.
    pub identity: Identity,
    /// The voters, as the leader last reported them to this node.
    pub members: watch::Receiver<Vec<Member>>,
    /// The host of this node, which keeps that list.
    pub host: Arc<dyn Membership>,
    /// Number of the last recovery that this node knows.
    pub recovery: u32,
}

/// Everything that a voter needs to answer registrations and to admit new voters.
pub struct VoterContext {
    /// This node's Raft instance.
    pub raft: Node,
    /// The secrets that all voters share.
    pub secrets: VoterSecrets,
    /// The certificate authority, which renews the certificates of nodes.
    pub authority: Authority,
}

/// Refuses a call that a node makes on behalf of another node.
fn caller<T>(request: &Request<T>, node: NodeId) -> Result<(), Status> {
    let caller = request.extensions().get::<Principal>().copied();
    let own = caller == Some(Principal::Node(node));
    own.then_some(())
        .ok_or_else(|| Status::permission_denied("a node may make this call only for itself"))
}

/// Returns whether the refusal is permanent.
///
/// A storage mismatch while the real node is up comes from a copied data directory, and does not
/// count against that node.
fn is_lasting(status: &Status, is_up: bool) -> bool {
    match reason(status).as_deref() {
        Some("STALE_EPOCH" | "NODE_COPIED" | RECOVERED) => false,
        Some("STORAGE_MISMATCH") if is_up => false,
        _ => matches!(status.code(), Code::FailedPrecondition | Code::InvalidArgument),
    }
}

/// Refuses a node whose release is older than the oldest peer.
///
/// The state machine cannot make this check, because it also replays the registrations of such
/// nodes.
fn check_release(request: &RegisterRequest) -> Result<(), Status> {
    if request.rules >= OLDEST_PEER {
        return Ok(());
    }
    let message = format!(
        "this node runs version {:.40}, and the cluster needs {OLDEST_PEER_RELEASE} or later: stop \
         the node's daemon, and install the version of the voters",
        request.version
    );
    Err(status(Code::FailedPrecondition, "BUILD_TOO_OLD", message, &[]))
}

/// Returns the report of a node.
fn report(request: RegisterRequest) -> Result<NodeReport, Status> {
    let range = request.port_range.unwrap_or_default();
    let narrow = |port: u32| u16::try_from(port).unwrap_or(0);
    let invalid = |e| invalid_field("PORT_RANGE_INVALID", "port_range", "", e);
    let runtimes = request.runtimes.into_iter().map(|(name, version)| {
        let invalid = |e| invalid_field("INVALID_NAME", "runtimes", &name, e);
        Ok((name.parse().map_err(invalid)?, version))
    });
    for (field, why) in [("degraded", &request.degraded), ("unfit", &request.unfit)] {
        let lacks = why.len();
        if lacks > DEGRADED_MAX || why.iter().any(|why| why.len() > DEGRADED_BYTES_MAX) {
            let limit = format!("at most {DEGRADED_MAX} entries of {DEGRADED_BYTES_MAX} bytes");
            return Err(invalid_field("DEGRADED_INVALID", field, &lacks.to_string(), limit));
        }
    }
    let fleet_proto::v1::Resources { memory_bytes, cpu_millis, .. } =
        request.capacity.unwrap_or_default();
    Ok(NodeReport {
        older_versions: older_versions(&parse_installed(request.installed)?),
        capacity: Resources { memory_bytes, cpu_millis, resting_memory_bytes: 0 },
        swap_bytes: request.swap_bytes,
        disk_bytes: request.disk_bytes,
        port_range: PortRange::new(narrow(range.first), narrow(range.last)).map_err(invalid)?,
        runtimes: runtimes.collect::<Result<_, Status>>()?,
        labels: parse_labels("labels", request.labels)?,
        version: request.version,
        rules: request.rules,
        boot: request.boot_id,
        degraded: request.degraded,
        unfit: request.unfit,
    })
}

impl Service {
    /// Replies `NOT_LEADER` with the leader's address, or with a random voter's if the leader is
    /// unknown.
    ///
    /// The caller's own list of voters may be outdated when it was away for long.
    fn not_leader(&self) -> Status {
        let members = self.members.borrow();
        let leader = self.voter.as_ref().and_then(|voter| voter.raft.leader());
        let leads = |member: &&Member| Some(NodeId(member.node_id)) == leader;
        // Choose a voter at random, because any of them may be gone.
        let other = members.iter().find(leads).or_else(|| members.choose(&mut rand::rng()));
        let other = other.cloned().unwrap_or_default();
        let (node, address) = (other.node_id.to_string(), other.peer_address);
        let whom = [("node", node.as_str()), ("address", &address)];
        status(Code::Unavailable, "NOT_LEADER", "this node does not lead", &whom)
    }

    /// Refuses a node that the leader cannot call. Otherwise the node would be assigned agents and
    /// never hear of them.
    async fn check_called(&self, raft: &Node, node: NodeId) -> Result<(), Status> {
        let address = raft.read(|state| Some(state.nodes().get(&node)?.address.peer.clone()));
        // An unknown node is refused later, by `check_register`.
        let Some(address) = address else { return Ok(()) };
        let Err(why) = reachability::call(&self.identity, node, &address).await else {
            return Ok(());
        };
        let message = format!(
            "the leader, node {}, cannot call this node at {address} ({why}): open that port, or if the \
             machine has another address now, run `fleet-cluster set-address` on it",
            raft.id()
        );
        Err(status(Code::FailedPrecondition, "NODE_UNREACHABLE", message, &[]))
    }

    /// Records the address of a node that has moved to another one.
    async fn note_address(
        &self,
        raft: &Node,
        proposer: &Proposer,
        request: &RegisterRequest,
    ) -> Result<(), Status> {
        let node = NodeId(request.node_id);
        let Some(stated) = request.addresses.clone() else { return Ok(()) };
        let address = NodeAddress { api: stated.api, peer: stated.peer, lease: stated.lease };
        let has_moved = raft.read(|state| {
            let known = state.nodes().get(&node);
            known.is_some_and(|it| it.storage == request.storage_id && it.address != address)
        });
        if !has_moved {
            return Ok(());
        }
        for address in [&address.api, &address.peer, &address.lease] {
            HostPort::parse_stored(address)
                .map_err(|e| invalid_field("ADDRESS_INVALID", "addresses", address, e))?;
        }
        tracing::info!(node.id = node.0, address = address.peer, "the node has moved");
        proposer.submit(Operation::SetNodeAddress(SetNodeAddress { node, address })).await.map(drop)
    }

    /// Refuses a machine while another machine may hold the lease of the same node.
    fn check_machine(&self, raft: &Node, node: NodeId, machine: &Machine) -> Result<(), Status> {
        let checked = raft.read(|state| match state.nodes().get(&node) {
            Some(node) => self.leases.machines.check(node, machine, self.leases.lease_state(node)),
            // An unknown node is refused later, by `check_register`.
            None => Ok(()),
        });
        checked.map_err(|holder| {
            let message = format!(
                "{holder} also runs as node {node} and holds its lease: if this data directory is a copy, \
                 stop this daemon, remove the directory and join as a new node"
            );
            status(Code::FailedPrecondition, "NODE_COPIED", message, &[])
        })
    }

    /// Refuses a node on which agents from the time before a recovery may still run, and a node
    /// that knows of a later recovery than this leader.
    fn check_recovery(&self, raft: &Node, known: u32) -> Result<(), Status> {
        let last = raft.read(|state| state.cluster().map_or(0, |it| it.recovery.number));
        let (reason, message) = match known.cmp(&last) {
            Ordering::Equal => return Ok(()),
            Ordering::Less => (
                RECOVERED,
                "the cluster was recovered: this node must first end its agents of the time before, for \
                 which it needs the version of the voters",
            ),
            Ordering::Greater => (
                "CLUSTER_OUTDATED",
                "this leader is of the time before the cluster was recovered: stop its daemon, remove \
                 its data directory, and join it again",
            ),
        };
        let last = last.to_string();
        Err(status(Code::FailedPrecondition, reason, message, &[("recovery", &last)]))
    }

    /// Lets a sick node wait for its fence. A new epoch would keep its agents there.
    fn check_not_revoked(&self, raft: &Node, node: NodeId) -> Result<(), Status> {
        if !raft.read(|state| state.nodes().get(&node).is_some_and(|it| it.is_revoked)) {
            return Ok(());
        }
        Err(Status::unavailable("other nodes cannot call this node, so its agents move away first"))
    }

    /// Commits the registration and returns the epoch that the node is granted.
    async fn registered(
        &self,
        proposer: &Proposer,
        node: NodeId,
        request: RegisterRequest,
    ) -> Result<Epoch, Status> {
        let storage = request.storage_id.clone();
        let held = (request.held_epoch > 0).then_some(Epoch(request.held_epoch));
        let report = report(request)?;
        let op = RegisterNode { node, storage, held, report };
        let _registering = self.leases.registering(node);
        // Check before the proposal is written to the log. A removed machine, or a copy of one,
        // retries for ever and would add an entry each time.
        let build: Build = Box::new(move |draft| {
            check_register(draft.planner.state(), &op)?;
            Ok(Operation::RegisterNode(op))
        });
        match proposer.commit(None, SMALL, build).await? {
            Outcome::NodeRegistered { epoch } => {
                // The lease counts from here until the first renewal.
                self.leases.grant(node, epoch, raw_ms(), false);
                Ok(epoch)
            }
            other => Err(Status::internal(format!("registering ended in {other:?}"))),
        }
    }
}

#[fleet_proto::service]
impl RegistrationService for Service {
    async fn register(
        &self,
        request: Request<RegisterRequest>,
    ) -> Result<RegisterResponse, Status> {
        let node = NodeId(request.get_ref().node_id);
        caller(&request, node)?;
        let address = request.remote_addr().map(|address| address.ip().to_canonical());
        let request = request.into_inner();
        let machine = Machine { boot: request.boot_id.clone(), address };
        let proposer = self.proposer.as_ref().ok_or_else(|| self.not_leader())?;
        let VoterContext { raft, .. } = self.voter.as_ref().ok_or_else(|| self.not_leader())?;
        // Catch up first. A node that is missing after that does not exist.
        raft.linearize().await.map_err(|_| self.not_leader())?;
        self.leases.machines.note_call(node, address);
        let registered = async {
            check_release(&request)?;
            self.check_not_revoked(raft, node)?;
            // A node that keeps its epoch may have agents running, so these checks must not stop
            // it.
            self.check_recovery(raft, request.recovery)?;
            let is_new = request.held_epoch == 0;
            if is_new {
                self.check_machine(raft, node, &machine)?;
            }
            self.note_address(raft, proposer, &request).await?;
            if is_new {
                self.check_called(raft, node).await?;
            }
            let epoch = self.registered(proposer, node, request).await?;
            self.leases.machines.registered(node, machine, is_new);
            Ok(epoch)
        };
        let registered = registered.await;
        let up = raft.read(|state| Some(state.nodes().get(&node)?.status == NodeStatus::Active));
        match (&registered, up) {
            (Ok(_), _) => self.leases.registered(node, Ok(())),
            (Err(status), Some(up)) if is_lasting(status, up) => {
                self.leases.registered(node, Err(status.message().to_owned()));
            }
            _ => {}
        }
        Ok(RegisterResponse { epoch: registered?.0 })
    }

    async fn tell_news(
        &self,
        request: Request<TellNewsRequest>,
    ) -> Result<TellNewsResponse, Status> {
        let node = NodeId(request.get_ref().node_id);
        caller(&request, node)?;
        let TellNewsRequest { request_id, news, .. } = request.into_inner();
        let news = match news.ok_or_else(|| Status::invalid_argument("news: missing"))? {
            News::DaemonStarted(_) => NodeNews::DaemonStarted,
            News::ClockStepMs(by_ms) => NodeNews::ClockStepped { by_ms },
        };
        let invalid = |e| invalid_field("INVALID_REQUEST_ID", "request_id", &request_id, e);
        let id = request_id.parse().map_err(invalid)?;
        let key = fleet_core::Request { id, fingerprint: node.0 };
        let leads = self.voter.as_ref().is_some_and(|it| it.raft.status().is_leader);
        let proposer = self.proposer.as_ref().filter(|_| leads).ok_or_else(|| self.not_leader())?;
        // The date of a step tells `status` whether the cluster's time has made that step, too.
        let agreement = self.voter.as_ref().and_then(|it| it.raft.agreeing_clocks());
        if let Some(agreement) = agreement.filter(|it| it.is_own) {
            clock::set_agreed(Some(agreement.time));
        }
        let record = Operation::RecordNews(RecordNews { node, news });
        proposer.commit(Some(key), SMALL, Box::new(move |_| Ok(record))).await?;
        Ok(TellNewsResponse {})
    }

    async fn meet(&self, request: Request<MeetRequest>) -> Result<MeetResponse, Status> {
        if !matches!(request.extensions().get::<Principal>(), Some(Principal::Node(_))) {
            return Err(Status::permission_denied("only nodes of the cluster may call this"));
        }
        let MeetRequest { recovery, members } = request.into_inner();
        if recovery >= self.recovery && !members.is_empty() {
            self.host.meet(members);
        }
        Ok(MeetResponse {})
    }

    async fn renew_certificate(
        &self,
        request: Request<RenewCertificateRequest>,
    ) -> Result<RenewCertificateResponse, Status> {
        let node = NodeId(request.get_ref().node_id);
        caller(&request, node)?;
        let RenewCertificateRequest { certificate_request_pem, life_s, .. } = request.into_inner();
        let VoterContext { raft, authority, .. } =
            self.voter.as_ref().ok_or_else(|| self.not_leader())?;
        // This clock may be far behind after a boot, and the certificate would be born expired.
        let latest = raft.read(|state| state.events().values().next_back().map(|event| event.at));
        let now = latest.map_or(clock::cluster_now(), |at| at.max(clock::cluster_now()));
        let end = now.plus_ms(life_s.min(CERTIFICATE_S_MAX) * 1_000);
        let issued =
            certificate_request_pem.parse().and_then(|it| authority.renew_node(node, &it, end));
        let certificate_pem =
            issued.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(RenewCertificateResponse { certificate_pem })
    }

    async fn exchange_keys(
        &self,
        request: Request<ExchangeKeysRequest>,
    ) -> Result<ExchangeKeysResponse, Status> {
        let refused = |why: &str| status(Code::PermissionDenied, "NOT_A_VOTER", why, &[]);
        let VoterContext { raft, secrets, .. } =
            self.voter.as_ref().ok_or_else(|| refused("the node still runs as a worker"))?;
        // The gate also admits workers, until the certificates of operators are ended.
        let is_voter =
            |node: &fleet_core::Node| node.role == Role::Voter && caller(&request, node.id).is_ok();
        if !raft.read(|state| state.nodes().values().any(is_voter)) {
            return Err(refused("the caller is not a voter"));
        }
        let failed = |error| Status::unavailable(format!("cannot write the keys: {error}"));
        secrets.sealing.merge(request.into_inner().keys).await.map_err(failed)?;
        Ok(ExchangeKeysResponse { keys: secrets.sealing.to_wire() })
    }

    async fn take_office(
        &self,
        request: Request<TakeOfficeRequest>,
    ) -> Result<TakeOfficeResponse, Status> {
        let node = NodeId(request.get_ref().node_id);
        caller(&request, node)?;
        let VoterContext { raft, secrets, .. } =
            self.voter.as_ref().ok_or_else(|| self.not_leader())?;
        raft.linearize().await.map_err(|_| self.not_leader())?;
        let is_voter = raft
            .read(|state| state.nodes().get(&node).is_some_and(|node| node.role == Role::Voter));
        if !is_voter {
            let message = format!("node {node} is not a voter");
            return Err(status(Code::PermissionDenied, "NOT_A_VOTER", message, &[]));
        }
        tracing::info!(node.id = node.0, "sent the voters' secrets to a new voter");
        let voter_secrets = Some(secrets.to_wire());
        Ok(TakeOfficeResponse { voter_secrets })
    }
}
