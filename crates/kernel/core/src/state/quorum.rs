//! Decides whether enough nodes vote, and whether the cluster can lose a vote.

use fleet_types::NodeId;

use crate::{
    model::{Node, NodeStatus, Role},
    rejection::Rejection,
    state::State,
};

/// Refuses to take the vote of `node` if the remaining voters would have no majority. Nodes in
/// `lost` count as down.
pub(crate) fn check_quorum(state: &State, node: NodeId, lost: &[NodeId]) -> Result<(), Rejection> {
    let voters = state.nodes().values().filter(|other| is_voter(other) && other.id != node);
    let (all, up) = voters.fold((0, 0), |(all, up), voter| {
        let is_up = voter.status == NodeStatus::Active && !lost.contains(&voter.id);
        (all + 1, up + usize::from(is_up))
    });
    if all == 0 {
        return Err(Rejection::LastNode(node));
    }
    if up < all / 2 + 1 {
        return Err(Rejection::QuorumAtRisk { node, up, voters: all });
    }
    Ok(())
}

/// Returns whether a node has a lease.
pub(crate) fn is_up(node: &Node) -> bool {
    node.status == NodeStatus::Active
}

/// Returns whether Raft counts the vote of a node. Raft has no vote for a node that never
/// registered.
pub(crate) fn is_voter(node: &Node) -> bool {
    node.role == Role::Voter && node.status != NodeStatus::Joining
}

/// Returns whether enough live nodes vote already. The leader would demote any additional voter.
pub(crate) fn has_enough_voters(state: &State) -> bool {
    count_live_voters(state) >= usize::from(state.placement_policy().voters)
}

/// Returns the number of voters that are up.
pub(crate) fn count_live_voters(state: &State) -> usize {
    state.nodes().values().filter(|node| node.role == Role::Voter && is_up(node)).count()
}
