//! Sets of nodes with one bit for each node, so that set operations handle 64 nodes at a time.

use alloc::vec::Vec;

/// Number of nodes in a word.
pub(crate) const WORD: usize = 64;

/// A set of nodes. Each node is identified by its position among all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeSet {
    /// Words that are not 0, each after its number. Word 0 holds the first 64 positions.
    words: Vec<(usize, u64)>,
}

/// The empty set.
pub(crate) static EMPTY: NodeSet = NodeSet { words: Vec::new() };

impl NodeSet {
    /// Returns the index of a word in the list, or the index where it belongs.
    fn find(&self, place: usize) -> Result<usize, usize> {
        self.words.binary_search_by_key(&place, |word| word.0)
    }

    /// Returns the word with this number.
    pub(crate) fn word(&self, place: usize) -> u64 {
        match self.words.get(place) {
            // Without gaps in the list, the index of a word equals its number.
            Some((at, word)) if *at == place => *word,
            _ => self.find(place).map_or(0, |at| self.words[at].1),
        }
    }

    /// Returns the words that are not 0, each after its number.
    pub(crate) fn words(&self) -> &[(usize, u64)] {
        &self.words
    }

    fn change(&mut self, place: usize, change: impl FnOnce(u64) -> u64) {
        match self.find(place) {
            Ok(at) => {
                self.words[at].1 = change(self.words[at].1);
                if self.words[at].1 == 0 {
                    self.words.remove(at);
                }
            }
            Err(at) => match change(0) {
                0 => {}
                word => self.words.insert(at, (place, word)),
            },
        }
    }

    /// Adds a node.
    pub(crate) fn insert(&mut self, node: usize) {
        self.change(node / WORD, |word| word | 1 << (node % WORD));
    }

    /// Removes a node.
    pub(crate) fn remove(&mut self, node: usize) {
        self.change(node / WORD, |word| word & !(1 << (node % WORD)));
    }

    /// Returns whether a node is in the set.
    pub(crate) fn contains(&self, node: usize) -> bool {
        self.word(node / WORD) & 1 << (node % WORD) != 0
    }

    /// Adds all nodes of another set.
    pub(crate) fn join(&mut self, other: &Self) {
        if self.is_empty() {
            return self.clone_from(other);
        }
        for (place, more) in &other.words {
            match self.words.get_mut(*place) {
                Some((at, word)) if at == place => *word |= more,
                _ => self.change(*place, |word| word | more),
            }
        }
    }

    /// Keeps only the nodes that are also in another set.
    pub(crate) fn keep(&mut self, other: &Self) {
        if other.is_empty() {
            self.words.clear();
        }
        self.retain(|place| other.word(place));
    }

    /// Removes all nodes that are in another set.
    pub(crate) fn subtract(&mut self, other: &Self) {
        if !other.is_empty() {
            self.retain(|place| !other.word(place));
        }
    }

    fn retain(&mut self, kept: impl Fn(usize) -> u64) {
        self.words.retain_mut(|(place, word)| {
            *word &= kept(*place);
            *word != 0
        });
    }

    /// Removes a node that no longer exists. The positions of all later nodes decrease by one.
    pub(crate) fn forget(&mut self, node: usize) {
        let (first, bit) = (node / WORD, node % WORD);
        let after = self.words.partition_point(|(place, _)| *place < first);
        for (place, word) in self.words.split_off(after) {
            let before = if place == first { word & ((1 << bit) - 1) } else { 0 };
            // In the word of the removed node, only later bits move. In later words, all bits move,
            // and the first bit goes to the previous word.
            let moved = if place == first { word >> bit >> 1 << bit } else { word >> 1 };
            if place > first && word & 1 != 0 {
                self.change(place - 1, |word| word | 1 << (WORD - 1));
            }
            self.change(place, |_| before | moved);
        }
    }

    /// Returns the number of nodes.
    pub(crate) fn len(&self) -> usize {
        self.words.iter().map(|(_, word)| word.count_ones() as usize).sum()
    }

    /// Returns whether the set is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Returns the positions of the nodes in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = usize> + Clone {
        self.words.iter().copied().flat_map(places)
    }

    /// Like [`NodeSet::iter`], for a set that is not needed any more.
    pub(crate) fn into_places(self) -> impl Iterator<Item = usize> {
        self.words.into_iter().flat_map(places)
    }
}

impl FromIterator<usize> for NodeSet {
    fn from_iter<I: IntoIterator<Item = usize>>(nodes: I) -> Self {
        let mut set = Self::default();
        nodes.into_iter().for_each(|node| set.insert(node));
        set
    }
}

/// Returns the positions of the nodes in a word.
pub(crate) fn places((place, word): (usize, u64)) -> impl Iterator<Item = usize> + Clone {
    set_bits(word).map(move |bit| place * WORD + bit)
}

/// Returns the positions of the bits that are set in a word.
pub(crate) fn set_bits(word: u64) -> impl Iterator<Item = usize> + Clone {
    let all = core::iter::successors(Some(word), |word| Some(word & word.wrapping_sub(1)));
    all.take_while(|word| *word != 0).map(|word| word.trailing_zeros() as usize)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use proptest::prelude::*;

    fn nodes() -> impl Strategy<Value = BTreeSet<usize>> {
        proptest::collection::btree_set(0_usize..400, 0..60)
    }

    proptest! {
        #[test]
        fn behaves_like_a_btree_set(one in nodes(), two in nodes(), node in 0_usize..400) {
            let sets = [&one, &two].map(|nodes| nodes.iter().copied().collect::<NodeSet>());
            let changed = |change: &dyn Fn(&mut NodeSet)| {
                let mut set = sets[0].clone();
                change(&mut set);
                set
            };
            let same = |set: NodeSet, nodes: BTreeSet<usize>| {
                let again: NodeSet = nodes.iter().rev().copied().collect();
                set == again && set.iter().eq(nodes.iter().copied()) && set.len() == nodes.len()
            };
            prop_assert!(same(changed(&|set| set.join(&sets[1])), &one | &two));
            prop_assert!(same(changed(&|set| set.keep(&sets[1])), &one & &two));
            prop_assert!(same(changed(&|set| set.subtract(&sets[1])), &one - &two));
            let others = one.iter().filter(|other| **other != node).copied();
            prop_assert!(same(changed(&|set| set.remove(node)), others.clone().collect()));
            let moved = others.map(|other| if other > node { other - 1 } else { other });
            prop_assert!(same(changed(&|set| set.forget(node)), moved.collect()));
            prop_assert_eq!(sets[0].contains(node), one.contains(&node));
        }
    }
}
