//! Fetches the changes of a HOME from another node, once.
//!
//! An update waits for the other node without a thread. It takes one for each step on the disk.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use fleet_home::{
    Abilities, Receiver, StoreError,
    room::{NoRoom, Purpose},
};
use fleet_proto::home::{
    KnownFiles, SyncEnd, SyncRequest, SyncResponse, SyncStart,
    home_copy_service_client::HomeCopyServiceClient, sync_request::Part,
};
use fleet_proto::{
    convert::host::{parse_state_number, state_number},
    host::HomeSource,
};
use fleet_runtime::shares::apart;
use fleet_types::{AgentId, NodeId, StateNumber};
use prost::Message;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming, transport::Channel};

use crate::homes::table::NodeHomes;

/// Reason with which a node refuses a call that builds on a response that it has forgotten.
pub(crate) const BASE_UNKNOWN: &str = "BASE_UNKNOWN";
/// Reason with which a node refuses a call for a HOME that the node does not have.
pub(crate) const HOME_MISSING: &str = "HOME_MISSING";
/// Reason with which a node reports that it has failed to read a HOME.
pub(crate) const HOME_NOT_READ: &str = "HOME_NOT_READ";
/// Largest size of a message, in bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Longest time to wait for a part of an answer. The other node reads HOME meanwhile.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(60);

/// Error of a copy that was not brought up to date.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    /// The other node did not answer or refused.
    #[error("{}", fleet_client::cause(.0))]
    Call(#[from] Status),
    /// The files here cannot be changed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The response ended early or cannot be read.
    #[error("the answer was cut short")]
    Short,
    /// The HOME is known to be too large, so that the other node was not asked.
    #[error(transparent)]
    TooLarge(NoRoom),
    /// The agent has used the HOME on this node since.
    #[error("this node has a HOME that is as new")]
    NoNewer,
    /// Nobody needs the copy any more.
    #[error("the copy is not needed any more")]
    Cancelled,
}

impl CopyError {
    /// Returns whether the disk of this node has too little room.
    pub(crate) fn lacks_room(&self) -> bool {
        matches!(self, Self::TooLarge(_)) || matches!(self, Self::Store(it) if it.lacks_room())
    }
}

/// A HOME on another node.
#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) agent: AgentId,
    pub(crate) uid: u32,
    /// Runtime of the agent, whose definition says what is not copied.
    pub(crate) runtime: String,
    pub(crate) source: HomeSource,
    /// Name of an earlier state; empty for the present one.
    pub(crate) point: String,
    /// True if a HOME on this node makes room for the copy even if the HOME is newer.
    pub(crate) replaces_newer: bool,
}

impl Remote {
    /// Returns the first message of a call that builds on the response `base`.
    pub(crate) fn start(&self, base: u64, abilities: Abilities) -> SyncStart {
        SyncStart {
            fleet: self.agent.fleet.to_string(),
            agent: self.agent.agent.to_string(),
            uid: self.uid,
            generation: self.source.generation,
            generation_min: self.source.generation_min,
            permission: self.source.permission.clone(),
            base,
            point: self.point.clone(),
            runtime: self.runtime.clone(),
            inherits: self.replaces_newer,
            is_first: false,
            copy_number: None,
            number_min: self.source.number_min,
            refuses_damage: self.source.refuses_damage,
            // A node of release 0.7.0 would otherwise send each name as a file of its own.
            takes_hard_links: true,
            takes_extended_attributes: abilities.takes_extended_attributes,
        }
    }
}

/// Hears of a state as soon as the agent would continue with it after a power cut of both nodes.
pub(super) type OnSafe = Arc<dyn Fn(&SyncEnd) + Send + Sync>;

/// A value with open files, which only threads that may block use and drop.
pub(super) struct OnDisk<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> OnDisk<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Some(value))
    }

    /// Returns the value. Call this in a [`step`].
    pub(super) fn into_inner(mut self) -> T {
        self.0.take().expect("only this function and the drop take the value")
    }
}

impl<T: Send + 'static> Drop for OnDisk<T> {
    fn drop(&mut self) {
        if let Some(value) = self.0.take() {
            apart(move || drop(value));
        }
    }
}

/// Runs `work`, which needs no other node, on a thread that may block.
pub(super) async fn step<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CopyError> + Send + 'static,
) -> Result<T, CopyError> {
    apart(work).await.map_err(|_| CopyError::Short)?
}

/// Waits for a part of an answer, unless the copy is cancelled.
async fn wait<T>(
    cancelled: &CancellationToken,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, CopyError> {
    let result = cancelled.run_until_cancelled(tokio::time::timeout(ANSWER_MAX, call)).await;
    let late = |_| Status::unavailable("no answer; its disk may hang");
    Ok(result.ok_or(CopyError::Cancelled)?.map_err(late)??)
}

/// The answer of the other node.
pub(crate) struct Responses {
    stream: Streaming<SyncResponse>,
    cancelled: CancellationToken,
}

impl Responses {
    /// Returns the next response, which still needs [`unpack`].
    pub(crate) async fn receive(&mut self) -> Result<Option<SyncResponse>, CopyError> {
        wait(&self.cancelled, self.stream.message()).await
    }

    /// Passes each response to `take`, in a [`step`].
    pub(super) async fn fold<T: Send + 'static>(
        mut self,
        mut taker: OnDisk<T>,
        take: fn(&mut T, SyncResponse) -> Result<(), CopyError>,
    ) -> Result<OnDisk<T>, CopyError> {
        while let Some(response) = self.receive().await? {
            let add = move || {
                let mut taker: T = taker.into_inner();
                take(&mut taker, unpack(response)?).map(|()| OnDisk::new(taker))
            };
            taker = step(add).await?;
        }
        Ok(taker)
    }
}

/// Restores a response that was sent compressed.
pub(crate) fn unpack(response: SyncResponse) -> Result<SyncResponse, CopyError> {
    if response.packed.is_empty() {
        return Ok(response);
    }
    let length = response.packed.first_chunk::<4>().map_or(0, |bytes| u32::from_le_bytes(*bytes));
    if usize::try_from(length).is_ok_and(|length| length > MESSAGE_BYTES_MAX) {
        return Err(CopyError::Short);
    }
    let bytes = lz4_flex::block::decompress_size_prepended(&response.packed);
    let bytes = bytes.map_err(|_| CopyError::Short)?;
    SyncResponse::decode(bytes.as_slice()).map_err(|_| CopyError::Short)
}

/// An update of a copy. All its methods block.
struct Update {
    homes: Arc<NodeHomes>,
    remote: Remote,
    began: Instant,
    receiver: Receiver,
    /// Number of the changes so far.
    changes: u64,
    end: Option<SyncEnd>,
}

impl Update {
    /// Opens the copy, and returns the requests, too. `builds_on_last` says whether the other node
    /// may remember its last response.
    fn begin(
        homes: Arc<NodeHomes>,
        remote: Remote,
        builds_on_last: bool,
        may_defer: bool,
    ) -> Result<(OnDisk<Self>, Vec<Part>), CopyError> {
        let began = Instant::now();
        let is_arrival: bool = remote.replaces_newer && remote.point.is_empty();
        let purpose: Purpose = if is_arrival { Purpose::Start } else { Purpose::Cluster };
        let store = homes.of(&remote.agent).writing_for(purpose);
        let receiver: Receiver = if may_defer && builds_on_last {
            store.receive_deferring(remote.uid)?
        } else {
            store.receive(remote.uid)?
        };
        let base = if builds_on_last { receiver.base() } else { 0 };
        let is_first = homes.copy(&remote.agent).is_none();
        let copy_number = homes.number_to_keep(&remote).map(state_number);
        let start = SyncStart { is_first, copy_number, ..remote.start(base, receiver.abilities()) };
        let mut requests = vec![Part::Start(start)];
        if base == 0 {
            receiver.known(&mut |known: KnownFiles| -> io::Result<()> {
                requests.push(Part::Known(known));
                Ok(())
            })?;
        }
        Ok((OnDisk::new(Self { homes, remote, began, receiver, changes: 0, end: None }), requests))
    }

    fn add(&mut self, response: SyncResponse) -> Result<(), CopyError> {
        self.changes += response.changes.len() as u64;
        self.homes.kept.note_response(&self.remote.agent, &response, self.changes);
        self.end = response.end.or(self.end);
        Ok(self.receiver.add(response)?)
    }

    fn finish(self, on_safe: &OnSafe) -> Result<SyncEnd, CopyError> {
        let Self { homes, remote, began, receiver, changes, end } = self;
        let agent: &AgentId = &remote.agent;
        let end = end.ok_or(CopyError::Short)?;
        homes.last_uses.note(remote.uid, end.used_at_ms);
        let own = homes.home_label(agent).filter(|own| own.uid == remote.uid);
        if !remote.replaces_newer && own.is_some_and(|own| own.generation >= end.generation) {
            return Err(CopyError::NoNewer);
        }
        let label = homes.copy(agent).map(|copy| copy.label).filter(|label| {
            (label.uid, label.is_final, label.generation, label.origin.line)
                == (remote.uid, end.r#final, end.generation, end.line)
        });
        if changes > 0
            || label
                .is_none_or(|it| (it.base, it.epoch, it.round) != (end.base, end.epoch, end.round))
        {
            receiver.finish_with(|| {
                // The leader chooses a copy by its label, so a new rank has to be there first.
                if label.is_some() {
                    homes.note_synced(agent, began);
                    homes.note_number(agent, &end);
                    on_safe(&end);
                }
            })?;
            homes.reread(agent);
        } else {
            drop(receiver);
            homes.touch(agent)?;
        }
        homes.note_synced(agent, began);
        on_safe(&end);
        Ok(end)
    }
}

impl NodeHomes {
    /// Makes the copy on this node equal to a HOME.
    ///
    /// `cancelled` ends only a wait for the other node. If the future is dropped instead, a step
    /// that has begun goes on.
    pub(crate) async fn update(
        self: &Arc<Self>,
        cancelled: &CancellationToken,
        remote: &Remote,
    ) -> Result<SyncEnd, CopyError> {
        self.update_with(cancelled, remote, false, Arc::new(|_: &SyncEnd| {})).await
    }

    /// Like [`NodeHomes::update`], and calls `on_safe`, perhaps twice. If it `may_defer`, the
    /// changes may stay in the journal of the copy.
    pub(super) async fn update_with(
        self: &Arc<Self>,
        cancelled: &CancellationToken,
        remote: &Remote,
        may_defer: bool,
        on_safe: OnSafe,
    ) -> Result<SyncEnd, CopyError> {
        let mut builds_on_last: bool = true;
        loop {
            let (homes, own): (Arc<Self>, Remote) = (self.clone(), remote.clone());
            let begin = move || Update::begin(homes, own, builds_on_last, may_defer);
            let (update, requests) = step(begin).await?;
            let responses = match Box::pin(self.sync(cancelled, remote, requests)).await {
                Err(CopyError::Call(status)) if builds_on_last && is_base_unknown(&status) => {
                    builds_on_last = false;
                    continue;
                }
                responses => responses?,
            };
            let update: OnDisk<Update> = Box::pin(responses.fold(update, Update::add)).await?;
            return step(move || update.into_inner().finish(&on_safe)).await;
        }
    }

    /// Sends `requests` to the other node.
    pub(crate) async fn sync(
        &self,
        cancelled: &CancellationToken,
        remote: &Remote,
        requests: Vec<Part>,
    ) -> Result<Responses, CopyError> {
        let channel = match requests.first() {
            Some(Part::Start(start)) if start.is_first || start.inherits => self
                .peers_of_first_copies
                .channel(NodeId(remote.source.node_id), &remote.source.address)?,
            _ => self.channel(&remote.source)?,
        };
        let requests: Vec<SyncRequest> =
            requests.into_iter().map(|part| SyncRequest { part: Some(part) }).collect();
        let mut client =
            HomeCopyServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let response = wait(cancelled, client.sync(tokio_stream::iter(requests))).await?;
        Ok(Responses { stream: response.into_inner(), cancelled: cancelled.clone() })
    }

    /// Returns a connection for large transfers, which delay no round of a copy there.
    pub(crate) fn bulk_link(&self, node: NodeId, address: &str) -> Result<Channel, Status> {
        self.peers_of_first_copies.channel(node, address)
    }

    /// Returns the number of the copy here, if a HOME that is behind that copy must not replace it.
    fn number_to_keep(&self, remote: &Remote) -> Option<StateNumber> {
        let given_up =
            parse_state_number(remote.source.given_up.filter(|_| !remote.replaces_newer)?);
        let copy = self.copy(&remote.agent)?.label;
        (copy.uid == remote.uid && copy.number() > given_up).then(|| copy.number())
    }
}

fn is_base_unknown(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition
        && fleet_proto::error::reason(status).as_deref() == Some(BASE_UNKNOWN)
}
