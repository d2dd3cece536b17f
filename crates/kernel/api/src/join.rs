//! `fleet.v1.JoinService`, the only service of this API that asks for no certificate.

use std::time::Duration;

use fleet_client::Identity;
use fleet_control::{
    auth::pki::Authority,
    data_dir::VoterSecrets,
    network::ports::{self, Reaction},
    proposer::{Build, Proposer, SMALL},
};
use fleet_core::{
    AdmitNode, Node, NodeAddress, NodeStatus, Operation, Outcome, Rejection, Role, State,
};
use fleet_proto::{
    convert::api as convert,
    error::{from_rejection, invalid_field, reason, status},
    v1::{
        CheckJoinRequest, CheckJoinResponse, JoinCheck, JoinClusterRequest, JoinClusterResponse,
        join_service_server::JoinService,
    },
};
use fleet_runtime::clock;
use fleet_types::{HostPort, InvalidName, NodeName};
use futures::future::join_all;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tonic::{Code, Request, Status};

use super::{Api, store::Store};

/// Reads an address of the node. The default port is `offset` ports after that of the API.
fn address(field: &str, text: &str, offset: u16) -> Result<HostPort, Status> {
    let invalid = |e| invalid_field("ADDRESS_INVALID", field, text, e);
    HostPort::parse(text, HostPort::API_PORT + offset).map_err(invalid)
}

/// Returns whether the caller runs on another machine, as far as the connection shows.
fn is_from_elsewhere<T>(request: &Request<T>) -> bool {
    let from = request.remote_addr().map(|from| from.ip());
    let to = request.local_addr().map(|to| to.ip());
    from.is_some_and(|from| !from.is_loopback()) && from != to
}

/// Refuses a node on another machine if only one machine can reach either side.
fn check_loopback(joiner: &HostPort, leader: &str) -> Result<(), Status> {
    if joiner.host().is_loopback() {
        let why = format!(
            "{joiner} is a loopback address, at which every machine calls itself: pass an address \
             that the other nodes can call with --advertise"
        );
        return Err(invalid_field("ADDRESS_INVALID", "api_address", &joiner.to_string(), why));
    }
    if HostPort::parse_stored(leader).is_ok_and(|leader| leader.host().is_loopback()) {
        let message = format!(
            "this cluster was created with the loopback address {leader}, which other machines \
             cannot call: create a new cluster with an address of its machine, `fleet-cluster init \
             --advertise ADDRESS`"
        );
        return Err(status(Code::FailedPrecondition, "CLUSTER_ON_LOOPBACK", message, &[]));
    }
    Ok(())
}

fn ports(address: &NodeAddress) -> [&str; 3] {
    [&address.api, &address.peer, &address.lease]
}

/// Refuses an address at which another node is called.
///
/// A lost node does not keep its address, because its machine may have been set up again. Errors
/// that the command itself reports come first.
fn check_free_address(state: &State, admit: &AdmitNode) -> Result<(), Rejection> {
    let token = state.tokens().get(&admit.token);
    let is_admitted =
        token.is_some_and(|token| token.uses_left > 0 && token.expires >= clock::cluster_now());
    let mut nodes = state.nodes().values();
    if !is_admitted || nodes.clone().any(|n| n.name == admit.name || n.storage == admit.storage) {
        return Ok(());
    }
    let wanted = ports(&admit.address);
    let is_holder = |node: &&Node| {
        let has = ports(&node.address);
        node.status != NodeStatus::Fenced && has.iter().any(|port| wanted.contains(port))
    };
    let Some(holder) = nodes.find(is_holder) else { return Ok(()) };
    let (address, holder) = (admit.address.api.clone(), holder.name.clone());
    Err(Rejection::NodeAddressTaken { address, holder })
}

fn parse(request: &JoinClusterRequest) -> Result<AdmitNode, Status> {
    let unknown = || from_rejection(&Rejection::TokenUnknown);
    let name = &request.node_name;
    let secret: [u8; 32] =
        const_hex::decode_to_array(&request.token_secret).map_err(|_| unknown())?;
    if request.storage_id.len() != 32 {
        let why = "is not 32 hexadecimal digits";
        return Err(invalid_field("STORAGE_ID_INVALID", "storage_id", &request.storage_id, why));
    }
    let invalid = |why: String| invalid_field("INVALID_NAME", "node_name", name, why);
    let parsed: NodeName = name.parse().map_err(|e: InvalidName| invalid(e.to_string()))?;
    if parsed.is_number() {
        return Err(invalid(
            "is a number, and numbers identify nodes already: use a name with a letter".into(),
        ));
    }
    Ok(AdmitNode {
        token: request.token_id.parse().map_err(|_| unknown())?,
        secret_sha256: Sha256::digest(secret).into(),
        name: parsed,
        address: NodeAddress {
            api: address("api_address", &request.api_address, 0)?.to_string(),
            peer: address("peer_address", &request.peer_address, 1)?.to_string(),
            lease: address("lease_address", &request.lease_address, 2)?.to_string(),
        },
        storage: request.storage_id.clone(),
    })
}

/// Most attempts to admit a node while other nodes join at the same time.
const TRIES: usize = 100;

/// Longest time to wait for a voter that tries the ports of a new machine.
const CHECKING: Duration = Duration::from_secs(6);

/// Refuses a token with which no machine could join now.
fn check_token(state: &State, request: &CheckJoinRequest) -> Result<(), Rejection> {
    let token = request.token_id.parse().ok().and_then(|id| state.tokens().get(&id));
    let secret = const_hex::decode(&request.token_secret).unwrap_or_default();
    let hash: [u8; 32] = Sha256::digest(secret).into();
    match token.filter(|token| token.secret_sha256.ct_eq(&hash).into()) {
        None => Err(Rejection::TokenUnknown),
        Some(token) if token.expires < clock::cluster_now() => Err(Rejection::TokenExpired),
        Some(token) if token.uses_left == 0 => Err(Rejection::TokenUsedUp),
        Some(_) => Ok(()),
    }
}

/// Serves `JoinService`.
pub(crate) struct Service {
    store: Store,
    raft: fleet_raft::Node,
    proposer: Proposer,
    secrets: VoterSecrets,
    authority: Authority,
    identity: Identity,
}

impl Service {
    pub(crate) fn new(api: &Api) -> Self {
        Self {
            store: api.store.clone(),
            raft: api.raft.clone(),
            proposer: api.proposer.clone(),
            secrets: api.secrets.clone(),
            authority: api.authority.clone(),
            identity: api.identity.clone(),
        }
    }

    /// Lets a voter try `addresses`; none if the voter does not answer.
    async fn check_from(&self, voter: Node, addresses: &[String]) -> Option<JoinCheck> {
        let asked = ports::ask(&self.identity, voter.id, &voter.address, addresses);
        let Reaction::Tried { blocked, .. } = tokio::time::timeout(CHECKING, asked).await.ok()?
        else {
            return None;
        };
        let display_name = voter.name.to_string();
        let voter = Some(convert::voter(voter.id, &voter.address));
        Some(JoinCheck { voter, display_name, blocked, has_tried: true })
    }

    /// Admits a node.
    ///
    /// A log entry can admit only one node. If several nodes join at the same time, the others are
    /// tried again.
    async fn admit(&self, admit: AdmitNode) -> Result<Outcome, Status> {
        for _ in 0..TRIES {
            let admit = admit.clone();
            let build: Build = Box::new(move |draft| {
                check_free_address(draft.planner.state(), &admit)?;
                Ok(Operation::AdmitNode(admit))
            });
            match self.proposer.commit(None, SMALL, build).await {
                Err(status) if reason(&status).as_deref() == Some("NODE_NUMBER_TAKEN") => {}
                done => return done,
            }
        }
        Err(Status::unavailable("too many nodes join at the same time; try again"))
    }
}

#[fleet_proto::service]
impl JoinService for Service {
    async fn check_join(
        &self,
        request: Request<CheckJoinRequest>,
    ) -> Result<CheckJoinResponse, Status> {
        let is_from_elsewhere = is_from_elsewhere(&request);
        let request = request.into_inner();
        let checked = self.store.read(|state| check_token(state, &request)).await?;
        checked.map_err(|rejection| from_rejection(&rejection))?;
        let invalid = |e| invalid_field("ADDRESS_INVALID", "api_address", &request.api_address, e);
        let api = HostPort::parse_api(&request.api_address).map_err(invalid)?;
        let voters: Vec<Node> = self.raft.read(|state| {
            let is_up = |it: &&Node| it.role == Role::Voter && it.status == NodeStatus::Active;
            state.nodes().values().filter(is_up).cloned().collect()
        });
        if is_from_elsewhere {
            let own = voters.iter().find(|voter| voter.id == self.raft.id());
            check_loopback(&api, own.map_or("", |own| &own.address.api))?;
        }
        let addresses = ports::addresses(&ports::address_at(&api));
        let checks = join_all(voters.into_iter().map(|voter| self.check_from(voter, &addresses)));
        let voters = checks.await.into_iter().flatten().collect();
        let time = Some(convert::timestamp(clock::cluster_now()));
        Ok(CheckJoinResponse { voters, time })
    }

    async fn join_cluster(
        &self,
        request: Request<JoinClusterRequest>,
    ) -> Result<JoinClusterResponse, Status> {
        let is_from_elsewhere = is_from_elsewhere(&request);
        let request = request.into_inner();
        let admit = parse(&request)?;
        // Check the secret before anything is proposed, so that guesses never reach the log.
        let known: bool = self
            .store
            .read(|state| {
                let token = state.tokens().get(&admit.token);
                let secret = token.map(|token| token.secret_sha256);
                secret.is_some_and(|it| it.ct_eq(&admit.secret_sha256).into())
            })
            .await?;
        if !known {
            return Err(from_rejection(&Rejection::TokenUnknown));
        }
        if request.rules < self.raft.rules() {
            let message = "this build of fleet-cluster is older than the cluster's voters: install \
                           their version here first";
            return Err(status(Code::FailedPrecondition, "BUILD_TOO_OLD", message, &[]));
        }
        if is_from_elsewhere {
            let own = self.raft.read(|state| state.nodes().get(&self.raft.id()).cloned());
            let own = own.map(|node| node.address.api).unwrap_or_default();
            check_loopback(&address("api_address", &admit.address.api, 0)?, &own)?;
        }
        let field = "certificate_request_pem";
        let malformed = |why| invalid_field("CERTIFICATE_REQUEST_INVALID", field, "", why);
        let certificate = request.certificate_request_pem.parse().map_err(malformed)?;
        let name = admit.name.clone();
        let outcome = self.admit(admit).await?;
        let Outcome::NodeAdmitted { node, role } = outcome else {
            return Err(Status::internal(format!("admitting a node ended in {outcome:?}")));
        };
        let certificate_pem = self.authority.issue_node(node, &certificate).map_err(malformed)?;
        tracing::info!(node.id = node.0, node.name = %name, ?role, "admitted a node");
        let (profile, members) = self.raft.read(|state| {
            let voters = state.nodes().values().filter(|n| n.role == Role::Voter && n.id != node);
            let members = voters.map(|node| convert::voter(node.id, &node.address));
            (state.cluster().map(|c| c.profile).unwrap_or_default(), members.collect())
        });
        let voter_secrets = (role == Role::Voter).then(|| self.secrets.to_wire());
        Ok(JoinClusterResponse {
            cluster_id: self.identity.cluster.to_string(),
            node_id: node.0,
            role: convert::role(role).into(),
            certificate_pem,
            ca_certificate_pem: self.identity.ca_pem.clone(),
            profile: profile.to_string(),
            voter_secrets,
            members,
        })
    }
}
