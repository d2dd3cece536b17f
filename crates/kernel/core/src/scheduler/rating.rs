//! Rates a node for an agent, as its next node and as the keeper of its copy.
//!
//! No objection rules a node out. It only makes the node a later choice, so that the sum of all
//! objections never leaves an agent without a node.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{AgentId, NodeId, Timestamp};

use crate::{
    model::{Agent, KeeperSetback, Standing},
    state::{State, placing::is_restricted},
};

/// Length of a first setback, in milliseconds. Each further one doubles it, up to 64 times.
const SETBACK_MS: u64 = 600_000;
const DOUBLINGS_MAX: u32 = 6;

/// The reason against a node. A later reason is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Objection {
    /// The node is sick or on probation.
    Distrusted,
    /// Such agents have failed on the node, or the node misses the agent's provider.
    Fails,
    /// The node with the HOME cannot ask this node for a round of copying.
    Unasked,
    /// The node has not kept up with the agent's HOME.
    Late,
    /// The node gets no orders, or cannot fetch the HOME.
    Unreachable,
}

/// The obstacles on the ways of HOMEs between nodes.
#[derive(Clone, Debug, Default)]
pub struct Ways {
    /// Pairs of a node, and another node whose API it cannot reach.
    pub blocked: BTreeSet<(NodeId, NodeId)>,
    /// The present and the recent setbacks of each agent.
    pub setbacks: BTreeMap<AgentId, Vec<KeeperSetback>>,
}

fn length_ms(count: u32) -> u64 {
    SETBACK_MS << count.saturating_sub(1).min(DOUBLINGS_MAX)
}

impl Ways {
    /// Returns the setbacks that earlier leaders have stored.
    pub fn stored(state: &State) -> Self {
        let troubled = state.agents().values().filter_map(|agent| {
            let setbacks = &agent.troubles.as_ref()?.setbacks;
            (!setbacks.is_empty()).then(|| (agent.id.clone(), setbacks.clone()))
        });
        Self { blocked: BTreeSet::new(), setbacks: troubled.collect() }
    }

    /// Returns whether a node has a setback for an agent.
    pub fn is_late(&self, agent: &AgentId, node: NodeId, now: Timestamp) -> bool {
        self.setbacks.get(agent).into_iter().flatten().any(|it| it.node == node && now < it.until)
    }

    /// Gives a node a setback for an agent. Returns false if the node has one already.
    pub fn add_setback(&mut self, agent: &AgentId, node: NodeId, now: Timestamp) -> bool {
        if self.is_late(agent, node, now) {
            return false;
        }
        let all: &mut Vec<KeeperSetback> = self.setbacks.entry(agent.clone()).or_default();
        let earlier: u32 = all.iter().find(|it| it.node == node).map_or(0, |it| it.count);
        let count: u32 = earlier.saturating_add(1);
        all.retain(|it| it.node != node);
        all.push(KeeperSetback { node, until: now.plus_ms(length_ms(count)), count });
        true
    }

    /// Forgets old setbacks, and shortens those whose ends come from a clock that was ahead.
    pub fn expire(&mut self, now: Timestamp) {
        for setback in self.setbacks.values_mut().flatten() {
            setback.until = setback.until.min(now.plus_ms(length_ms(setback.count)));
        }
        self.setbacks.retain(|_, all| all.iter().any(|it| now < it.until.plus_ms(SETBACK_MS)));
    }

    /// Returns the worst objection to a node for an agent whose HOME is on the node `home`.
    pub fn rate(
        &self,
        state: &State,
        agent: &Agent,
        home: Option<NodeId>,
        node: NodeId,
        now: Timestamp,
    ) -> Option<Objection> {
        let health = &state.nodes().get(&node)?.health;
        let is_blocked =
            |link: Option<(NodeId, NodeId)>| link.is_some_and(|it| self.blocked.contains(&it));
        if health.is_cut_off() || is_blocked(home.map(|home| (node, home))) {
            Some(Objection::Unreachable)
        } else if self.is_late(&agent.id, node, now) {
            Some(Objection::Late)
        } else if is_blocked(home.map(|home| (home, node))) {
            Some(Objection::Unasked)
        } else if is_restricted(state, node, &agent.id.fleet, &agent.spec) {
            Some(Objection::Fails)
        } else {
            (health.standing != Standing::Trusted).then_some(Objection::Distrusted)
        }
    }

    /// Returns the nodes that an agent's HOME may not reach, the worst first.
    ///
    /// The planner finds the lesser objections in the index, which is faster than rating each node.
    pub fn doubtful(
        &self,
        state: &State,
        agent: &Agent,
        home: Option<NodeId>,
        now: Timestamp,
    ) -> Vec<NodeId> {
        let blocked = self.blocked.iter().filter(|(_, to)| Some(*to) == home).map(|it| it.0);
        let late = self.setbacks.get(&agent.id).into_iter().flatten().map(|it| it.node);
        let rated = blocked.chain(late).map(|it| (self.rate(state, agent, home, it, now), it));
        let doubtful: BTreeSet<_> = rated.filter(|it| it.0 >= Some(Objection::Late)).collect();
        doubtful.into_iter().rev().map(|(_, node)| node).collect()
    }
}
