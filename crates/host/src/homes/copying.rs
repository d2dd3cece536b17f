//! Fetches the changes of a HOME from another node, once.

use std::{
    io,
    time::{Duration, Instant},
};

use fleet_home::{
    Abilities, StoreError,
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
use fleet_types::{AgentId, NodeId, StateNumber};
use prost::Message;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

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
const ANSWER_MAX: Duration = Duration::from_secs(60);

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
pub(crate) struct Remote<'a> {
    pub(crate) agent: &'a AgentId,
    pub(crate) uid: u32,
    /// Runtime of the agent, whose definition says what is not copied.
    pub(crate) runtime: &'a str,
    pub(crate) source: &'a HomeSource,
    /// Name of an earlier state; empty for the present one.
    pub(crate) point: &'a str,
    /// True if a HOME on this node makes room for the copy even if the HOME is newer.
    pub(crate) replaces_newer: bool,
}

impl Remote<'_> {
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
            point: self.point.into(),
            runtime: self.runtime.into(),
            inherits: self.replaces_newer,
            is_first: false,
            copy_number: None,
            number_min: self.source.number_min,
            refuses_damage: self.source.refuses_damage,
            takes_hard_links: abilities.takes_hard_links,
            takes_extended_attributes: abilities.takes_extended_attributes,
        }
    }
}

/// Waits for `call` on the async runtime, unless the copy is cancelled.
fn wait<T>(
    runtime: &Handle,
    cancelled: &CancellationToken,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, CopyError> {
    runtime.block_on(async {
        tokio::select! {
            result = tokio::time::timeout(ANSWER_MAX, call) => {
                let late = |_| Status::unavailable("no answer; its disk may hang");
                Ok(result.map_err(late)??)
            }
            () = cancelled.cancelled() => Err(CopyError::Cancelled),
        }
    })
}

/// Restores a response that was sent compressed.
fn unpack(response: SyncResponse) -> Result<SyncResponse, CopyError> {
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

impl NodeHomes {
    /// Makes the copy on this node equal to a HOME. This blocks.
    pub(crate) fn update(
        &self,
        runtime: &Handle,
        cancelled: &CancellationToken,
        remote: &Remote<'_>,
    ) -> Result<SyncEnd, CopyError> {
        self.update_with(runtime, cancelled, remote, false, &|_| {})
    }

    /// Like [`NodeHomes::update`]. Calls `on_safe`, perhaps twice, as soon as the agent would
    /// continue with the new state after a power cut of both nodes. If it `may_defer`, the changes
    /// may stay in the journal of the copy.
    pub(super) fn update_with(
        &self,
        runtime: &Handle,
        cancelled: &CancellationToken,
        remote: &Remote<'_>,
        may_defer: bool,
        on_safe: &dyn Fn(&SyncEnd),
    ) -> Result<SyncEnd, CopyError> {
        let update = |builds_on_last| {
            self.update_from(runtime, cancelled, remote, builds_on_last, may_defer, on_safe)
        };
        let updated = match update(true) {
            Err(CopyError::Call(status)) if is_base_unknown(&status) => update(false),
            result => result,
        };
        updated.inspect(on_safe)
    }

    /// Sends `requests` to the other node, and passes each response to `take`. This blocks.
    pub(crate) fn sync(
        &self,
        runtime: &Handle,
        cancelled: &CancellationToken,
        remote: &Remote<'_>,
        requests: Vec<Part>,
        mut take: impl FnMut(SyncResponse) -> Result<(), CopyError>,
    ) -> Result<(), CopyError> {
        let channel = match requests.first() {
            Some(Part::Start(start)) if start.is_first => self
                .peers_of_first_copies
                .channel(NodeId(remote.source.node_id), &remote.source.address)?,
            _ => self.channel(remote.source)?,
        };
        let requests = requests.into_iter().map(|part| SyncRequest { part: Some(part) });
        let mut client =
            HomeCopyServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let call = client.sync(tokio_stream::iter(requests));
        let mut responses = wait(runtime, cancelled, call)?.into_inner();
        while let Some(response) = wait(runtime, cancelled, responses.message())? {
            take(unpack(response)?)?;
        }
        Ok(())
    }

    /// Returns the number of the copy here, if a HOME that is behind that copy must not replace it.
    fn number_to_keep(&self, remote: &Remote<'_>) -> Option<StateNumber> {
        let given_up =
            parse_state_number(remote.source.given_up.filter(|_| !remote.replaces_newer)?);
        let copy = self.copy(remote.agent)?.label;
        (copy.uid == remote.uid && copy.number() > given_up).then(|| copy.number())
    }

    /// Like [`NodeHomes::update`]. `builds_on_last` says whether the other node may remember its
    /// last response.
    fn update_from(
        &self,
        runtime: &Handle,
        cancelled: &CancellationToken,
        remote: &Remote<'_>,
        builds_on_last: bool,
        may_defer: bool,
        on_safe: &dyn Fn(&SyncEnd),
    ) -> Result<SyncEnd, CopyError> {
        let began = Instant::now();
        let is_arrival: bool = remote.replaces_newer && remote.point.is_empty();
        let purpose: Purpose = if is_arrival { Purpose::Start } else { Purpose::Cluster };
        let store = self.of(remote.agent).writing_for(purpose);
        let mut receiver = if may_defer && builds_on_last {
            store.receive_deferring(remote.uid)?
        } else {
            store.receive(remote.uid)?
        };
        let base = if builds_on_last { receiver.base() } else { 0 };
        let is_first = self.copy(remote.agent).is_none();
        let copy_number = self.number_to_keep(remote).map(state_number);
        let start = SyncStart { is_first, copy_number, ..remote.start(base, receiver.abilities()) };
        let mut requests = vec![Part::Start(start)];
        if base == 0 {
            receiver.known(&mut |known: KnownFiles| -> io::Result<()> {
                requests.push(Part::Known(known));
                Ok(())
            })?;
        }
        let (mut is_changed, mut end) = (false, None);
        self.sync(runtime, cancelled, remote, requests, |response| {
            is_changed |= !response.changes.is_empty();
            if response.end.is_some() {
                self.kept.note_left_out(remote.agent, &response.left_out);
            }
            end = response.end.or(end);
            Ok(receiver.add(response)?)
        })?;
        let end = end.ok_or(CopyError::Short)?;
        self.last_uses.note(remote.uid, end.used_at_ms);
        let own = self.home_label(remote.agent).filter(|own| own.uid == remote.uid);
        if !remote.replaces_newer && own.is_some_and(|own| own.generation >= end.generation) {
            return Err(CopyError::NoNewer);
        }
        let label = self.copy(remote.agent).map(|copy| copy.label).filter(|label| {
            (label.uid, label.is_final, label.generation, label.origin.line)
                == (remote.uid, end.r#final, end.generation, end.line)
        });
        if is_changed
            || label
                .is_none_or(|it| (it.base, it.epoch, it.round) != (end.base, end.epoch, end.round))
        {
            receiver.finish_with(|| {
                // The leader chooses a copy by its label, so a new rank has to be there first.
                if label.is_some() {
                    self.note_synced(remote.agent, began);
                    self.note_number(remote.agent, &end);
                    on_safe(&end);
                }
            })?;
            self.reread(remote.agent);
        } else {
            drop(receiver);
            self.touch(remote.agent)?;
        }
        self.note_synced(remote.agent, began);
        Ok(end)
    }
}

fn is_base_unknown(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition
        && fleet_proto::error::reason(status).as_deref() == Some(BASE_UNKNOWN)
}
