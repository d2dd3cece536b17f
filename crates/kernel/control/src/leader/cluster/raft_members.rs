//! Keeps the members of Raft in step with the roles of the nodes.
//!
//! A node that was admitted as a voter and is up becomes a learner, and a voter once it has caught
//! up. A node that was removed or made a worker leaves Raft.

use std::{collections::BTreeSet, time::Duration};

use fleet_core::{NodeStatus, Role, State};
use fleet_types::NodeId;

use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Pause between two checks while the members differ from the roles.
const POLL: Duration = Duration::from_millis(500);
/// Longest time for one membership change. A node that is not up yet is tried again later.
const PATIENCE: Duration = Duration::from_secs(30);

/// Returns whether the live voters would still be a quorum without `node`.
///
/// A membership takes effect when it is appended to the log. A membership without a live quorum
/// could neither be committed nor taken back.
fn can_spare(voters: &BTreeSet<NodeId>, node: NodeId, up: &BTreeSet<NodeId>) -> bool {
    let rest: Vec<_> = voters.iter().filter(|voter| **voter != node).collect();
    let alive = rest.iter().filter(|voter| up.contains(voter)).count();
    !voters.contains(&node) || alive * 2 > rest.len()
}

/// Returns the nodes that are registered and not fenced, which therefore count as up.
fn up(state: &State) -> BTreeSet<NodeId> {
    let up = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
    up.map(|node| node.id).collect()
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("change of voters", &[Topic::Nodes, Topic::Raft]).with_pause(POLL);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    loop {
        let status = leader.raft.status();
        if status.is_changing {
            match duty.wait(leader.raft.complete_change()).await {
                Ok(()) => tracing::info!("completed an unfinished membership change"),
                Err(error) => {
                    duty.fail(&error);
                    tracing::warn!(%error, "could not complete a membership change; trying again")
                }
            }
            duty.rest(Next::Poll(POLL)).await;
            continue;
        }
        let (wanted, are_up) = leader.raft.read(|state| {
            let voters = state.nodes().values().filter(|n| n.role == Role::Voter);
            let wanted: Vec<_> = voters.map(|n| (n.id, n.address.peer.clone())).collect();
            (wanted, up(state))
        });
        for (node, address) in &wanted {
            if status.voters.contains(node) || !are_up.contains(node) {
                continue;
            }
            tracing::info!(node.id = node.0, "sending the log to a node that is to vote");
            let adding = leader.raft.add_voter(*node, address);
            match duty.wait(tokio::time::timeout(PATIENCE, adding)).await {
                Ok(Ok(())) => tracing::info!(node.id = node.0, "the node votes now"),
                Ok(Err(error)) => {
                    duty.fail(&error);
                    tracing::warn!(node.id = node.0, %error, "could not make the node a voter; trying again")
                }
                Err(_) => {
                    tracing::warn!(node.id = node.0, "the node has not caught up yet; trying again")
                }
            }
        }
        let members = status.voters.iter().chain(&status.learners);
        let gone: Vec<&NodeId> =
            members.filter(|id| wanted.iter().all(|(node, ..)| node != *id)).collect();
        let is_in_step = gone.is_empty() && wanted.iter().all(|(id, _)| status.voters.contains(id));
        if gone.contains(&&leader.raft.id()) {
            // A leader cannot remove itself, so it hands leadership over, and the next leader
            // removes it.
            duty.wait(leader.raft.transfer_leadership(PATIENCE)).await;
        }
        for node in gone.into_iter().filter(|id| **id != leader.raft.id()) {
            // Read the live nodes again. The node that was to replace this voter may have failed to
            // catch up, which can take long.
            let up = leader.raft.read(up);
            if !can_spare(&leader.raft.status().voters, *node, &up) {
                tracing::warn!(
                    node.id = node.0,
                    "the node keeps its vote, because the live voters would be no quorum without it"
                );
                continue;
            }
            match duty.wait(leader.raft.remove_member(*node)).await {
                Ok(()) => tracing::info!(node.id = node.0, "the node no longer votes"),
                Err(error) => {
                    duty.fail(&error);
                    tracing::warn!(node.id = node.0, %error, "could not remove a voter; trying again")
                }
            }
        }
        duty.rest(Next::poll_if(!is_in_step, POLL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_vote_is_taken_that_is_needed_for_a_quorum() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let voters = nodes(&[1, 2, 3]);
        assert!(can_spare(&voters, NodeId(3), &nodes(&[1, 2])));
        assert!(can_spare(&voters, NodeId(2), &nodes(&[1, 2, 3])));
        assert!(!can_spare(&voters, NodeId(2), &nodes(&[1, 2])));
        assert!(!can_spare(&voters, NodeId(2), &nodes(&[1, 2, 4])), "one that votes not yet");
        assert!(can_spare(&voters, NodeId(4), &nodes(&[1])), "it has none");
    }
}
