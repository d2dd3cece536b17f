//! Fences a node because an operator states that its machine has no power.

use fleet_control::{leader::Copies, proposer::Build};
use fleet_core::{
    Evidence, FenceNode, NodeStatus, Operation, Rejection, State,
    scheduler::failover::{KnownAt, continue_elsewhere},
};
use fleet_proto::{
    error::{from_rejection, invalid_field, status},
    v1::{ConfirmNodeDeadRequest, Node},
};
use fleet_runtime::clock;
use fleet_types::{AgentClass, Epoch, NodeId, Timestamp};
use prost::Message;
use tonic::{Code, Status};

use super::liveness::MISSED_MAX;
use crate::{Api, store::idempotency};

/// Longest name of the person who states that a machine is off, in characters.
const STATED_BY_MAX: usize = 128;

/// Returns the command that fences a node that has no power, as the operator `by` states.
fn fence_dead(
    state: &State,
    node: NodeId,
    epoch: Epoch,
    by: String,
    known: KnownAt<'_>,
) -> FenceNode {
    let (evidence, reach, paused) = (Evidence::Asserted { by }, AgentClass::Pinned, false);
    let (moves, homes) = continue_elsewhere(state, node, reach, &evidence, known);
    // Without a time, the agents count as having run until the fence.
    FenceNode { node, epoch, evidence, moves, paused, reach, homes, left: Timestamp(0) }
}

impl Api {
    /// Fences a node whose machine is off. Refuses the call while the node renews its lease.
    pub(super) async fn confirm_dead(
        &self,
        request: ConfirmNodeDeadRequest,
    ) -> Result<Option<Node>, Status> {
        if !request.powered_off {
            let why = "must be true: cut the machine's power first, then confirm that";
            return Err(invalid_field("NOT_POWERED_OFF", "powered_off", "false", why));
        }
        let by = request.stated_by.clone();
        if by.chars().count() > STATED_BY_MAX || by.chars().any(char::is_control) {
            let why = "is longer than 128 characters, or has control characters";
            return Err(invalid_field("STATED_BY_INVALID", "stated_by", &by, why));
        }
        let node = self.node_id("name", &request.name).await?;
        // Answer a repeated call before the checks below, because the machine may be back by now.
        if self.store.is_done(&request.request_id, &request).await? {
            return Ok(self.raft.read(|state| self.show(state, node)));
        }
        let epoch = self.check_silent(node)?;
        tracing::warn!(
            node.id = node.0,
            stated_by = by,
            "an operator states that this node has no power"
        );
        // Sticky and pinned agents may have run on without a lease until the power was cut.
        let left = clock::cluster_now();
        let copies = self.copies.clone();
        copies.refresh_after_loss(self.raft.read(|state| Copies::survivors(state, node))).await;
        let build: Build = Box::new(move |draft| {
            let state = draft.planner.state();
            let known = copies.known(state, state.placed_on(node).chain(state.unplaced()));
            let known = KnownAt { homes: &known, left };
            Ok(Operation::FenceNode(fence_dead(state, node, epoch, by, known)))
        });
        let key = idempotency(&request.request_id, &request)?;
        self.proposer.commit(key, request.encoded_len(), build).await?;
        Ok(self.raft.read(|state| self.show(state, node)))
    }

    /// Returns the epoch of a node that may be without power. Refuses nodes that have never been
    /// up, and nodes that renewed their lease recently.
    fn check_silent(&self, node: NodeId) -> Result<Epoch, Status> {
        let known = self.raft.read(|state| {
            let profile = state.cluster()?.profile;
            Some((
                state.nodes().get(&node)?.clone(),
                fleet_control::lease::timing(profile).renew_ms,
            ))
        });
        let unknown = || from_rejection(&Rejection::NodeUnknown(node));
        let (fleet_core::Node { epoch, status: up, name, .. }, renew_ms) =
            known.ok_or_else(unknown)?;
        let number = node.to_string();
        let refuse = |reason, message| {
            Err(status(Code::FailedPrecondition, reason, message, &[("node", &number)]))
        };
        if up == NodeStatus::Joining {
            let message = format!(
                "node {name} has never been up, so no agent runs there; `fleet-cluster node remove \
                 {name}` removes it"
            );
            return refuse("NODE_NOT_ACTIVE", message);
        }
        if let Some(age_ms) = self.leases.age_ms(node).filter(|age| *age < MISSED_MAX * renew_ms) {
            let message = format!(
                "node {node} renewed its lease {age_ms} ms ago, so its machine has power; \
                 `fleet-cluster node drain` moves its agents to other nodes"
            );
            return refuse("NODE_ALIVE", message);
        }
        self.check_term_age(renew_ms)?;
        Ok(epoch)
    }
}
