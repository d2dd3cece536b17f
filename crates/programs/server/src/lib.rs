//! The daemon of a node: connects the control plane, the API, the HTTP listeners and the host.
//!
//! # How to read the crate
//!
//! A file may import only from its own folder and from folders that stand before it in this list:
//!
//! - `membership`: keeps this node registered, and changes its role.
//! - `access`: reaches agents from any node.
//! - `inbox`: stores webhooks for agents that are away, and delivers them later.
//! - `domain`: tells the public listener about the cluster's domain.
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
mod daemon;
pub mod doctor;
mod domain;
mod inbox;
mod membership;

pub use access::{Command, LocalHost};
pub use daemon::{
    Ended, advertise,
    check::{check, check_runtime},
    embedded::Embedded,
    encryption::check_encryption,
    host_services::HostServices,
    restore, run, setup,
};
pub use fleet_ingress::models::try_model;
pub use fleet_process::Group;
