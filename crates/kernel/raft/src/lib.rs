//! Replicates the cluster's state with Raft and keeps it on disk.
//!
//! This is the only crate that knows openraft and RocksDB. Other crates use a [`Node`]: they
//! propose commands, read the state, follow who leads, and change which nodes vote.
//!
//! # Files
//!
//! A file imports only from files that stand before it in this list:
//!
//! 1. `error`, `thread`, `acknowledged`, `high_water`, `changes`, `snapshot_file`, `heartbeats`,
//!    `answers` and `election_timer` need no other file.
//! 2. `type_config` names the types that openraft works with, and `codec` converts them to
//!    messages.
//! 3. `tail`, `store`, `integrity` and `log_store` keep votes and log entries in RocksDB.
//! 4. `snapshot` writes and reads snapshot files. `applied` holds the state in memory behind a
//!    lock. `state_machine` applies committed entries to that state and copies changed records to
//!    RocksDB. `saved` reads and writes the storage of a voter that does not run. `digest` takes
//!    a checksum of the stored records, and `differences` compares those of the voters.
//! 5. `network` calls other nodes over gRPC. `directory` knows their addresses, and `silences`
//!    remembers times without a leader.
//! 6. `config`, `pacing`, `purge`, `removal`, `succession`, `status`, `shared` and `service` are
//!    parts of a running node. [`Service`] answers the calls of other nodes.
//! 7. `node` puts all parts together.
//!
//! # Guarantees
//!
//! openraft relies on its user for these:
//!
//! - Votes and entries are on disk, in order, before this node acknowledges them (`log_store`).
//! - After a crash, the applied state on disk is never newer than the log on disk, because both
//!   share one write-ahead log (`store`).
//! - No two nodes ever get the same id, because ids are assigned by entries of the log.
//! - A message reaches the node that it is meant for, and comes from the node that it names.
//!   [`Service`] checks the target and the caller's certificate.
#![forbid(unsafe_code)]

mod acknowledged;
mod answers;
mod applied;
mod changes;
mod clocks;
mod codec;
mod config;
mod differences;
mod digest;
mod directory;
mod election_timer;
mod error;
mod heartbeats;
mod high_water;
mod integrity;
mod log_store;
mod network;
mod node;
mod pacing;
mod progress;
mod purge;
mod removal;
mod saved;
mod service;
mod shared;
mod silences;
mod snapshot;
mod snapshot_file;
mod state_machine;
mod status;
#[cfg(test)]
mod storage_tests;
mod store;
mod succession;
mod tail;
mod thread;
mod type_config;

pub use changes::Changes;
pub use clocks::Agreement;
pub use config::{LogLimits, RaftConfig};
pub use differences::Difference;
pub use error::{AFTER_DAMAGE, OpenError, ProposeError, ReadError};
pub use network::Dial;
pub use node::Node;
pub use progress::{STALL, Stalls};
pub use removal::ask_position;
pub use saved::{Position, Saved};
pub use service::Service;
pub use state_machine::longest_apply;
pub use status::RaftStatus;
pub use store::find_damage;
pub use thread::Threads;
