//! Tells hosts which keepers to ask for a copy, and collects the acknowledgements without a copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_core::{
    Agent, Node, NodeStatus, Schedulable, State, model::Placement, rules::RULES_OF_COPIES_ON_DEMAND,
};
use fleet_proto::{
    host::{HomeReport, Keeper, Keepers},
    v1::UncopiedAnswers,
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId, Timestamp};
use tokio::time::Instant;

use super::{Copies, Inner, Reported, keepers::source};

/// Time after a placement in which the leader asks often whether the HOME has arrived.
const ARRIVAL_MS: u64 = 5_000;

/// Time for which the leader remembers that a lost node had acknowledgements without a copy.
const STRANDED_KEPT: Duration = Duration::from_secs(3_600);

/// The most urgent of the HOMEs that are on their way.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Arrivals {
    None,
    Late,
    /// A HOME is likely to arrive at any moment.
    Imminent,
}

/// A HOME on a lost node, with acknowledged messages that no copy has.
pub(super) struct Stranded {
    node: NodeId,
    uid: u32,
    generation: u64,
    noted: Instant,
}

fn copies_on_demand(node: &Node) -> bool {
    node.report.as_ref().is_some_and(|report| report.rules >= RULES_OF_COPIES_ON_DEMAND)
}

impl Inner {
    /// Notes the agents of a lost node whose latest exception is newer than all their copies.
    pub(super) fn note_stranded(&mut self, node: NodeId) {
        self.stranded.retain(|_, it| it.noted.elapsed() < STRANDED_KEPT);
        let Some(host) = self.hosts.get(&node) else { return };
        for (id, reports) in &host.homes {
            let latest = |it: &HomeReport| Some((it.uid, it.generation, host.uncopied(it)?.age_ms));
            let Some((uid, generation, age_ms)) = reports.iter().find_map(latest) else { continue };
            let is_copied: bool = self.of(id, uid).iter().any(|it| {
                it.report.is_copy && it.report.generation == generation && it.age_ms < age_ms
            });
            if !is_copied {
                let noted: Instant = Instant::now();
                self.stranded.insert(id.clone(), Stranded { node, uid, generation, noted });
            }
        }
    }

    /// Sorts the orders by the nodes of their agents. Returns the nodes whose keepers have changed.
    pub(super) fn name_keepers(&mut self, state: &State) -> Vec<NodeId> {
        let up = || state.nodes().values().filter(|node| node.status == NodeStatus::Active);
        let open: Vec<&Node> = up().filter(|it| it.schedulable != Schedulable::Draining).collect();
        let are_upgraded: bool = open.iter().copied().all(copies_on_demand);
        let without_keepers = |node: &Node| {
            let are_available: bool = are_upgraded && open.iter().any(|it| it.id != node.id);
            (node.id, Keepers { nodes: Vec::new(), are_available })
        };
        let mut named: BTreeMap<NodeId, Keepers> = up().map(without_keepers).collect();
        for keeper in up().filter(|node| copies_on_demand(node)) {
            for order in self.orders.get(&keeper.id).into_iter().flatten() {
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

    /// Asks for reports on the HOMEs that are on their way, because an agent gets a keeper only
    /// after its HOME has arrived.
    pub(super) fn ask_for_arrivals(&mut self, state: &State) -> Arrivals {
        let now: Timestamp = clock::now();
        let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
        let mut arrivals = Arrivals::None;
        self.arriving.clear();
        for agent in state.agents().values() {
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

    /// Returns whether a keeper has yet to copy what an agent wrote until `since`, and asks the
    /// keepers for new reports.
    pub fn is_due(&self, state: &State, agent: &Agent, since: Instant) -> bool {
        let Some(keepers) = self.keepers(state, agent) else { return false };
        keepers.into_iter().for_each(|node| self.call(node));
        !self.of(agent).iter().any(|found| {
            let is_later: bool = u128::from(found.age_ms) < since.elapsed().as_millis();
            found.report.is_copy && found.report.generation == agent.generation.0 && is_later
        })
    }

    /// Returns the acknowledgements of an agent that have left its present node without a copy.
    pub fn uncopied_of(&self, agent: &Agent) -> Option<UncopiedAnswers> {
        let inner: &Inner = &self.inner();
        let host: &Reported = inner.hosts.get(&agent.placement.as_ref()?.node)?;
        host.homes.get(&agent.id)?.iter().find_map(|report| host.uncopied(report))
    }

    /// Returns the agents that have just continued without messages that they had acknowledged,
    /// each with the node that has these messages.
    pub fn with_lost_messages(&self, state: &State) -> Vec<(AgentId, NodeId)> {
        let has_left = |(id, it): (&AgentId, &Stranded)| {
            let agent: &Agent = state.agent(id).filter(|agent| agent.uid == it.uid)?;
            let place: &Placement = agent.placement.as_ref()?;
            let is_next: bool = agent.generation.0 == it.generation + 1;
            let has_home: bool = place.node == it.node || place.home == Some(it.node);
            let is_recent: bool = it.noted.elapsed() < STRANDED_KEPT;
            (is_next && !has_home && is_recent).then(|| (id.clone(), it.node))
        };
        self.inner().stranded.iter().filter_map(has_left).collect()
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
