//! Counts how often each value occurs, and reports when the last occurrence is removed.

use alloc::collections::{BTreeMap, btree_map::Entry};

/// Number of occurrences of each value. Values without an occurrence are not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Counter<K>(BTreeMap<K, usize>);

impl<K> Default for Counter<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Counter<K> {
    /// Adds an occurrence of a value.
    pub(crate) fn add(&mut self, one: K) {
        *self.0.entry(one).or_default() += 1;
    }

    /// Removes an occurrence of a value. Returns whether it was the last.
    pub(crate) fn remove(&mut self, one: K) -> bool {
        let Entry::Occupied(mut count) = self.0.entry(one) else { return false };
        *count.get_mut() -= 1;
        let was_last = *count.get() == 0;
        if was_last {
            count.remove();
        }
        was_last
    }

    /// Returns the distinct values in ascending order.
    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = &K> {
        self.0.keys()
    }

    /// Returns the largest value.
    pub(crate) fn last(&self) -> Option<&K> {
        self.0.last_key_value().map(|(last, _)| last)
    }
}
