//! Chooses the agents that leave drained nodes now.
//!
//! Agents leave in the order of their priority, and only as many at the same time as the drain
//! allows. Before the deadline, an agent leaves only if another node has room for it, because an
//! agent on a drained node is better than an agent on no node.

use alloc::vec::Vec;

use fleet_types::{NodeId, Timestamp, limits::EVICTIONS_MAX};

use crate::{
    commands::EvictAgents,
    model::{Agent, Cause, Lifecycle, Node, NodeStatus, Schedulable},
    scheduler::{
        by_priority,
        planner::Planner,
        rebalance::{Arriving, eviction, is_leaving},
    },
    state::State,
};

/// Returns the evictions that are due now, for each drained node.
pub fn drains(state: &State, now: Timestamp, arriving: &Arriving) -> Vec<EvictAgents> {
    drains_avoiding(state, now, arriving, &|_| Vec::new())
}

/// Like [`drains`]. `doubtful` returns the nodes that an agent's HOME may not reach.
pub fn drains_avoiding(
    state: &State,
    now: Timestamp,
    arriving: &Arriving,
    doubtful: &dyn Fn(&Agent) -> Vec<NodeId>,
) -> Vec<EvictAgents> {
    // Skip nodes that are down: no host is there to confirm that an agent has stopped.
    let draining = state.nodes().values().filter(|node| {
        node.schedulable == Schedulable::Draining && node.status == NodeStatus::Active
    });
    let draining: Vec<&Node> = draining.collect();
    if draining.is_empty() {
        return Vec::new();
    }
    let mut planner = Planner::beside_moves(state);
    let evictions = draining.into_iter().map(|node| {
        let arriving = arriving.get(&node.id).copied().unwrap_or(0);
        drain(&mut planner, node, now, arriving, doubtful)
    });
    evictions.filter(|evict| !evict.agents.is_empty()).collect()
}

fn drain(
    planner: &mut Planner<'_>,
    node: &Node,
    now: Timestamp,
    arriving: usize,
    doubtful: &dyn Fn(&Agent) -> Vec<NodeId>,
) -> EvictAgents {
    let state = planner.state();
    let pace = node.drain.unwrap_or_default();
    let agents = state.placed_on(node.id).filter_map(|id| state.agent(id));
    let (going, staying): (Vec<&Agent>, Vec<&Agent>) =
        agents.filter(|a| a.lifecycle == Lifecycle::Live).partition(|agent| is_leaving(agent));
    let late = pace.deadline.is_some_and(|deadline| deadline <= now);
    if late {
        let agents = staying.into_iter().map(|agent| eviction(agent, None));
        return EvictAgents {
            agents: agents.take(EVICTIONS_MAX).collect(),
            cause: Cause::DrainOverdue,
        };
    }
    let most = if pace.moves_max == 0 { usize::MAX } else { pace.moves_max as usize };
    let free = most.saturating_sub(going.len() + arriving).min(EVICTIONS_MAX);
    let agents = by_priority(staying.into_iter())
        .filter_map(|agent| Some((agent, planner.choose_avoiding(agent, &[], &doubtful(agent))?)))
        .take(free)
        .map(|(agent, to)| eviction(agent, Some(to)))
        .collect();
    EvictAgents { agents, cause: Cause::Drain }
}
