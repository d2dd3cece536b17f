//! Decides which connections and calls a node accepts, and to which node a call goes.
//!
//! Read `methods.rs` first, which says who may call each method and which node answers.
//!
//! - `forwarding.rs` finds the leader for a call that reached another node.
//! - `connection_limits.rs` keeps a single machine from taking all connections.
//! - `deadline.rs` answers a call before its caller gives up.
//! - `outcome.rs` says when a call without a leader may have taken effect.
//! - `unread.rs` reads the rest of a request that was answered early.
//! - `reachability.rs` finds out whether nodes can be called.
//! - `ports.rs` tries single ports, also from other nodes.
//!
//! This folder may import `proposer`.

pub(crate) mod connection_limits;
pub(crate) mod deadline;
pub(crate) mod forwarding;
pub(crate) mod methods;
pub(crate) mod outcome;
pub(crate) mod ports;
pub(crate) mod reachability;
pub(crate) mod unread;
