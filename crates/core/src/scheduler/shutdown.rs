//! Chooses the agents that leave a node whose machine shuts down.
//!
//! The host stops all agents at once, so the moves have no pace. An agent moves only if the move
//! lets it run again without any loss. All other agents keep their placement until the node returns
//! or is fenced.

use alloc::vec::Vec;

use fleet_types::{AgentClass, NodeId, limits::EVICTIONS_MAX};

use crate::{
    commands::Eviction,
    model::{Agent, Desired, HomeMode, Lifecycle, MoveRule},
    scheduler::{
        by_priority,
        planner::Planner,
        rebalance::{eviction, is_leaving},
    },
    state::State,
};

fn may_move(agent: &Agent) -> bool {
    agent.lifecycle == Lifecycle::Live
        && agent.desired == Desired::Running
        && agent.spec.class != AgentClass::Pinned
        && agent.spec.wants.home.mode() != HomeMode::Local
        && !is_leaving(agent)
}

/// Returns the moves that are due on `node`.
///
/// `keeper` returns the node with the copy of an agent's HOME. The agent goes there if possible,
/// because only the last changes have to follow it then.
pub fn hand_over(
    state: &State,
    node: NodeId,
    keeper: impl Fn(&Agent) -> Option<NodeId>,
) -> Vec<Eviction> {
    if state.cluster().is_none_or(|cluster| cluster.moves.rule == MoveRule::Never) {
        return Vec::new();
    }
    let mut planner = Planner::beside_moves_from(state, node);
    let choose = |agent: &Agent| {
        let fleet = &agent.id.fleet;
        let keeper = keeper(agent).filter(|to| planner.take_if_suits(*to, fleet, &agent.spec));
        let to = keeper.or_else(|| planner.choose(fleet, &agent.spec))?;
        Some(eviction(agent, Some(to)))
    };
    let agents = state.placed_on(node).filter_map(|id| state.agent(id));
    by_priority(agents.filter(|agent| may_move(agent)))
        .filter_map(choose)
        .take(EVICTIONS_MAX)
        .collect()
}
