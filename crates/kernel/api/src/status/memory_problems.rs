//! Finds the problems with the memory and the swap of nodes and agents.

use std::collections::BTreeSet;

use fleet_control::leader::Observed;
use fleet_core::{Agent, Node, State, model::Idle};
use fleet_proto::{
    node_report::{NO_SWAPPINESS, NOT_ENCRYPTED, RAISE_SWAPPINESS},
    problems::reasons,
    v1::{NodeMemory, Problem},
};
use fleet_types::{AgentId, NodeId, limits::RESTING_REQUESTS_MAX, units::rounded_size as size};

use super::problems::{about_node, problem};

/// Share of a node's memory below which too little is available, in percent.
const MEMORY_LOW_PERCENT: u64 = 5;

/// Share of a node's swap from which on the swap is nearly full, in percent.
const SWAP_FULL_PERCENT: u64 = 85;

/// The nodes with agents that are to rest.
#[derive(Default)]
pub(crate) struct RestWishes {
    /// Nodes with an agent whose owner has asked for rest.
    stated: BTreeSet<NodeId>,
    /// Nodes with an agent that requests less memory while it rests.
    counted: BTreeSet<NodeId>,
    /// Nodes with an agent that stops while it is idle.
    stopping: BTreeSet<NodeId>,
}

impl RestWishes {
    /// Adds the wishes of an agent.
    pub(super) fn note(&mut self, agent: &Agent) {
        let Some(placement) = &agent.placement else { return };
        if matches!(agent.spec.idle, Some(Idle::Doze | Idle::Sleep)) {
            self.stated.insert(placement.node);
        }
        if agent.spec.idle == Some(Idle::Stop) {
            self.stopping.insert(placement.node);
        } else if agent.spec.wants.requests.resting_memory_bytes > 0 {
            self.counted.insert(placement.node);
        }
    }
}

/// Returns the problem of a node whose swap is not the swap that placement counts, or is unused.
fn of_counted_swap(
    wishes: &RestWishes,
    node: &Node,
    memory: &NodeMemory,
    name: &str,
) -> Option<Problem> {
    let counted_bytes = node.report.as_ref()?.swap_bytes;
    let why = &memory.no_swap_reason;
    // Placement counts only a third of the swap, so a small loss is no problem.
    if memory.swap_bytes / 2 < counted_bytes {
        let now = if why.is_empty() {
            format!("it has only {}", size(memory.swap_bytes))
        } else {
            why.clone()
        };
        let message = format!("{name} was given agents for swap that it has lost: {now}");
        let action = "turn its swap on again; or `fleet-cluster node drain` the node, and restart its daemon";
        let action: &str = if why == NO_SWAPPINESS { RAISE_SWAPPINESS } else { action };
        return Some(problem(reasons::SWAP_LOST, message, action));
    }
    // Without any swap, only an owner who has asked for rest misses something.
    let has_swap = why.is_empty() || why.contains(NOT_ENCRYPTED) || why == NO_SWAPPINESS;
    let should_rest: bool =
        wishes.stated.contains(&node.id) || has_swap && wishes.counted.contains(&node.id);
    if counted_bytes > 0 || !should_rest {
        return None;
    }
    let (why, action) = match why.as_str() {
        "" => (
            "placement does not count its swap yet",
            "restart its daemon: `systemctl restart fleet-cluster`",
        ),
        NO_SWAPPINESS => (NO_SWAPPINESS, RAISE_SWAPPINESS),
        why => (
            why,
            "give it encrypted swap with `fleet-cluster-swap on SIZE`, or see the setting `swap`",
        ),
    };
    Some(problem(
        reasons::SWAP_UNUSED,
        format!("{name} cannot save the memory of idle agents: {why}"),
        action,
    ))
}

fn of_node(
    wishes: &RestWishes,
    node: &Node,
    memory: &NodeMemory,
) -> impl Iterator<Item = Problem> + use<> {
    let name = format!("node {} ({})", node.id, node.name);
    let is_low = memory.available_bytes * 100 < memory.total_bytes * MEMORY_LOW_PERCENT;
    let low = is_low.then(|| {
        let message = format!(
            "{name} has {} of its {} of memory left",
            size(memory.available_bytes),
            size(memory.total_bytes)
        );
        let action =
            "find the largest agents with `fleet-cluster top`; limit or move them, or add swap";
        problem(reasons::NODE_MEMORY_LOW, message, action)
    });
    let crowded = (memory.agents_waiting > 0).then(|| {
        let message = format!(
            "more resting agents have work on {name} than its cores and memory can serve, so {} of them wait for their turn",
            memory.agents_waiting
        );
        let action = "`agent list -o wide` shows who waits; restarts only add work; if this recurs, add cores or nodes";
        problem(reasons::NODE_CROWDED, message, action)
    });
    let is_full = memory.swap_used_bytes * 100 > memory.swap_bytes * SWAP_FULL_PERCENT;
    let full = is_full.then(|| {
        let message = format!(
            "{name} uses {} of its {} of swap; once memory is short, too, its agents cannot wake",
            size(memory.swap_used_bytes),
            size(memory.swap_bytes)
        );
        problem(
            reasons::SWAP_FULL,
            message,
            "add swap, or `fleet-cluster agent move` agents to other nodes",
        )
    });
    let is_tight: bool = !is_full && memory.swap_used_bytes > memory.swap_bytes / 2;
    let has_resting: bool = memory.agents_dozing + memory.agents_asleep > 0;
    let tight: Option<Problem> = (is_tight && has_resting).then(|| {
        let message: String = format!(
            "{name} uses more than half of its {} of swap, so Linux writes unchanged pages again",
            size(memory.swap_bytes)
        );
        problem(reasons::SWAP_TIGHT, message, "add swap, which halves the writes for an answer")
    });
    let spent = memory.swap_budget_spent.then(|| {
        let message = format!(
            "{name} has written {} to swap in the last day, and is ahead of its budget of {} a day",
            size(memory.swap_written_day_bytes), size(memory.swap_budget_bytes)
        );
        let action = "give the node fewer agents or more memory; or raise `swap_bytes_per_day` if its disk can bear that";
        problem(reasons::SWAP_BUDGET_SPENT, message, action)
    });
    [low, crowded, full, tight, spent, of_counted_swap(wishes, node, memory, &name)]
        .into_iter()
        .flatten()
}

/// Returns the problem of a node on which calls have waited long for the start of their agents.
fn of_places(state: &State, observed: &Observed, node: &Node) -> Option<Problem> {
    let waiting = state.placed_on(node.id).filter_map(|id| {
        let since_ms = observed.report_on(state.agent(id)?, |it| it.waiting_for_place_since_ms)?;
        (since_ms > 0).then_some((since_ms, id))
    });
    let waiting: Vec<(u64, &AgentId)> = waiting.collect();
    let (_, first) = waiting.iter().min()?;
    let more: String = match waiting.len() - 1 {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let message: String = format!(
        "node {} ({}) has no memory for the start of {first}{more}, so calls have waited for over 10 s",
        node.id, node.name
    );
    let action: &str =
        "`fleet-cluster top` shows the agents that run; if this recurs, add memory or nodes";
    Some(about_node(node.id, problem(reasons::NODE_PLACES_TAKEN, message, action)))
}

/// Returns the problems of all nodes that report their memory.
pub(crate) fn of_nodes(state: &State, observed: &Observed, wishes: &RestWishes) -> Vec<Problem> {
    let measured =
        state.nodes().values().filter_map(|node| Some((node, observed.loads.memory(node.id)?)));
    let stopping = wishes.stopping.iter().filter_map(|id| state.nodes().get(id));
    measured
        .flat_map(|(node, memory)| of_node(wishes, node, &memory).map(|it| about_node(node.id, it)))
        .chain(stopping.filter_map(|node| of_places(state, observed, node)))
        .collect()
}

/// Returns the problem of an agent that counts as resting, and is much larger than its request.
pub(crate) fn of_agent(observed: &Observed, agent: &Agent) -> Option<Problem> {
    let stops: bool = agent.spec.stops_when_idle();
    let requests = Some(agent.spec.wants.requests)
        .filter(|it| (stops || it.resting_memory_bytes > 0) && it.memory_bytes > 0)?;
    let load = observed.loads.of(agent)?;
    let used_bytes = load.memory_bytes.saturating_sub(load.cached_bytes) + load.swap_bytes;
    (used_bytes > RESTING_REQUESTS_MAX * requests.memory_bytes).then(|| {
        let message = format!(
            "agent {} has {} MiB in memory and swap, and requests {} MiB",
            agent.id, used_bytes >> 20, requests.memory_bytes >> 20
        );
        let action = "if the agent leaks, restart it and give it a limit with `--memory`; otherwise raise `--request-memory`";
        problem(reasons::AGENT_OUTGROWN, message, action)
    })
}
