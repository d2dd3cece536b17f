//! Gives a node a longer lease, so that its daemon can stop for a while.

use std::time::Duration;

use fleet_core::{HoldChange, HoldNode, Operation};
use fleet_proto::{
    error::status,
    v1::{HoldNodeRequest, Node},
};
use fleet_runtime::clock::raw_ms;
use fleet_types::NodeId;
use tonic::{Code, Status};

use super::timing;
use crate::Api;

/// Longest time to wait until a node has taken a longer lease. It covers more than two renewals.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two checks.
const POLL: Duration = Duration::from_millis(50);

impl Api {
    /// Lets a node take a longer lease, and returns once the node has taken one.
    pub(super) async fn hold(&self, request: HoldNodeRequest) -> Result<Option<Node>, Status> {
        let node = self.node_id("name", &request.name).await?;
        let lease = request.lease.unwrap_or_default();
        let lease = Duration::try_from(lease).unwrap_or_default();
        let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        let change = HoldChange::Set { lease_ms };
        let operation = Operation::HoldNode(HoldNode { node, change });
        let begun_ms = raw_ms();
        self.store.change(&request.request_id, &request, operation).await?;
        if tokio::time::timeout(HOLD_TIMEOUT, self.held_since(node, begun_ms)).await.is_err() {
            let message = format!(
                "node {node} has not taken a longer lease yet; if its daemon stops now, its agents are \
                 killed when the usual lease ends"
            );
            let (number, field) = (node.to_string(), "node");
            return Err(status(Code::Unavailable, "HOLD_NOT_TAKEN", message, &[(field, &number)]));
        }
        Ok(self.raft.read(|state| self.show(state, node)))
    }

    /// Returns once a node has taken a long lease that it requested after `begun_ms`.
    ///
    /// A later renewal shows that the node has taken the lease. The guards of a node sometimes
    /// renew at the same moment, so the later renewal counts only after half an interval.
    async fn held_since(&self, node: NodeId, begun_ms: u64) {
        let again_ms = self.raft.read(|state| timing(state).renew_ms) / 2;
        let mut first = None;
        loop {
            match (first, self.leases.held_ms(node).filter(|at| *at >= begun_ms)) {
                (Some(first), Some(next)) if next > first + again_ms => return,
                (None, granted) => first = granted,
                _ => {}
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
