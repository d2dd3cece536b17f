//! Plans where the agents of a lost node go.
//!
//! [`crate::scheduler::planner`] chooses among the nodes. This file decides which agents are
//! affected and in which order they choose.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{AgentClass, AgentId, Epoch, NodeId, Timestamp};

use super::{
    homes::{Choice, Departure, Homes},
    planner::Planner,
};
use crate::{
    commands::FenceNode,
    model::{Agent, Evidence, HomePlan, Lifecycle},
    scheduler::by_priority,
    state::{State, placing::is_failover_allowed},
};

/// Returns the command that fences a node, with the new nodes of its agents.
///
/// `reach` is the longest-lived class whose agents have stopped. `silent` counts the nodes that are
/// probably lost but not fenced yet. Without `homes`, agents start with what their next nodes have.
pub fn fence(
    state: &State,
    node: NodeId,
    epoch: Epoch,
    evidence: Evidence,
    reach: AgentClass,
    silent: usize,
    homes: Option<KnownAt<'_>>,
) -> FenceNode {
    let paused = !is_failover_allowed(state, silent);
    let left = homes.map_or(Timestamp(0), |known| known.left);
    let (moves, homes) = match homes {
        _ if paused => (Vec::new(), HomePlan::default()),
        None => (replacements(state, node, reach), HomePlan::default()),
        Some(homes) => continue_elsewhere(state, node, reach, &evidence, homes),
    };
    FenceNode { node, epoch, evidence, moves, paused, reach, homes, left }
}

/// The known HOMEs, with the time until which the agents of a lost node may have run.
#[derive(Clone, Copy, Debug)]
pub struct KnownAt<'a> {
    /// The HOMEs and copies on the other nodes.
    pub homes: &'a Homes,
    /// Time until which the agents may have run.
    pub left: Timestamp,
}

/// Returns the next nodes of the agents on a lost node, and the HOMEs with which they continue.
pub fn continue_elsewhere(
    state: &State,
    node: NodeId,
    reach: AgentClass,
    evidence: &Evidence,
    known: KnownAt<'_>,
) -> (Vec<(AgentId, NodeId)>, HomePlan) {
    let lost = by_priority(lost_with(state, node)).filter(|agent| agent.spec.class <= reach);
    let mut planner = Planner::after_loss(state, node, state.placed_on(node).len());
    continue_with(&mut planner, node, lost, evidence, known)
}

/// Does [`continue_elsewhere`] for some agents of the lost node, in their order.
pub(crate) fn continue_with<'a>(
    planner: &mut Planner<'_>,
    node: NodeId,
    lost: impl Iterator<Item = &'a Agent>,
    evidence: &Evidence,
    KnownAt { homes, left }: KnownAt<'_>,
) -> (Vec<(AgentId, NodeId)>, HomePlan) {
    let state = planner.state();
    let (mut moves, mut plan) = (Vec::new(), HomePlan::default());
    for agent in lost {
        let (id, fleet, spec) = (&agent.id, &agent.id.fleet, &agent.spec);
        let from = match agent.placement {
            Some(_) => {
                let former = Some((node, agent.generation));
                Departure { former, left, evidence, lost: Some(node) }
            }
            None => Departure { lost: Some(node), ..Departure::of(agent) },
        };
        let sources = match homes.choose(state, agent, from) {
            Choice::Any => Vec::new(),
            Choice::From(sources) => sources,
            Choice::Later => continue,
            Choice::Wait(reason) => {
                plan.waiting.insert(id.clone(), reason);
                continue;
            }
        };
        let near = sources.iter().find(|source| planner.take_if_serves(source.node, fleet, spec));
        let next = near.map(|near| near.node).or_else(|| planner.choose(fleet, spec));
        let Some(next) = next else { continue };
        moves.push((id.clone(), next));
        let source = near.or(sources.first()).copied();
        plan.sources.extend(source.map(|source| (id.clone(), source)));
        plan.losses.extend(homes.may_lose(state, agent, from, source).then(|| id.clone()));
    }
    (moves, plan)
}

/// Returns the next nodes of the agents on `node` up to class `reach`, if the node were lost now.
/// Leaves out agents that no node has room for.
pub fn replacements(state: &State, node: NodeId, reach: AgentClass) -> Vec<(AgentId, NodeId)> {
    let mut planner = Planner::after_loss(state, node, state.placed_on(node).len());
    by_priority(lost_with(state, node))
        .filter(|agent| agent.spec.class <= reach)
        .filter_map(|agent| Some((agent.id.clone(), planner.choose(&agent.id.fleet, &agent.spec)?)))
        .collect()
}

/// Returns the best nodes for copies of the HOMEs on `node`, for agents without a keeper.
///
/// These are the nodes on which the agents would continue after the loss of `node`, if the other
/// agents continue where their copies are. Without `keepers`, all agents that are created one by
/// one would get the same node, and that node would get them all after a loss.
pub fn new_keepers(
    state: &State,
    node: NodeId,
    keepers: &BTreeMap<AgentId, NodeId>,
) -> Vec<(AgentId, NodeId)> {
    let mut planner = Planner::after_loss(state, node, state.placed_on(node).len());
    let lost: Vec<&Agent> = by_priority(lost_with(state, node)).collect();
    for agent in &lost {
        if let Some(keeper) = keepers.get(&agent.id) {
            planner.take_if_suits(*keeper, &agent.id.fleet, &agent.spec);
        }
    }
    let without = lost.into_iter().filter(|agent| !keepers.contains_key(&agent.id));
    let choose =
        |agent: &Agent| Some((agent.id.clone(), planner.choose_apart(&agent.id, &agent.spec)?));
    without.filter_map(choose).collect()
}

/// Returns the agents on `node`, except for those being deleted, and the agents that wait for the
/// node because failover is paused.
pub(crate) fn lost_with(state: &State, node: NodeId) -> impl Iterator<Item = &Agent> {
    let placed = state.placed_on(node).filter_map(|id| state.agent(id));
    let agents = placed.filter(|agent| agent.lifecycle == Lifecycle::Live);
    agents.chain(state.held_for(node))
}
