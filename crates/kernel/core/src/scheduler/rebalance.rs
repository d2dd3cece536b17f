//! Moves running agents from fuller to emptier nodes.
//!
//! # Problem
//! Nodes join, agents come and go, and the load becomes uneven. But each move stops an agent for as
//! long as it takes to start, so a move must be worth that price.
//!
//! # Choice
//! A rebalance has four steps:
//! 1. Spread: while a fleet that is spread by a label has at least two agents more under one value
//!    than under another, move an agent there.
//! 2. Separate: while a node has more than its share of a group, move a member to a node with less.
//! 3. Even out small agents by the sizes of the nodes. Their number matters, not their load, see
//!    [`crate::capacity::rank`].
//! 4. Level loads: move the other agents from the fullest to the emptiest nodes.
//!
//! Loads are levelled only while two nodes differ by more than [`COST_PERCENT`] of the mean load,
//! and only if the fuller node stays the fuller one. Small agents move only while their numbers
//! differ by more than the same share of the mean number, and by more than [`SMALL_DIFFERENCE`]. An
//! agent that is already moving counts on its next node.
//!
//! # Guarantees
//! - Pinned agents never move, and neither do agents whose node an operator has chosen. Agents with
//!   the lowest priority move first.
//! - Only the first step may bring more than a node's share of a group together.
//! - No move makes the spread of a fleet worse, or brings anti-affine agents together.
//! - A rebalance ends. Each step reduces a measure that no later step increases: the squares of the
//!   fleets' numbers under labels, the members beyond their shares, the squares of the numbers of
//!   small agents, or the highest loads.
//! - If agents are alike and nodes are alike, no node both gives and takes agents to level the
//!   load, so that fewer moves could not achieve the same.
//! - Afterwards, two nodes that are eligible for each other's agents differ by at most two agents'
//!   shares, or by the price of a move if that is more.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::ops::Sub;

use fleet_types::{AgentClass, AgentId, NodeId};

use crate::{
    capacity::{Density, Load, NodeCapacity, Order, is_small},
    commands::{EvictAgents, Eviction},
    constraints,
    model::{
        Agent, Cause, Desired, HomeMode, Lifecycle, Node, Placement, accepts_agents, is_trusted,
    },
    scheduler::{by_priority, groups::Groups, spread::Fleets},
    state::{State, placing::is_restricted},
};

/// Smallest difference between two loads that is worth a move, in percent of the mean load.
pub const COST_PERCENT: Load = 10;

/// Difference between numbers of small agents that is not worth a move.
pub const SMALL_DIFFERENCE: u32 = 2;

/// Largest number of node pairs without a useful move that one plan checks to level loads.
const VAIN_MAX: usize = 10_000;
/// Largest number of agents and nodes without a useful move that one plan checks to spread fleets.
const SPREADS_MAX: usize = 100_000;
/// The same limit for a single fleet, because other fleets may have agents that can move.
const FLEET_SPREADS_MAX: usize = 1_000;

/// A planned move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The agent.
    pub agent: AgentId,
    /// Present node of the agent.
    pub from: NodeId,
    /// Next node of the agent.
    pub to: NodeId,
}

pub(crate) fn is_leaving(agent: &Agent) -> bool {
    agent.placement.as_ref().is_some_and(|placement| placement.evicting)
}

pub(crate) fn eviction(agent: &Agent, to: Option<NodeId>) -> Eviction {
    Eviction { agent: agent.id.clone(), generation: agent.generation, to }
}

/// Agents that left each node, for a drain or a rebalance, and have not started elsewhere yet.
pub type Arriving = BTreeMap<NodeId, usize>;

/// Returns the difference between the highest and the lowest load of an open node.
pub fn imbalance(state: &State) -> Load {
    difference(state.index().open_rooms().map(NodeCapacity::load))
}

/// Returns the difference between the highest and the lowest number of small agents on an open
/// node.
pub fn small_imbalance(state: &State) -> u32 {
    difference(state.index().open_rooms().map(NodeCapacity::small_agents))
}

fn difference<N: Ord + Default + Sub<Output = N>>(all: impl Iterator<Item = N> + Clone) -> N {
    all.clone().max().unwrap_or_default() - all.min().unwrap_or_default()
}

/// Returns the first moves of a rebalance, at most `limit`.
pub fn moves(state: &State, limit: usize) -> Vec<Move> {
    plan(state, limit).moves
}

/// Moves of a rebalance, and the differences that remain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The moves in their order.
    pub moves: Vec<Move>,
    /// [`imbalance`] after these moves and those under way.
    pub imbalance: Load,
    /// [`small_imbalance`] after these moves and those under way.
    pub small_imbalance: u32,
}

/// Plans a rebalance with at most `limit` moves.
pub fn plan(state: &State, limit: usize) -> Plan {
    let progress = Progress::default();
    let mut plan = Rebalance::new(state, &progress);
    let moves = core::iter::from_fn(|| plan.next()).take(limit).collect();
    let rooms = plan.rooms.values();
    let small_imbalance = difference(rooms.clone().map(NodeCapacity::small_agents));
    Plan { moves, imbalance: difference(rooms.map(NodeCapacity::load)), small_imbalance }
}

/// The leader's memory of an automatic rebalance.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// Agents that cannot move now, so that others move in their place.
    pub skipped: BTreeSet<AgentId>,
    /// Set after the first move, so that the rebalance does not end at [`SMALL_DIFFERENCE`].
    pub has_begun: bool,
}

/// Returns the next moves that the policy allows; none if automatic rebalancing is off.
pub fn automatic(state: &State, arriving: &Arriving, progress: &Progress) -> Option<EvictAgents> {
    let policy = state.placement_policy();
    if !policy.rebalance {
        return None;
    }
    let moving = state.on_the_move().count() + arriving.values().sum::<usize>();
    let free = usize::from(policy.moves_max).checked_sub(moving).filter(|free| *free > 0)?;
    let mut plan = Rebalance::new(state, progress);
    let moves: Vec<Move> = core::iter::from_fn(|| plan.next()).take(free).collect();
    (!moves.is_empty()).then(|| carry_out(state, &moves, Cause::Rebalance))
}

/// Returns the command that carries out moves.
pub fn carry_out(state: &State, moves: &[Move], cause: Cause) -> EvictAgents {
    let agents = moves
        .iter()
        .filter_map(|Move { agent, to, .. }| Some(eviction(state.agent(agent)?, Some(*to))));
    EvictAgents { agents: agents.collect(), cause }
}

/// Returns whether an agent runs, is not leaving already, and could go on elsewhere with its HOME.
pub(crate) fn may_move(agent: &Agent) -> bool {
    agent.lifecycle == Lifecycle::Live
        && agent.desired == Desired::Running
        && agent.spec.class != AgentClass::Pinned
        // The agent would leave its files behind, which no planned move is worth.
        && agent.spec.wants.home.mode() != HomeMode::Local
        && !is_leaving(agent)
}

/// Returns whether a rebalance may move an agent.
pub(crate) fn is_movable(agent: &Agent) -> bool {
    may_move(agent) && !agent.placement.as_ref().is_some_and(Placement::is_chosen)
}

/// Returns whether agents or copies may move to a node for balance.
pub(crate) fn may_receive(node: &Node) -> bool {
    is_trusted(node) && node.report.as_ref().is_some_and(|it| !it.is_short_of_disk())
}

/// A rebalance that is being planned, on copies of the nodes' capacities.
struct Rebalance<'a> {
    state: &'a State,
    rooms: BTreeMap<NodeId, NodeCapacity>,
    /// Agents that may leave each node. The best one to move is the last.
    movable: BTreeMap<NodeId, Vec<&'a Agent>>,
    fleets: Fleets<'a>,
    price: Load,
    groups: Groups<'a>,
    /// Sum of the sizes of the open nodes.
    total_size: u64,
    /// Agents whose nodes had more than their share of a group. The best one to move is the last.
    crowded: Vec<&'a Agent>,
    progress: &'a Progress,
    step: Step,
    vain: usize,
}

/// Steps of a rebalance, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Spreads fleets over the values of their labels.
    Spread,
    /// Moves members of a group apart.
    Separate,
    /// Checks whether the numbers of small agents differ too much.
    CountSmall,
    /// Evens out the numbers of small agents.
    EvenSmall,
    /// Levels the loads.
    Level,
}

impl<'a> Rebalance<'a> {
    fn new(state: &'a State, progress: &'a Progress) -> Self {
        let nodes = state.nodes().values().filter(|node| accepts_agents(node));
        let rooms: BTreeMap<NodeId, NodeCapacity> =
            nodes.filter_map(|node| Some((node.id, state.room(node.id)?.clone()))).collect();
        let sum: Load = rooms.values().map(NodeCapacity::load).sum();
        let mean = sum / (rooms.len() as u64).max(1);
        let (movable, price) = (BTreeMap::new(), mean * COST_PERCENT / 100);
        let fleets = Fleets::new(state);
        let mut plan = Self {
            state,
            rooms,
            movable,
            fleets,
            price,
            groups: Groups::new(state),
            total_size: state.index().open_size(None),
            crowded: Vec::new(),
            progress,
            step: Step::Spread,
            vain: 0,
        };
        let agents = state.agents().values().map(|agent| &**agent);
        let crowded = agents.filter(|it| is_movable(it) && plan.crowded_node(it).is_some());
        plan.crowded = by_priority(crowded).collect();
        for agent in state.on_the_move() {
            let placement = agent.placement.as_ref();
            if let Some((from, to)) = placement.and_then(|p| Some((p.node, p.next?))) {
                plan.reserve(agent, from, to);
            }
        }
        plan
    }

    fn movable(&mut self, node: NodeId) -> &mut Vec<&'a Agent> {
        let state = self.state;
        self.movable.entry(node).or_insert_with(|| {
            let agents = state.placed_on(node).filter_map(|id| state.agent(id));
            by_priority(agents.filter(|agent| is_movable(agent))).collect()
        })
    }

    /// Returns the next move that is worth its price.
    fn next(&mut self) -> Option<Move> {
        loop {
            let (found, next) = match self.step {
                Step::Spread => (self.spread(), Step::Separate),
                Step::Separate => (self.separate(), Step::CountSmall),
                Step::CountSmall if self.is_small_uneven() => (None, Step::EvenSmall),
                Step::CountSmall => (None, Step::Level),
                Step::EvenSmall => (self.even_small(), Step::Level),
                Step::Level => return self.level(),
            };
            if found.is_some() {
                return found;
            }
            (self.step, self.vain) = (next, 0);
        }
    }

    fn is_small_uneven(&self) -> bool {
        let mut densities = self.rooms.values().map(NodeCapacity::small_density);
        let Some(lowest) = densities.clone().min_by_key(|it| it.rank()) else { return false };
        self.progress.has_begun || densities.any(|it| it.exceeds(lowest, SMALL_DIFFERENCE.into()))
    }

    /// Returns the node of an agent, if the node is open and has too much of the agent's group.
    fn crowded_node(&self, agent: &Agent) -> Option<NodeId> {
        let node = agent.placement.as_ref()?.node;
        let is_crowded = self.groups.excess(agent, node, self.total_size) > 0;
        (is_crowded && self.rooms.contains_key(&node)).then_some(node)
    }

    /// Returns a move to a node that has less than its share of the agent's group.
    fn separate(&mut self) -> Option<Move> {
        while let Some(agent) = self.crowded.pop().filter(|_| self.vain < SPREADS_MAX) {
            let Some(from) = self.crowded_node(agent) else { continue };
            let index = self.state.index();
            let eligible = index.eligible((&*agent.spec).into());
            let checked = eligible.len();
            let best = index
                .nodes_of(eligible)
                .filter(|to| self.groups.excess(agent, *to, self.total_size) < 0)
                .filter(|to| self.suits(agent, from, *to))
                .min_by_key(|to| self.rooms[to].rank(&agent.spec));
            if let Some(to) = best {
                self.movable(from).retain(|other| other.id != agent.id);
                return self.take(agent, from, to);
            }
            self.vain += checked;
        }
        None
    }

    /// Returns a move that improves the spread of a fleet.
    fn spread(&mut self) -> Option<Move> {
        let (mut vain, mut of_fleet) = (self.vain, BTreeMap::new());
        let found = self.fleets.uneven().find_map(|uneven| {
            let tried: &mut usize = of_fleet.entry(uneven.fleet).or_default();
            if *tried >= FLEET_SPREADS_MAX || vain >= SPREADS_MAX {
                return None;
            }
            let index = self.state.index();
            let nodes = index.nodes_of(index.label_index.with(uneven.key, uneven.to).clone());
            let rooms = nodes.filter_map(|id| self.rooms.get_key_value(&id));
            // Agents of one fleet usually request the same, so the order of the first one serves
            // all.
            let first = uneven.agents().next();
            let order = first.map_or(Order::Load, |(agent, _)| Order::of(&agent.spec));
            let rank = |(id, room): (&NodeId, &NodeCapacity)| (room.ranks()[order as usize], *id);
            let mut nodes: Vec<_> = rooms.map(rank).collect();
            nodes.sort_unstable();
            let agents = uneven.agents().filter(|(_, from)| self.rooms.contains_key(from));
            let pairs = agents.flat_map(|it| nodes.iter().map(move |(_, to)| (it, *to)));
            let mut pairs = pairs.take(FLEET_SPREADS_MAX - *tried);
            pairs.find(|((agent, from), to)| {
                *tried += 1;
                vain += 1;
                self.suits(agent, *from, *to)
            })
        });
        let ((agent, from), to) = found?;
        self.movable(from).retain(|other| other.id != agent.id);
        self.crowded.retain(|other| other.id != agent.id);
        self.vain = vain - 1;
        self.take(agent, from, to)
    }

    /// Returns a move of a small agent to a node with fewer small agents for its size.
    fn even_small(&mut self) -> Option<Move> {
        let rank = |(id, room): (&NodeId, &NodeCapacity)| {
            (room.small_density(), room.ranks()[Order::SmallAgents as usize], *id)
        };
        let mut nodes: Vec<_> = self.rooms.iter().map(rank).collect();
        nodes.sort_unstable_by_key(|(_, rank, id)| (*rank, *id));
        let count = nodes.iter().map(|(small, ..)| small.count).sum();
        let mean = Density { count, size: self.total_size };
        // With a difference of one agent, a move would only swap the two nodes.
        let is_worth = |more: Density, less: Density| {
            more.exceeds(less, 1) && more.exceeds_by_percent(less, mean, COST_PERCENT)
        };
        let fewest = nodes.first()?.0;
        for (more, _, from) in nodes.iter().rev().copied() {
            if !is_worth(more, fewest) || !self.movable(from).iter().any(|it| is_small(&it.spec)) {
                continue;
            }
            for (less, _, to) in nodes.iter().copied() {
                if !is_worth(more, less) || self.vain == VAIN_MAX {
                    break;
                }
                self.vain += 1;
                if let Some(agent) = self.pick_small(from, to) {
                    self.vain -= 1;
                    return self.take(agent, from, to);
                }
            }
        }
        None
    }

    /// Returns the small agent to move between two nodes: the youngest of the lowest priority.
    fn pick_small(&mut self, from: NodeId, to: NodeId) -> Option<&'a Agent> {
        let agents = self.movable.get(&from)?;
        let found = agents.iter().rposition(|it| is_small(&it.spec) && self.suits(it, from, to))?;
        Some(self.movable(from).remove(found))
    }

    /// Returns a move from a fuller to an emptier node.
    fn level(&mut self) -> Option<Move> {
        let rank = |(id, room): (&NodeId, &NodeCapacity)| {
            (room.load(), room.ranks()[Order::Load as usize], *id)
        };
        let mut nodes: Vec<_> = self.rooms.iter().map(rank).collect();
        nodes.sort_unstable();
        let emptiest = nodes.first()?.0;
        for (full, _, from) in nodes.iter().rev().copied() {
            if full - emptiest <= self.price || self.vain == VAIN_MAX {
                break;
            }
            if self.movable(from).iter().all(|agent| is_small(&agent.spec)) {
                continue;
            }
            for (empty, _, to) in nodes.iter().copied() {
                if full.saturating_sub(empty) <= self.price || self.vain == VAIN_MAX {
                    break;
                }
                self.vain += 1;
                if let Some(agent) = self.pick(from, to) {
                    self.vain -= 1;
                    return self.take(agent, from, to);
                }
            }
        }
        None
    }

    /// Returns whether an agent could move from one node to the other without harm to its fleet.
    fn suits(&self, agent: &Agent, from: NodeId, to: NodeId) -> bool {
        let node = self.state.nodes().get(&to);
        let excess = |node| self.groups.excess(agent, node, self.total_size);
        node.is_some_and(|node| {
            may_receive(node) && constraints::matches(node, (&*agent.spec).into())
        }) && !is_restricted(self.state, to, &agent.id.fleet, &agent.spec)
            && !self.progress.skipped.contains(&agent.id)
            && (self.step == Step::Spread || excess(to) < 0 || excess(from) > 0)
            && self.rooms.get(&to).is_some_and(|room| room.lacks(&agent.spec).is_none())
            && self.fleets.allow(agent, from, to)
    }

    /// Returns the best agent to move between two nodes, if a move is worth it.
    ///
    /// Only agents with the lowest priority are compared. The best one levels the loads most, and
    /// is the youngest of equal ones. Small agents stay, because their numbers are already even.
    fn pick(&mut self, from: NodeId, to: NodeId) -> Option<&'a Agent> {
        let (source, goal) = (self.rooms.get(&from)?.clone(), self.rooms.get(&to)?.clone());
        let agents = self.movable.get(&from)?;
        let mut best: Option<(usize, i32, Load)> = None;
        let others = agents.iter().enumerate().filter(|(_, agent)| !is_small(&agent.spec));
        for (place, agent) in others.rev() {
            let (without, with) = (source.load_without(&agent.spec), goal.load_with(&agent.spec));
            let priority = agent.spec.priority;
            if best.is_some_and(|(_, lowest, _)| lowest < priority) {
                break;
            }
            let levels_more = best.is_none_or(|(_, _, fullest)| without < fullest);
            let worth = without >= with && without < source.load();
            if levels_more && worth && self.suits(agent, from, to) {
                best = Some((place, priority, without));
            }
        }
        let (found, ..) = best?;
        Some(self.movable(from).remove(found))
    }

    /// Records a new move.
    fn take(&mut self, agent: &'a Agent, from: NodeId, to: NodeId) -> Option<Move> {
        self.groups.note(agent, from, to);
        self.reserve(agent, from, to)
    }

    /// Records a move in the capacities and the fleets.
    fn reserve(&mut self, agent: &'a Agent, from: NodeId, to: NodeId) -> Option<Move> {
        let block = agent.placement.as_ref()?.block;
        if let Some(room) = self.rooms.get_mut(&from) {
            room.disown(&agent.spec, block);
        }
        self.rooms.get_mut(&to)?.take(&agent.spec)?;
        self.fleets.note(agent, from, to);
        Some(Move { agent: agent.id.clone(), from, to })
    }
}
