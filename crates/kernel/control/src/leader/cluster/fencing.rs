//! Fences silent nodes and places their agents elsewhere, both in the same log entry.
//!
//! Agents of classes that outlast the first fence follow later. This task also ends holds, which
//! delay fences.

use std::{collections::BTreeSet, time::Duration};

use fleet_core::{
    Evidence, HoldChange, HoldNode, Node, Operation,
    scheduler::failover::{self, KnownAt},
};
use fleet_mutants::{Mutant, planted};
use fleet_runtime::clock;
use fleet_types::NodeId;
use tonic::Code;

use crate::{
    leader::{
        Leader, RETRY,
        cluster::signs::lease_port,
        driver::{Duty, FULL_PASS, Next, Rhythm, Topic},
        homes::copies::Copies,
    },
    lease::table::OverdueNode,
};

/// Pause between two checks while the time of the next fence or the end of a hold is unknown.
const POLL: Duration = Duration::from_millis(100);

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("fencing of silent nodes", &[Topic::Nodes]).stretched(20, POLL);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    loop {
        if planted(Mutant::FencingHangs) {
            std::future::pending::<()>().await;
        }
        let (overdue, next_ms) =
            leader.raft.read(|state| leader.leases.overdue(state, &leader.timing));
        let may_fence: bool =
            overdue.is_empty() || !duty.wait(lease_port::must_give_up(&leader)).await;
        for node in overdue.iter().filter(|_| may_fence) {
            fence(&leader, &mut duty, *node).await;
        }
        for (node, since) in leader.raft.read(|s| leader.leases.ended_holds(s, &leader.timing)) {
            let change = HoldChange::End { since };
            let operation = Operation::HoldNode(HoldNode { node, change });
            match duty.wait(leader.proposer.submit(operation)).await {
                Ok(_) => tracing::info!(node.id = node.0, "ended the hold of a node"),
                Err(status) => {
                    duty.fail(fleet_client::cause(&status));
                    tracing::warn!(
                        node.id = node.0,
                        status = fleet_client::cause(&status),
                        "could not end the hold of a node"
                    )
                }
            }
        }
        let is_ending = |node: &Node| node.hold.is_some_and(|hold| hold.ending);
        let must_poll =
            !overdue.is_empty() || leader.raft.read(|state| state.nodes().values().any(is_ending));
        let left = next_ms.map_or(POLL, Duration::from_millis);
        // Leases use the raw clock, against which NTP may slow the timers. So wake early, and read
        // that clock again.
        let pause = if must_poll { POLL } else { (left * 3 / 4).clamp(POLL, FULL_PASS) };
        duty.rest(Next::Deadline(pause.min(left).max(Duration::from_millis(1)))).await;
    }
}

/// Proposes the fence until it is committed or pointless.
///
/// Waiting is safe, because the leader no longer renews the lease of this epoch.
async fn fence(leader: &Leader, duty: &mut Duty, overdue: OverdueNode) {
    let OverdueNode { node, epoch, waited_ms, reach } = overdue;
    let left = leader.raft.read(|state| {
        let known = state.nodes().get(&node);
        known.map_or_else(clock::cluster_now, |it| {
            leader.leases.ran_until(it, reach, &leader.timing)
        })
    });
    let (suspected, others): (BTreeSet<NodeId>, BTreeSet<NodeId>) = leader.raft.read(|state| {
        let suspected = leader.leases.suspected_lost(state, &leader.timing);
        Copies::survivors(state, node).into_iter().partition(|id| suspected.contains(id))
    });
    // The fence does not wait for these nodes, but their last reports must not attract its agents.
    leader.copies.note_loss(&suspected);
    duty.wait(leader.copies.refresh_after_loss(others)).await;
    loop {
        let evidence = Evidence::LeaseExpired { waited_ms };
        let (fence, agents) = leader.raft.read(|state| {
            let suspected = leader.leases.suspected_lost(state, &leader.timing).len();
            let lost = state.placed_on(node).chain(state.unplaced());
            let homes = leader.copies.known(state, lost);
            let homes = Some(KnownAt { homes: &homes, left });
            let fence = failover::fence(state, node, epoch, evidence, reach, suspected, homes);
            (fence, state.placed_on(node).len())
        });
        let paused = fence.paused;
        let operation = Operation::FenceNode(fence);
        match duty.wait(leader.proposer.submit(operation)).await {
            Ok(_) => {
                tracing::warn!(
                    node.id = node.0,
                    lease.epoch = epoch.0,
                    waited_ms,
                    agents,
                    up_to = %reach,
                    paused,
                    "fenced a node; its agents up to that class are placed elsewhere unless \
                     failover is paused"
                );
                return;
            }
            // The node has registered under another epoch, or was removed.
            Err(status) if matches!(status.code(), Code::Aborted | Code::NotFound) => return,
            Err(status) => {
                duty.fail(fleet_client::cause(&status));
                tracing::warn!(
                    node.id = node.0,
                    status = fleet_client::cause(&status),
                    "could not fence the node; trying again"
                );
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}
