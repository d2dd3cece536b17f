//! Finds the nodes that match an agent, including closed ones, and checks that one of them is large
//! enough.

use alloc::vec::Vec;

use fleet_types::AgentName;

use crate::{
    capacity::{Amounts, BuddyAllocator, Dimension, NodeCapacity, amounts, needed},
    constraints::{NodeConstraints, matches},
    index::EMPTY,
    model::{AgentSpec, Node},
    rejection::Rejection,
    state::State,
};

/// Refuses an agent if some nodes match it, but none of them is large enough.
///
/// An agent that no node matches is accepted, because it may wait for a node that is yet to join.
pub(crate) fn check_size(
    state: &State,
    agent: &AgentName,
    spec: &AgentSpec,
) -> Result<(), Rejection> {
    let (policy, asked) = (state.placement_policy(), needed(spec));
    let has = |node: &Node| {
        let mut amounts = amounts(node, &policy)?;
        // A block of ports cannot be composed of smaller ones.
        let ports = BuddyAllocator::new(node.report.as_ref()?.port_range).largest();
        amounts[Dimension::Ports as usize] = ports.into();
        Some(amounts)
    };
    // A capacity of 0 is unknown and sets no bound.
    let enough = |of: Dimension, has: &Amounts| {
        let (asked, has) = (asked[of as usize], has[of as usize]);
        has == 0 || asked <= has
    };
    let all = |has: &Amounts| Dimension::ALL.into_iter().all(|of| enough(of, has));
    if eligible_nodes(state, spec).filter_map(has).any(|has| all(&has)) {
        return Ok(());
    }
    let mut eligible: Vec<Amounts> = eligible_nodes(state, spec).filter_map(has).collect();
    for of in Dimension::ALL {
        let most = eligible.iter().map(|has| has[of as usize]).max();
        // Drop the nodes that lack this resource. Otherwise two nodes might pass together, one with
        // enough memory and the other with enough ports.
        eligible.retain(|has| enough(of, has));
        if let Some(most) = most.filter(|_| eligible.is_empty()) {
            let (agent, what, asked) = (agent.clone(), of.name(), asked[of as usize]);
            return Err(Rejection::NoNodeEver { agent, what, asked, most });
        }
    }
    Ok(())
}

/// Returns the nodes that match an agent, whether they accept agents now or not.
///
/// A node with room for the agent comes first, so that most callers stop there. That node is
/// returned twice.
pub(crate) fn eligible_nodes<'a>(
    state: &'a State,
    spec: &'a AgentSpec,
) -> impl Iterator<Item = &'a Node> {
    let index = state.index();
    // Ignore whether a node can run strict agents, because that changes without an operator.
    let constraints = NodeConstraints { strict: false, ..spec.into() };
    let eligible = index.eligible(constraints);
    let with_room = index.find_least_loaded(&eligible, &EMPTY, needed(spec));
    let ids = with_room.into_iter().chain(index.nodes_of(eligible));
    let closed = index.closed.iter().filter_map(|id| state.nodes().get(id));
    let closed = closed.filter(move |node| matches(node, constraints));
    ids.filter_map(|id| state.nodes().get(&id)).chain(closed)
}

/// Returns whether some open node would have room for an agent if the node were empty.
pub(crate) fn could_fit(state: &State, spec: &AgentSpec) -> bool {
    let index = state.index();
    let eligible = index.nodes_of(index.eligible(spec.into()));
    let mut rooms = eligible.filter_map(|id| state.room(id));
    rooms.any(|room| NodeCapacity::new(room.ports().range(), room.limit()).lacks(spec).is_none())
}
