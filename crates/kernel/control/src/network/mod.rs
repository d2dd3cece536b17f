//! Decides which connections and calls a node accepts, and to which node a call goes.
//!
//! Read `methods` first, which says who may call each method and which node answers.
//!
//! - `forwarding.rs` finds the leader for a call that reached another node.
//! - `connection_limits.rs` keeps a single machine from taking all connections.
//! - `deadline.rs` answers a call before its caller gives up.
//! - `outcome.rs` says when a call without a leader may have taken effect.
//! - `plain_http.rs` refuses requests that are no gRPC.
//! - `waits.rs` repeats a wait at the next leader.
//! - `unread.rs` reads the rest of a request that was answered early.
//! - `reachability.rs` finds out whether nodes can be called.
//! - `ports.rs` tries single ports, also from other nodes.
//! - `echo.rs` finds out whether large packets reach a node.
//! - `providers.rs` tries the providers of models.
//!
//! This folder may import `proposer`.

pub mod connection_limits;
pub(crate) mod deadline;
pub mod echo;
pub mod forwarding;
pub mod methods;
pub(crate) mod outcome;
pub(crate) mod plain_http;
pub mod ports;
pub mod providers;
pub mod reachability;
pub(crate) mod unread;
pub mod waits;
