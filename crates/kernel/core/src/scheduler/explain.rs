//! Explains the placement of an agent, and the effect of a node's loss, in terms that the API can
//! show.
//!
//! These functions only read the state. The planner decides.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{AgentClass, AgentId, NodeId, Timestamp};

use crate::{
    capacity::{Load, Shortfall},
    constraints,
    model::{Agent, Desired, Evidence, Node, NodeStatus, PendingReason, Schedulable},
    scheduler::{
        by_priority,
        failover::{KnownAt, continue_with, lost_with},
        homes::Homes,
        planner::Planner,
    },
    state::{State, placing},
};

/// Largest number of remedies that are shown.
const REMEDIES_MAX: usize = 3;

/// Relation of a node to an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The agent is placed on the node.
    Here {
        /// Number of other agents on the node.
        agents: usize,
        /// Load of the node.
        load: Load,
    },
    /// The agent could run on the node.
    Suits {
        /// Number of agents on the node.
        agents: usize,
        /// Load of the node.
        load: Load,
        /// If the agent is spread by a label: number of its fleet's agents under the node's value.
        of_fleet: Option<usize>,
    },
    /// The agent cannot run on the node, for all these reasons.
    Hindered(Vec<Obstacle>),
}

/// Obstacle that keeps an agent from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The node accepts no agents.
    NotOpen(Schedulable),
    /// The node lacks a resource.
    NoRoom(Shortfall),
    /// The node has no lease.
    NotUp(NodeStatus),
    /// The node lacks a requested label.
    NoLabels,
    /// The node has an older version of the runtime than requested.
    OldRuntime,
    /// The node lacks the version of the runtime that the agent runs.
    NoVersion,
    /// The node lacks the runtime.
    NoRuntime,
    /// The agent is strict, and the node cannot stop agents in time.
    Unfit,
    /// The bot has a sandbox, and the node cannot confine commands.
    NoSandbox,
    /// The node has a condition that keeps all agents from serving.
    Sick,
    /// The node already has an anti-affine agent of the same fleet.
    NotApart,
}

impl Obstacle {
    /// Returns the effort to remove the obstacle, relative to the others.
    ///
    /// From least to most: a command, a smaller request or a higher overcommit factor, a machine to
    /// start, a setting with a restart, an installation, and another agent's place.
    const fn effort(self) -> u32 {
        match self {
            Self::NotOpen(_) => 1,
            Self::NoRoom(_) => 2,
            Self::NotUp(_) | Self::Sick => 3,
            Self::NoLabels => 4,
            Self::OldRuntime
            | Self::NoVersion
            | Self::NoRuntime
            | Self::Unfit
            | Self::NoSandbox => 5,
            Self::NotApart => 6,
        }
    }
}

/// Returns the relation of every node to an agent.
pub fn explain(state: &State, agent: &Agent) -> Vec<(NodeId, Verdict)> {
    state.nodes().values().map(|node| (node.id, verdict(state, agent, node))).collect()
}

/// Returns the relation of one node to an agent.
pub fn verdict(state: &State, agent: &Agent, node: &Node) -> Verdict {
    let load = state.room(node.id).map_or(0, |room| room.load());
    let agents = state.placed_on(node.id).len();
    if agent.placement.as_ref().is_some_and(|placement| placement.node == node.id) {
        return Verdict::Here { agents: agents - 1, load };
    }
    let obstacles = obstacles(state, agent, node);
    if obstacles.is_empty() {
        return Verdict::Suits { agents, load, of_fleet: of_fleet(state, agent, node) };
    }
    Verdict::Hindered(obstacles)
}

/// Returns how many agents of the fleet run under the node's value of the label that the agent is
/// spread by.
fn of_fleet(state: &State, agent: &Agent, node: &Node) -> Option<usize> {
    let key = agent.spec.wants.spread_by.as_deref()?;
    let under = state.index().label_index.with(key, node.label(key)?);
    let levels = state.index().distribution.levels(&agent.id.fleet, key)?;
    Some(levels.count(under))
}

/// Returns every obstacle that keeps an agent from a node.
fn obstacles(state: &State, agent: &Agent, node: &Node) -> Vec<Obstacle> {
    let mut all = Vec::new();
    if node.status != NodeStatus::Active {
        all.push(Obstacle::NotUp(node.status));
    }
    if node.schedulable != Schedulable::Open {
        all.push(Obstacle::NotOpen(node.schedulable));
    } else if node.is_shut_down && node.status == NodeStatus::Active {
        all.push(Obstacle::NotOpen(Schedulable::Draining));
    }
    if node.health.standing == crate::model::Standing::Closed {
        all.push(Obstacle::Sick);
    }
    // A node that never registered has not reported anything to compare.
    let Some(room) = state.room(node.id) else { return all };
    let mismatches = constraints::mismatches(node, (&*agent.spec).into());
    all.extend(mismatches.filter_map(|reason| match reason {
        PendingReason::NoRuntime => Some(Obstacle::NoRuntime),
        PendingReason::NoLabels => Some(Obstacle::NoLabels),
        PendingReason::OldRuntime => Some(Obstacle::OldRuntime),
        PendingReason::NoVersion => Some(Obstacle::NoVersion),
        PendingReason::NoFitNode => Some(Obstacle::Unfit),
        PendingReason::NoSandbox => Some(Obstacle::NoSandbox),
        _ => None,
    }));
    if placing::is_too_close(state, node.id, &agent.id.fleet, &agent.spec) {
        all.push(Obstacle::NotApart);
    }
    all.extend(room.lacking(&agent.spec).map(Obstacle::NoRoom));
    all
}

/// Returns what would let a waiting agent be placed: the nodes with the least effort first, each
/// with its obstacles.
///
/// Returns nothing if the agent has a placement or could get one.
pub fn remedies(state: &State, agent: &Agent) -> Vec<(NodeId, Vec<Obstacle>)> {
    let mut ways = Vec::new();
    for (node, verdict) in explain(state, agent) {
        match verdict {
            Verdict::Hindered(obstacles) => ways.push((node, obstacles)),
            Verdict::Here { .. } | Verdict::Suits { .. } => return Vec::new(),
        }
    }
    ways.sort_by_key(|(_, obstacles)| obstacles.iter().map(|o| o.effort()).sum::<u32>());
    ways.truncate(REMEDIES_MAX);
    ways
}

/// Effect of a node's loss on an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The agent.
    pub agent: AgentId,
    /// Its class, which decides when it leaves the node. Pinned agents stay.
    pub class: AgentClass,
    /// Its next node; none if it stays or no node has room.
    pub to: Option<NodeId>,
    /// Says whether it would start on the next node.
    pub starts: bool,
    /// Reason why the agent would wait for its HOME.
    pub waits: Option<PendingReason>,
}

/// Returns the effect of the loss of `node` on its agents, in the order of their next placement.
///
/// Plans the fences of all classes in turn. `left` returns the time until which a class may run on
/// the lost node.
pub fn loss(
    state: &State,
    node: NodeId,
    homes: &Homes,
    left: impl Fn(AgentClass) -> Timestamp,
) -> Vec<Loss> {
    let mut planner = Planner::after_loss(state, node, state.placed_on(node).len());
    let evidence = Evidence::LeaseExpired { waited_ms: 0 };
    let mut losses = Vec::new();
    for class in [AgentClass::Strict, AgentClass::Sticky, AgentClass::Pinned] {
        let lost = || by_priority(lost_with(state, node).filter(|it| it.spec.class == class));
        let fenced = lost().filter(|_| class != AgentClass::Pinned);
        let known = KnownAt { homes, left: left(class) };
        let (moves, plan) = continue_with(&mut planner, node, fenced, &evidence, known);
        let moves: BTreeMap<AgentId, NodeId> = moves.into_iter().collect();
        losses.extend(lost().map(|agent| Loss {
            agent: agent.id.clone(),
            class,
            to: moves.get(&agent.id).copied(),
            starts: agent.desired == Desired::Running,
            waits: plan.waiting.get(&agent.id).copied(),
        }));
    }
    losses
}
