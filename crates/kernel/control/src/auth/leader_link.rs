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
use fleet_runtime::clock;
use fleet_types::ConfirmedRevision;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior},
};
use tonic::Status;

use crate::{
    network::{
        forwarding::{Destination, ForwardedCall, Forwarder},
        methods::Answerer,
    },
    proposer::{AUDIT, Proposer, not_leader},
};

/// Longest time to wait for the leader.
const PATIENCE: Duration = Duration::from_secs(2);

/// Pause between two requests for a proof that a voter's state is current. A request costs the
/// leader one call and at most one round of heartbeats.
const PROOF_PAUSE: Duration = Duration::from_secs(1);
/// Time by which the next grant of the lease may be late before a voter requests a proof.
const GRANT_LATE: Duration = Duration::from_millis(200);

/// Time for which further connections of a caller to an agent share one entry of the audit. A
/// browser opens dozens of connections for one page.
const CONNECTIONS_SHARE: Duration = Duration::from_secs(60);

/// Time for which a caller's equal calls of one of the [`VISITS`] share one entry.
const VISITS_SHARE: Duration = Duration::from_secs(3_600);

/// Methods that a chat or an open page repeats.
const VISITS: [&str; 10] = [
    "SendMessage",
    "TailAgentLogs",
    "EmbedKnowledge",
    "GetConversationFile",
    "SayInConversation",
    "PutKnowledge",
    "ListConversations",
    "GetConversation",
    "ExportConversations",
    "AnswerConversation",
];

/// The caller, the action and the subjects of calls that share an entry.
type SharedEntry = (String, String, Vec<String>);

/// The way from one node to the leader.
pub struct LeaderLink {
    forwarder: Arc<Forwarder>,
    /// Raft and the proposer; none on a worker.
    voter: Option<(Node, Proposer)>,
    /// Times until which recent entries also stand for further calls.
    shared: Mutex<BTreeMap<SharedEntry, Instant>>,
    /// This voter has applied every command that was committed before this time, by
    /// [`clock::boot_ms`]. No disk has the time, because a restart may lose applied entries.
    current_at_ms: Mutex<Option<u64>>,
}

async fn patiently<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(PATIENCE, call).await.unwrap_or_else(|_| Err(not_leader(None)))
}

impl LeaderLink {
    /// Creates the link of a node; `voter` is none on a worker.
    pub fn new(forwarder: Arc<Forwarder>, voter: Option<(Node, Proposer)>) -> Self {
        Self { forwarder, voter, shared: Mutex::default(), current_at_ms: Mutex::default() }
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

    /// Asks the leader for a revision that includes every committed command.
    async fn leader_revision(&self) -> Result<u64, Status> {
        let Some(leader) = self.forwarder.next(Answerer::Leader)? else {
            return self.own_revision().await;
        };
        let answer =
            LeaderServiceClient::new(leader.channel).get_revision(GetRevisionRequest {}).await;
        Ok(answer.map_err(|_| not_leader(None))?.into_inner().revision)
    }

    /// Proves that this voter's state is current. A call of a leader is no such proof, because
    /// that leader may have lost its majority, and this voter may fail to apply the entries.
    async fn prove(&self) -> Result<(), Status> {
        let asked_ms: u64 = clock::boot_ms();
        let revision: u64 = patiently(self.leader_revision()).await?;
        self.apply_up_to(ConfirmedRevision { asked_ms, revision }).await
    }

    /// Waits until this voter has applied a confirmed revision, which completes a proof.
    async fn apply_up_to(&self, confirmed: ConfirmedRevision) -> Result<(), Status> {
        let ConfirmedRevision { asked_ms, revision } = confirmed;
        // This wait has no limit, so that a voter that always lags a little still gets its proofs.
        let mut applied = self.voter()?.0.applied_index();
        applied.wait_for(|applied| *applied >= revision).await.map_err(|_| not_leader(None))?;
        let mut current_at_ms = self.current_at_ms.lock().expect("no holder panics");
        *current_at_ms = (*current_at_ms).max(Some(asked_ms));
        Ok(())
    }

    /// Returns once this voter has applied every command that was committed before the call.
    pub(super) async fn catch_up(&self) -> Result<(), Status> {
        patiently(self.prove()).await
    }

    /// Renews the proof that this voter's state is current, so that grants outlast the loss of the
    /// leader. Never returns.
    ///
    /// A quorum confirms the leader for each grant of this node's lease anyway, so the revision in
    /// such a grant saves a request.
    pub async fn stay_current(self: Arc<Self>, mut of_lease: watch::Receiver<ConfirmedRevision>) {
        let mut ticks = tokio::time::interval(PROOF_PAUSE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let has_grant: bool = tokio::select! {
                biased;
                Ok(()) = of_lease.changed() => true,
                _ = ticks.tick() => false,
            };
            let confirmed: ConfirmedRevision = *of_lease.borrow_and_update();
            // Every election causes failures. The refusal of a token reports a lasting one.
            if !has_grant {
                let _ = self.prove().await;
            } else if confirmed.revision > 0 {
                ticks.reset_after(PROOF_PAUSE + GRANT_LATE);
                let _ = self.apply_up_to(confirmed).await;
            }
        }
    }

    /// Returns whether this voter has applied every command that was committed `age` ago.
    pub(super) fn was_current_within(&self, age: Duration) -> bool {
        let at_ms: Option<u64> = *self.current_at_ms.lock().expect("no holder panics");
        at_ms.is_some_and(|at| Duration::from_millis(clock::boot_ms().saturating_sub(at)) <= age)
    }

    /// Adds an entry to the audit.
    pub(super) async fn record(&self, note: &AuditNote) -> Result<(), Status> {
        let share: Option<Duration> = match note.action.as_str() {
            "OpenConnection" => Some(CONNECTIONS_SHARE),
            action => VISITS.contains(&action).then_some(VISITS_SHARE),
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
        let Some(Destination { channel, turn, .. }) = self.forwarder.next(Answerer::Leader)? else {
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
        let (_, proposer) = self.voter()?;
        let subjects = request.subjects.into_iter().collect();
        let fields = request.fields.into_iter().collect();
        let note = AuditNote::new(&request.caller, &request.action, &subjects, &fields);
        let committed = proposer.submit(Operation::RecordAccess(RecordAccess));
        AUDIT.scope(RefCell::new(Some(note)), committed).await.map(drop)
    }
}

#[fleet_proto::service]
impl LeaderService for LeaderLink {
    async fn get_revision(&self, _: GetRevisionRequest) -> Result<GetRevisionResponse, Status> {
        Ok(GetRevisionResponse { revision: self.own_revision().await? })
    }

    async fn record_access(
        &self,
        request: RecordAccessRequest,
    ) -> Result<RecordAccessResponse, Status> {
        self.pass_on(request).await?;
        Ok(RecordAccessResponse {})
    }
}
