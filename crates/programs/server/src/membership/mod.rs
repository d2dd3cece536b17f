//! Keeps this node in the cluster, in the role that the leader gives it.
//!
//! Read `node_session.rs` first, which keeps this node registered. [`fleet_control::registration`]
//! is the leader's side. `role_change.rs` makes a worker a voter, or a voter a worker.

pub(crate) mod certificate;
pub(crate) mod news;
pub(crate) mod node_session;
pub(crate) mod reported;
pub(crate) mod role_change;
