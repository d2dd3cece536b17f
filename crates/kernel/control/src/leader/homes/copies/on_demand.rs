//! Tells hosts which keepers to ask for a copy, and collects the acknowledgements without a copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{Agent, Node, NodeStatus, Schedulable, State};
use fleet_proto::{
    host::{HomeReport, Keeper, Keepers},
    v1::UncopiedAnswers,
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId, Timestamp};

use super::{Copies, Inner, Reported, keepers::source};

/// Time after a placement in which the leader asks often whether the HOME has arrived.
const ARRIVAL_MS: u64 = 5_000;

/// The most urgent of the HOMEs that are on their way.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Arrivals {
    None,
    Late,
    /// A HOME is likely to arrive at any moment.
    Imminent,
}

/// A node with its address and its use for placements.
pub(super) type UpNode = (NodeId, String, Schedulable);

impl Inner {
    /// Sorts the orders by the nodes of their agents. Returns the nodes whose keepers have changed.
    pub(super) fn name_keepers(&mut self, state: &State, has_new_orders: bool) -> Vec<NodeId> {
        let up = || state.nodes().values().filter(|node| node.status == NodeStatus::Active);
        let describe = |it: &Node| (it.id, it.address.api.clone(), it.schedulable);
        let named_for = std::mem::replace(&mut self.named_for, up().map(describe).collect());
        if !has_new_orders && named_for == self.named_for {
            return Vec::new();
        }
        let without_keepers = |node: &Node| {
            let are_available: bool = up().any(|it| it.id != node.id);
            (node.id, Keepers { nodes: Vec::new(), are_available })
        };
        let mut named: BTreeMap<NodeId, Keepers> = up().map(without_keepers).collect();
        for keeper in up() {
            for order in self.orders.get(&keeper.id).into_iter().flat_map(BTreeMap::values) {
                let Some(source) = &order.source else { continue };
                let Some(keepers) = named.get_mut(&NodeId(source.node_id)) else { continue };
                match keepers.nodes.last_mut().filter(|last| last.node_id == keeper.id.0) {
                    Some(last) => last.agents.extend(order.agent.clone()),
                    None => keepers.nodes.push(Keeper {
                        node_id: keeper.id.0,
                        address: keeper.address.api.clone(),
                        agents: order.agent.iter().cloned().collect(),
                    }),
                }
            }
        }
        self.name_readers();
        let previous: BTreeMap<NodeId, Keepers> = std::mem::replace(&mut self.keepers, named);
        let has_changed = |node: &NodeId| previous.get(node) != self.keepers.get(node);
        self.keepers.keys().copied().filter(has_changed).collect()
    }

    /// Returns whether `to` still has the HOME that the agent's node has not fetched.
    ///
    /// Without a report of that node, or right after a move, the HOME may have arrived unnoticed.
    pub(super) fn is_way_back(&self, agent: &Agent, to: NodeId) -> bool {
        agent.placement.as_ref().is_some_and(|placement| {
            placement.home == Some(to)
                && placement.placed.plus_ms(ARRIVAL_MS) <= clock::cluster_now()
                && self.hosts.contains_key(&placement.node)
                && !self.has_arrived(agent)
        })
    }

    /// Asks for reports on the HOMEs that are on their way, because an agent gets a keeper only
    /// after its HOME has arrived.
    pub(super) fn ask_for_arrivals(&mut self, state: &State) -> Arrivals {
        let now: Timestamp = clock::cluster_now();
        let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
        let mut arrivals = Arrivals::None;
        self.losses.clear();
        self.arriving.clear();
        for agent in state.agents().values() {
            self.losses.extend(agent.writes().loss.map(|(node, _)| (node, agent.id.clone())));
            let awaited = agent.placement.as_ref().filter(|_| !self.has_arrived(agent));
            let Some(placement) = awaited else { continue };
            self.arriving.entry(placement.node).or_default().push(agent.id.clone());
            if source(state, agent).is_some() {
                nodes.insert(placement.node);
                let is_recent = now < placement.placed.plus_ms(ARRIVAL_MS);
                arrivals =
                    arrivals.max(if is_recent { Arrivals::Imminent } else { Arrivals::Late });
            }
        }
        nodes.into_iter().for_each(|node| self.call(node));
        arrivals
    }
}

impl Reported {
    /// Returns the acknowledgements without a copy that a report counts, with their present age.
    fn uncopied(&self, report: &HomeReport) -> Option<UncopiedAnswers> {
        let answers: UncopiedAnswers = report.uncopied_answers.clone()?;
        let passed_ms: u64 = u64::try_from(self.at.elapsed().as_millis()).unwrap_or(u64::MAX);
        Some(UncopiedAnswers { age_ms: answers.age_ms.saturating_add(passed_ms), ..answers })
    }
}

impl Copies {
    /// Returns the keepers of the HOMEs on a node; none if this leader has not chosen them yet.
    pub(in crate::leader) fn keepers_for(&self, node: NodeId) -> Option<Keepers> {
        self.inner().keepers.get(&node).cloned()
    }

    /// Returns whether a copy of an agent's present HOME is younger than `age`.
    pub fn has_copy_since(&self, agent: &Agent, age: Duration) -> bool {
        self.of(agent).iter().any(|found| {
            let is_later: bool = u128::from(found.age_ms) < age.as_millis();
            found.report.is_copy && found.report.generation == agent.generation.0 && is_later
        })
    }

    /// Returns the acknowledgements of an agent that have left its present node without a copy.
    pub fn uncopied_of(&self, agent: &Agent) -> Option<UncopiedAnswers> {
        let inner: &Inner = &self.inner();
        let host: &Reported = inner.hosts.get(&agent.placement.as_ref()?.node)?;
        host.homes.get(&agent.id)?.iter().find_map(|report| host.uncopied(report))
    }

    /// Returns all agents with acknowledgements that have left without a copy.
    pub fn uncopied(&self) -> BTreeMap<AgentId, UncopiedAnswers> {
        let mut all: BTreeMap<AgentId, UncopiedAnswers> = BTreeMap::new();
        for host in self.inner().hosts.values() {
            for (id, reports) in &host.homes {
                all.extend(
                    reports.iter().filter_map(|it| host.uncopied(it)).map(|it| (id.clone(), it)),
                );
            }
        }
        all
    }
}
