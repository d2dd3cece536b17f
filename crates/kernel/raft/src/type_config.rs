//! The types that openraft is used with here.

use std::fmt;

use fleet_core::{Outcome, Rejection};
use prost::bytes::Bytes;

use crate::snapshot_file::SnapshotFile;

/// The encoded commands of one log entry.
///
/// Commands are encoded once, for the disk and all followers, and decoded once, when they are
/// applied. Clones share the bytes.
#[derive(Clone, Debug)]
pub(crate) struct Batch(pub Bytes);

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The result of each command in a log entry. Empty for entries without commands.
pub(crate) type Results = Vec<Result<Outcome, Rejection>>;

/// The `host:port` of a node's peer listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Address(pub String);

openraft::declare_raft_types!(
    /// Tells openraft which types to use for commands, results, ids and addresses.
    pub(crate) TypeConfig:
        D = Batch,
        R = Results,
        NodeId = u64,
        Node = Address,
);

pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, Address>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;
