//! Keeps copies of HOMEs of agents that run on other nodes, and prepares the HOME of an agent that
//! starts here.
//!
//! The leader decides which copies this node keeps, and from where an agent gets its HOME. This
//! folder carries that out. `fleet-home` reads and writes the files.
//!
//! Read `table.rs` first: it knows the HOMEs and copies on this node. `copying.rs` fetches changes
//! from another node, `keeping.rs` does so every few seconds, and `arrival.rs` does it once before
//! an agent starts. `versions.rs` saves a HOME before a newer version of the runtime uses it.
//! `serving.rs` answers other nodes, with the state that
//! `served.rs` chooses. `permission.rs` says who may read. `last_synced.rs` tells when
//! the copies were last current, and `starts.rs` which HOMEs the node should have.
//! `purging.rs` erases the files of purged agents.

pub(crate) mod arrival;
pub(crate) mod copying;
pub(crate) mod keeping;
mod last_synced;
pub mod permission;
mod purging;
pub(crate) mod served;
pub(crate) mod serving;
mod starts;
pub(crate) mod table;
mod versions;

pub use last_synced::last_synced;
