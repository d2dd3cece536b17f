//! Chooses the agents that leave drained nodes now.
//!
//! Agents leave in the order of their priority, and only as many at the same time as the drain
//! allows. Before the deadline, an agent leaves only if another node has room for it, because an
//! agent on a drained node is better than an agent on no node.
//!
//! A fixed pace makes a large drain slow, because each batch waits for the loops of the leader. So
//! a drain may speed up: each agent that has just moved quickly lets one more agent of its kind
//! move. The pace then doubles until the starts queue up on the next nodes, and become slow.

use alloc::vec::Vec;

use fleet_types::{NodeId, Timestamp, limits::EVICTIONS_MAX};

use crate::{
    model::{Agent, Cause, Lifecycle, Node, NodeStatus, Schedulable},
    scheduler::{
        by_priority,
        moves::{Facts, Goal, Planning, Wait},
        rebalance::is_leaving,
    },
    state::State,
};

/// Skips nodes that are down, because no host is there to confirm that an agent has stopped.
fn drained_nodes(state: &State) -> impl Iterator<Item = &Node> {
    let nodes = state.nodes().values();
    nodes.filter(|it| it.schedulable == Schedulable::Draining && it.status == NodeStatus::Active)
}

fn live_agents<'a>(state: &'a State, node: &Node) -> impl Iterator<Item = &'a Agent> {
    let agents = state.placed_on(node.id).filter_map(|id| state.agent(id));
    agents.filter(|agent| agent.lifecycle == Lifecycle::Live)
}

/// Lets all agents leave the nodes whose drains have reached their deadlines.
pub(super) fn end_overdue(planning: &mut Planning<'_>, state: &State, now: Timestamp) {
    let is_overdue =
        |node: &&Node| node.drain.and_then(|it| it.deadline).is_some_and(|at| at <= now);
    for node in drained_nodes(state).filter(is_overdue) {
        for agent in live_agents(state, node).filter(|agent| !is_leaving(agent)) {
            planning.add_move(Cause::DrainOverdue, agent, None);
        }
    }
}

/// Returns whether the move of one agent shows how long that of the other will take.
fn are_alike(one: &Agent, other: &Agent) -> bool {
    one.desired == other.desired
        && one.spec.runtime == other.spec.runtime
        && one.spec.command == other.spec.command
        && one.spec.setup == other.spec.setup
        && one.spec.build == other.spec.build
}

/// Counts the agents that have just left a node quickly, with one example of each kind.
fn count_quick<'a>(state: &'a State, facts: &Facts<'_>, node: NodeId) -> Vec<(&'a Agent, usize)> {
    let mut kinds: Vec<(&Agent, usize)> = Vec::new();
    let of_node = facts.quick.iter().filter(|(from, _)| *from == node);
    for agent in of_node.filter_map(|(_, id)| state.agent(id)) {
        match kinds.iter_mut().find(|(example, _)| are_alike(example, agent)) {
            Some((_, count)) => *count += 1,
            None => kinds.push((agent, 1)),
        }
    }
    kinds
}

/// Asks for as many moves as the pace of each drain allows.
pub(super) fn ask_for_moves(planning: &mut Planning<'_>, state: &State, facts: &Facts<'_>) {
    for node in drained_nodes(state) {
        let pace = node.drain.unwrap_or_default();
        let (going, staying): (Vec<&Agent>, Vec<&Agent>) =
            live_agents(state, node).partition(|it| is_leaving(it) || planning.has_move(it));
        let most: usize = if pace.moves_max == 0 { usize::MAX } else { pace.moves_max as usize };
        let moving: usize = going.iter().filter(|it| !planning.is_stalled(it)).count()
            + facts.arriving.get(&node.id).copied().unwrap_or(0);
        let quick: Vec<(&Agent, usize)> = count_quick(state, facts, node.id);
        let free_for = |agent: &Agent| {
            let further = quick.iter().find(|it| are_alike(it.0, agent)).map_or(0, |it| it.1);
            most.saturating_add(further).saturating_sub(moving).min(EVICTIONS_MAX)
        };
        let (mut planned, mut is_at_pace): (usize, bool) = (0, false);
        for agent in by_priority(staying.into_iter()) {
            let is_stalled: bool = planning.is_stalled(agent);
            // A quick kind must not pass a slow one, because it could take the last room.
            is_at_pace = is_at_pace || !is_stalled && planned >= free_for(agent);
            if is_at_pace && !is_stalled {
                planning.add_wait(Cause::Drain, agent, Wait::Pace);
            } else if planning.ask(Cause::Drain, agent, Goal::Any, &[]) {
                planned += 1;
            }
        }
    }
}
