//! Decides how the agents of sick nodes get to sound nodes.
//!
//! The leader acts only on a stored condition that the present signs confirm. A node that can be
//! called hands its affected agents over with their whole HOMEs. A node that cannot be called loses
//! its lease. That ends all its strict agents, so all of them must be able to continue elsewhere.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{AgentClass, AgentId, NodeId, Timestamp};

use super::{
    Signs,
    faults::{failed_calls, missed_providers, missing_runtime, needs_provider},
};
use crate::{
    model::{
        Agent, ConditionKind, Desired, Evidence, HomeMode, Lifecycle, MoveRule, Node, NodeStatus,
    },
    scheduler::{
        by_priority,
        failover::{KnownAt, continue_elsewhere},
        homes::Homes,
        lists::is_safe_to_fence,
        moves::{Goal, Request},
        rebalance::is_leaving,
    },
    state::{State, placing::is_failover_allowed},
};

/// Fewest nodes among which one node is a minority.
const NODES_MIN: usize = 3;

/// The leader's knowledge beyond the state.
pub struct Facts<'a> {
    /// The present signs of all nodes.
    pub signs: &'a BTreeMap<NodeId, Signs>,
    /// The HOMEs and copies of the agents on sick nodes.
    pub homes: &'a Homes,
    /// True if fewer than half of the nodes are sick.
    pub is_minority: bool,
    /// Nodes that may be lost, and are not fenced yet.
    pub silent: &'a [NodeId],
    /// The node that leads.
    pub leader: NodeId,
    /// Latest time until which agents run if the leader begins to take a lease away now.
    pub lease_end: Timestamp,
    /// Returns whether an agent has a channel whose acknowledgements do not wait for the copy.
    pub acknowledges_directly: &'a dyn Fn(&Agent) -> bool,
}

/// Reason why agents stay on a sick node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hindrance {
    /// An operator has switched healing off.
    SwitchedOff,
    /// The failover policy lets no agents move.
    FailoverPaused,
    /// Half of the nodes or more are sick.
    NoMinority,
    /// The node is held.
    Held,
    /// The node leads, and no other voter has taken over.
    Leads,
    /// The log does not show that the copies have all acknowledged messages.
    Unconfirmed,
    /// The class of this agent binds it to the node.
    Class(AgentId, AgentClass),
    /// The HOME of this agent does not follow it.
    LocalHome(AgentId),
    /// This agent acknowledges messages without waiting for the copy.
    DirectChannel(AgentId),
    /// No copy of this agent's HOME is known to be good enough.
    NoCopy(AgentId),
    /// No sound node can take this agent.
    NoRoom(AgentId),
}

/// The leader's action on one sick node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remedy {
    /// The agents that should move.
    pub requests: Vec<Request>,
    /// True if the node loses its lease.
    pub fences: bool,
    /// The first reason why affected agents stay.
    pub hindrance: Option<Hindrance>,
}

/// Checks that no order of an operator keeps the agents on a node.
pub(crate) fn check_policy(state: &State, node: &Node) -> Result<(), Hindrance> {
    let policy = state.cluster().map(|cluster| cluster.moves).unwrap_or_default();
    match () {
        () if !policy.heals => Err(Hindrance::SwitchedOff),
        () if policy.rule == MoveRule::Never => Err(Hindrance::FailoverPaused),
        () if node.hold.is_some() => Err(Hindrance::Held),
        () => Ok(()),
    }
}

/// Returns whether the policies would let the leader fence a node that cannot be called.
pub fn may_fence(state: &State, node: NodeId) -> bool {
    state.nodes().len() >= NODES_MIN
        && is_failover_allowed(state, 1)
        && state.nodes().get(&node).is_some_and(|node| check_policy(state, node).is_ok())
}

/// Returns the nodes that should not lead.
///
/// Failed calls count at once, because a leader that loses large packets may be unable to commit
/// its own condition.
pub fn unfit_to_lead(
    state: &State,
    signs: &BTreeMap<NodeId, Signs>,
    is_minority: bool,
) -> BTreeSet<NodeId> {
    let may_act = is_minority && state.cluster().is_some_and(|cluster| cluster.moves.heals);
    let is_unfit =
        |node: &Node| node.health.is_sick() || signs.get(&node.id).and_then(failed_calls).is_some();
    state.nodes().values().filter(|node| may_act && is_unfit(node)).map(|node| node.id).collect()
}

/// Returns the remedy for each sick node that has affected agents.
pub fn plan(state: &State, facts: &Facts<'_>) -> BTreeMap<NodeId, Remedy> {
    let mut remedies: BTreeMap<NodeId, Remedy> = BTreeMap::new();
    let up = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
    let revoked = up.clone().filter(|node| node.is_revoked);
    remedies.extend(revoked.map(|node| (node.id, Remedy { fences: true, ..Remedy::default() })));
    for node in up.filter(|node| node.health.is_sick() && !node.is_revoked) {
        let affected = affected_agents(state, facts, node);
        if affected.is_empty() {
            continue;
        }
        let remedy = check_policy(state, node).and_then(|()| match () {
            () if !facts.is_minority && node.health.is_cut_off() => Err(Hindrance::NoMinority),
            // One node at a time, because two fences would count on the same free room.
            () if remedies.values().any(|other| other.fences) => Ok(Remedy::default()),
            () if node.health.is_cut_off() => check_fence(state, facts, node, &affected)
                .map(|()| Remedy { fences: true, ..Remedy::default() }),
            () => Ok(ask_for_moves(state, facts, &affected)),
        });
        let stay = |why| Remedy { hindrance: Some(why), ..Remedy::default() };
        remedies.insert(node.id, remedy.unwrap_or_else(stay));
    }
    remedies
}

fn affected_agents<'a>(state: &'a State, facts: &Facts<'_>, node: &Node) -> Vec<&'a Agent> {
    let own = facts.signs.get(&node.id);
    let missed = missed_providers(facts.signs, node.id);
    let suffers = |agent: &Agent, kind: ConditionKind| match kind {
        _ if node.health.is_cut_off() => own.and_then(failed_calls).is_some(),
        _ if agent.desired != Desired::Running || is_leaving(agent) => false,
        ConditionKind::DiskFull => own.is_some_and(|own| own.full_disk.is_some()),
        ConditionKind::RuntimeMissing => missing_runtime(node, agent).is_some(),
        ConditionKind::ProviderUnreachable => {
            missed.iter().any(|(url, _)| needs_provider(state, agent, url))
        }
        _ => false,
    };
    let agents = state.placed_on(node.id).filter_map(|id| state.agent(id));
    let live = agents.filter(|agent| agent.lifecycle == Lifecycle::Live);
    by_priority(
        live.filter(|agent| node.health.conditions.iter().any(|it| suffers(agent, it.kind))),
    )
    .collect()
}

/// Returns whether no present sign speaks against a node as the next node of an agent.
fn would_serve(state: &State, facts: &Facts<'_>, node: NodeId, agent: &Agent) -> bool {
    let missed = missed_providers(facts.signs, node);
    let fails = |signs: &Signs| signs.full_disk.is_some() || failed_calls(signs).is_some();
    !facts.silent.contains(&node)
        && !facts.signs.get(&node).is_some_and(fails)
        && !missed.iter().any(|(url, _)| needs_provider(state, agent, url))
}

/// Checks that an agent may leave its node, if agents up to the class `reach` may.
pub(crate) fn check_mobile(agent: &Agent, reach: AgentClass) -> Result<(), Hindrance> {
    if agent.spec.class > reach {
        return Err(Hindrance::Class(agent.id.clone(), agent.spec.class));
    }
    if agent.spec.wants.home.mode() == HomeMode::Local {
        return Err(Hindrance::LocalHome(agent.id.clone()));
    }
    Ok(())
}

/// Returns the node with the newest copy of an agent's HOME.
fn newest_copy(facts: &Facts<'_>, agent: &Agent) -> Option<NodeId> {
    let copies = facts.homes.known.get(&agent.id)?.iter().filter(|home| home.is_copy);
    copies.max_by_key(|it| (it.owner, it.number(), it.current)).map(|it| it.node)
}

fn ask_for_moves(state: &State, facts: &Facts<'_>, affected: &[&Agent]) -> Remedy {
    let suspects = facts.signs.iter().filter(|(_, signs)| signs.are_suspicious());
    let suspects: Vec<NodeId> = suspects.map(|(id, _)| *id).collect();
    let mut remedy = Remedy::default();
    for agent in affected {
        if let Err(why) = check_mobile(agent, AgentClass::Sticky) {
            remedy.hindrance.get_or_insert(why);
            continue;
        }
        // The keeper comes first, because only the last changes have to follow the agent there.
        let goal: Goal = newest_copy(facts, agent).map_or(Goal::Any, Goal::Prefers);
        let barred = suspects.iter().copied().filter(|to| !would_serve(state, facts, *to, agent));
        remedy.requests.push(Request::new(agent, goal, barred.collect()));
    }
    remedy
}

/// Checks that the real failover would start every agent that the end of the lease stops.
fn check_fence(
    state: &State,
    facts: &Facts<'_>,
    node: &Node,
    agents: &[&Agent],
) -> Result<(), Hindrance> {
    if node.id == facts.leader {
        return Err(Hindrance::Leads);
    }
    if !is_failover_allowed(state, 1 + facts.silent.iter().filter(|id| **id != node.id).count()) {
        return Err(Hindrance::FailoverPaused);
    }
    let known = KnownAt { homes: facts.homes, left: facts.lease_end };
    let evidence = Evidence::LeaseExpired { waited_ms: 0 };
    let (moves, homes) = continue_elsewhere(state, node.id, AgentClass::Strict, &evidence, known);
    let moves: BTreeMap<AgentId, NodeId> = moves.into_iter().collect();
    // Pinned agents outlast the fence, so they matter only if no other agent gains from it.
    let is_pinned = |agent: &Agent| agent.spec.class == AgentClass::Pinned;
    let are_all_pinned = agents.iter().all(|agent| is_pinned(agent));
    for agent in agents.iter().filter(|agent| are_all_pinned || !is_pinned(agent)) {
        // A sticky agent would work on for minutes, and then end with a copy that is too old.
        check_mobile(agent, AgentClass::Strict)?;
        if agent.desired == Desired::Running && (facts.acknowledges_directly)(agent) {
            return Err(Hindrance::DirectChannel(agent.id.clone()));
        }
        if !is_safe_to_fence(agent) {
            return Err(Hindrance::Unconfirmed);
        }
        let source = homes.sources.get(&agent.id).map(|source| source.node);
        let is_unsure = !facts.homes.is_complete
            || source
                .is_some_and(|it| facts.silent.contains(&it) || facts.homes.unheard.contains(&it));
        if is_unsure || homes.waiting.contains_key(&agent.id) || homes.losses.contains(&agent.id) {
            return Err(Hindrance::NoCopy(agent.id.clone()));
        }
        if !moves.get(&agent.id).is_some_and(|to| would_serve(state, facts, *to, agent)) {
            return Err(Hindrance::NoRoom(agent.id.clone()));
        }
    }
    Ok(())
}
