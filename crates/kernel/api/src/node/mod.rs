//! `fleet.v1.NodeService`.
//!
//! This file has the methods of the service. Longer ones continue in the other files:
//!
//! - `liveness`: judges which nodes are alive.
//! - `hold`: gives a node a longer lease.
//! - `confirm_dead`: fences a node that has no power.
//! - `loss`: predicts the loss of a node, and `last_loss` lists what a loss has moved.

mod confirm_dead;
mod hold;
mod last_loss;
mod liveness;
mod loss;
mod may_stop;

use std::{collections::BTreeSet, ops::Bound, time::Duration};

use fleet_core::{
    Drain, HoldChange, HoldNode, Operation, Rejection, RemoveNode, Role, RoleCause, Schedulable,
    SetRole, SetSchedulable, State, scheduler::homes::homes_only_on, scheduler::voters,
};
use fleet_proto::{
    convert::{api as convert, placement},
    error::{from_rejection, from_rejection_in, invalid_field, status},
    resource,
    v1::{
        ConfirmNodeDeadRequest, ConfirmNodeDeadResponse, CordonNodeRequest, CordonNodeResponse,
        DemoteNodeRequest, DemoteNodeResponse, DrainNodeRequest, DrainNodeResponse,
        GetLastLossRequest, GetLastLossResponse, GetNodeRequest, GetNodeResponse, HoldNodeRequest,
        HoldNodeResponse, ListNodePortsRequest, ListNodePortsResponse, ListNodesRequest,
        ListNodesResponse, Node, PlanNodeLossRequest, PlanNodeLossResponse, PromoteNodeRequest,
        PromoteNodeResponse, ReleaseNodeRequest, ReleaseNodeResponse, RemoveNodeRequest,
        RemoveNodeResponse, UncordonNodeRequest, UncordonNodeResponse,
        node_service_server::NodeService,
    },
};
use fleet_runtime::clock;
use fleet_types::{LeaseTiming, NodeId, Timestamp};
use prost::Name;
use tonic::{Code, Status};

use super::{Api, paging::Page, status::sick_nodes::drain_obstacle};

/// Most HOMEs that the answer to a removal names.
const HOMES_NAMED_MAX: usize = 1_000;
/// Longest time until the deadline of a drain.
const DRAIN_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

fn timing(state: &State) -> LeaseTiming {
    fleet_control::lease::timing(state.cluster().map(|c| c.profile).unwrap_or_default())
}

/// Finds a node by its number or its name.
pub(crate) fn find(state: &State, text: &str) -> Option<NodeId> {
    let by_name = || state.nodes().values().find(|node| node.name.as_str() == text);
    let by_number = text.parse().ok().and_then(|id| state.nodes().get(&NodeId(id)));
    by_number.or_else(by_name).map(|node| node.id)
}

impl Api {
    pub(crate) fn show(&self, state: &State, id: NodeId) -> Option<Node> {
        let node = state.nodes().get(&id)?;
        let votes = self.raft.status().voters.contains(&id);
        let mut shown = convert::node(state, node, self.leases.age_ms(id), votes);
        shown.memory = self.observed.loads.memory(id);
        shown.folders = self.observed.loads.folders(id);
        if let Some(drain) = &mut shown.drain {
            drain.homes_left = convert::count(self.copies.count_awaited_by_drain(state, id));
            drain.waits_for = self.describe_waits(state, id);
            drain.obstacle = drain_obstacle(state, &self.observed, node).unwrap_or_default();
        }
        Some(shown)
    }

    /// Finds the node that `field` of a request names.
    pub(crate) async fn node_id(&self, field: &str, name: &str) -> Result<NodeId, Status> {
        let text = resource::parse_simple(field, "nodes", name)?;
        let found = self.store.read(|state| find(state, text)).await?;
        found.ok_or_else(|| {
            let message = format!("no node {text}; `fleet-cluster node list` shows them");
            status(Code::NotFound, "NODE_NOT_FOUND", message, &[("field", field), ("value", text)])
        })
    }

    async fn schedule(
        &self,
        name: &str,
        request_id: &str,
        content: &impl Name,
        schedulable: Schedulable,
        drain: Option<Drain>,
    ) -> Result<Option<Node>, Status> {
        let node = self.node_id("name", name).await?;
        let operation = Operation::SetSchedulable(SetSchedulable { node, schedulable, drain });
        self.store.change(request_id, content, operation).await?;
        Ok(self.raft.read(|state| self.show(state, node)))
    }

    async fn set_role(
        &self,
        name: &str,
        request_id: &str,
        content: &impl Name,
        role: Role,
    ) -> Result<Option<Node>, Status> {
        let node = self.node_id("name", name).await?;
        if !self.store.is_done(request_id, content).await? {
            if role == Role::Worker {
                self.check_term_age(self.raft.read(|state| timing(state).renew_ms))?;
            }
            let checked = self.store.read(|state| match role {
                Role::Voter => voters::check_promotion(state, node),
                Role::Worker => {
                    let mut lost = self.not_renewing(state);
                    lost.extend(self.not_voting_yet(state));
                    voters::check_demotion(state, node, &lost)
                }
            });
            let refusal = |rejection| self.raft.read(|state| from_rejection_in(state, &rejection));
            checked.await?.map_err(refusal)?;
        }
        let cause = RoleCause::Operator;
        let operation = Operation::SetRole(SetRole { node, role, cause });
        self.store.change(request_id, content, operation).await?;
        Ok(self.raft.read(|state| self.show(state, node)))
    }
}

/// Returns the time at which a drain must be over; none if the request names no deadline.
fn deadline(request: &DrainNodeRequest) -> Result<Option<Timestamp>, Status> {
    let Some(after) = request.deadline else { return Ok(None) };
    let invalid = |why: &str| {
        invalid_field("DEADLINE_INVALID", "deadline", &format!("{} s", after.seconds), why)
    };
    let after = Duration::try_from(after).map_err(|_| invalid("is negative"))?;
    if after > DRAIN_MAX {
        return Err(invalid("is longer than 30 days"));
    }
    let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
    Ok(Some(clock::cluster_now().plus_ms(after_ms)))
}

#[fleet_proto::service]
impl NodeService for Api {
    async fn get_node(&self, request: GetNodeRequest) -> Result<GetNodeResponse, Status> {
        let id = self.node_id("name", &request.name).await?;
        let node = self.raft.read(|state| self.show(state, id));
        let node = node.ok_or_else(|| from_rejection(&Rejection::NodeUnknown(id)))?;
        Ok(GetNodeResponse { node: Some(node) })
    }

    async fn list_nodes(&self, request: ListNodesRequest) -> Result<ListNodesResponse, Status> {
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let start = page.start(|name| {
            let number = resource::parse_simple("page_token", "nodes", name)?;
            let invalid = |e| invalid_field("INVALID_RESOURCE_NAME", "page_token", number, e);
            number.parse().map(NodeId).map_err(invalid)
        })?;
        self.store
            .read(|state| {
                let nodes = state.nodes().range((start, Bound::Unbounded));
                page.fill(nodes.filter_map(|(id, _)| self.show(state, *id)));
            })
            .await?;
        let (nodes, next_page_token) = page.finish(|node| &node.name);
        Ok(ListNodesResponse { nodes, next_page_token })
    }

    async fn cordon_node(&self, r: CordonNodeRequest) -> Result<CordonNodeResponse, Status> {
        let node = self.schedule(&r.name, &r.request_id, &r, Schedulable::Cordoned, None).await?;
        Ok(CordonNodeResponse { node })
    }

    async fn uncordon_node(&self, r: UncordonNodeRequest) -> Result<UncordonNodeResponse, Status> {
        let node = self.schedule(&r.name, &r.request_id, &r, Schedulable::Open, None).await?;
        Ok(UncordonNodeResponse { node })
    }

    async fn drain_node(&self, r: DrainNodeRequest) -> Result<DrainNodeResponse, Status> {
        let drain = Drain { moves_max: r.moves_at_once, deadline: deadline(&r)? };
        let schedulable = Schedulable::Draining;
        let id: NodeId = self.node_id("name", &r.name).await?;
        self.observed.turns.hurry_drain(id, r.interrupt_now);
        self.observed.moves.let_drain_speed_up(id, r.speed_up);
        let node = self.schedule(&r.name, &r.request_id, &r, schedulable, Some(drain)).await?;
        Ok(DrainNodeResponse { node })
    }

    async fn promote_node(&self, r: PromoteNodeRequest) -> Result<PromoteNodeResponse, Status> {
        let node = self.set_role(&r.name, &r.request_id, &r, Role::Voter).await?;
        Ok(PromoteNodeResponse { node })
    }

    async fn demote_node(&self, r: DemoteNodeRequest) -> Result<DemoteNodeResponse, Status> {
        let node = self.set_role(&r.name, &r.request_id, &r, Role::Worker).await?;
        Ok(DemoteNodeResponse { node })
    }

    async fn list_node_ports(
        &self,
        request: ListNodePortsRequest,
    ) -> Result<ListNodePortsResponse, Status> {
        let node = self.node_id("name", &request.name).await?;
        Ok(self.raft.read(|state| placement::ports(state, node)))
    }

    async fn remove_node(&self, request: RemoveNodeRequest) -> Result<RemoveNodeResponse, Status> {
        if self.store.is_done(&request.request_id, &request).await? {
            return Ok(RemoveNodeResponse::default());
        }
        let node = self.node_id("name", &request.name).await?;
        let lost = |state: &State| {
            let mut homes = BTreeSet::from_iter(homes_only_on(state, node));
            homes.extend(self.copies.newest_only_on(state, node));
            (homes, self.copies.states_only_on(state, node))
        };
        let (homes, states) = self.store.read(lost).await?;
        let earlier_state_count = states.as_ref().map(|states| states.len() as u64);
        let states = states.iter().flatten().take(HOMES_NAMED_MAX);
        let earlier_states = states.map(resource::agent).collect();
        let home_count = homes.len() as u64;
        let homes = homes.iter().take(HOMES_NAMED_MAX).map(resource::agent).collect();
        if !request.validate_only {
            let operation = Operation::RemoveNode(RemoveNode { node });
            self.store.change(&request.request_id, &request, operation).await?;
        }
        Ok(RemoveNodeResponse { homes, home_count, earlier_states, earlier_state_count })
    }

    async fn plan_node_loss(
        &self,
        request: PlanNodeLossRequest,
    ) -> Result<PlanNodeLossResponse, Status> {
        let node = self.node_id("name", &request.name).await?;
        Ok(self.plan_loss(node).await)
    }

    async fn get_last_loss(
        &self,
        request: GetLastLossRequest,
    ) -> Result<GetLastLossResponse, Status> {
        let node: NodeId = self.node_id("name", &request.name).await?;
        let mut loss = self.raft.read(|state| self.last_loss(state, node));
        if let Some(loss) = loss.as_mut().filter(|_| request.only_counts) {
            loss.agents.clear();
        }
        Ok(GetLastLossResponse { loss })
    }

    async fn hold_node(&self, request: HoldNodeRequest) -> Result<HoldNodeResponse, Status> {
        let node = self.hold(request).await?;
        Ok(HoldNodeResponse { node })
    }

    async fn release_node(
        &self,
        request: ReleaseNodeRequest,
    ) -> Result<ReleaseNodeResponse, Status> {
        let node = self.node_id("name", &request.name).await?;
        let operation = Operation::HoldNode(HoldNode { node, change: HoldChange::Release });
        self.store.change(&request.request_id, &request, operation).await?;
        let node = self.raft.read(|state| self.show(state, node));
        Ok(ReleaseNodeResponse { node })
    }

    async fn confirm_node_dead(
        &self,
        request: ConfirmNodeDeadRequest,
    ) -> Result<ConfirmNodeDeadResponse, Status> {
        let node = self.confirm_dead(request).await?;
        Ok(ConfirmNodeDeadResponse { node })
    }
}
