//! Totals of the cluster: what all agents request, and what all nodes have.
//!
//! # Problem
//! By default, the cluster accepts only agents that it could still run after the loss of its
//! largest node. A comparison of sums answers that quickly, but a sum overestimates: two nodes with
//! 3 GiB each cannot run three agents of 2 GiB.
//!
//! # Choice
//! The sums count only what agents can use of each node. All requested amounts are multiples of
//! their greatest common divisor, the *grain*. A node counts with a whole number of grains. If all
//! agents have the same size, the result is exact.
//!
//! # Limits
//! Sums do not see that agents of several sizes leave gaps, or that only some nodes match an agent.
//! [`crate::scheduler::loss_check`] does.
//!
//! A node counts while it is open, even if it is down. The admission of agents allows for the loss
//! of one node, so that loss must not stop it.

use alloc::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use fleet_types::{FleetName, NodeId, Resources};

use crate::{
    capacity::{Amounts, BuddyAllocator, Counter, Dimension, asked, limit},
    constraints::OwnedNodeConstraints,
    model::{AgentSpec, Node, NodeReport, NodeStatus, PlacementPolicy, Schedulable},
};

/// Returns the amounts that agents may request on a node, or none if the node has not reported yet.
pub(crate) fn amounts(node: &Node, policy: &PlacementPolicy) -> Option<Amounts> {
    let report = node.report.as_ref()?;
    let Resources { memory_bytes, cpu_millis, resting_memory_bytes } = limit(report, policy);
    Some([memory_bytes, cpu_millis, report.port_range.size().into(), resting_memory_bytes])
}

/// Returns the greatest common divisor. If one number is 0, returns the other.
pub(crate) fn gcd(one: u64, other: u64) -> u64 {
    if other == 0 { one } else { gcd(other, one % other) }
}

/// Rounds `amount` down to a multiple of `grain`. A grain of 0 changes nothing.
fn whole(amount: u64, grain: u64) -> u64 {
    amount - amount.checked_rem(grain).unwrap_or(0)
}

/// Sums over all agents and all open nodes, updated with each change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Total that all agents request.
    pub(crate) asked: Amounts,
    /// Distinct constraints of the agents on their nodes.
    constraints: Counter<OwnedNodeConstraints>,
    /// Distinct amounts that agents request, without 0.
    asking: [Counter<u64>; Dimension::ALL.len()],
    /// Distinct whole memories of the agents that stop while they are idle.
    stopping: Counter<u64>,
    /// Greatest common divisor of these amounts; 0 if there are none.
    pub(crate) grains: Amounts,
    /// Amounts of each open node, and its largest aligned block of ports.
    nodes: BTreeMap<NodeId, (Amounts, u16)>,
    /// Sum over all open nodes, each in whole grains.
    has: Amounts,
    /// Open nodes by their amount of each resource; an amount of 0 means no bound.
    sizes: [BTreeMap<u64, BTreeSet<NodeId>>; Dimension::ALL.len()],
    /// Open nodes by their largest aligned block of ports.
    pub(crate) blocks: BTreeSet<(u16, NodeId)>,
}

impl Totals {
    pub(crate) fn add_agent(&mut self, fleet: &FleetName, spec: &AgentSpec) {
        self.constraints.add(OwnedNodeConstraints::new(fleet, spec));
        if spec.stops_when_idle() {
            self.stopping.add(spec.needed().memory_bytes);
        }
        for (n, amount) in asked(spec).into_iter().enumerate() {
            self.asked[n] += amount;
            if amount > 0 {
                self.asking[n].add(amount);
                self.grind(n, gcd(self.grains[n], amount));
            }
        }
    }

    pub(crate) fn remove_agent(&mut self, fleet: &FleetName, spec: &AgentSpec) {
        self.constraints.remove(OwnedNodeConstraints::new(fleet, spec));
        if spec.stops_when_idle() {
            self.stopping.remove(spec.needed().memory_bytes);
        }
        for (n, amount) in asked(spec).into_iter().enumerate() {
            self.asked[n] -= amount;
            if self.asking[n].remove(amount) {
                let grain = self.asking[n].keys().copied().fold(0, gcd);
                self.grind(n, grain);
            }
        }
    }

    /// Changes the grain of a resource, and counts the nodes again.
    fn grind(&mut self, n: usize, grain: u64) {
        if self.grains[n] != grain {
            self.grains[n] = grain;
            self.has[n] = self.in_grains(n, grain);
        }
    }

    /// Returns the sum over all open nodes in whole grains. This is fast, because machines come in
    /// few sizes.
    fn in_grains(&self, n: usize, grain: u64) -> u64 {
        let alike = |(amount, nodes): (&u64, &BTreeSet<NodeId>)| {
            whole(*amount, grain) * u64::try_from(nodes.len()).unwrap_or(u64::MAX)
        };
        self.sizes[n].iter().map(alike).sum()
    }

    /// Returns the largest amount that any node has, and a node with that amount.
    pub(crate) fn most(&self, of: Dimension) -> Option<(u64, NodeId)> {
        let (most, nodes) = self.sizes[of as usize].last_key_value()?;
        Some((*most, *nodes.last()?))
    }

    /// Returns what is left in whole grains after the loss of the largest node, and that node.
    ///
    /// Returns none if a node has no bound for the resource.
    pub(crate) fn has_after_loss(&self, of: Dimension, grain: u64) -> Option<(u64, NodeId)> {
        let n = of as usize;
        let (most, largest) = self.most(of)?;
        let known = grain == self.grains[n];
        let all = if known { self.has[n] } else { self.in_grains(n, grain) };
        (!self.unbounded(of)).then(|| (all - whole(most, grain), largest))
    }

    pub(crate) fn remove_node(&mut self, id: NodeId) {
        let Some((amounts, block)) = self.nodes.remove(&id) else { return };
        self.blocks.remove(&(block, id));
        for (n, amount) in amounts.into_iter().enumerate() {
            self.has[n] -= whole(amount, self.grains[n]);
            let Entry::Occupied(mut alike) = self.sizes[n].entry(amount) else { continue };
            alike.get_mut().remove(&id);
            if alike.get().is_empty() {
                alike.remove();
            }
        }
    }

    /// Counts a new or changed node.
    pub(crate) fn put_node(&mut self, node: &Node, policy: &PlacementPolicy) {
        self.remove_node(node.id);
        let counts = node.status != NodeStatus::Joining && node.schedulable == Schedulable::Open;
        let Some(report) = node.report.as_ref().filter(|_| counts) else { return };
        let Some(amounts) = amounts(node, policy) else { return };
        for (n, amount) in amounts.into_iter().enumerate() {
            self.has[n] += whole(amount, self.grains[n]);
            self.sizes[n].entry(amount).or_default().insert(node.id);
        }
        let block = largest_block(report);
        self.nodes.insert(node.id, (amounts, block));
        self.blocks.insert((block, node.id));
    }

    /// Returns the number of open nodes.
    pub(crate) fn nodes(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the distinct constraints of all agents.
    pub(crate) fn constraints(&self) -> impl ExactSizeIterator<Item = &OwnedNodeConstraints> {
        self.constraints.keys()
    }

    /// Returns the largest amount of each resource that an agent needs to be placed.
    pub(crate) fn largest_needed(&self) -> Amounts {
        let [memory, cpu, ports, resting] =
            self.asking.each_ref().map(|sizes| sizes.last().copied().unwrap_or(0));
        let whole: u64 = self.stopping.last().copied().unwrap_or(0);
        [memory.max(whole), cpu, ports, resting.max(whole)]
    }

    /// Returns nodes that have the most of some resource: up to two for each resource.
    pub(crate) fn largest(&self) -> impl Iterator<Item = NodeId> {
        let most = self.sizes.iter().filter_map(|sizes| Some(sizes.last_key_value()?.1));
        most.flat_map(|nodes| nodes.first().into_iter().chain(nodes.last())).copied()
    }

    /// Returns whether a node has the most of some bounded resource.
    pub(crate) fn is_largest(&self, id: NodeId) -> bool {
        let Some((amounts, _)) = self.nodes.get(&id) else { return false };
        Dimension::ALL.into_iter().any(|of| {
            let most = self.most(of).map(|(most, _)| most);
            !self.unbounded(of) && most == Some(amounts[of as usize])
        })
    }

    pub(crate) fn unbounded(&self, of: Dimension) -> bool {
        self.sizes[of as usize].first_key_value().is_none_or(|(amount, _)| *amount == 0)
    }
}

/// Returns the largest aligned block of ports on an empty node.
pub(crate) fn largest_block(report: &NodeReport) -> u16 {
    BuddyAllocator::new(report.port_range).largest()
}
