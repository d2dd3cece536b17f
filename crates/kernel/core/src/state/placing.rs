//! Gives agents their placements and takes them away.
//!
//! The leader chooses the node, and the command names it. This file checks that choice again,
//! because the state may have changed since. If the node cannot take the agent, the agent waits
//! with the reason.

use alloc::string::String;

use fleet_types::{AgentId, FleetName, NodeId, PortBlock};

use crate::{
    capacity::{Amounts, Shortfall},
    constraints::{NodeConstraints, mismatches},
    index::EMPTY,
    model::{
        Agent, AgentSpec, EventKind, Evidence, MovePolicy, MoveRule, Node, PendingReason,
        Placement, QuarantineCause, accepts_agents,
    },
    state::{Moment, State},
};

/// Returns whether a node already has an anti-affine agent of the same fleet.
pub(crate) fn is_too_close(
    state: &State,
    node: NodeId,
    fleet: &FleetName,
    spec: &AgentSpec,
) -> bool {
    spec.wants.distinct_nodes && state.index().is_close(fleet, node)
}

/// Returns whether a node is known to fail an agent, and healing is on.
pub(crate) fn is_restricted(
    state: &State,
    node: NodeId,
    fleet: &FleetName,
    spec: &AgentSpec,
) -> bool {
    let index = state.index();
    let fails = || {
        Some(crate::restrictions::restricts(
            state.nodes().get(&node)?,
            state.fleets().get(fleet)?,
            spec,
        ))
    };
    index.position_of(node).is_some_and(|it| index.restricted.contains(it))
        && state.cluster().is_some_and(|it| it.moves.heals)
        && fails() == Some(true)
}

/// Returns why an open node cannot take an agent now, or none if it can.
pub(crate) fn obstacle(
    state: &State,
    node: &Node,
    fleet: &FleetName,
    spec: &AgentSpec,
) -> Option<PendingReason> {
    let close = || is_too_close(state, node.id, fleet, spec).then_some(PendingReason::NotApart);
    let lack = || match state.room(node.id).map(|room| room.lacks(spec)) {
        Some(None) => None,
        Some(Some(Shortfall::Memory(_) | Shortfall::RestingMemory(_))) => {
            Some(PendingReason::NoMemory)
        }
        Some(Some(Shortfall::Cpu(_))) => Some(PendingReason::NoCpu),
        Some(Some(Shortfall::Ports(_))) | None => Some(PendingReason::NoPorts),
    };
    mismatches(node, spec.into()).next().or_else(close).or_else(lack)
}

/// Returns whether agents of lost nodes are placed elsewhere now.
///
/// `silent` counts the nodes that are probably lost but not fenced yet, because nodes that fail
/// together are not fenced at the same moment.
pub fn is_failover_allowed(state: &State, silent: usize) -> bool {
    let policy = state.cluster().map_or_else(MovePolicy::default, |cluster| cluster.moves);
    match policy.rule {
        MoveRule::Always => true,
        MoveRule::Never => false,
        MoveRule::Automatic => {
            let index = state.index();
            let (all, fenced) = (index.rooms.len(), index.fenced.len());
            (fenced + silent) * 100 <= all * usize::from(policy.lost_percent())
        }
    }
}

/// Returns why no node can take an agent.
///
/// If some nodes match the agent, the reason is what the least loaded of them lacks.
pub fn why_pending(state: &State, fleet: &FleetName, spec: &AgentSpec) -> PendingReason {
    if state.awaits_nodes(spec.class) {
        return PendingReason::NodesAwaited;
    }
    let index = state.index();
    if index.open.is_empty() {
        return PendingReason::NoNode;
    }
    if !index.has_runtime(&spec.runtime) {
        return PendingReason::NoRuntime;
    }
    let constraints = NodeConstraints::from(spec);
    let eligible = index.eligible(constraints);
    let close =
        if spec.wants.distinct_nodes { index.distribution.anti_affine(fleet) } else { &EMPTY };
    let first = index.find_least_loaded(&eligible, close, Amounts::default());
    if let Some(node) = first.and_then(|id| state.nodes().get(&id)) {
        return obstacle(state, node, fleet, spec).unwrap_or(PendingReason::RoomKept);
    }
    let any_fitness = NodeConstraints { strict: false, ..constraints };
    let any_kernel = NodeConstraints { sandbox: false, ..any_fitness };
    let any_exact = NodeConstraints { exact: None, ..any_kernel };
    let any_version = NodeConstraints { version: None, ..any_exact };
    let minds_fitness = constraints.strict && !index.unfit.is_empty();
    match () {
        () if !eligible.is_empty() => PendingReason::NotApart,
        () if minds_fitness && !index.eligible(any_fitness).is_empty() => PendingReason::NoFitNode,
        () if constraints.sandbox && !index.eligible(any_kernel).is_empty() => {
            PendingReason::NoSandbox
        }
        () if constraints.exact.is_some() && !index.eligible(any_exact).is_empty() => {
            PendingReason::NoVersion
        }
        () if constraints.version.is_some() && !index.eligible(any_version).is_empty() => {
            PendingReason::OldRuntime
        }
        () => PendingReason::NoLabels,
    }
}

impl State {
    /// Returns the node of an agent, if that node cannot reach a provider that the agent needs.
    pub fn node_without_provider(&self, agent: &Agent) -> Option<&Node> {
        let placement = agent
            .placement
            .as_ref()
            .filter(|_| !self.index.restricted.is_empty() || !self.index.closed.is_empty())?;
        let node = self.nodes().get(&placement.node)?;
        crate::restrictions::lacks_provider(node, self.fleets().get(&agent.id.fleet)?, &agent.spec)
            .then_some(node)
    }

    /// Returns whether agents that are parked for crashes are tried again.
    pub fn retries_parked(&self) -> bool {
        self.cluster().is_some_and(|it| it.moves.retries_parked)
    }

    /// Stores a new agent and places it on `node`. If the node cannot take it, the agent waits with
    /// the reason.
    pub(crate) fn add_agent(&mut self, mut agent: Agent, node: Option<NodeId>, now: Moment) {
        self.index.add_agent(&agent.id, &agent.spec, &self.tables.nodes);
        match self.settle(&mut agent, node, now) {
            Ok((node, what)) => {
                self.record_event(now, Some(node), Some(agent.id.clone()), what);
                self.record_home_left_behind(&agent, now);
            }
            Err(reason) => {
                agent.pending = Some(reason);
                self.index.unplaced.insert(agent.id.clone());
                let what = EventKind::AgentPending { reason };
                self.record_event(now, None, Some(agent.id.clone()), what);
            }
        }
        self.put_agent(agent);
    }

    /// Places a waiting agent on `node`. If the node cannot take it, the agent goes on waiting with
    /// the reason.
    pub(crate) fn place(&mut self, id: &AgentId, node: Option<NodeId>, now: Moment) {
        let Some(mut agent) = self.tables.agents.get(id).cloned() else { return };
        let news = match self.settle(&mut agent, node, now) {
            Ok((node, what)) => {
                self.index.unplaced.remove(id);
                Some((Some(node), what))
            }
            Err(reason) if agent.pending == Some(reason) => None,
            Err(reason) => {
                agent.pending = Some(reason);
                Some((None, EventKind::AgentPending { reason }))
            }
        };
        if let Some((node, what)) = news {
            agent.revision = now.revision;
            self.record_event(now, node, Some(id.clone()), what);
            self.record_home_left_behind(&agent, now);
            self.tables.agents.insert(id.clone(), agent);
        }
    }

    /// Records that a new agent was placed on another node than the one with its HOME.
    fn record_home_left_behind(&mut self, agent: &Agent, now: Moment) {
        if let Some(home) = agent.home_left_behind() {
            self.record_event(now, Some(home), Some(agent.id.clone()), EventKind::HomeLeftBehind);
        }
    }

    /// Gives an agent its placement, and returns the node and the event. Otherwise returns the
    /// reason why not.
    ///
    /// The caller stores the agent afterwards.
    fn settle(
        &mut self,
        agent: &mut Agent,
        node: Option<NodeId>,
        now: Moment,
    ) -> Result<(NodeId, EventKind), PendingReason> {
        let (node, block) = self.find_place(node, agent)?;
        agent.generation = agent.generation.next();
        let evidence = core::mem::replace(&mut agent.evidence, Evidence::First);
        let what =
            EventKind::AgentPlaced { generation: agent.generation, evidence: evidence.clone() };
        agent.placement = Some(Placement::new(node, block, evidence, now.at));
        agent.pending = None;
        agent.takes_any_home = false;
        if let Some(node) = self.tables.nodes.get(&node) {
            self.index.place(&agent.id, &agent.spec, node);
            if !node.keeps_lists() {
                agent.change_writes(|writes| writes.list = None);
            }
        }
        Ok((node, what))
    }

    /// Lets an agent that just lost its node wait, because failover is paused.
    pub(crate) fn hold(&mut self, id: &AgentId, now: Moment) {
        let Some(agent) = self.tables.agents.get_mut(id) else { return };
        let reason = PendingReason::MovesPaused;
        agent.pending = Some(reason);
        self.record_event(now, None, Some(id.clone()), EventKind::AgentPending { reason });
    }

    /// Reserves the resources of an agent on a node, or returns why that is not possible.
    fn find_place(
        &mut self,
        node: Option<NodeId>,
        agent: &Agent,
    ) -> Result<(NodeId, PortBlock), PendingReason> {
        if self.awaits_nodes(agent.spec.class) {
            return Err(PendingReason::NodesAwaited);
        }
        let chosen = node.and_then(|id| self.tables.nodes.get(&id)).filter(|n| accepts_agents(n));
        let Some(node) = chosen else {
            return Err(why_pending(self, &agent.id.fleet, &agent.spec));
        };
        if let Some(reason) = obstacle(self, node, &agent.id.fleet, &agent.spec) {
            return Err(reason);
        }
        let id = node.id;
        let room = self.index.rooms.get_mut(&id);
        let block = room.and_then(|room| room.take(&agent.spec)).ok_or(PendingReason::NoPorts)?;
        Ok((id, block))
    }

    /// Takes the placement of an agent away, with the proof that the agent has stopped.
    ///
    /// Nobody else gets its ports until the node reports them unused.
    pub(crate) fn unplace(&mut self, id: &AgentId, evidence: Evidence, now: Moment) {
        self.lose_attempt_of(id, &evidence, now.at);
        let Some(agent) = self.tables.agents.get_mut(id) else { return };
        let Some(placement) = agent.placement.take() else { return };
        agent.evidence = evidence;
        agent.former = Some((placement.node, agent.generation));
        agent.revision = now.revision;
        if let Some(node) = self.tables.nodes.get(&placement.node) {
            self.index.unplace(agent, node, placement.block);
        }
        let cause = match placement.taken_by {
            None => QuarantineCause::Freed,
            Some(by) => {
                let (block, by) = (placement.block, String::from(by));
                let what = EventKind::PortsQuarantined { block, by: by.clone() };
                self.record_event(now, Some(placement.node), Some(id.clone()), what);
                QuarantineCause::Foreign(by)
            }
        };
        self.quarantine(placement.node, placement.block, cause, now);
    }
}
