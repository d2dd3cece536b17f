//! Connects to a cluster, as a node or as an operator.
//!
//! [`Client`] calls the public API and retries on other nodes. [`connect_node`],
//! [`connect_to_agents`] and [`connect_any_member`] open connections for an [`Identity`].
//! [`join()`] is the first call of a machine that has only a join [`Token`]. A [`Context`] is the
//! file from which the command line reads the addresses and the identity. With a [`Relay`], a node
//! makes calls for an agent or for the holder of a grant.
//!
//! Several crates of the daemon share [`outbound`] and [`fetch`], which reach servers outside the
//! cluster, [`addresses`] and [`sessions`]. The page shares [`callers`] and [`json`] with the
//! daemon, and [`lookup`], [`silence`] and [`watch`] with the command line.
#![forbid(unsafe_code)]

pub mod addresses;
mod api;
pub mod callers;
mod calls;
mod certificate_errors;
mod channel;
pub mod chat;
mod connector;
mod context;
pub mod fetch;
mod grant;
pub mod identity;
mod join;
pub mod json;
mod liveness;
pub mod lookup;
pub mod network;
pub mod outbound;
pub mod private_file;
mod relay;
pub mod sessions;
pub mod silence;
pub mod task_files;
pub mod tls;
mod token;
mod trust;
pub mod wait;
pub mod watch;

pub use api::{Client, OUTCOME_WARNING, with_unknown_outcome};
pub use calls::{call_method, is_unanswered};
pub use certificate_errors::{OTHER_NODE, is_refused_by_clock};
pub use channel::{
    STREAMS_MAX, cause, connect_any_member, connect_for_one_call, connect_node, connect_to_agents,
    connect_with_rare_pings, connect_with_small_packets,
};
pub use context::{Context, ContextError};
pub use grant::{
    Bearer, GrantToken, IF_ID_HEADER, IF_IDS, InvalidGrantToken, Link, PLANNED_AT,
    PLANNED_AT_HEADER, with_token,
};
pub use identity::{Identity, OwnNode};
pub use join::{JoinError, check_join, join};
pub use relay::{Relay, Sender};
pub use token::{InvalidToken, Token};

/// Returns a new idempotency key, with which a client can safely repeat a call.
#[must_use]
pub fn request_id() -> String {
    const_hex::encode(rand::random::<[u8; 16]>())
}
