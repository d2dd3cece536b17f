//! The loops that watch nodes and voters. Read `fencing.rs` first.
//!
//! - `fencing.rs` fences silent nodes, and places their agents elsewhere.
//! - `healing.rs` takes agents and the lead away from sick nodes.
//! - `signs/` collects the measurements that show a sick node.
//! - `links.rs` looks for blocked ports and wrong clocks.
//! - `agreed_time.rs` keeps the cluster's time at that of most voters.
//! - `outages.rs` records times without a majority.
//! - `elections.rs` records who leads.
//! - `voters.rs` keeps the number of voters.
//! - `raft_members.rs` keeps the members of Raft in step with the nodes.
//! - `meeting.rs` finds the nodes after a recovery.
//! - `keys.rs` replaces the key that encrypts secrets.

pub(super) mod agreed_time;
pub(super) mod elections;
pub(super) mod fencing;
pub(super) mod healing;
pub mod keys;
pub mod links;
pub(super) mod meeting;
pub(super) mod outages;
pub(super) mod raft_members;
pub(super) mod signs;
pub(super) mod voters;
