//! Keeps the number of voters. For that, this task finds out which nodes are lost for good and
//! which are steady.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Node, NodeStatus, Operation, Role,
    scheduler::voters::{self, Seen},
};
use fleet_types::NodeId;
use tokio::time::Instant;

use crate::leader::{
    Leader,
    driver::{Duty, FULL_PASS, Next, Rhythm, Topic},
};

/// Shortest pause between two checks.
const POLL: Duration = Duration::from_secs(1);
/// Time after which a new voter that is up, but that Raft does not count yet, loses its vote again,
/// in leases. The node gets no vote for the same time afterwards. The time is long because sending
/// a large state takes a while.
const STUCK_LEASES: u64 = 100;

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("choice of voters", &[Topic::Nodes, Topic::Raft]).with_pause(POLL);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let leases = |count: u64| Duration::from_millis(count * leader.timing.lease_ms);
    // The status of each node, and since when it has that status, as far as this leader saw.
    let mut since: BTreeMap<NodeId, (NodeStatus, Instant)> = BTreeMap::new();
    let mut uncounted: BTreeMap<NodeId, Instant> = BTreeMap::new();
    let mut shunned: BTreeMap<NodeId, Instant> = BTreeMap::new();
    loop {
        let votes = leader.raft.status().voters;
        let waits = |node: &Node| {
            let given = node.role == Role::Voter && node.status == NodeStatus::Active;
            given && !votes.contains(&node.id)
        };
        let (known, waiting) = leader.raft.read(|state| {
            let nodes = state.nodes().values();
            let known: BTreeMap<_, _> = nodes.clone().map(|node| (node.id, node.status)).collect();
            let waiting: BTreeSet<_> =
                nodes.filter(|node| waits(node)).map(|node| node.id).collect();
            (known, waiting)
        });
        since.retain(|node, (status, _)| known.get(node) == Some(status));
        uncounted.retain(|node, _| waiting.contains(node));
        for node in waiting {
            uncounted.entry(node).or_insert_with(Instant::now);
        }
        shunned.retain(|_, since| since.elapsed() < leases(STUCK_LEASES));
        let mut seen = BTreeMap::new();
        let mut due = if uncounted.is_empty() && shunned.is_empty() { FULL_PASS } else { POLL };
        for (node, status) in known {
            let (_, began) = *since.entry(node).or_insert((status, Instant::now()));
            let lasted = began.elapsed();
            let waits = [leader.timers.voter_steady_leases, leader.timers.voter_gone_leases];
            let left = waits.into_iter().filter_map(|count| leases(count).checked_sub(lasted));
            due = left.fold(due, Duration::min);
            let is_up = status == NodeStatus::Active && !shunned.contains_key(&node);
            let steady = is_up && lasted >= leases(leader.timers.voter_steady_leases);
            let gone =
                status == NodeStatus::Fenced && lasted >= leases(leader.timers.voter_gone_leases);
            let uncounted = uncounted.get(&node);
            let stuck = uncounted.is_some_and(|since| since.elapsed() >= leases(STUCK_LEASES));
            if stuck {
                shunned.insert(node, Instant::now());
            }
            seen.insert(node, Seen { steady, gone, votes: votes.contains(&node), stuck });
        }
        let change = leader.raft.read(|state| voters::next(state, &seen, leader.raft.id()));
        if let Some(change) = change {
            let (node, role, cause) = (change.node.0, change.role, change.cause);
            match duty.wait(leader.proposer.submit(Operation::SetRole(change))).await {
                Ok(_) => {
                    tracing::info!(node.id = node, ?role, ?cause, "changed the role of a node")
                }
                Err(status) => {
                    duty.fail(fleet_client::cause(&status));
                    tracing::warn!(
                        node.id = node,
                        status = fleet_client::cause(&status),
                        "could not change a role; trying again"
                    );
                    due = POLL;
                }
            }
        }
        duty.rest(Next::Poll(due)).await;
    }
}
