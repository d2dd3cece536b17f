//! The control plane: checks callers, commits commands, grants leases and runs the leader's loops.
//!
//! The crate reaches agent hosts only through gRPC and [`auth::membership::Membership`].
//!
//! # How to read the crate
//!
//! A file may import only from its own folder and from folders that stand before it in this list:
//!
//! - [`proposer`]: commits commands to the log.
//! - [`network`]: limits connections, and forwards calls to the leader.
//! - [`auth`]: finds out who calls, and who may make which call.
//! - [`data_dir`]: the files of a node.
//! - [`backup`]: the format of backups.
//! - [`recovery`]: continues a cluster that lost its majority.
//! - [`lease`]: grants leases, and notices which nodes no longer renew theirs.
//! - [`registration`]: registers nodes, and grants their epochs.
//! - [`leader`]: the tasks that run only on the leader.
//! - [`time_zones`]: the names of time zones.
//! - [`test_records`]: records for the tests of this crate and of the API.
#![forbid(unsafe_code)]

pub mod auth;
pub mod backup;
pub mod data_dir;
pub mod leader;
pub mod lease;
pub mod network;
pub mod proposer;
pub mod recovery;
pub mod registration;
pub mod test_records;
pub mod time_zones;
