//! Makes the leader choose a copy by reports from after a loss.
//!
//! A report may be 5 s old, and the node may have made a newer copy or its first copy since. So a
//! loss makes the reports outdated, and the choice waits for each node that may still answer.

use std::{collections::BTreeSet, time::Duration};

use fleet_core::{NodeStatus, State};
use fleet_types::NodeId;

use super::{Copies, Inner};

/// Time without a report after which an agent continues with the copies on the other nodes.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Longest time for which a fence waits for reports. Its agents can also wait after the fence.
const FENCE_DELAY_MAX: Duration = Duration::from_secs(1);

impl Inner {
    /// Returns whether a node has not reported since the latest loss, or not at all.
    pub(super) fn is_unheard(&self, node: NodeId) -> bool {
        self.hosts.get(&node).is_none_or(|it| it.is_outdated)
    }

    /// Returns whether the leader still expects the report of an unheard node.
    pub(super) fn is_awaited(&self, node: NodeId) -> bool {
        let since = self.hosts.get(&node).map(|it| &it.at).or(self.awaited.get(&node));
        self.is_unheard(node) && since.is_none_or(|it| it.elapsed() < SILENCE_MAX)
    }
}

impl Copies {
    /// Returns the live nodes that may have copies of the HOMEs on `lost`.
    pub fn survivors(state: &State, lost: NodeId) -> BTreeSet<NodeId> {
        let live = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
        live.map(|node| node.id).filter(|node| *node != lost).collect()
    }

    /// Marks the reports of `hosts` as outdated, and asks for new reports.
    pub(in crate::leader) fn note_loss(&self, hosts: &BTreeSet<NodeId>) {
        let mut inner = self.inner();
        for node in hosts {
            if let Some(reported) = inner.hosts.get_mut(node) {
                reported.is_outdated = true;
            }
            inner.call(*node);
        }
    }

    /// Asks `hosts` for new reports before a fence, and waits briefly, so that the fence itself can
    /// place the agents.
    pub async fn refresh_after_loss(&self, hosts: BTreeSet<NodeId>) {
        let mut reports = self.reports.subscribe();
        self.note_loss(&hosts);
        let have_reported = |_: &u64| {
            let inner = self.inner();
            !hosts.iter().any(|node| inner.is_awaited(*node))
        };
        // After the timeout, `placing.rs` places the agents when the last report arrives.
        let _ = tokio::time::timeout(FENCE_DELAY_MAX, reports.wait_for(have_reported)).await;
        self.keeper_needed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_loss_awaits_new_reports_until_a_node_has_been_silent_for_long() {
        let copies = Copies::default();
        let nodes = [NodeId(1), NodeId(2)];
        let awaited = || nodes.map(|node| copies.inner().is_awaited(node));
        assert!(nodes.iter().all(|node| copies.report(*node, Vec::new(), 0, None)));
        copies.first_report().await;
        assert_eq!(awaited(), [false, false]);

        copies.refresh_after_loss(nodes.into()).await;
        copies.report(nodes[0], Vec::new(), 0, None);
        assert_eq!(awaited(), [false, true]);
        assert!(copies.first_report().now_or_never().is_some(), "nothing wakes the placement");

        tokio::time::sleep(SILENCE_MAX).await;
        assert_eq!(awaited(), [false, false]);
        assert!(copies.inner().is_unheard(nodes[1]), "a young agent could start empty");
    }
}
