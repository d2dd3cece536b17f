//! Finds nodes for waiting agents, and says why an agent waits.

use alloc::vec::Vec;

use fleet_types::{AgentId, NodeId};

use super::{
    homes::{Choice, Departure, Homes},
    planner::Planner,
};
use crate::{
    commands::PlaceAgents,
    model::{Agent, HomePlan, HomeSource, PendingReason},
    scheduler::by_priority,
    state::{
        State,
        placing::{is_failover_allowed, why_pending},
    },
};

/// Returns whether an agent waits for the return of its lost node because failover is paused. A
/// removed node never returns.
pub fn waits_for_its_node(state: &State, agent: &Agent) -> bool {
    let known = agent.former.is_some_and(|(former, _)| state.nodes().contains_key(&former));
    known && agent.pending == Some(PendingReason::MovesPaused)
}

/// Returns nodes for waiting agents, for at most `limit` of them, whatever HOMEs they find there.
pub fn placements(state: &State, limit: usize, paused: bool) -> Vec<(AgentId, NodeId)> {
    place(state, None, limit, paused).moves
}

/// Returns the command that places waiting agents, at most `limit` of them.
///
/// An agent returns to the node with its HOME, if that node is eligible. While failover is
/// `paused`, an agent that waits for its lost node goes nowhere else. Without `homes`, agents start
/// with what their next nodes have.
pub fn place(state: &State, homes: Option<&Homes>, limit: usize, paused: bool) -> PlaceAgents {
    let mut planner = Planner::beside_moves(state);
    let (mut moves, mut plan) = (Vec::new(), HomePlan::default());
    for agent in by_priority(state.unplaced().filter_map(|id| state.agent(id))) {
        if moves.len() + plan.waiting.len() >= limit {
            break;
        }
        if state.awaits_nodes(agent.spec.class) {
            continue;
        }
        let stays = paused && waits_for_its_node(state, agent);
        let choice =
            homes.map_or(Choice::Any, |homes| homes.choose(state, agent, Departure::of(agent)));
        let sources = match choice {
            Choice::Any => Vec::new(),
            Choice::From(sources) => sources,
            Choice::Later => continue,
            Choice::Wait(reason) => {
                if !stays && agent.pending != Some(reason) {
                    plan.waiting.insert(agent.id.clone(), reason);
                }
                continue;
            }
        };
        if let Some((node, source)) = find(&mut planner, agent, &sources, stays) {
            moves.push((agent.id.clone(), node));
            if homes.is_some_and(|it| it.may_lose(state, agent, Departure::of(agent), source)) {
                plan.losses.insert(agent.id.clone());
            }
            plan.sources.extend(source.map(|source| (agent.id.clone(), source)));
        } else if waits_for_home(agent) {
            // The HOME is there now, so the agent waits for another reason.
            let reason = why_pending(state, &agent.id.fleet, &agent.spec);
            plan.waiting.insert(agent.id.clone(), reason);
        }
    }
    PlaceAgents { moves, homes: plan }
}

/// Returns a node for a waiting agent, and the HOME with which it continues there.
///
/// Nodes that have the HOME come first. If the agent `stays`, only its previous node will do.
fn find(
    planner: &mut Planner<'_>,
    agent: &Agent,
    sources: &[HomeSource],
    stays: bool,
) -> Option<(NodeId, Option<HomeSource>)> {
    let (fleet, spec) = (&agent.id.fleet, &agent.spec);
    let home = planner.state().home_of(&agent.id);
    let may_go = |node: NodeId| !stays || home == Some(node);
    let mut near = sources.iter().filter(|source| may_go(source.node));
    if let Some(source) = near.find(|source| planner.take_if_suits(source.node, fleet, spec)) {
        return Some((source.node, Some(*source)));
    }
    let source = sources.first().copied();
    if source.is_none()
        && let Some(node) = home.filter(|node| planner.take_if_suits(*node, fleet, spec))
    {
        return Some((node, None));
    }
    if stays {
        return None;
    }
    Some((planner.choose(fleet, spec)?, source))
}

/// Returns whether an agent waits because no node has a HOME with which the agent may start.
pub fn waits_for_home(agent: &Agent) -> bool {
    matches!(agent.pending, Some(PendingReason::HomeOld | PendingReason::HomeAway))
}

/// Returns why an agent waits now, or none if it does not wait. The stored reason may be outdated.
pub fn waits_for(state: &State, agent: &Agent) -> Option<PendingReason> {
    let first = agent.pending?;
    // Only the leader's other tasks know the copies of HOMEs, and they keep this reason up to date.
    if waits_for_home(agent) || waits_for_its_node(state, agent) && !is_failover_allowed(state, 0) {
        return Some(first);
    }
    match why_pending(state, &agent.id.fleet, &agent.spec) {
        // The room is there, but the agent may use it only when failover resumes.
        PendingReason::RoomKept if waits_for_its_node(state, agent) => Some(first),
        now => Some(now),
    }
}
