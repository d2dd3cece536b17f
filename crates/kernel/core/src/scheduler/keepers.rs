//! Moves the copies of HOMEs between keepers.
//!
//! # Problem
//! After a loss, an agent continues on its keeper. A node that has joined or returned keeps no
//! copies, so the next loss would put all agents on the other nodes.
//!
//! # Choice
//! A copy moves for the first of these reasons that tells the two keepers apart:
//! 1. The agent would fit the new keeper better, see `Fit`.
//! 2. Only the old keeper would exceed its fair share of the copies from the agent's node. So each
//!    single loss spreads its agents.
//! 3. The old keeper has clearly more copies for its size.
//!
//! # Guarantees
//! - The moves end while the agents stay, because each reason reduces a sum that no later reason
//!   increases.
//! - No copy moves from a keeper with room for the agent to a keeper without.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{AgentId, NodeId};

use crate::{
    capacity::{Amounts, Density, Dimension, NodeCapacity, asked, fair_share},
    constraints,
    model::{Agent, accepts_agents},
    scheduler::{
        groups::Groups,
        rebalance::{Move, is_leaving, may_receive},
    },
    state::{
        State,
        placing::{is_restricted, is_too_close},
    },
};

/// Largest number of new keepers that one plan checks.
const CHECKS_MAX: usize = 100_000;

/// How well a keeper would serve as the next node of an agent, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Good,
    /// The keeper has its share of the agent's group, or lacks the label that spreads the fleet.
    Crowded,
    /// The agent could not run on the keeper.
    Ineligible,
}

/// The copies that one keeper has from one node.
#[derive(Clone, Copy, Default)]
struct Kept {
    count: u64,
    /// Total that the agents of these copies request.
    asked: Amounts,
}

/// The HOMEs on one node.
struct Source {
    copies: u64,
    /// Sum of the sizes of the other open nodes.
    others_size: u64,
    keepers: BTreeMap<NodeId, Kept>,
}

/// All copies, with the planned moves.
struct Plan<'a> {
    state: &'a State,
    groups: Groups<'a>,
    sources: BTreeMap<NodeId, Source>,
    counts: BTreeMap<NodeId, u64>,
    /// Nodes that may receive copies, by the rank of their density.
    receivers: BTreeSet<(u64, NodeId)>,
    checks: usize,
}

/// Returns the rank of a node with this many copies. The node with the lowest rank is due next.
pub fn rank(state: &State, node: NodeId, copies: usize) -> u64 {
    Density { count: copies as u64, size: state.room(node).map_or(1, NodeCapacity::size) }.rank()
}

/// Returns at most `limit` changes of the present `keepers`.
///
/// `admit` has the last word on each move of a copy to a node, because the caller knows the disks.
pub fn moves(
    state: &State,
    keepers: &BTreeMap<AgentId, NodeId>,
    limit: usize,
    mut admit: impl FnMut(&Agent, NodeId) -> bool,
) -> Vec<Move> {
    let mut plan = Plan {
        state,
        groups: Groups::new(state),
        sources: BTreeMap::new(),
        counts: BTreeMap::new(),
        receivers: BTreeSet::new(),
        checks: 0,
    };
    let mut copies = Vec::new();
    for (id, keeper) in keepers {
        let Some(agent) = state.agent(id) else { continue };
        let Some(placement) = &agent.placement else { continue };
        plan.count(agent, placement.node, *keeper, u64::saturating_add);
        // A cordoned node keeps its copies, as it keeps its agents.
        if !is_leaving(agent) && state.nodes().get(keeper).is_some_and(accepts_agents) {
            copies.push((agent, placement.node, *keeper));
        }
    }
    let receivers = state.nodes().values().filter(|node| may_receive(node));
    plan.receivers = receivers.map(|node| (plan.density(node.id).rank(), node.id)).collect();
    let moves = copies.into_iter().filter_map(|(agent, source, from)| {
        let to = plan.better_keeper(agent, source, from, &mut admit)?;
        plan.count(agent, source, from, u64::saturating_sub);
        plan.count(agent, source, to, u64::saturating_add);
        Some(Move { agent: agent.id.clone(), from, to })
    });
    moves.take(limit).collect()
}

impl Plan<'_> {
    fn density(&self, node: NodeId) -> Density {
        let size = self.state.room(node).map_or(1, NodeCapacity::size);
        Density { count: self.counts.get(&node).copied().unwrap_or(0), size }
    }

    /// Adds a copy to all sums, or subtracts the copy.
    fn count(
        &mut self,
        agent: &Agent,
        source: NodeId,
        keeper: NodeId,
        change: fn(u64, u64) -> u64,
    ) {
        let before = self.density(keeper);
        self.counts.insert(keeper, change(before.count, 1));
        if self.receivers.remove(&(before.rank(), keeper)) {
            self.receivers.insert((self.density(keeper).rank(), keeper));
        }
        let source = self.sources.entry(source).or_insert_with(|| Source {
            copies: 0,
            others_size: self.state.index().open_size(Some(source)),
            keepers: BTreeMap::new(),
        });
        source.copies = change(source.copies, 1);
        let kept = source.keepers.entry(keeper).or_default();
        kept.count = change(kept.count, 1);
        for (sum, amount) in kept.asked.iter_mut().zip(asked(&agent.spec)) {
            *sum = change(*sum, amount);
        }
    }

    /// Judges a keeper that gets `added` further copies of an agent, 0 or 1. Returns the fit, and
    /// whether the keeper exceeds its fair share of the copies from `source`.
    fn judge(&self, agent: &Agent, source: &Source, keeper: NodeId, added: u64) -> (Fit, bool) {
        let node = &self.state.nodes()[&keeper];
        let lacks_label = agent.spec.wants.spread_by.iter().any(|key| node.label(key).is_none());
        let fit = if !constraints::matches(node, (&*agent.spec).into())
            || is_restricted(self.state, keeper, &agent.id.fleet, &agent.spec)
            || is_too_close(self.state, keeper, &agent.id.fleet, &agent.spec)
        {
            Fit::Ineligible
        } else if lacks_label || self.groups.excess(agent, keeper, source.others_size) >= 0 {
            Fit::Crowded
        } else {
            Fit::Good
        };
        let count = source.keepers.get(&keeper).map_or(0, |kept| kept.count) + added;
        (fit, count > fair_share(source.copies, self.density(keeper).size, source.others_size))
    }

    /// Returns whether a keeper could run the agents whose copies it has from `source`, and `more`.
    fn has_room(&self, source: &Source, keeper: NodeId, more: Amounts) -> bool {
        let Some(room) = self.state.room(keeper) else { return false };
        let kept = source.keepers.get(&keeper).copied().unwrap_or_default();
        let mut left = room.left();
        left[Dimension::Ports as usize] = room.ports().free_ports().into();
        (0..left.len()).all(|at| kept.asked[at].saturating_add(more[at]) <= left[at])
    }

    /// Returns the node with the fewest copies for its size that is a better keeper than `from`.
    fn better_keeper(
        &mut self,
        agent: &Agent,
        home: NodeId,
        from: NodeId,
        admit: &mut impl FnMut(&Agent, NodeId) -> bool,
    ) -> Option<NodeId> {
        let source = &self.sources[&home];
        let present = self.judge(agent, source, from, 0);
        let needs_room = self.has_room(source, from, Amounts::default());
        for to in self.receivers.iter().map(|it| it.1).filter(|to| ![home, from].contains(to)) {
            let evens_out = self.density(from).exceeds(self.density(to), 1);
            if self.checks == CHECKS_MAX || present == (Fit::Good, false) && !evens_out {
                break;
            }
            self.checks += 1;
            let next = self.judge(agent, source, to, 1);
            if (next < present || next == present && evens_out)
                && (!needs_room || self.has_room(source, to, asked(&agent.spec)))
                && admit(agent, to)
            {
                return Some(to);
            }
        }
        None
    }
}
