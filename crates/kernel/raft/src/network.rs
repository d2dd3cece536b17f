//! Sends Raft messages to other nodes over gRPC. `service` is the receiving side.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, Once},
    time::Duration,
};

use fleet_core::rules::{OLDEST_PEER, OLDEST_PEER_RELEASE};
use fleet_proto::{
    error::reason,
    raft::{
        self as wire, append_entries_response::Result as Appended,
        install_snapshot_request::Header, raft_service_client::RaftServiceClient,
    },
};
use fleet_runtime::clock;
use fleet_types::{NodeId, Timestamp, limits};
use futures::{Stream, StreamExt, stream};
use openraft::{
    OptionalSend,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, RaftNetworkFactory, RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio::{io::AsyncReadExt, runtime::Handle, sync::watch, time::timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Status, transport::Channel};

use crate::{
    acknowledged::Acknowledged,
    answers::{PATIENCE, in_time},
    applied::SharedState,
    clocks::Clocks,
    codec::{get_log_id, get_vote, put_entry, put_log_id, put_meta, put_vote},
    differences::Digests,
    election_timer::ElectionTimer,
    heartbeats::HeartbeatStream,
    silences::Silences,
    snapshot_file::SnapshotFile,
    type_config::{Address, Snapshot, TypeConfig, Vote},
};

/// Opens a connection to a node's peer listener.
///
/// The connection must fail when another node answers at the address.
pub type Dial = Arc<dyn Fn(NodeId, &str) -> Result<Channel, Status> + Send + Sync>;

/// Returns the present address of a node's peer listener; none if the node is unknown.
pub(crate) type Find = Arc<dyn Fn(NodeId) -> Option<String> + Send + Sync>;

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type BoxedStream<'a, T> = Pin<Box<dyn Stream<Item = T> + Send + 'a>>;
type StreamItem = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// For each node, the address and the connection over which it has just answered a vote.
///
/// openraft makes a new client for the pre-vote, the vote and the first append. Each takes over the
/// connection of the step before, because the handshakes cost two more round trips.
type Spares = Arc<Mutex<BTreeMap<u64, (String, RaftServiceClient<Channel>)>>>;

/// Creates a [`Peer`] for each other node.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) dial: Dial,
    /// Address of this node, which it says when it asks for votes.
    pub(crate) own: String,
    pub(crate) find: Find,
    pub(crate) acknowledged: Arc<Acknowledged>,
    pub(crate) answered: Arc<Acknowledged>,
    pub(crate) silences: Arc<Silences>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) digests: Arc<Digests>,
    pub(crate) election_timer: Arc<ElectionTimer>,
    /// The runtime that sends snapshots. On the thread of consensus, encrypting a snapshot would
    /// delay heartbeats and votes.
    pub(crate) aside: Handle,
    /// Becomes true when another voter says that the cluster goes on without this node.
    pub(crate) removed: watch::Sender<bool>,
    pub(crate) spares: Spares,
    pub(crate) applied: Arc<SharedState>,
}

/// A connection to another node.
pub(crate) struct Peer {
    target: u64,
    address: String,
    dial: Dial,
    own: String,
    find: Find,
    acknowledged: Arc<Acknowledged>,
    answered: Arc<Acknowledged>,
    silences: Arc<Silences>,
    clocks: Arc<Clocks>,
    digests: Arc<Digests>,
    election_timer: Arc<ElectionTimer>,
    aside: Handle,
    removed: watch::Sender<bool>,
    spares: Spares,
    applied: Arc<SharedState>,
    client: Result<RaftServiceClient<Channel>, Status>,
    /// True if openraft sends only single heartbeats to this peer.
    is_for_heartbeats: bool,
    heartbeats: Option<HeartbeatStream>,
    /// Longest wait for the answer to an append.
    patience: Duration,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &Address) -> Peer {
        let (own, find) = (self.own.clone(), self.find.clone());
        let address = find(NodeId(target)).unwrap_or_else(|| node.0.clone());
        let client = match self.spares.lock().expect("no holder panics").remove(&target) {
            Some((at, client)) if at == address => Ok(client),
            _ => connect(&self.dial, target, &address),
        };
        let (dial, aside) = (self.dial.clone(), self.aside.clone());
        let (acknowledged, removed) = (self.acknowledged.clone(), self.removed.clone());
        let answered = self.answered.clone();
        Peer {
            target,
            address,
            dial,
            own,
            find,
            acknowledged,
            answered,
            silences: self.silences.clone(),
            clocks: self.clocks.clone(),
            digests: self.digests.clone(),
            election_timer: self.election_timer.clone(),
            aside,
            removed,
            spares: self.spares.clone(),
            applied: self.applied.clone(),
            client,
            is_for_heartbeats: false,
            heartbeats: None,
            patience: PATIENCE,
        }
    }

    /// Leaves the spare connection to the first append, for which a new leader waits longest.
    async fn new_heartbeat_client(&mut self, target: u64, node: &Address) -> Peer {
        let mut network = Self { spares: Spares::default(), ..self.clone() };
        Peer { is_for_heartbeats: true, ..network.new_client(target, node).await }
    }
}

fn connect(dial: &Dial, to: u64, address: &str) -> Result<RaftServiceClient<Channel>, Status> {
    let client = RaftServiceClient::new(dial(NodeId(to), address)?)
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(4 * limits::MESSAGE_BYTES_MAX);
    Ok(client)
}

/// Notes the refusal of a voter that does not know this node any more.
pub(crate) fn note_removal(removed: &watch::Sender<bool>, refusal: &Status) {
    if reason(refusal).as_deref() == Some("NODE_NOT_FOUND") {
        removed.send_replace(true);
    }
}

fn unreachable(status: &Status) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(status))
}

impl Peer {
    /// Returns the connection, and opens another one if the node has moved to another address.
    fn client(&mut self) -> Result<RaftServiceClient<Channel>, RPCError<TypeConfig>> {
        if let Some(address) = (self.find)(NodeId(self.target))
            && address != self.address
        {
            self.client = connect(&self.dial, self.target, &address);
            self.address = address;
            self.heartbeats = None;
        }
        self.client.clone().map_err(|status| unreachable(&status))
    }

    /// Sends one heartbeat. openraft sends the next one only after this call has ended.
    async fn send_heartbeat(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        ttl: Duration,
    ) -> StreamItem {
        let client = self.client()?;
        let heartbeat = put_append(rpc, self.target);
        let sent = match self.heartbeats.take() {
            Some(stream) => timeout(ttl, stream.send(heartbeat)).await,
            None => {
                timeout(ttl.max(OPENING), Box::pin(HeartbeatStream::open(client, heartbeat))).await
            }
        };
        let sent = sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("a heartbeat")));
        let (stream, mut answer) = sent.map_err(|status| {
            note_removal(&self.removed, &status);
            unreachable(&status)
        })?;
        self.clocks.note(self.target, answer.time_ms, clock::boot_ms());
        if answer.agreed_time_ms > 0 && clock::agreed().is_none() {
            clock::set_agreed(Some(Timestamp(answer.agreed_time_ms)));
        }
        self.digests.note(NodeId(self.target), answer.digest.take());
        let result = get_appended(answer)?;
        // A follower ends the stream after a refusal.
        self.heartbeats = result.is_ok().then_some(stream);
        Ok(result)
    }

    /// Refuses the vote of a voter that may be older than the oldest peer, because the first entry
    /// of this node would stop that voter.
    ///
    /// The oldest peer states no version either, so the stored reports decide for such a voter.
    fn check_release(
        &self,
        answer: &wire::RequestVoteResponse,
    ) -> Result<(), RPCError<TypeConfig>> {
        static LOGGED: Once = Once::new();
        if answer.rules.max(self.applied.rules()) >= OLDEST_PEER {
            return Ok(());
        }
        let refusal = Status::failed_precondition(format!(
            "this node does not stand for election, because a voter runs a release before \
             {OLDEST_PEER_RELEASE}: upgrade all nodes to {OLDEST_PEER_RELEASE} first, or stop all \
             daemons and upgrade them together"
        ));
        LOGGED.call_once(|| tracing::warn!(peer = self.target, "{}", refusal.message()));
        Err(unreachable(&refusal))
    }

    async fn request_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        pre_vote: bool,
        ttl: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut request = Request::new(wire::RequestVoteRequest {
            vote: Some(put_vote(&rpc.vote)),
            last_log_id: rpc.last_log_id.as_ref().map(put_log_id),
            pre_vote,
            target: self.target,
            address: self.own.clone(),
            handed_over_by: rpc.leadership_transfer_from.as_ref().map(put_vote),
        });
        request.set_timeout(ttl);
        let mut client: RaftServiceClient<Channel> = self.client()?;
        let answer = client.request_vote(request).await.map_err(|status| {
            note_removal(&self.removed, &status);
            unreachable(&status)
        })?;
        self.spares
            .lock()
            .expect("no holder panics")
            .insert(self.target, (self.address.clone(), client));
        let answer = answer.into_inner();
        self.check_release(&answer)?;
        let vote = get_vote(answer.vote).map_err(|e| RPCError::Network(NetworkError::new(&e)))?;
        let last = answer.last_log_id.map(get_log_id);
        if answer.granted && !pre_vote {
            let ago = Duration::from_millis(answer.acknowledged_ms_ago);
            self.acknowledged.voted(rpc.vote.leader_id.term, ago);
            let answered = Duration::from_millis(answer.answered_ms_ago).max(ago);
            self.answered.voted(rpc.vote.leader_id.term, answered);
            self.silences.voted(
                rpc.vote.leader_id.term,
                Duration::from_millis(answer.silence_ms),
                Duration::from_millis(answer.silence_ended_ms_ago),
            );
        }
        let is_granted: bool = match pre_vote {
            true => self.election_timer.counts_as_granted(answer.granted),
            false => answer.granted,
        };
        Ok(VoteResponse::new(vote, last, is_granted))
    }
}

/// Least time allowed for opening an append stream.
///
/// The call timeout of the quickest profile can be too short here, because opening a
/// stream may include connecting, which takes several round trips.
const OPENING: Duration = Duration::from_secs(1);

/// Converts an append request to the message for node `target`.
pub(crate) fn put_append(
    rpc: AppendEntriesRequest<TypeConfig>,
    target: u64,
) -> wire::AppendEntriesRequest {
    wire::AppendEntriesRequest {
        vote: Some(put_vote(&rpc.vote)),
        prev_log_id: rpc.prev_log_id.as_ref().map(put_log_id),
        entries: rpc.entries.into_iter().map(put_entry).collect(),
        leader_commit: rpc.leader_commit.as_ref().map(put_log_id),
        target,
        agreed_time_ms: clock::agreed().map_or(0, |time| time.0),
    }
}

fn get_appended(
    answer: wire::AppendEntriesResponse,
) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
    let broken = |e: &std::io::Error| RPCError::Network(NetworkError::new(e));
    match answer.result {
        Some(Appended::Matched(matched)) => Ok(Ok(matched.log_id.map(get_log_id))),
        Some(Appended::Conflict(id)) => {
            Ok(Err(AppendError::Conflict { log_id: get_log_id(id), hint: None }))
        }
        Some(Appended::HigherVote(vote)) => {
            let vote = get_vote(Some(vote)).map_err(|e| broken(&e))?;
            Ok(Err(AppendError::HigherVote(vote)))
        }
        None => Err(broken(&crate::codec::malformed("append answer"))),
    }
}

/// Returns a snapshot file as a stream of messages: first its description, then its bytes.
fn chunks(
    header: Header,
    file: tokio::fs::File,
) -> impl Stream<Item = wire::InstallSnapshotRequest> + Send {
    let first = wire::InstallSnapshotRequest { header: Some(header), chunk: Vec::new() };
    let rest = stream::unfold(file, |mut file| async move {
        let mut chunk = vec![0; limits::SNAPSHOT_CHUNK_BYTES];
        match file.read(&mut chunk).await {
            Ok(0) => None,
            Ok(length) => {
                chunk.truncate(length);
                Some((wire::InstallSnapshotRequest { header: None, chunk }, file))
            }
            Err(error) => {
                // The receiver refuses the file, because the checksum at its end is missing.
                tracing::warn!(%error, "cannot read the snapshot to send");
                None
            }
        }
    });
    stream::once(async { first }).chain(rest)
}

/// Waits for the first item of `input` and returns the whole stream.
///
/// openraft pauses after a failure by delaying the first request of the next stream. Without this
/// wait we would connect before that delay, and so call an unreachable node again without a pause.
async fn begun<S: Stream + Unpin>(input: S) -> impl Stream<Item = S::Item> {
    // openraft's stream must not be polled again after its end.
    let mut input = input.fuse();
    stream::iter(input.next().await).chain(input)
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> StreamItem {
        let mut answers = self.stream_append(stream::iter([rpc]), option).await?;
        answers.next().await.unwrap_or_else(|| {
            Err(RPCError::Network(NetworkError::new(&crate::codec::malformed("append answer"))))
        })
    }

    /// Sends requests without waiting for earlier answers. The answers arrive in order.
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> Boxed<'s, Result<BoxedStream<'s, StreamItem>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.is_for_heartbeats {
            return Box::pin(async move {
                let mut answers = Vec::new();
                while let Some(rpc) = input.next().await {
                    answers.push(Ok(self.send_heartbeat(rpc, option.hard_ttl()).await?));
                }
                Ok(Box::pin(stream::iter(answers)) as BoxedStream<'s, StreamItem>)
            });
        }
        let target = self.target;
        Box::pin(async move {
            // End the request stream when openraft drops the answers. Otherwise hyper would go on
            // polling it, and while the stream waits for entries it holds a lock of openraft.
            let (alive, answers_dropped) = tokio::sync::oneshot::channel::<()>();
            let (count, sent) = watch::channel(0);
            let requests = begun(input)
                .await
                .inspect(move |_| count.send_modify(|sent| *sent += 1))
                .map(move |rpc| put_append(rpc, target))
                .take_until(answers_dropped);
            let mut client = self.client()?;
            let limit = option.soft_ttl().max(OPENING);
            let opened = timeout(limit, client.append_entries(requests));
            let answers = match opened.await {
                Ok(Ok(answers)) => answers.into_inner(),
                Ok(Err(status)) => {
                    note_removal(&self.removed, &status);
                    return Err(unreachable(&status));
                }
                Err(_) => {
                    let status = Status::deadline_exceeded("opening an append stream");
                    return Err(unreachable(&status));
                }
            };
            let items = in_time(answers, sent, &mut self.patience).map(move |answer| {
                let _until_dropped = &alive;
                match answer {
                    Ok(answer) => get_appended(answer),
                    Err(status) => Err(unreachable(&status)),
                }
            });
            Ok(Box::pin(items) as BoxedStream<'s, StreamItem>)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(rpc, false, option.hard_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(rpc, true, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let broken = |status: &Status| StreamingError::Unreachable(Unreachable::new(status));
        let file = tokio::fs::File::open(&snapshot.snapshot.path)
            .await
            .map_err(|e| StreamingError::Network(NetworkError::new(&e)))?;
        let header = Header {
            vote: Some(put_vote(&vote)),
            meta: Some(put_meta(&snapshot.meta)),
            target: self.target,
        };
        let address = (self.find)(NodeId(self.target)).unwrap_or_else(|| self.address.clone());
        let (dial, target) = (self.dial.clone(), self.target);
        let sent = AbortOnDropHandle::new(self.aside.spawn(async move {
            connect(&dial, target, &address)?.install_snapshot(chunks(header, file)).await
        }));
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            answer = sent => {
                let answer = answer.map_err(|e| StreamingError::Network(NetworkError::new(&e)))?;
                let answer = answer.map_err(|status| broken(&status))?.into_inner();
                let vote = get_vote(answer.vote)
                    .map_err(|e| StreamingError::Network(NetworkError::new(&e)))?;
                Ok(SnapshotResponse::new(vote))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut request = Request::new(wire::TransferLeaderRequest {
            from_leader: Some(put_vote(req.from_leader())),
            to: *req.to_node_id(),
            last_log_id: req.last_log_id().map(put_log_id),
        });
        request.set_timeout(option.hard_ttl());
        self.client()?.transfer_leader(request).await.map_err(|s| unreachable(&s))?;
        Ok(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::{LeaseProfile, LeaseTiming};
    use tonic::transport::Endpoint;

    use super::*;
    use crate::type_config::LeaderId;

    #[tokio::test]
    async fn an_empty_stream_is_not_polled_after_its_end() {
        let none = stream::unfold((), |()| async { None::<((), ())> });
        assert_eq!(begun(Box::pin(none)).await.count().await, 0);
    }

    fn network(peer: Endpoint) -> Network {
        let dial: Dial = Arc::new(move |_, _| Ok(peer.connect_lazy()));
        let (acknowledged, aside) = (Arc::new(Acknowledged::new()), Handle::current());
        let (own, find): (String, Find) = (String::new(), Arc::new(|_| None));
        let removed = watch::Sender::new(false);
        let answered = acknowledged.clone();
        let silences = Arc::new(Silences::new(Duration::MAX, Duration::ZERO));
        Network {
            dial,
            own,
            find,
            acknowledged,
            answered,
            silences,
            clocks: Arc::default(),
            digests: Arc::default(),
            election_timer: Arc::new(ElectionTimer::new(&LeaseTiming::of(LeaseProfile::Default))),
            aside,
            removed,
            spares: Spares::default(),
            applied: Arc::new(SharedState::new(crate::applied::Applied::default())),
        }
    }

    fn heartbeat() -> AppendEntriesRequest<TypeConfig> {
        let vote = Vote { leader_id: LeaderId { term: 1, node_id: 1 }, committed: true };
        AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None }
    }

    #[tokio::test]
    async fn a_vote_counts_only_if_no_voter_before_the_oldest_peer_may_have_given_it() {
        let cold_upgrade = (OLDEST_PEER - 1, fleet_core::RULES, true);
        let rolling_upgrade = (OLDEST_PEER, 0, true);
        for (reported, stated, counts) in
            [cold_upgrade, rolling_upgrade, (OLDEST_PEER - 1, 0, false)]
        {
            let mut network = network(Endpoint::from_static("http://127.0.0.1:1"));
            let state = crate::applied::tests::state_with_node(fleet_core::Role::Voter, reported);
            network.applied.write(|applied| applied.state = state);
            let peer = network.new_client(2, &Address::default()).await;
            let answer = wire::RequestVoteResponse { rules: stated, ..Default::default() };
            assert_eq!(peer.check_release(&answer).is_ok(), counts, "{reported}, {stated}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_without_an_answer_ends_in_time() {
        let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mute_url = format!("http://{}", mute.local_addr().unwrap());
        let mut network = network(Endpoint::from_shared(mute_url).unwrap());
        let mut peer = network.new_heartbeat_client(2, &Address::default()).await;
        let sending = peer.stream_append(stream::iter([heartbeat()]), RPCOption::new(OPENING));
        assert!(timeout(2 * OPENING, sending).await.unwrap().is_err());
    }

    #[tokio::test]
    async fn the_first_request_is_taken_even_if_the_peer_is_unreachable() {
        let mut network = network(Endpoint::from_static("http://127.0.0.1:1"));
        let mut peer = network.new_client(2, &Address::default()).await;
        let request = heartbeat();
        let (taken, is_taken) = std::sync::mpsc::channel();
        let requests = stream::iter([request]).inspect(move |_| taken.send(()).unwrap());
        let option = RPCOption::new(Duration::from_secs(1));
        assert!(peer.stream_append(requests, option).await.is_err());
        assert_eq!(is_taken.try_recv(), Ok(()));
    }
}
