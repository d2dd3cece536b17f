//! Chooses the agents that leave a node whose machine shuts down.
//!
//! The host stops all agents at once, so the moves have no pace. An agent moves only if the move
//! lets it run again without any loss. All other agents keep their placement until the node returns
//! or is fenced.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{NodeId, limits::EVICTIONS_MAX};

use crate::{
    commands::Eviction,
    model::{Agent, MoveRule},
    scheduler::{
        by_priority,
        planner::Planner,
        rebalance::{eviction, may_move},
    },
    state::State,
};

/// Number of agents up to which all go to their keepers, because the balance is not worth a wait.
const UNSPREAD_MAX: usize = 2;

/// The way of a HOME to another node than its keeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detour {
    /// The node has a current copy.
    Open,
    /// The node makes a copy.
    Opening,
    /// The copy would take too long.
    Closed,
}

/// The leader's knowledge of where HOMEs can arrive.
pub struct Ways<'a> {
    /// Returns the node with the copy of an agent's HOME.
    pub keeper: &'a dyn Fn(&Agent) -> Option<NodeId>,
    /// Returns the nodes that an agent's HOME may not reach, the worst first.
    pub doubtful: &'a dyn Fn(&Agent) -> Vec<NodeId>,
    /// Tries the way to another node.
    pub detour: &'a dyn Fn(&Agent, NodeId) -> Detour,
}

impl Default for Ways<'_> {
    fn default() -> Self {
        Self { keeper: &|_| None, doubtful: &|_| Vec::new(), detour: &|_, _| Detour::Closed }
    }
}

/// Returns the moves that are due on `node`, and the number of agents whose moves follow.
///
/// An agent goes to its keeper, because only the last changes have to follow it there. Once the
/// keeper has its share, the agent goes to an emptier node if the HOME gets there quickly.
pub fn hand_over(state: &State, node: NodeId, ways: &Ways<'_>) -> (Vec<Eviction>, usize) {
    if state.cluster().is_none_or(|cluster| cluster.moves.rule == MoveRule::Never) {
        return (Vec::new(), 0);
    }
    let placed = state.placed_on(node).filter_map(|id| state.agent(id));
    let agents: Vec<&Agent> = by_priority(placed.filter(|agent| may_move(agent))).collect();
    let mut even = Planner::beside_moves_from(state, node);
    let mut shares: BTreeMap<NodeId, usize> = BTreeMap::new();
    for to in agents.iter().filter_map(|agent| even.choose(&agent.id.fleet, &agent.spec)) {
        *shares.entry(to).or_default() += 1;
    }
    let mut is_surplus = Vec::new();
    for agent in &agents {
        let share =
            (ways.keeper)(agent).and_then(|it| shares.get_mut(&it)).filter(|left| **left > 0);
        is_surplus.push(share.map(|left| *left -= 1).is_none() && agents.len() > UNSPREAD_MAX);
    }
    let mut planner = Planner::beside_moves_from(state, node);
    let mut evictions = Vec::new();
    let mut following = 0;
    for (agent, is_surplus) in agents.into_iter().zip(is_surplus) {
        let doubtful = (ways.doubtful)(agent);
        let keeper = (ways.keeper)(agent).filter(|it| !doubtful.contains(it));
        let mut emptier = None;
        if is_surplus
            && keeper.is_some()
            && let Some((to, left)) =
                shares.iter_mut().find(|(to, left)| **left > 0 && !doubtful.contains(to))
        {
            *left -= 1;
            match (ways.detour)(agent, *to) {
                Detour::Open => emptier = Some(*to),
                Detour::Closed => {}
                Detour::Opening => {
                    following += 1;
                    continue;
                }
            }
        }
        let near = emptier
            .into_iter()
            .chain(keeper)
            .find(|to| planner.take_if_serves(*to, &agent.id.fleet, &agent.spec));
        let to = near.or_else(|| planner.choose_avoiding(agent, &[], &doubtful));
        evictions.extend(to.map(|to| eviction(agent, Some(to))));
    }
    evictions.truncate(EVICTIONS_MAX);
    (evictions, following)
}
