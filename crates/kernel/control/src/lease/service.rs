//! Grants leases, on a listener and a thread of their own.
//!
//! A grant is safe because of the order of these steps:
//!
//! 1. Note the time at which the request arrived.
//! 2. Let a quorum confirm that this node still leads, in a round that began after step 1.
//! 3. Check in the state that the epoch is current.
//! 4. Record the grant, with the time of step 1.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_client::{Identity, connect_node};
use fleet_core::NodeStatus;
use fleet_mutants::{Mutant, note_round, planted, takes_earlier_round};
use fleet_proto::{
    error::status,
    lease::{
        RenewRequest, RenewResponse, ReportFaultRequest, ReportFaultResponse, StoreListsRequest,
        StoreListsResponse, lease_service_client::LeaseServiceClient,
        lease_service_server::LeaseService,
    },
};
use fleet_raft::{Node, RaftStatus};
use fleet_runtime::clock::raw_ms;
use fleet_types::{Epoch, LeaseTiming, NodeId, Principal};
use tonic::{Code, Request, Response, Status, transport::Channel};

use super::{
    rounds::{NextRound, gathering_time},
    table::Leases,
};

/// Renews the leases of nodes.
pub struct Service {
    /// This node's Raft instance; none on a worker, which grants no leases.
    raft: Option<Node>,
    leases: Arc<Leases>,
    timing: LeaseTiming,
    identity: Identity,
    /// The last connection to the leader, for forwarding requests.
    leader: Mutex<Option<(NodeId, String, Channel)>>,
    next_round: NextRound,
}

fn not_leader() -> Status {
    status(Code::Unavailable, "NOT_LEADER", "this node does not lead", &[])
}

impl Service {
    /// Creates a service that grants leases with the `timing` of the cluster, and records them in
    /// `leases`.
    pub fn new(
        raft: Option<Node>,
        leases: Arc<Leases>,
        timing: LeaseTiming,
        identity: Identity,
    ) -> Self {
        Self {
            raft,
            leases,
            timing,
            identity,
            leader: Mutex::default(),
            next_round: NextRound::default(),
        }
    }

    /// Returns once a quorum confirmed, after the call began, that this node leads.
    async fn confirm(&self, raft: &Node) -> Result<(), Status> {
        if planted(Mutant::GrantsWithoutQuorum) {
            return Ok(());
        }
        if takes_earlier_round() {
            return Ok(());
        }
        let wait = gathering_time(raft.read(|state| state.nodes().len()), &self.timing);
        let raft = raft.clone();
        let round = move || Box::pin(async move { raft.linearize().await.is_ok() });
        let is_confirmed =
            if wait.is_zero() { round().await } else { self.next_round.join(wait, round).await };
        is_confirmed.then(note_round).ok_or_else(not_leader)
    }

    /// Returns a connection to the lease listener of the leader.
    fn to_leader(&self, raft: &Node) -> Result<Channel, Status> {
        let leader = raft.leader().filter(|id| *id != raft.id()).ok_or_else(not_leader)?;
        let address =
            raft.read(|state| state.nodes().get(&leader).map(|n| n.address.lease.clone()));
        let address = address.ok_or_else(not_leader)?;
        let mut known = self.leader.lock().expect("no holder panics");
        match &*known {
            Some((id, at, channel)) if (*id, at) == (leader, &address) => Ok(channel.clone()),
            _ => {
                let channel = connect_node(&self.identity, leader, &address)?;
                *known = Some((leader, address, channel.clone()));
                Ok(channel)
            }
        }
    }
}

#[fleet_proto::service]
impl LeaseService for Service {
    async fn renew(
        &self,
        request: Request<RenewRequest>,
    ) -> Result<Response<RenewResponse>, Status> {
        let receipt_ms = raw_ms();
        let from = request.remote_addr().map(|address| address.ip());
        let caller = request.extensions().get::<Principal>().copied();
        let request = request.into_inner();
        let RenewRequest { node_id, epoch, nonce, relayed, .. } = request;
        let (node, epoch) = (NodeId(node_id), Epoch(epoch));
        // Trust a member that forwards a request. The member could only keep a lease alive, which
        // makes others wait, but never end a lease early.
        let may = caller == Some(Principal::Node(node))
            || (relayed && matches!(caller, Some(Principal::Node(_))));
        if !may {
            return Err(Status::permission_denied("a node renews its own lease only"));
        }
        let raft = self.raft.as_ref().ok_or_else(not_leader)?;
        if raft.leader() != Some(raft.id()) && !relayed {
            let known: RaftStatus = raft.status();
            let channel = self.to_leader(raft)?;
            let passed_on = RenewRequest { relayed: true, ..request };
            let limit = Duration::from_millis(self.timing.call_timeout_ms);
            let mut leader = LeaseServiceClient::new(channel);
            let answer = tokio::select! {
                answer = tokio::time::timeout(limit, leader.renew(passed_on)) => answer,
                // The caller must not wait for a dead leader while the next one could answer.
                _ = raft.status_after(&known) => return Err(not_leader()),
            };
            return answer.map_err(|_| Status::deadline_exceeded("the leader did not answer"))?;
        }
        self.leases.machines.note_call(node, from.filter(|_| !relayed));
        self.confirm(raft).await?;
        let hold_now = || {
            raft.read(|state| {
                let node = state.nodes().get(&node)?;
                // An older node would ignore parts of its assignments. It learns the reason when it
                // registers again.
                let active =
                    node.epoch == epoch && node.status == NodeStatus::Active && !node.is_too_old();
                active.then(|| (node.hold.filter(|hold| !hold.ending), node.is_revoked))
            })
        };
        let Some((hold, is_revoked)) = hold_now() else {
            let message = format!("epoch {epoch} of node {node} is over; register again");
            return Err(status(Code::FailedPrecondition, "LEASE_REFUSED", message, &[]));
        };
        // A revoked node gets no refusal, because it could not register again before its fence.
        if is_revoked || !self.leases.grant(node, epoch, receipt_ms, hold.is_some()) {
            return Err(not_leader());
        }
        // Read the hold again. It ends once the leader knows of no long lease, which may have
        // happened before this grant was recorded.
        let hold = hold.filter(|_| hold_now().is_some_and(|(now, _)| now == hold));
        let lease_ms = hold.map_or(self.timing.lease_ms, |hold| hold.lease_ms);
        self.leases.reports.note_renewal(node, &request);
        let revision: u64 = *raft.applied_index().borrow();
        let grant = RenewResponse { nonce, epoch: epoch.0, lease_ms, has_lists: true, revision };
        Ok(Response::new(grant))
    }

    async fn store_lists(
        &self,
        request: Request<StoreListsRequest>,
    ) -> Result<Response<StoreListsResponse>, Status> {
        let caller = request.extensions().get::<Principal>().copied();
        let request = request.into_inner();
        let raft = self.raft.as_ref().ok_or_else(not_leader)?;
        // A wrong list could hide a loss, so only a voter may forward one.
        let may = match caller {
            Some(Principal::Node(caller)) if request.relayed => {
                raft.status().voters.contains(&caller)
            }
            caller => caller == Some(Principal::Node(NodeId(request.node_id))),
        };
        if !may {
            return Err(Status::permission_denied("a node stores its own lists only"));
        }
        let known: RaftStatus = raft.status();
        let answer = async {
            match raft.leader() == Some(raft.id()) {
                true => self.leases.reports.store_lists(request).await.map(Response::new),
                false if request.relayed => Err(not_leader()),
                false => {
                    let mut leader = LeaseServiceClient::new(self.to_leader(raft)?);
                    leader.store_lists(StoreListsRequest { relayed: true, ..request }).await
                }
            }
        };
        tokio::select! {
            answer = answer => answer,
            _ = raft.status_after(&known) => Err(not_leader()),
        }
    }

    async fn report_fault(
        &self,
        request: Request<ReportFaultRequest>,
    ) -> Result<ReportFaultResponse, Status> {
        let Some(Principal::Node(node)) = request.extensions().get() else {
            return Err(Status::permission_denied("only a node reports its faults"));
        };
        self.leases.reports.note_failed_disk(*node, &request.get_ref().failed_disk);
        Ok(ReportFaultResponse {})
    }
}
