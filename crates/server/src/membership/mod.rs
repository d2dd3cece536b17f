//! Decides which nodes take part in the cluster, and in which role.
//!
//! Read `node_session.rs` first, which keeps this node registered. `registration.rs` is the other
//! side, on the leader. `role_change.rs` makes a worker a voter, or a voter a worker.
//!
//! This folder may import `lease` and the folders before it.

pub(crate) mod certificate;
pub(crate) mod node_session;
pub(crate) mod registration;
pub(crate) mod reported;
pub(crate) mod role_change;
