//! Reads and changes the replicated state for a call.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use fleet_control::{
    auth::request_ids::stored_id,
    proposer::{Build, Proposer, not_leader},
};
use fleet_core::{Operation, Outcome, Request as Idempotency, State};
use fleet_raft::{Node, ReadError};
use fleet_types::{Revision, Timestamp};
use prost::Name;
use sha2::{Digest, Sha256};
use tonic::Status;

/// The replicated state as a service sees it: reads are current, and a repeated request takes
/// effect once. Each method fails unless this node leads.
#[derive(Clone)]
pub struct Store {
    raft: Node,
    proposer: Proposer,
    /// The last term in which this node led and had applied all entries of earlier leaders; 0
    /// before the first.
    settled: Arc<AtomicU64>,
}

/// Returns a call's idempotency key with the fingerprint of its content. The fingerprint covers the
/// kind of the message, because many calls have the same fields.
pub fn idempotency<T: Name>(request_id: &str, content: &T) -> Result<Option<Idempotency>, Status> {
    let Some(id) = stored_id(request_id)? else { return Ok(None) };
    Ok(Some(Idempotency { id, fingerprint: fingerprint(content) }))
}

/// Returns a number that two messages share only when their kind and content are the same.
pub(crate) fn fingerprint<T: Name>(content: &T) -> u64 {
    let hash = Sha256::new_with_prefix(T::full_name()).chain_update(content.encode_to_vec());
    let hash = hash.finalize();
    let (first, _) = hash.split_at(8);
    u64::from_be_bytes(first.try_into().expect("8 bytes"))
}

/// Returns false if a record with this time of creation is not the one that a request has created.
///
/// A repeated creation must not return the successor, because its caller would take the successor's
/// id for its own.
pub(crate) fn is_made_by(state: &State, request: Option<&Idempotency>, created: Timestamp) -> bool {
    let known = request.and_then(|it| state.requests().get(&it.id));
    known.is_none_or(|it| it.at == created || it.at == Timestamp(0))
}

impl Store {
    /// Returns the store of a voter.
    pub fn new(raft: Node, proposer: Proposer) -> Self {
        Self { raft, proposer, settled: Arc::default() }
    }

    /// Returns whether a request was carried out before. The things that such a request names may
    /// be gone.
    pub async fn is_done(&self, request_id: &str, content: &impl Name) -> Result<bool, Status> {
        Ok(self.done_at(request_id, content).await?.is_some())
    }

    /// Returns the revision at which a request was carried out; none for a new request.
    pub(crate) async fn done_at(
        &self,
        request_id: &str,
        content: &impl Name,
    ) -> Result<Option<Revision>, Status> {
        let Some(key) = idempotency(request_id, content)? else { return Ok(None) };
        let known = |state: &State| {
            let known = state.requests().get(&key.id)?;
            (known.fingerprint == key.fingerprint).then_some(known.revision)
        };
        self.read(known).await
    }

    /// Returns once reads see the state as it is now or later.
    pub async fn linearize(&self) -> Result<(), Status> {
        self.raft.linearize().await.map_err(|error| match error {
            ReadError::NotLeader { leader } => not_leader(leader),
            ReadError::NoQuorum(_) => not_leader(None),
        })
    }

    /// Reads the state for a command that this node will commit.
    ///
    /// Once per term, waits until the entries of earlier leaders are applied. After that the local
    /// state is current, because this node applies its own entries before it answers. A former
    /// leader may see an old state here, but cannot commit anything.
    pub async fn read_to_commit<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, Status> {
        let term = self.raft.status().term;
        if self.settled.load(Ordering::Relaxed) != term {
            Box::pin(self.linearize()).await?;
            self.settled.store(term, Ordering::Relaxed);
        }
        Ok(self.raft.read(read))
    }

    /// Reads the state as it is now or later, never as it was.
    pub async fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, Status> {
        self.linearize().await?;
        Ok(self.raft.read(read))
    }

    /// Commits an operation under a call's idempotency key.
    pub async fn change(
        &self,
        request_id: &str,
        content: &impl Name,
        operation: Operation,
    ) -> Result<Outcome, Status> {
        let key = idempotency(request_id, content)?;
        let build: Build = Box::new(move |_| Ok(operation));
        self.proposer.commit(key, content.encoded_len(), build).await
    }
}
