//! Asks the leader for what the gate of any node needs: the latest grants, and entries of the
//! audit.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_core::{Operation, commands::RecordAccess, model::AuditNote};
use fleet_proto::host::{
    GetRevisionRequest, GetRevisionResponse, RecordAccessRequest, RecordAccessResponse,
    leader_service_client::LeaderServiceClient, leader_service_server::LeaderService,
};
use fleet_raft::Node;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::rights::{REPEATED, VISITING};
use crate::{
    network::{
        forwarding::{Destination, ForwardedCall, Forwarder},
        methods::Answerer,
    },
    proposer::{AUDIT, Proposer, has_audit, not_leader},
};

/// Longest time to wait for the leader.
const PATIENCE: Duration = Duration::from_secs(2);

/// Time for which further connections of a caller to an agent share one entry of the audit. A
/// browser opens dozens of connections for one page.
const CONNECTIONS_SHARE: Duration = Duration::from_secs(60);

/// Time for which a caller's messages to an agent share one entry, as do readings of its log.
const VISITS_SHARE: Duration = Duration::from_secs(3_600);

/// The caller, the action and the subjects of calls that share an entry.
type SharedEntry = (String, String, Vec<String>);

/// The way from one node to the leader.
pub struct LeaderLink {
    forwarder: Arc<Forwarder>,
    /// Raft and the proposer; none on a worker.
    voter: Option<(Node, Proposer)>,
    /// Times until which recent entries also stand for further calls.
    shared: Mutex<BTreeMap<SharedEntry, Instant>>,
}

async fn patiently(call: impl Future<Output = Result<(), Status>>) -> Result<(), Status> {
    tokio::time::timeout(PATIENCE, call).await.unwrap_or_else(|_| Err(not_leader(None)))
}

impl LeaderLink {
    /// Creates the link of a node; `voter` is none on a worker.
    pub fn new(forwarder: Arc<Forwarder>, voter: Option<(Node, Proposer)>) -> Self {
        Self { forwarder, voter, shared: Mutex::default() }
    }

    fn voter(&self) -> Result<&(Node, Proposer), Status> {
        self.voter.as_ref().ok_or_else(|| not_leader(None))
    }

    /// Returns a revision that includes every committed command, if this node leads.
    async fn own_revision(&self) -> Result<u64, Status> {
        let (raft, _) = self.voter()?;
        raft.linearize().await.map_err(|_| not_leader(None))?;
        Ok(*raft.applied_index().borrow())
    }

    /// Returns once this voter has applied every command that was committed before the call.
    pub(super) async fn catch_up(&self) -> Result<(), Status> {
        let caught_up = async {
            let Some(leader) = self.forwarder.next(Answerer::Leader)? else {
                return self.own_revision().await.map(drop);
            };
            let answer =
                LeaderServiceClient::new(leader.channel).get_revision(GetRevisionRequest {}).await;
            let revision = answer.map_err(|_| not_leader(None))?.into_inner().revision;
            let mut applied = self.voter()?.0.applied_index();
            let reached = applied.wait_for(|applied| *applied >= revision).await;
            reached.map(drop).map_err(|_| not_leader(None))
        };
        patiently(caught_up).await
    }

    /// Adds an entry to the audit.
    pub(super) async fn record(&self, note: &AuditNote) -> Result<(), Status> {
        let share: Option<Duration> = match note.action.as_str() {
            "OpenConnection" => Some(CONNECTIONS_SHARE),
            action if REPEATED.contains(&action) => Some(VISITS_SHARE),
            action => VISITING.contains(&action).then_some(VISITS_SHARE),
        };
        let key: SharedEntry = (note.caller.clone(), note.action.clone(), note.subjects.clone());
        let now: Instant = Instant::now();
        let shared = || self.shared.lock().expect("no holder panics");
        if shared().get(&key).is_some_and(|until| now < *until) {
            return Ok(());
        }
        let AuditNote { caller, action, subjects, fields, .. } = note.clone();
        let request =
            RecordAccessRequest { caller, action, subjects, fields, is_from_voter: false };
        patiently(self.pass_on(request)).await?;
        if let Some(share) = share {
            shared().retain(|_, until| now < *until);
            shared().insert(key, now + share);
        }
        Ok(())
    }

    /// Commits an entry if this node leads, and otherwise passes the entry on.
    async fn pass_on(&self, request: RecordAccessRequest) -> Result<(), Status> {
        let Some(Destination { channel, turn }) = self.forwarder.next(Answerer::Leader)? else {
            return self.commit(request).await;
        };
        if request.is_from_voter {
            return Err(not_leader(None));
        }
        let call = ForwardedCall::new(self.forwarder.clone(), turn);
        let request = RecordAccessRequest { is_from_voter: self.voter.is_some(), ..request };
        LeaderServiceClient::new(channel).record_access(request).await?;
        call.answered();
        Ok(())
    }

    async fn commit(&self, request: RecordAccessRequest) -> Result<(), Status> {
        let (raft, proposer) = self.voter()?;
        if !raft.read(has_audit) {
            return Ok(());
        }
        let subjects = request.subjects.into_iter().collect();
        let fields = request.fields.into_iter().collect();
        let note = AuditNote::new(&request.caller, &request.action, &subjects, &fields);
        let committed = proposer.submit(Operation::RecordAccess(RecordAccess));
        AUDIT.scope(RefCell::new(Some(note)), committed).await.map(drop)
    }
}

#[fleet_proto::service]
impl LeaderService for LeaderLink {
    async fn get_revision(
        &self,
        _: Request<GetRevisionRequest>,
    ) -> Result<Response<GetRevisionResponse>, Status> {
        Ok(Response::new(GetRevisionResponse { revision: self.own_revision().await? }))
    }

    async fn record_access(
        &self,
        request: Request<RecordAccessRequest>,
    ) -> Result<Response<RecordAccessResponse>, Status> {
        self.pass_on(request.into_inner()).await?;
        Ok(Response::new(RecordAccessResponse {}))
    }
}
