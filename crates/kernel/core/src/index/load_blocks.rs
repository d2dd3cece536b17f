//! Load and free resources of the nodes, in blocks of 64.
//!
//! A block belongs to one word of a [`NodeSet`], so that the search for the least loaded eligible
//! node compares 64 nodes at a time. ADR 0019 gives the reasons.

use crate::{
    capacity::{Amounts, CLOSED, Dimension, NodeCapacity, Order, Rank, Ranks},
    index::{NodeSet, WORD, node_set::set_bits},
};

/// Ranks and free resources of 64 nodes. Nodes that accept no agents have the rank [`CLOSED`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LoadBlock {
    /// Ranks of the nodes in each [`Order`].
    ranks: [[Rank; WORD]; 2],
    left: [Amounts; WORD],
    /// Rounded free amounts by resource, see [`level`]. They fit into a byte, so that the processor
    /// compares many nodes at once.
    levels: [[u8; WORD]; Dimension::ALL.len()],
    /// Sizes of the open nodes, and their sum.
    sizes: [u64; WORD],
    pub(crate) total_size: u64,
}

impl Default for LoadBlock {
    fn default() -> Self {
        let (left, levels) = ([Amounts::default(); WORD], [[0; WORD]; Dimension::ALL.len()]);
        Self { ranks: [[CLOSED; WORD]; 2], left, levels, sizes: [0; WORD], total_size: 0 }
    }
}

/// Rounds an amount down to three significant binary digits, packed into a byte.
///
/// A larger amount never gets a lower level.
fn level(amount: u64) -> u8 {
    let power = amount.checked_ilog2().unwrap_or(0).saturating_sub(2);
    u8::try_from(u64::from(power << 2) + (amount >> power)).unwrap_or(u8::MAX)
}

impl LoadBlock {
    /// Stores the capacity of a node at its bit; none for a node that accepts no agents. Returns
    /// the lowest rank of the block in each order.
    pub(crate) fn put(&mut self, bit: usize, room: Option<&NodeCapacity>) -> Ranks {
        let none = ([CLOSED; 2], Amounts::default());
        let (ranks, left) = room.map_or(none, |room| (room.ranks(), room.left()));
        for (all, rank) in self.ranks.iter_mut().zip(ranks) {
            all[bit] = rank;
        }
        self.left[bit] = left;
        self.total_size -= self.sizes[bit];
        self.sizes[bit] = room.map_or(0, NodeCapacity::size);
        self.total_size += self.sizes[bit];
        for (levels, left) in self.levels.iter_mut().zip(left) {
            levels[bit] = level(left);
        }
        self.ranks.each_ref().map(|all| all.iter().copied().fold(CLOSED, Rank::min))
    }

    /// Returns whether the node at a bit has at least these amounts left.
    fn has(&self, bit: usize, size: Amounts) -> bool {
        self.left[bit].into_iter().zip(size).all(|(left, asked)| left >= asked)
    }

    /// Returns the nodes whose levels are all at least as high as the requested ones.
    fn reach(&self, asked: [u8; Dimension::ALL.len()]) -> u64 {
        let mut lower = [0_u8; WORD];
        let [memory, cpu, ports, resting] = &self.levels;
        for (bit, lower) in lower.iter_mut().enumerate() {
            // Without branches, the compiler compares 16 nodes with one instruction.
            let any = (memory[bit] < asked[0])
                | (cpu[bit] < asked[1])
                | (ports[bit] < asked[2])
                | (resting[bit] < asked[3]);
            *lower = u8::from(any);
        }
        // The multiplication collects the lowest bit of each of eight bytes in the highest byte.
        let eights = lower.as_chunks().0.iter().map(|eight| u64::from_le_bytes(*eight));
        let bits = eights.map(|eight| eight.wrapping_mul(0x0102_0408_1020_4080) >> 56);
        !bits.rev().fold(0, |all, eight| all << 8 | eight)
    }
}

/// Returns the node with the lowest rank that is in both sets, is not in `except`, and has these
/// amounts left. Returns the first of equal nodes.
///
/// `least` contains the lowest ranks of each block, which let the search skip most blocks.
pub(crate) fn find_lowest_rank<'a>(
    sets: [&NodeSet; 2],
    except: &NodeSet,
    (order, size): (Order, Amounts),
    least: &[Ranks],
    load_block: impl Fn(usize) -> &'a LoadBlock,
) -> Option<usize> {
    let [one, other] = sets;
    let (short, long) =
        if one.words().len() < other.words().len() { (one, other) } else { (other, one) };
    let (asked, order) = (size.map(level), order as usize);
    let mut first: Option<(Rank, usize)> = None;
    for (place, word) in short.words() {
        if first.is_some_and(|(rank, _)| rank <= least[*place][order]) {
            continue;
        }
        let mut nodes = word & long.word(*place);
        if !except.is_empty() {
            nodes &= !except.word(*place);
        }
        if nodes == 0 {
            continue;
        }
        let load_block = load_block(*place);
        let ranks = &load_block.ranks[order];
        for bit in set_bits(nodes & load_block.reach(asked)) {
            let is_less = first.is_none_or(|(rank, _)| ranks[bit] < rank);
            if is_less && load_block.has(bit, size) {
                first = Some((ranks[bit], place * WORD + bit));
            }
        }
    }
    first.map(|(_, node)| node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn amount() -> impl Strategy<Value = u64> {
        prop_oneof![Just(0), 0_u64..2_000, any::<u64>(), (0_u32..64).prop_map(|power| 1 << power)]
    }

    proptest! {
        #[test]
        fn a_larger_amount_never_has_a_lower_level(one in amount(), other in amount()) {
            let (less, more) = (one.min(other), one.max(other));
            prop_assert!(level(less) <= level(more));
            prop_assert!(level(less) < level(more) || more - less <= less / 4);
        }

        #[test]
        fn finds_the_same_node_as_a_full_scan(
            nodes in proptest::collection::vec((0_u64..6, 0_u64..12, 0_u64..12, 0_u8..8), 0..300),
            asked in (0_u64..12, 0_u64..12),
            order in prop_oneof![Just(Order::Load), Just(Order::SmallAgents)],
        ) {
            let (mut load_blocks, mut least) = (Vec::new(), Vec::new());
            for nodes in nodes.chunks(WORD) {
                let mut load_block = LoadBlock::default();
                for (bit, (rank, memory, ports, _)) in nodes.iter().enumerate() {
                    load_block.ranks[order as usize][bit] = *rank;
                    load_block.left[bit] = [*memory, 1, *ports, *memory];
                    for (levels, left) in load_block.levels.iter_mut().zip(load_block.left[bit]) {
                        levels[bit] = level(left);
                    }
                }
                least.push(load_block.ranks.map(|ranks| ranks.into_iter().min().unwrap()));
                load_blocks.push(load_block);
            }
            let having = |bit: u8| {
                let all = nodes.iter().enumerate();
                all.filter(|(_, node)| node.3 & 1 << bit != 0).map(|(place, _)| place).collect()
            };
            let [one, other, except]: [NodeSet; 3] = [0, 1, 2].map(having);
            let asked = [asked.0, 1, asked.1, asked.0];
            let found = find_lowest_rank([&one, &other], &except, (order, asked), &least, |word| {
                &load_blocks[word]
            });
            let suits = |node: &(u64, u64, u64, u8)| {
                node.3 == 3 && node.1 >= asked[0] && node.2 >= asked[2]
            };
            let eligible = nodes.iter().enumerate().filter(|(_, node)| suits(node));
            let lowest = eligible.min_by_key(|(place, it)| (it.0, *place));
            prop_assert_eq!(found, lowest.map(|it| it.0));
        }
    }
}
