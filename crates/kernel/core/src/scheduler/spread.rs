//! Distribution of the fleets during a planned rebalance, with the moves planned so far.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    vec::Vec,
};

use fleet_types::{FleetName, NodeId};

use crate::{
    index::Index,
    model::Agent,
    scheduler::{by_priority, rebalance::is_movable},
    state::State,
};

/// Value of a label, or none for a node without the label.
type Value<'a> = Option<&'a str>;

fn value<'a>(state: &'a State, node: NodeId, key: &str) -> Value<'a> {
    state.nodes().get(&node)?.label(key)
}

/// Spread of a fleet over the values of a label.
#[derive(Default)]
struct Spread<'a> {
    /// Number of the fleet's agents under each value.
    counts: BTreeMap<Value<'a>, usize>,
    /// Agents that are spread by the label and may move. The best one to move is the last.
    agents: Vec<&'a Agent>,
}

/// Distribution of all fleets after the recorded moves.
pub(crate) struct Fleets<'a> {
    state: &'a State,
    spread: BTreeMap<&'a FleetName, BTreeMap<&'a str, Spread<'a>>>,
    /// Nodes with anti-affine agents of each fleet.
    anti_affine: BTreeMap<&'a FleetName, BTreeSet<NodeId>>,
}

/// Two values of a label. The second has at least two agents of the fleet fewer than the first.
pub(crate) struct Uneven<'a, 'b> {
    pub(crate) fleet: &'a FleetName,
    pub(crate) key: &'a str,
    from: Value<'a>,
    pub(crate) to: &'a str,
    spread: &'b Spread<'a>,
    state: &'a State,
}

impl<'a> Uneven<'a, '_> {
    /// Returns the agents under the first value with their nodes, the best agent to move first.
    pub(crate) fn agents(&self) -> impl Iterator<Item = (&'a Agent, NodeId)> {
        let placed = |agent: &&'a Agent| Some((*agent, agent.placement.as_ref()?.node));
        let all = self.spread.agents.iter().rev().filter_map(placed);
        all.filter(|(_, node)| value(self.state, *node, self.key) == self.from)
    }
}

impl<'a> Fleets<'a> {
    pub(crate) fn new(state: &'a State) -> Self {
        let mut spread: BTreeMap<_, BTreeMap<_, Spread<'a>>> = BTreeMap::new();
        let mut anti_affine: BTreeMap<_, BTreeSet<NodeId>> = BTreeMap::new();
        for agent in state.agents().values().map(Box::as_ref) {
            let Some(placement) = &agent.placement else { continue };
            if agent.spec.wants.distinct_nodes {
                anti_affine.entry(&agent.id.fleet).or_default().insert(placement.node);
            }
            if let Some(key) = &agent.spec.wants.spread_by {
                let of_fleet = spread.entry(&agent.id.fleet).or_default();
                let agents = &mut of_fleet.entry(key.as_str()).or_default().agents;
                agents.extend(is_movable(agent).then_some(agent));
            }
        }
        for (fleet, keys) in &mut spread {
            for (key, spread) in keys {
                let Index { label_index, open, .. } = state.index();
                let values = label_index.values(key);
                let values = values.filter(|(_, nodes)| nodes.iter().any(|it| open.contains(it)));
                spread.counts = values.map(|(value, _)| (Some(value.as_str()), 0)).collect();
                for (node, agents) in state.index().distribution.on(fleet) {
                    *spread.counts.entry(value(state, node, key)).or_default() += agents;
                }
                spread.agents = by_priority(spread.agents.drain(..)).collect();
            }
        }
        Self { state, spread, anti_affine }
    }

    /// Returns pairs of values where a move would improve the spread, the most uneven pairs of each
    /// fleet first.
    pub(crate) fn uneven(&self) -> impl Iterator<Item = Uneven<'a, '_>> {
        let keys =
            self.spread.iter().flat_map(|(fleet, keys)| keys.iter().map(move |it| (fleet, it)));
        keys.flat_map(|(fleet, (key, spread))| {
            let mut counts: Vec<_> = spread.counts.iter().map(|(v, n)| (*n, *v)).collect();
            counts.sort_unstable();
            // Create the pairs lazily, because ten thousand values can have millions of pairs.
            let counts: Rc<[(usize, Value<'_>)]> = counts.into();
            let pairs = (0..counts.len()).rev().flat_map(move |at| {
                let (counts, (most, from)) = (counts.clone(), counts[at]);
                let less = (0..at).map(move |at| counts[at]);
                let less = less.take_while(move |(least, _)| least + 2 <= most);
                less.filter_map(move |(_, to)| Some((from, to?)))
            });
            let state = self.state;
            pairs.map(move |(from, to)| Uneven { fleet, key, from, to, spread, state })
        })
    }

    /// Returns whether a move keeps anti-affine agents apart and makes no spread worse.
    pub(crate) fn allow(&self, agent: &Agent, from: NodeId, to: NodeId) -> bool {
        let fleet = &agent.id.fleet;
        let close = self.anti_affine.get(fleet).is_some_and(|nodes| nodes.contains(&to));
        let as_spread = |(key, spread): (&&str, &Spread<'_>)| {
            let (before, after) = (value(self.state, from, key), value(self.state, to, key));
            let count = |of: Value<'_>| spread.counts.get(&of).copied().unwrap_or(0);
            let leaves = after.is_none() && agent.spec.wants.spread_by.as_deref() == Some(key);
            before == after || (count(after) < count(before) && !leaves)
        };
        let mut keys = self.spread.get(fleet).into_iter().flatten();
        !(agent.spec.wants.distinct_nodes && close) && keys.all(as_spread)
    }

    /// Records a planned move. Each agent moves at most once.
    pub(crate) fn note(&mut self, agent: &Agent, from: NodeId, to: NodeId) {
        let state = self.state;
        for (key, spread) in self.spread.get_mut(&agent.id.fleet).into_iter().flatten() {
            *spread.counts.entry(value(state, from, key)).or_default() -= 1;
            *spread.counts.entry(value(state, to, key)).or_default() += 1;
            spread.agents.retain(|other| other.id != agent.id);
        }
        if agent.spec.wants.distinct_nodes
            && let Some(nodes) = self.anti_affine.get_mut(&agent.id.fleet)
        {
            // The old node stays blocked until the agent has left it.
            nodes.insert(to);
        }
    }
}
