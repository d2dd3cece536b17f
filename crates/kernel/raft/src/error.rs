//! Errors of this crate, one type for each operation.

use std::{io, path::PathBuf};

use fleet_types::NodeId;

/// The way out for a voter with a damaged database. It deletes nothing, because the node may have
/// the last copy of the cluster's keys or of a HOME.
pub const AFTER_DAMAGE: &str = "stop the daemon, rename its data directory, and keep the HOMEs. If \
    the other voters have a leader, `fleet-cluster node remove` this node and `fleet-cluster join` \
    again. If most voters are lost for good, first run `fleet-cluster recover` on a sound voter. \
    If no other voter is left, `fleet-cluster restore` a backup";

/// Reasons why a node cannot open its Raft storage.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// RocksDB cannot open the database.
    #[error("the database in {} does not open", path.display())]
    Database {
        /// The database directory.
        path: PathBuf,
        /// The error of RocksDB.
        source: rocksdb::Error,
    },
    /// Files of the database are damaged.
    #[error("the database in {} is damaged ({damage}): {AFTER_DAMAGE}", path.display())]
    Damaged {
        /// The database directory.
        path: PathBuf,
        /// The error of RocksDB.
        damage: rocksdb::Error,
    },
    /// Acknowledged entries are missing at the end of the log.
    ///
    /// The node must not vote again, because its vote could undo a commit.
    #[error(
        "the log in {} ends at {found} although entries up to {acknowledged} were acknowledged: \
         the disk lost data. This node must not vote again: remove it and join under a new id",
        path.display()
    )]
    LostEntries {
        /// The database directory.
        path: PathBuf,
        /// Index of the last entry that this node acknowledged.
        acknowledged: u64,
        /// Index of the last entry found.
        found: u64,
    },
    /// An entry is missing although later entries are there.
    ///
    /// The node must not vote again, because its vote could undo a commit.
    #[error(
        "the log in {} continues at entry {found} although entry {first} is missing: \
         the disk lost data. This node must not vote again: remove it and join under a new id",
        path.display()
    )]
    MissingEntries {
        /// The database directory.
        path: PathBuf,
        /// Index of the first missing entry.
        first: u64,
        /// Index of the entry found instead.
        found: u64,
    },
    /// The last vote is missing.
    ///
    /// The node must not vote again, because it could vote twice in one term.
    #[error(
        "the last vote in {} is of term {found} although this node voted in term {acknowledged}: \
         the disk lost data. This node must not vote again: remove it and join under a new id",
        path.display()
    )]
    LostVote {
        /// The database directory.
        path: PathBuf,
        /// Term of the last vote that this node gave.
        acknowledged: u64,
        /// Term of the vote found.
        found: u64,
    },
    /// A file or a record in the database cannot be read or written.
    #[error("cannot read the stored state")]
    Io(#[from] io::Error),
    /// openraft does not start.
    #[error("Raft does not start: {0}")]
    Raft(String),
}

/// Reasons why a proposal has no result. A proposal without a result may still take effect.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader.
    #[error("this node does not lead")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// The node lost leadership or began to stop after it had accepted the proposal.
    #[error("the outcome is not known: {0}")]
    Unknown(String),
}

/// Reasons why this node cannot serve a linearizable read now.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// This node is not the leader.
    #[error("this node does not lead")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// No quorum confirmed in time that this node leads, or the state is not up to date yet.
    #[error("no quorum answered: {0}")]
    NoQuorum(String),
}
