//! The cluster, its nodes and events, and access to the cluster. Read `node.rs` first.

pub(super) mod audit;
pub(super) mod event;
pub(super) mod grant;
pub(super) mod health;
pub(super) mod node;
pub(super) mod notifier;
pub(super) mod record;
pub(super) mod request;
pub(super) mod token;
pub(super) mod unique_id;
