//! `fleet.internal.host.v1.ShutdownService`, the leader's side of an orderly shutdown.
//!
//! The node's side is in `daemon/shutdown.rs`.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use fleet_control::{
    leader::Copies,
    proposer::{Build, Proposer, SMALL},
};
use fleet_core::{
    NodeStatus, Operation, Rejection, State,
    commands::ShutDownNode,
    scheduler::shutdown::{Ways, hand_over},
};
use fleet_proto::{
    convert::api::count,
    error::from_rejection,
    host::{ShutDownRequest, ShutDownResponse, shutdown_service_server::ShutdownService},
};
use fleet_raft::Node;
use fleet_types::{Epoch, NodeId, Principal};
use tonic::{Request, Status};

use super::{Api, store::Store};

/// The nodes that shut down and wait for no agent and no HOME any more.
///
/// A new leader lacks this knowledge, and learns it from the nodes that still call.
#[derive(Default)]
struct FinishedNodes(Mutex<BTreeSet<(NodeId, Epoch)>>);

impl FinishedNodes {
    fn note(&self, node: NodeId, epoch: Epoch, is_finished: bool) {
        let mut finished = self.0.lock().expect("no holder panics");
        finished.retain(|(other, _)| *other != node);
        finished.extend(is_finished.then_some((node, epoch)));
    }

    /// Counts the nodes that shut down and still need their leases.
    fn count_others(&self, state: &State) -> usize {
        let finished = self.0.lock().expect("no holder panics");
        let active = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
        active
            .filter(|node| node.is_shut_down && !finished.contains(&(node.id, node.epoch)))
            .count()
    }
}

/// Serves `ShutdownService`.
pub(crate) struct Service {
    store: Store,
    raft: Node,
    proposer: Proposer,
    copies: Arc<Copies>,
    finished_nodes: FinishedNodes,
}

impl Service {
    pub(crate) fn new(api: &Api) -> Self {
        Self {
            store: api.store.clone(),
            raft: api.raft.clone(),
            proposer: api.proposer.clone(),
            copies: api.copies.clone(),
            finished_nodes: FinishedNodes::default(),
        }
    }

    /// Closes a node and asks its agents to leave, unless both have happened. Returns the number of
    /// agents that leave later.
    async fn close_for_shutdown(&self, node: NodeId, epoch: Epoch) -> Result<usize, Status> {
        let due = self.store.read(|state| {
            let known = state.nodes().get(&node).ok_or(Rejection::NodeUnknown(node))?;
            let ways = Ways {
                keeper: &|agent| self.copies.keeper(agent),
                doubtful: &|agent| self.copies.doubtful_nodes(state, agent),
                detour: &|agent, to| self.copies.detour(agent, to),
            };
            Ok((known.is_shut_down, hand_over(state, node, &ways)))
        });
        let (is_closed, (agents, following)) =
            due.await?.map_err(|rejection| from_rejection(&rejection))?;
        if is_closed && agents.is_empty() {
            return Ok(following);
        }
        tracing::info!(node.id = node.0, agents = agents.len(), "a node shuts down");
        let bytes = (agents.len() + 1) * SMALL;
        let operation = Operation::ShutDownNode(ShutDownNode { node, epoch, agents });
        let build: Build = Box::new(move |_| Ok(operation));
        self.proposer.commit(None, bytes, build).await.map(|_| following)
    }
}

#[fleet_proto::service]
impl ShutdownService for Service {
    async fn shut_down(
        &self,
        request: Request<ShutDownRequest>,
    ) -> Result<ShutDownResponse, Status> {
        let Some(Principal::Node(node)) = request.extensions().get::<Principal>().copied() else {
            return Err(Status::permission_denied("only nodes of the cluster may call this"));
        };
        let ShutDownRequest { epoch, stopped_ms, is_finished } = request.into_inner();
        let epoch = Epoch(epoch);
        let following = self.close_for_shutdown(node, epoch).await?;
        self.finished_nodes.note(node, epoch, is_finished);
        let response = self.raft.read(|state| {
            let unsaved = |stopped_ms| self.copies.count_unsaved(state, node, stopped_ms);
            ShutDownResponse {
                homes_awaited: count(stopped_ms.map_or(0, unsaved) + following),
                nodes_awaited: count(self.finished_nodes.count_others(state)),
            }
        });
        Ok(response)
    }
}
