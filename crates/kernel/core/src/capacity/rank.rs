//! Ranks: which of several eligible nodes gets an agent.
//!
//! # Problem
//! A large agent belongs on the least loaded node. A small agent hardly changes the load of any
//! node, so the load says nothing about the right node for it. A node whose memory is reserved for
//! one large agent can run forty small agents as well as any other node.
//!
//! # Choice
//! Small agents are counted. Each goes to the node with the fewest small agents for its size, so
//! that the loss of a machine ends only a part of them.
//!
//! A rank is a single number, so that the planner can compare 64 nodes without branches. If two
//! ranks are equal, the node with the lower number gets the agent.

use fleet_types::Resources;

use crate::{
    capacity::{Density, Load},
    model::AgentSpec,
};

/// Largest request of a small agent: 64 MiB of memory and a twentieth of a core.
const SMALL: Resources =
    Resources { memory_bytes: 64 << 20, cpu_millis: 50, resting_memory_bytes: 0 };

/// Largest number of ports of a small agent.
const SMALL_PORTS: u16 = 16;

/// Bits of a rank for a number of agents, and for a share that only breaks ties.
const MINOR_BITS: u32 = 20;

/// Bits of a rank for the largest share. Policies allow agents to request ten times a node's
/// capacity.
const MAJOR_BITS: u32 = 24;

/// Bits of a rank for the density of small agents, and for the number of agents that follows it.
const DENSITY_BITS: u32 = 29;
const AGENTS_BITS: u32 = Rank::BITS - DENSITY_BITS - MAJOR_BITS;

/// Rank of a node. The node with the lowest rank gets the agent.
pub type Rank = u64;

/// Rank of a node that accepts no agents.
pub(crate) const CLOSED: Rank = Rank::MAX;

/// Order in which nodes are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Compares the most used resource, then the second most used one, then the number of agents.
    Load,
    /// Compares the density of small agents, then the number of all agents, then the load.
    SmallAgents,
}

/// Rank of a node in each [`Order`].
pub(crate) type Ranks = [Rank; 2];

impl Order {
    /// Returns the order that applies to an agent.
    pub(crate) fn of(spec: &AgentSpec) -> Self {
        if is_small(spec) { Self::SmallAgents } else { Self::Load }
    }
}

/// Returns whether an agent requests so little that it is counted instead of weighed.
pub fn is_small(spec: &AgentSpec) -> bool {
    let asked: Resources = spec.reserved();
    asked.memory_bytes <= SMALL.memory_bytes
        && asked.cpu_millis <= SMALL.cpu_millis
        && spec.ports <= SMALL_PORTS
}

/// Returns the ranks of a node from its used shares and its numbers of agents.
pub(crate) fn ranks(mut shares: [Load; 3], agents: u32, small: Density) -> Ranks {
    shares.sort_unstable();
    let [_, second, largest] = shares;
    let largest = cut(largest, MAJOR_BITS);
    let second = cut(second, MINOR_BITS);
    let agents = cut(agents.into(), MINOR_BITS);
    let small = cut(small.rank(), DENSITY_BITS);
    let by_load = (largest << MINOR_BITS | second) << MINOR_BITS | agents;
    let by_small_agents = (small << AGENTS_BITS | cut(agents, AGENTS_BITS)) << MAJOR_BITS | largest;
    [by_load, by_small_agents]
}

/// Limits an amount to `bits` bits. The value with all bits set is reserved for [`CLOSED`].
fn cut(amount: u64, bits: u32) -> u64 {
    amount.min((1 << bits) - 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn density(count: u64) -> Density {
        Density { count, size: 1 }
    }

    #[test]
    fn the_next_part_of_a_rank_breaks_ties() {
        let by_load = |shares, agents| ranks(shares, agents, density(0))[Order::Load as usize];
        assert!(by_load([5, 9, 0], 1) < by_load([0, 0, 10], 0));
        assert!(by_load([0, 10, 0], 9) < by_load([10, 1, 0], 0), "the second share comes next");
        assert!(by_load([3, 10, 1], 1) < by_load([10, 2, 3], 2), "then the number of agents");
        let by_number = |shares, agents, small| ranks(shares, agents, density(small))[1];
        assert!(by_number([900_000, 0, 0], 9, 1) < by_number([0; 3], 2, 2));
        assert!(by_number([900_000, 0, 0], 2, 1) < by_number([0; 3], 3, 1));
        assert!(by_number([1, 0, 0], 2, 1) < by_number([2, 0, 0], 2, 1));
    }

    #[test]
    fn an_open_node_comes_before_a_closed_one_however_full() {
        assert!(
            ranks([Load::MAX; 3], u32::MAX, density(1 << 32)).iter().all(|rank| *rank < CLOSED)
        );
    }
}
