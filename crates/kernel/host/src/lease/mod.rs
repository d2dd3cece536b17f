//! The right to run agents, and what happens when it ends.
//!
//! A node may run agents only while it holds a lease from the leader. Otherwise two nodes could run
//! the same agent. Each class of agents has a lease of its own.
//!
//! Read `renewal.rs` first, which keeps the lease alive. `guard.rs` talks to the process that kills
//! the agents when the lease ends. `egress.rs` keeps data of killed agents from leaving the node.
//! This folder may import `node`.

pub mod egress;
pub mod guard;
pub(crate) mod network;
pub mod renewal;

use fleet_types::Epoch;

/// A lease that is in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The node's epoch.
    pub epoch: Epoch,
    /// When it ends, in milliseconds of `CLOCK_BOOTTIME`.
    pub deadline_ms: u64,
}
