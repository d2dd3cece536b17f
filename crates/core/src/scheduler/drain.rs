//! Chooses the agents that leave drained nodes now.
//!
//! Agents leave in the order of their priority, and only as many at the same time as the drain
//! allows. Before the deadline, an agent leaves only if another node has room for it, because an
//! agent on a drained node is better than an agent on no node.

use alloc::vec::Vec;

use fleet_types::{Timestamp, limits::EVICTIONS_MAX};

use crate::{
    model::{Agent, Cause, Lifecycle, Node, NodeStatus, Schedulable},
    scheduler::{
        by_priority,
        moves::{Goal, Planning, Wait},
        rebalance::{Arriving, is_leaving},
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

/// Asks for as many moves as the pace of each drain allows.
pub(super) fn ask_for_moves(planning: &mut Planning<'_>, state: &State, arriving: &Arriving) {
    for node in drained_nodes(state) {
        let pace = node.drain.unwrap_or_default();
        let (going, staying): (Vec<&Agent>, Vec<&Agent>) =
            live_agents(state, node).partition(|it| is_leaving(it) || planning.has_move(it));
        let most: usize = if pace.moves_max == 0 { usize::MAX } else { pace.moves_max as usize };
        let moving: usize = going.len() + arriving.get(&node.id).copied().unwrap_or(0);
        let mut free: usize = most.saturating_sub(moving).min(EVICTIONS_MAX);
        for agent in by_priority(staying.into_iter()) {
            if free == 0 {
                planning.add_wait(Cause::Drain, agent, Wait::Pace);
            } else if planning.ask(Cause::Drain, agent, Goal::Any, &[]) {
                free -= 1;
            }
        }
    }
}
