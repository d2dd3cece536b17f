//! Decides which nodes hold a lease, and from when on a node without a lease may be fenced.
//!
//! A node may run agents only while it holds a lease, so the leader may start the agents elsewhere
//! once the lease must have ended.
//!
//! Read `service.rs` first, which grants leases. `table.rs` remembers the grants and finds nodes
//! that are overdue. `machines.rs` refuses a second machine that acts as the same node.
//! `reports.rs` keeps the other news that arrives at the lease port for the leader's tasks.
//!
//! This folder may import `proposer`, `network`, `auth` and `data_dir`.

pub mod machines;
pub(crate) mod reports;
mod rounds;
pub mod service;
pub mod table;

use fleet_types::{LeaseProfile, LeaseTiming};

/// Returns the timing with which this daemon runs a cluster of `profile`.
pub fn timing(profile: LeaseProfile) -> LeaseTiming {
    if !fleet_mutants::is_calm() {
        return LeaseTiming::of(profile);
    }
    LeaseTiming {
        heartbeat_ms: 400,
        election_min_ms: 5_200,
        election_max_ms: 6_400,
        call_timeout_ms: 5_000,
        lease_ms: 30_000,
        ..LeaseTiming::of(profile)
    }
}
