//! Distribution of each fleet: the nodes with its agents, and the number of its agents under each
//! value of a label.

use alloc::{
    collections::{BTreeMap, btree_map::Entry},
    string::String,
};

use fleet_types::{FleetName, NodeId};

use crate::{
    index::{EMPTY, LabelIndex, NodeSet},
    model::{AgentSpec, Node},
};

/// Distribution of all fleets that have agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FleetDistribution {
    fleets: BTreeMap<FleetName, OfFleet>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct OfFleet {
    on: BTreeMap<NodeId, usize>,
    /// Nodes with an anti-affine agent.
    anti_affine: NodeSet,
    /// Numbers of agents by label, for the labels that agents of the fleet are spread by.
    spread: BTreeMap<String, Spread>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Spread {
    /// Number of agents that are spread by this label, with or without a placement.
    agents: usize,
    levels: Levels,
}

/// Nodes with a label, grouped by the number of the fleet's agents that run under the same value.
///
/// Nodes without such agents are left out until [`Levels::add_rest`] adds them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Levels(BTreeMap<usize, NodeSet>);

impl Levels {
    /// Returns the groups of nodes, the group with the fewest agents first.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeSet> {
        self.0.values()
    }

    /// Adds the nodes with the label that have no agents yet. `all` contains every node with the
    /// label.
    pub(crate) fn add_rest(&mut self, mut all: NodeSet) {
        self.nodes().for_each(|nodes| all.subtract(nodes));
        self.0.insert(0, all);
    }

    /// Returns the number of agents under the value that these nodes share.
    pub(crate) fn count(&self, under: &NodeSet) -> usize {
        let Some(one) = under.iter().next() else { return 0 };
        self.0.iter().find(|(_, nodes)| nodes.contains(one)).map_or(0, |(agents, _)| *agents)
    }

    /// Changes the number of agents under the value that these nodes share.
    pub(crate) fn recount(&mut self, under: &NodeSet, change: impl FnOnce(usize) -> usize) {
        let before = self.count(under);
        self.take(before, under);
        self.put(change(before), under);
    }

    fn take(&mut self, agents: usize, nodes: &NodeSet) {
        if let Entry::Occupied(mut level) = self.0.entry(agents) {
            level.get_mut().subtract(nodes);
            if level.get().is_empty() {
                level.remove();
            }
        }
    }

    fn put(&mut self, agents: usize, nodes: &NodeSet) {
        if agents > 0 && !nodes.is_empty() {
            self.0.entry(agents).or_default().join(nodes);
        }
    }
}

impl FleetDistribution {
    /// Returns the nodes with agents of a fleet, each with the number of these agents.
    pub(crate) fn on(&self, fleet: &FleetName) -> impl Iterator<Item = (NodeId, usize)> {
        let nodes = self.fleets.get(fleet).into_iter().flat_map(|fleet| &fleet.on);
        nodes.map(|(id, count)| (*id, *count))
    }

    /// Returns the number of agents that a fleet has on a node.
    pub(crate) fn count(&self, fleet: &FleetName, node: NodeId) -> usize {
        self.fleets.get(fleet).and_then(|fleet| fleet.on.get(&node)).copied().unwrap_or(0)
    }

    /// Returns the nodes with an anti-affine agent of a fleet.
    pub(crate) fn anti_affine(&self, fleet: &FleetName) -> &NodeSet {
        self.fleets.get(fleet).map_or(&EMPTY, |fleet| &fleet.anti_affine)
    }

    /// Returns the numbers of agents under the values of a label, or none if no agent of the fleet
    /// is spread by that label.
    pub(crate) fn levels(&self, fleet: &FleetName, key: &str) -> Option<&Levels> {
        Some(&self.fleets.get(fleet)?.spread.get(key)?.levels)
    }

    /// Counts the agents of a fleet under the values of a label.
    pub(crate) fn counted(
        &self,
        fleet: &FleetName,
        key: &str,
        label_index: &LabelIndex,
        nodes: &BTreeMap<NodeId, Node>,
    ) -> Levels {
        let mut levels = Levels::default();
        for (id, agents) in self.on(fleet) {
            if let Some(value) = nodes.get(&id).and_then(|node| node.label(key)) {
                levels.recount(label_index.with(key, value), |before| before + agents);
            }
        }
        levels
    }

    /// Adds a new agent without a placement.
    pub(crate) fn add(
        &mut self,
        fleet: &FleetName,
        spec: &AgentSpec,
        label_index: &LabelIndex,
        nodes: &BTreeMap<NodeId, Node>,
    ) {
        let Some(key) = &spec.wants.spread_by else { return };
        let is_first = self.levels(fleet, key).is_none();
        let levels = is_first.then(|| self.counted(fleet, key, label_index, nodes));
        let spread = &mut self.fleets.entry(fleet.clone()).or_default().spread;
        let spread = spread.entry(key.clone()).or_default();
        spread.agents += 1;
        if let Some(levels) = levels {
            spread.levels = levels;
        }
    }

    /// Removes an agent without a placement.
    pub(crate) fn remove(&mut self, fleet: &FleetName, spec: &AgentSpec) {
        let Some(key) = &spec.wants.spread_by else { return };
        let Some(of_fleet) = self.fleets.get_mut(fleet) else { return };
        if let Some(spread) = of_fleet.spread.get_mut(key) {
            spread.agents -= 1;
            if spread.agents == 0 {
                of_fleet.spread.remove(key);
            }
        }
        self.tidy(fleet);
    }

    /// Records that an agent was placed on a node.
    pub(crate) fn come(
        &mut self,
        fleet: &FleetName,
        spec: &AgentSpec,
        (node, position): (&Node, usize),
        label_index: &LabelIndex,
    ) {
        let of_fleet = match self.fleets.get_mut(fleet) {
            Some(known) => known,
            None => self.fleets.entry(fleet.clone()).or_default(),
        };
        *of_fleet.on.entry(node.id).or_default() += 1;
        of_fleet.recount(node, label_index, |agents| agents + 1);
        if spec.wants.distinct_nodes {
            of_fleet.anti_affine.insert(position);
        }
    }

    /// Records that an agent left a node.
    pub(crate) fn leave(
        &mut self,
        fleet: &FleetName,
        spec: &AgentSpec,
        (node, position): (&Node, usize),
        label_index: &LabelIndex,
    ) {
        let Some(of_fleet) = self.fleets.get_mut(fleet) else { return };
        let Some(count) = of_fleet.on.get_mut(&node.id) else { return };
        *count -= 1;
        if *count == 0 {
            of_fleet.on.remove(&node.id);
        }
        of_fleet.recount(node, label_index, |agents| agents - 1);
        if spec.wants.distinct_nodes {
            of_fleet.anti_affine.remove(position);
        }
        self.tidy(fleet);
    }

    /// Records that a node got a value of a label, if `comes` is set, or lost it. `others` are the
    /// other nodes with that value.
    pub(crate) fn relabel(
        &mut self,
        key: &str,
        (id, position): (NodeId, usize),
        others: &NodeSet,
        comes: bool,
    ) {
        let node = NodeSet::from_iter([position]);
        for of_fleet in self.fleets.values_mut() {
            let Some(Spread { levels, .. }) = of_fleet.spread.get_mut(key) else { continue };
            let own = of_fleet.on.get(&id).copied().unwrap_or(0);
            if comes {
                let before = levels.count(others);
                levels.put(before + own, &node);
            } else {
                levels.take(levels.count(&node), &node);
            }
            if own > 0 && !others.is_empty() {
                levels.recount(others, |before| if comes { before + own } else { before - own });
            }
        }
    }

    /// Forgets a node without agents. The positions of all later nodes decrease by one.
    pub(crate) fn forget(&mut self, position: usize) {
        for of_fleet in self.fleets.values_mut() {
            of_fleet.anti_affine.forget(position);
            let levels =
                of_fleet.spread.values_mut().flat_map(|spread| spread.levels.0.values_mut());
            levels.for_each(|nodes| nodes.forget(position));
        }
    }

    fn tidy(&mut self, fleet: &FleetName) {
        if self.fleets.get(fleet).is_some_and(|it| it.on.is_empty() && it.spread.is_empty()) {
            self.fleets.remove(fleet);
        }
    }
}

impl OfFleet {
    /// Changes the number of agents on a node under each of its label values.
    fn recount(&mut self, node: &Node, label_index: &LabelIndex, change: impl Fn(usize) -> usize) {
        for (key, spread) in &mut self.spread {
            if let Some(value) = node.label(key) {
                spread.levels.recount(label_index.with(key, value), &change);
            }
        }
    }
}
