//! Receives Raft messages from other nodes over gRPC. `network` is the sending side.
//!
//! Each message names the node that sends it and the node that it is meant for. The service checks
//! both.

use std::{pin::Pin, sync::Arc};

use fleet_proto::raft::{
    self as wire, append_entries_response as appended, raft_service_server::RaftService,
};
use fleet_runtime::clock;
use fleet_types::{NodeId, Principal, Timestamp};
use futures::{Stream, StreamExt};
use openraft::{
    errors::RaftError,
    raft::{AppendEntriesRequest, AppendError, VoteRequest, VoteResponse},
};
use tokio::io::AsyncWriteExt;
use tonic::{Request, Status, Streaming};

use crate::{
    codec::{get_entry, get_log_id, get_meta, get_vote, put_log_id, put_vote},
    pacing,
    shared::Inner,
    snapshot,
    type_config::{TypeConfig, Vote},
};

/// The gRPC service for Raft messages of other nodes.
///
/// Each request must carry the caller as a [`Principal`] extension.
pub struct Service {
    pub(crate) inner: Arc<Inner>,
}

/// Returns the id of the calling node, as its certificate says.
fn caller<T>(request: &Request<T>) -> Result<u64, Status> {
    match request.extensions().get::<Principal>() {
        Some(Principal::Node(id)) => Ok(id.0),
        _ => Err(Status::permission_denied("only nodes of the cluster may call this")),
    }
}

fn invalid(error: std::io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

impl Service {
    /// Returns an error unless the message is meant for this node and `vote` names the caller.
    fn check(&self, caller: u64, target: u64, vote: &Vote) -> Result<(), Status> {
        if target != self.inner.id.0 {
            let id = self.inner.id;
            return Err(Status::failed_precondition(format!("this is node {id}, not {target}")));
        }
        if vote.leader_id.node_id != caller {
            return Err(Status::permission_denied("the message is not from the node it names"));
        }
        Ok(())
    }

    /// Answers a request for a vote. A voter that still hears its leader supports no pre-vote.
    async fn answer_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let Inner { raft, id, election_timer, .. } = &*self.inner;
        let misses_leader: bool = election_timer.misses_leader();
        if misses_leader {
            pacing::release_leader(raft, id.0).await?;
        }
        if is_pre_vote {
            let mut answer: VoteResponse<TypeConfig> = raft.pre_vote(request).await?;
            answer.vote_granted &= misses_leader && election_timer.supports_pre_vote(answer.vote);
            return Ok(answer);
        }
        let answer: VoteResponse<TypeConfig> = raft.vote(request).await?;
        if answer.vote_granted {
            election_timer.reset();
        }
        Ok(answer)
    }
}

fn get_append(
    message: wire::AppendEntriesRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
    Ok(AppendEntriesRequest {
        vote: get_vote(message.vote).map_err(invalid)?,
        prev_log_id: message.prev_log_id.map(get_log_id),
        entries: message
            .entries
            .into_iter()
            .map(get_entry)
            .collect::<Result<_, _>>()
            .map_err(invalid)?,
        leader_commit: message.leader_commit.map(get_log_id),
    })
}

fn put_appended(
    result: openraft::raft::AppendResult<TypeConfig>,
    inner: &Inner,
) -> wire::AppendEntriesResponse {
    let result = match result {
        Ok(last) => {
            appended::Result::Matched(appended::Matched { log_id: last.as_ref().map(put_log_id) })
        }
        Err(AppendError::Conflict { log_id, .. }) => {
            appended::Result::Conflict(put_log_id(&log_id))
        }
        Err(AppendError::HigherVote(v)) => appended::Result::HigherVote(put_vote(&v)),
    };
    let digest = inner.digests.own.lock().clone();
    let agreed_time_ms: u64 = clock::agreed().map_or(0, |time| time.0);
    wire::AppendEntriesResponse {
        result: Some(result),
        time_ms: clock::now().0,
        digest,
        agreed_time_ms,
    }
}

type Answers = Pin<Box<dyn Stream<Item = Result<wire::AppendEntriesResponse, Status>> + Send>>;

#[fleet_proto::service]
impl RaftService for Service {
    type AppendEntriesStream = Answers;

    async fn append_entries(
        &self,
        request: Request<Streaming<wire::AppendEntriesRequest>>,
    ) -> Result<Answers, Status> {
        let caller = caller(&request)?;
        let service = Self { inner: self.inner.clone() };
        // The stream ends at the first message that is malformed or fails the check.
        let requests = request.into_inner().scan((), move |(), message| {
            let checked = message.and_then(|message| {
                let target = message.target;
                let agreed = Timestamp(message.agreed_time_ms);
                let rpc = get_append(message)?;
                service.check(caller, target, &rpc.vote)?;
                service.inner.acknowledged.answering(rpc.vote.leader_id.term);
                service.inner.answered.answering(rpc.vote.leader_id.term);
                service.inner.silences.hear_append(&rpc);
                if rpc.vote >= pacing::vote(&service.inner.raft) {
                    service.inner.election_timer.reset();
                    if agreed.0 > 0 {
                        clock::set_agreed(Some(agreed));
                    }
                }
                Ok(rpc)
            });
            futures::future::ready(match checked {
                Ok(rpc) => Some(rpc),
                Err(status) => {
                    tracing::debug!(peer = caller, %status, "ended an append stream");
                    None
                }
            })
        });
        let inner: Arc<Inner> = self.inner.clone();
        let answers = self.inner.raft.stream_append(requests).map(move |answer| {
            let answer = answer.map(|result| put_appended(result, &inner));
            answer.map_err(|fatal| Status::unavailable(fatal.to_string()))
        });
        Ok(Box::pin(answers))
    }

    async fn request_vote(
        &self,
        request: Request<wire::RequestVoteRequest>,
    ) -> Result<wire::RequestVoteResponse, Status> {
        let caller = caller(&request)?;
        let message = request.into_inner();
        let vote = get_vote(message.vote).map_err(invalid)?;
        self.check(caller, message.target, &vote)?;
        let mut rpc = VoteRequest::new(vote, message.last_log_id.map(get_log_id));
        rpc.leadership_transfer_from = get_vote(message.handed_over_by).ok();
        self.inner.directory.note(NodeId(caller), message.address);
        let answer = self.answer_vote(rpc, message.pre_vote).await;
        let answer = answer.map_err(|e| Status::unavailable(e.to_string()))?;
        // Read this time after voting, because this node answers no older leader from then on.
        let ago = self.inner.acknowledged.before(vote.leader_id.term).elapsed();
        let answered = self.inner.answered.before(vote.leader_id.term).elapsed();
        let std::ops::Range { start, end } = self.inner.silences.latest();
        Ok(wire::RequestVoteResponse {
            silence_ms: u64::try_from((end - start).as_millis()).unwrap_or(0),
            silence_ended_ms_ago: u64::try_from(end.elapsed().as_millis()).unwrap_or(0),
            vote: Some(put_vote(&answer.vote)),
            granted: answer.vote_granted,
            rules: fleet_core::RULES,
            last_log_id: answer.last_log_id.as_ref().map(put_log_id),
            answered_ms_ago: u64::try_from(answered.as_millis()).unwrap_or(0),
            acknowledged_ms_ago: u64::try_from(ago.as_millis()).unwrap_or(0),
        })
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::InstallSnapshotRequest>>,
    ) -> Result<wire::InstallSnapshotResponse, Status> {
        let caller = caller(&request)?;
        let mut messages = request.into_inner();
        let header = messages.message().await?.and_then(|message| message.header);
        let header = header.ok_or_else(|| {
            Status::invalid_argument("the first message has no snapshot description")
        })?;
        let vote = get_vote(header.vote).map_err(invalid)?;
        self.check(caller, header.target, &vote)?;
        self.inner.acknowledged.answering(vote.leader_id.term);
        self.inner.answered.answering(vote.leader_id.term);
        self.inner.silences.hear();
        let meta = get_meta(header.meta).map_err(invalid)?;
        let failed =
            |e: std::io::Error| Status::unavailable(format!("cannot store the snapshot: {e}"));
        let (file, path) = snapshot::receiving(&self.inner.snapshots).map_err(failed)?;
        let mut file = tokio::fs::File::from_std(file);
        while let Some(message) = messages.message().await? {
            file.write_all(&message.chunk).await.map_err(failed)?;
        }
        file.flush().await.map_err(failed)?;
        drop(file);
        let received = tokio::task::spawn_blocking(move || snapshot::received(path, &meta));
        let snapshot = received.await.map_err(std::io::Error::other).flatten().map_err(failed)?;
        let answer = self.inner.raft.install_full_snapshot(vote, snapshot).await;
        let answer = answer.map_err(|e| Status::unavailable(e.to_string()))?;
        Ok(wire::InstallSnapshotResponse { vote: Some(put_vote(&answer.vote)) })
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<wire::TransferLeaderResponse, Status> {
        let caller = caller(&request)?;
        let message = request.into_inner();
        let vote = get_vote(message.from_leader).map_err(invalid)?;
        self.check(caller, self.inner.id.0, &vote)?;
        let last = message.last_log_id.map(get_log_id);
        let rpc = openraft::raft::TransferLeaderRequest::new(vote, message.to, last);
        let handled = self.inner.raft.handle_transfer_leader(rpc).await;
        let accepted = handled.map_err(|e| Status::unavailable(e.to_string()))?;
        accepted.map_err(|e| Status::failed_precondition(e.to_string()))?;
        Ok(wire::TransferLeaderResponse {})
    }
}
