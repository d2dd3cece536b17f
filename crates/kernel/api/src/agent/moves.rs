//! Moves an agent to another node at an operator's request.

use fleet_core::{
    Cause, EvictAgents, Eviction, Lifecycle, NodeStatus, Operation, Rejection, State,
    scheduler::{
        explain::{Verdict, explain},
        planner::Planner,
    },
};
use fleet_proto::{
    error::{from_rejection, invalid_field, status},
    resource,
    v1::{Agent, MoveAgentRequest, NodeVerdict},
};
use fleet_types::{AgentId, NodeId};
use tonic::{Code, Status};

use super::explain::shown;
use crate::Api;

/// Returns the eviction that moves an agent. Refuses a move that would fail, because the agent
/// would stop for nothing.
fn plan_move(state: &State, id: &AgentId, to: Option<NodeId>) -> Result<Eviction, Status> {
    let unknown = || from_rejection(&Rejection::AgentUnknown(id.clone()));
    let agent = state.agent(id).ok_or_else(unknown)?;
    let refuse = |reason, message: String| {
        let name = resource::agent(id);
        Err(status(Code::FailedPrecondition, reason, message, &[("agent", &name)]))
    };
    let called = |id| state.nodes().get(&id).map_or_else(String::new, |node| node.name.to_string());
    if agent.lifecycle == Lifecycle::Deleting {
        return Err(from_rejection(&Rejection::AgentDeleting(id.clone())));
    }
    let Some(placement) = &agent.placement else {
        return refuse("AGENT_NOT_PLACED", format!("agent {id} has no placement"));
    };
    let from = called(placement.node);
    let eviction = Eviction { agent: id.clone(), generation: agent.generation, to };
    if placement.evicting && to.is_some() && placement.next != to {
        let next = placement.next.map_or("another node".into(), called);
        let message =
            format!("agent {id} is moving from {from} to {next}; try again when it has arrived");
        return refuse("AGENT_LEAVING", message);
    }
    if placement.evicting {
        return Ok(Eviction { to: placement.next, ..eviction });
    }
    if to == Some(placement.node) {
        return Ok(eviction);
    }
    if state.nodes().get(&placement.node).is_none_or(|node| node.status != NodeStatus::Active) {
        let message = format!(
            "its node {from} is out of reach, so nobody can confirm that agent {id} has stopped; bring \
             the node back, or power it off and run `fleet-cluster node confirm-dead {from}`"
        );
        return refuse("NODE_NOT_ACTIVE", message);
    }
    let mut planner = Planner::away_from(state, placement.node, id);
    let Some(to) = to else {
        let message = format!(
            "no other node suits agent {id} and has room that is not reserved for moving agents; \
             `fleet-cluster agent explain {id}` says why"
        );
        return match planner.choose(&id.fleet, &agent.spec) {
            None => refuse("NOWHERE_TO_GO", message),
            to => Ok(Eviction { to, ..eviction }),
        };
    };
    let mut verdicts = explain(state, agent).into_iter();
    let Some((_, verdict)) = verdicts.find(|(node, _)| *node == to) else {
        return Err(from_rejection(&Rejection::NodeUnknown(to)));
    };
    if !matches!(verdict, Verdict::Suits { .. }) {
        let NodeVerdict { reason, message, .. } = shown(state, agent, to, &verdict, None);
        let message = format!("node {} does not suit: {reason}: {message}", called(to));
        return refuse("NODE_DOES_NOT_SUIT", message);
    }
    if !planner.take_if_suits(to, &id.fleet, &agent.spec) {
        let why = "its room is reserved for agents that are moving there";
        return refuse("NODE_DOES_NOT_SUIT", format!("node {} does not suit: {why}", called(to)));
    }
    Ok(eviction)
}

impl Api {
    /// Returns the command for a move, once the agent can stop.
    async fn prepare_eviction(
        &self,
        id: &AgentId,
        to: Option<NodeId>,
        wait_for_idle: bool,
    ) -> Result<EvictAgents, Status> {
        let to: Option<NodeId> = self.store.read(|state| plan_move(state, id, to)).await??.to;
        if let Some(to) = to {
            self.prepare_move(id, to, wait_for_idle).await?;
        }
        // Plan again, because the agent or the room may have changed during the wait.
        self.store
            .read(|state| {
                let eviction: Eviction = plan_move(state, id, to)?;
                Ok(EvictAgents { agents: vec![eviction], cause: Cause::Choice })
            })
            .await?
    }

    /// Asks an agent to leave its node, and returns the agent. An agent that is on the wanted
    /// node already stays there, and no rebalance moves the agent either.
    pub(super) async fn start_move(&self, request: MoveAgentRequest) -> Result<Agent, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let to = match request.node.as_str() {
            "" => None,
            name if request.release => {
                let why: &str = "must be empty with `release`, which moves no agent";
                return Err(invalid_field("INVALID_NAME", "node", name, why));
            }
            name => Some(self.node_id("node", name).await?),
        };
        // Answer a retry before the checks below, because the agent may have arrived already.
        if self.store.is_done(&request.request_id, &request).await? {
            return self.agent(id).await;
        }
        let evict: EvictAgents = if request.release {
            let generation = self.store.read(|state| Some(state.agent(&id)?.generation)).await?;
            let release = |generation| Eviction { agent: id.clone(), generation, to: None };
            EvictAgents {
                agents: generation.map(release).into_iter().collect(),
                cause: Cause::Choice,
            }
        } else {
            self.prepare_eviction(&id, to, request.wait_for_idle).await?
        };
        self.store.change(&request.request_id, &request, Operation::EvictAgents(evict)).await?;
        self.agent(id).await
    }
}
