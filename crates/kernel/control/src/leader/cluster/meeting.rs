//! Tells nodes that are away where the voters are now.
//!
//! A node knows the voters by their addresses. After all voters were lost, or after a lone voter
//! has moved, none of these addresses leads to the cluster any more.

use std::time::Duration;

use fleet_client::connect_node;
use fleet_core::NodeStatus;
use fleet_proto::host::{MeetRequest, registration_service_client::RegistrationServiceClient};
use fleet_types::NodeId;
use futures::future::join_all;

use crate::leader::{
    Leader,
    agents::hosts,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Pause between two rounds.
const POLL: Duration = Duration::from_secs(1);
/// Number of rounds after which nodes are told that are away for other reasons than a recovery.
const ROUNDS: u64 = 10;
/// Longest time to wait for the answer of a node.
const PATIENCE: Duration = Duration::from_secs(3);

/// Tells one node. Ignores failures, because the next round tries again.
async fn tell(leader: &Leader, node: NodeId, address: &str, request: &MeetRequest) {
    let Ok(channel) = connect_node(&leader.identity, node, address) else { return };
    let mut node = RegistrationServiceClient::new(channel);
    let _ = tokio::time::timeout(PATIENCE, node.meet(request.clone())).await;
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("search for nodes after a recovery", &[Topic::Nodes]).with_pause(POLL);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    for round in 0..=u64::MAX {
        let (request, nodes) = leader.raft.read(|state| {
            let recovery = state.cluster().map(|cluster| cluster.recovery.clone());
            let recovery = recovery.unwrap_or_default();
            let is_awaited =
                |id: &NodeId| recovery.awaited.contains(id) || recovery.lapsed.contains(id);
            let nodes = state.nodes().values().filter(|node| {
                let is_away = node.status != NodeStatus::Active && round % ROUNDS == 0;
                is_away || is_awaited(&node.id)
            });
            let nodes: Vec<_> = nodes.map(|it| (it.id, it.address.peer.clone())).collect();
            (MeetRequest { recovery: recovery.number, members: hosts::members(state) }, nodes)
        });
        let told = nodes.iter().map(|(node, address)| tell(&leader, *node, address, &request));
        duty.wait(join_all(told)).await;
        let is_any_away = !nodes.is_empty()
            || leader
                .raft
                .read(|state| state.nodes().values().any(|it| it.status != NodeStatus::Active));
        duty.rest(Next::poll_if(is_any_away, POLL)).await;
    }
}
