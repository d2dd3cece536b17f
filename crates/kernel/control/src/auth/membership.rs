//! The facts about the cluster that every node has, even a worker without Raft.

use fleet_proto::v1::Member;
use fleet_types::NodeId;

/// The leader's last report to this node. In a daemon, the agent host keeps the report.
pub trait Membership: Send + Sync {
    /// Returns whether the leader has removed a node from the cluster.
    fn is_removed(&self, node: NodeId) -> bool;

    /// Returns whether the cluster refuses the certificates of operators.
    fn are_certificates_ended(&self) -> bool;

    /// Tells this node where the voters are. A node that holds a lease ignores the list.
    fn meet(&self, members: Vec<Member>);
}
