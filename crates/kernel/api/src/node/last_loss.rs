//! Lists the agents of a node's latest loss. The stored events say where they went, so the list
//! outlasts the leader, the node's return and later moves.

use std::collections::BTreeMap;

use fleet_core::{Event, EventKind, NodeStatus, State, scheduler::condition::Reason};
use fleet_proto::{
    convert::{
        api::{count, timestamp},
        placement::node_name,
    },
    resource,
    v1::{LostAgent, NodeLoss, lost_agent::State as Fate},
};
use fleet_text::words::number_of;
use fleet_types::{AgentId, NodeId};

use crate::Api;

/// Longest reason in the list, in characters.
const MESSAGE_CHARS_MAX: usize = 300;

/// The fences of one loss, the newest first. Sticky agents leave with a fence of their own.
#[derive(Default)]
struct Fences<'a> {
    events: Vec<&'a Event>,
    /// Number of agents that have lost their placement by these fences.
    agents: u64,
    has_node_returned: bool,
}

/// Returns the fences of the latest loss that concerned agents. `has_staying` says that agents are
/// still placed on the fenced node.
fn latest_fences(state: &State, node: NodeId, has_staying: bool) -> Option<Fences<'_>> {
    let mut fences: Fences<'_> = Fences::default();
    for event in state.node_events().filter(|it| it.node == Some(node)) {
        match event.what {
            EventKind::NodeFenced { agents, .. } => {
                fences.events.push(event);
                fences.agents += agents;
            }
            EventKind::NodeRegistered { .. } if fences.agents > 0 || has_staying => break,
            EventKind::NodeRegistered { .. } => {
                fences = Fences { has_node_returned: true, ..Fences::default() };
            }
            _ => {}
        }
    }
    (fences.agents > 0 || has_staying).then_some(fences)
}

/// The events of one agent since the fence.
#[derive(Default)]
struct Trail<'a> {
    /// The first placement.
    placed: Option<&'a Event>,
    /// True if the agent was deleted, so that a present agent of its name is another one.
    is_deleted: bool,
}

/// Returns the agents that the fences took from their node.
///
/// A fence states their number, and then records a placement, a wait or a deletion for each.
fn trails<'a>(state: &'a State, fences: &[&Event]) -> BTreeMap<&'a AgentId, Trail<'a>> {
    let mut trails: BTreeMap<&AgentId, Trail<'_>> = BTreeMap::new();
    let Some(first) = fences.last() else { return trails };
    let (mut revision, mut unnamed) = (first.revision, 0);
    for event in state.events().range(first.serial..).map(|(_, event)| &**event) {
        let id: &AgentId = match (&event.what, &event.agent) {
            (EventKind::NodeFenced { agents, .. }, _) => {
                let is_own: bool = fences.iter().any(|it| it.serial == event.serial);
                (revision, unnamed) = (event.revision, if is_own { *agents } else { 0 });
                continue;
            }
            (
                EventKind::AgentPlaced { .. }
                | EventKind::AgentPending { .. }
                | EventKind::AgentDeleted,
                Some(id),
            ) => id,
            _ => continue,
        };
        if unnamed > 0 && event.revision == revision && !trails.contains_key(id) {
            unnamed -= 1;
            trails.insert(id, Trail::default());
        }
        if let Some(trail) = trails.get_mut(id).filter(|it| !it.is_deleted) {
            let is_placed: bool = matches!(event.what, EventKind::AgentPlaced { .. });
            trail.placed = trail.placed.or(is_placed.then_some(event));
            trail.is_deleted = event.what == EventKind::AgentDeleted;
        }
    }
    trails
}

/// Returns the numbers of a loss as a sentence, in which they add up.
fn summary(loss: &NodeLoss) -> String {
    let of = |fate: Fate| loss.agents_by_state.get(fate.as_str_name()).copied().unwrap_or(0);
    let parts: [(u32, &str, &str); 7] = [
        (of(Fate::Serving), "serves again", "serve again"),
        (of(Fate::NotServing), "does not serve", "do not serve"),
        (of(Fate::Waiting), "waits for a node", "wait for a node"),
        (of(Fate::Staying), "is still placed there", "are still placed there"),
        (of(Fate::Stopped), "is stopped", "are stopped"),
        (of(Fate::Deleted), "was deleted", "were deleted"),
        (loss.forgotten_count, "is no longer on record", "are no longer on record"),
    ];
    let parts: Vec<String> = parts
        .into_iter()
        .filter(|(number, ..)| *number > 0)
        .map(|(number, one, many)| format!("{number} {}", if number == 1 { one } else { many }))
        .collect();
    format!("Of its {}, {}.", number_of(loss.agent_count as usize, "agent"), parts.join(", "))
}

impl Api {
    /// Describes an agent of a loss. An agent without a trail is still placed on the lost node.
    fn lost_agent(&self, state: &State, id: &AgentId, trail: Option<&Trail<'_>>) -> LostAgent {
        let placed: Option<&Event> = trail.and_then(|it| it.placed);
        let node: Option<NodeId> = placed.and_then(|it| it.node);
        let mut shown: LostAgent = LostAgent {
            agent: resource::agent(id),
            state: Fate::Deleted.into(),
            node: node.map(|it| format!("nodes/{it}")).unwrap_or_default(),
            node_display_name: node.map(|it| node_name(state, it)).unwrap_or_default(),
            place_time: placed.map(|it| timestamp(it.at)),
            ..LostAgent::default()
        };
        let Some(agent) = state.agent(id).filter(|_| trail.is_none_or(|it| !it.is_deleted)) else {
            return shown;
        };
        let condition = self.observed.condition(state, agent, &self.leases, &self.meters);
        self.board.returns.note(&self.leases, agent, &condition);
        if let Some(served) = placed.and_then(|it| self.board.returns.after(agent, it.at)) {
            shown.serve_time = Some(timestamp(served.at));
            shown.may_have_served_earlier = !served.is_exact;
        }
        let present: Option<NodeId> = agent.placement.as_ref().map(|it| it.node);
        let later: Option<NodeId> = present.filter(|_| node.is_some() && node != present);
        shown.later_node_display_name = later.map(|it| node_name(state, it)).unwrap_or_default();
        shown.set_state(match present {
            _ if condition.has(Reason::Stopped) => Fate::Stopped,
            None => Fate::Waiting,
            Some(_) if trail.is_none() => Fate::Staying,
            Some(_) if condition.is_serving() => Fate::Serving,
            Some(_) => Fate::NotServing,
        });
        if !matches!(shown.state(), Fate::Stopped | Fate::Serving) {
            shown.message = condition.message().chars().take(MESSAGE_CHARS_MAX).collect();
        }
        shown
    }

    /// Returns the latest loss of a node that had agents.
    pub(crate) fn last_loss(&self, state: &State, node: NodeId) -> Option<NodeLoss> {
        let is_fenced: bool = state.nodes().get(&node)?.status == NodeStatus::Fenced;
        let staying: Vec<&AgentId> = state.placed_on(node).filter(|_| is_fenced).collect();
        let fences: Fences<'_> = latest_fences(state, node, !staying.is_empty())?;
        let trails = trails(state, &fences.events);
        let moved = trails.iter().map(|(id, trail)| self.lost_agent(state, id, Some(trail)));
        let mut agents: Vec<LostAgent> =
            moved.chain(staying.iter().map(|id| self.lost_agent(state, id, None))).collect();
        agents.sort_by(|one, other| (one.state, &one.agent).cmp(&(other.state, &other.agent)));
        let mut agents_by_state: BTreeMap<String, u32> = BTreeMap::new();
        for agent in &agents {
            *agents_by_state.entry(agent.state().as_str_name().into()).or_default() += 1;
        }
        let left: u32 = u32::try_from(fences.agents).unwrap_or(u32::MAX);
        let loss: NodeLoss = NodeLoss {
            fence_time: Some(timestamp(fences.events.last()?.at)),
            is_current: is_fenced && !fences.has_node_returned,
            agent_count: left.saturating_add(count(staying.len())),
            agents_by_state,
            forgotten_count: left.saturating_sub(count(trails.len())),
            summary: String::new(),
            agents,
        };
        Some(NodeLoss { summary: summary(&loss), ..loss })
    }
}
