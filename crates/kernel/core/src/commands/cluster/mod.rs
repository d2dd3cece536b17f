//! Nodes, their leases and roles, the policies of the cluster, and access to the cluster.
//!
//! Read `register_node.rs` and `fence_node.rs` first.

pub(crate) mod access;
pub(crate) mod admit_node;
pub(crate) mod create_token;
pub(crate) mod fence_node;
pub(crate) mod hold_node;
pub(crate) mod init_cluster;
pub(crate) mod notifiers;
pub(crate) mod record_news;
pub(crate) mod record_outage;
pub(crate) mod register_node;
pub(crate) mod remove_node;
pub(crate) mod reseal;
pub(crate) mod revoke_lease;
pub(crate) mod revoke_token;
pub(super) mod set_health;
pub(crate) mod set_move_policy;
pub(crate) mod set_node_address;
pub(crate) mod set_placement_policy;
pub(crate) mod set_role;
pub(crate) mod set_schedulable;
pub(crate) mod shut_down_node;
