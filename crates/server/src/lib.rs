//! The daemon of a node, with the public API and the tasks of the leader.
//!
//! # How to read the crate
//!
//! A file may import only from its own folder and from folders that stand before it in this list:
//!
//! - `proposer`: commits commands to the log.
//! - `network`: limits connections, and forwards calls to the leader.
//! - [`auth`]: finds out who calls, and who may make which call.
//! - [`data_dir`]: the files of a node.
//! - [`backup`]: the format of backups.
//! - [`recovery`]: continues a cluster that lost its majority.
//! - `lease`: grants leases, and notices which nodes no longer renew theirs.
//! - `membership`: registers nodes, and changes their roles.
//! - `leader`: the tasks that run only on the leader.
//! - `api`: the public API.
//! - `access`: reaches agents from any node.
//! - `http_api`: tasks, chat and MCP over HTTP, for agents and for the holders of grants.
//! - `models`: passes the calls of agents on to providers of models.
//! - `webhooks`: passes requests from outside the cluster on to agents.
//! - `daemon`: starts and stops everything.
//! - [`doctor`]: examines a machine, for the command line.
//!
//! Begin with `daemon`, because its file `mod.rs` shows all parts together.
//!
//! # Listeners
//!
//! Each of the three listeners checks certificates:
//!
//! - `api` is for operators and tools. Any node answers, and forwards calls to the leader.
//! - `peer` is for Raft and the agent host. Only nodes may call it.
//! - `lease` is for renewals, on a thread of its own. Only nodes may call it.
#![forbid(unsafe_code)]

mod access;
mod api;
pub mod auth;
mod backend;
pub mod backup;
mod daemon;
pub mod data_dir;
pub mod doctor;
mod http_api;
mod leader;
mod lease;
mod membership;
mod models;
mod network;
mod proposer;
pub mod recovery;
#[cfg(test)]
mod tests;
mod webhooks;

pub use daemon::{Ended, advertise, check::check, restore, run, setup};
