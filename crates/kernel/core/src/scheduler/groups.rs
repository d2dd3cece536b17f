//! Keeps the members of a group apart, so that the loss of one node leaves the group in service.
//!
//! Callers name groups by patterns, which the cluster does not store. For placement, a group is the
//! agents of a fleet whose names are equal up to the last hyphen, such as `web-1` and `web-2`. No
//! node should have more than its [`fair_share`] of a group.

use alloc::{collections::BTreeMap, format, vec::Vec};

use fleet_types::{AgentId, FleetName, NodeId};

use crate::{
    capacity::{NodeCapacity, fair_share},
    model::{Agent, Lifecycle},
    state::State,
};

/// Largest number of names that a placement reads to find a group. Larger groups are left to the
/// ranks of the nodes and to the rebalance, so that a placement stays cheap.
const NAMES_MAX: usize = 64;

/// Returns the part of an agent's name that all members of its group share.
pub(crate) fn stem(id: &AgentId) -> Option<&str> {
    Some(id.agent.as_str().rsplit_once('-')?.0)
}

/// The nodes of one group's members.
#[derive(Default)]
pub(crate) struct Members {
    count: u64,
    on: BTreeMap<NodeId, u64>,
}

impl Members {
    /// Finds the members of a group outside the node `without`; none if the group is too large.
    pub(crate) fn find(
        state: &State,
        fleet: &FleetName,
        stem: &str,
        without: Option<NodeId>,
    ) -> Option<Self> {
        let first = AgentId { fleet: fleet.clone(), agent: format!("{stem}-0").parse().ok()? };
        let has_prefix = |id: &AgentId| {
            let rest = id.agent.as_str().strip_prefix(stem);
            id.fleet == *fleet && rest.is_some_and(|rest| rest.starts_with('-'))
        };
        let named = state.agents().range(first..).take_while(|(id, _)| has_prefix(id));
        // The names alone show a large group. Its records would each miss the processor's cache.
        let named: Vec<_> = named.take(NAMES_MAX + 1).collect();
        if named.len() > NAMES_MAX {
            return None;
        }
        let mut members = Self::default();
        for (id, agent) in named {
            if let Some(node) = next_node(agent).filter(|node| Some(*node) != without)
                && self::stem(id) == Some(stem)
            {
                members.add(node);
            }
        }
        Some(members)
    }

    pub(crate) fn add(&mut self, node: NodeId) {
        self.count += 1;
        *self.on.entry(node).or_default() += 1;
    }

    /// Returns the nodes on which a further member would exceed the fair share.
    pub(crate) fn full_nodes(&self, state: &State, total_size: u64) -> Vec<NodeId> {
        if self.count > NAMES_MAX as u64 {
            return Vec::new();
        }
        let share = |node| fair_share(self.count + 1, size(state, node), total_size);
        self.on.keys().copied().filter(|node| self.on[node] >= share(*node)).collect()
    }
}

fn size(state: &State, node: NodeId) -> u64 {
    state.room(node).map_or(0, NodeCapacity::size)
}

/// Returns the node of a live agent, or the node to which the agent is moving.
fn next_node(agent: &Agent) -> Option<NodeId> {
    let placement = agent.placement.as_ref().filter(|_| agent.lifecycle == Lifecycle::Live)?;
    Some(placement.next.unwrap_or(placement.node))
}

/// All groups, with the moves that are under way or planned.
pub(crate) struct Groups<'a> {
    state: &'a State,
    members: BTreeMap<(&'a FleetName, &'a str), Members>,
}

impl<'a> Groups<'a> {
    pub(crate) fn new(state: &'a State) -> Self {
        let mut members: BTreeMap<_, Members> = BTreeMap::new();
        for (id, agent) in state.agents().iter() {
            if let Some((stem, node)) = stem(id).zip(next_node(agent)) {
                members.entry((&id.fleet, stem)).or_default().add(node);
            }
        }
        Self { state, members }
    }

    /// Returns how many members of an agent's group a node has beyond its fair share among nodes of
    /// `total_size`. The number is negative if the node may take further members.
    pub(crate) fn excess(&self, agent: &Agent, node: NodeId, total_size: u64) -> i64 {
        let group = stem(&agent.id).and_then(|stem| self.members.get(&(&agent.id.fleet, stem)));
        group.map_or(-1, |group| {
            let share = fair_share(group.count, size(self.state, node), total_size);
            group.on.get(&node).copied().unwrap_or(0).cast_signed() - share.cast_signed()
        })
    }

    /// Records a planned move.
    pub(crate) fn note(&mut self, agent: &'a Agent, from: NodeId, to: NodeId) {
        let group = stem(&agent.id).and_then(|stem| self.members.get_mut(&(&agent.id.fleet, stem)));
        if let Some(group) = group {
            group.on.entry(from).and_modify(|count| *count -= 1);
            *group.on.entry(to).or_default() += 1;
        }
    }
}
