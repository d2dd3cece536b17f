//! A planner that looks at every node. It is slow, but simple enough to be the reference for the
//! real planner.

use fleet_types::{FleetName, NodeId};

use crate::{constraints, model::accepts_agents, state::placing, tests::fixtures::value_of, *};

/// Returns the node that the definition of the planner chooses.
pub(crate) fn naive(state: &State, fleet: &FleetName, spec: &AgentSpec) -> Option<NodeId> {
    naive_without(state, None, fleet, spec)
}

/// Returns the node that the definition chooses after the loss of a node with all its agents.
pub(crate) fn naive_without(
    state: &State,
    lost: Option<NodeId>,
    fleet: &FleetName,
    spec: &AgentSpec,
) -> Option<NodeId> {
    let suiting: Vec<NodeId> = state
        .nodes()
        .values()
        .filter(|node| node.status == NodeStatus::Active && node.schedulable == Schedulable::Open)
        .filter(|node| !node.is_shut_down && node.health.standing != model::Standing::Closed)
        .filter(|node| placing::obstacle(state, node, fleet, spec).is_none())
        .map(|node| node.id)
        .filter(|node| Some(*node) != lost)
        .collect();
    let beside = |node: NodeId| {
        let value = |node| value_of(state, node, spec.wants.spread_by.as_ref()?);
        let (under, of_fleet) = (value(node)?, state.fleet_agents(fleet));
        let nodes = of_fleet.filter_map(|agent| Some(agent.placement.as_ref()?.node));
        let nodes = nodes.filter(|node| Some(*node) != lost);
        Some(nodes.filter(|node| value(*node).as_ref() == Some(&under)).count())
    };
    suiting.into_iter().min_by_key(|node| {
        let beside = beside(*node);
        // Nodes without the label come last.
        (beside.is_none(), beside, naive_rank(state, *node, spec), *node)
    })
}

/// Returns the rank of a node for an agent by its definition, from the agents on the node.
fn naive_rank(state: &State, node: NodeId, spec: &AgentSpec) -> [u64; 3] {
    let specs = || state.placed_on(node).map(|id| &*state.agents()[id].spec);
    let sum = |amount: fn(&AgentSpec) -> u64| specs().map(amount).sum::<u64>();
    let limit = state.room(node).unwrap().limit();
    let range = state.nodes()[&node].report.as_ref().unwrap().port_range;
    // A resource without a bound has no share.
    let share = |taken: u64, whole: u64| (taken * FULL).checked_div(whole).unwrap_or(0);
    let mut shares = [
        share(sum(|spec| spec.wants.requests.memory_bytes), limit.memory_bytes),
        share(sum(|spec| spec.wants.requests.cpu_millis), limit.cpu_millis),
        share(sum(|spec| spec.ports.into()), range.size().into()),
    ];
    shares.sort_unstable();
    let (agents, small) = (specs().count(), specs().filter(|spec| is_small(spec)).count());
    if is_small(spec) {
        let per_memory = ((2 * small as u64 + 1) << 14) / state.room(node).unwrap().size();
        return [per_memory, agents as u64, shares[2]];
    }
    [shares[2], shares[1], agents as u64]
}

/// Returns the reason of a waiting agent by its definition, if some node matches the agent.
pub(crate) fn naively_why(
    state: &State,
    fleet: &FleetName,
    spec: &AgentSpec,
) -> Option<PendingReason> {
    let nodes = state.nodes().values();
    let ones = nodes.filter(|node| accepts_agents(node) && constraints::matches(node, spec.into()));
    let distinct = ones.clone().filter(|node| !placing::is_too_close(state, node.id, fleet, spec));
    let large = AgentSpec { ports: 1_024, ..spec.clone() };
    let first = distinct.min_by_key(|node| (naive_rank(state, node.id, &large), node.id));
    let lack = first.map(|node| placing::obstacle(state, node, fleet, spec).unwrap());
    lack.or_else(|| ones.clone().next().map(|_| PendingReason::NotApart))
}
