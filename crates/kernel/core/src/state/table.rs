//! A map of records that notes its own changes.
//!
//! A node stores only the records that an entry has changed. A table offers no way to change a
//! record without a note, so that no change can miss the disk.

use alloc::collections::{
    BTreeMap, BTreeSet,
    btree_map::{Iter, Keys, Range, Values},
};
use core::{
    borrow::Borrow,
    ops::{Deref, RangeBounds},
};

use super::visits::{Visiting, Visits};

/// The records of one kind. Readers use the table like a [`BTreeMap`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table<K, V> {
    rows: BTreeMap<K, V>,
    changed: BTreeSet<K>,
    visits: Visits,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { rows: BTreeMap::new(), changed: BTreeSet::new(), visits: Visits::default() }
    }
}

impl<K, V> Deref for Table<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

impl<K: Ord, V> Table<K, V> {
    /// Returns how many records readers have visited; 0 in an optimised build.
    pub fn visits(&self) -> u64 {
        self.visits.count()
    }

    /// Counts each of the `items` as a visit to a record.
    pub(super) fn visiting<I>(&self, items: I) -> Visiting<'_, I> {
        Visiting { items, visits: &self.visits }
    }

    /// Returns the record with a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.visits.add_one();
        self.rows.get(key)
    }

    /// Returns all keys with their records, in order.
    pub fn iter(&self) -> Visiting<'_, Iter<'_, K, V>> {
        self.visiting(self.rows.iter())
    }

    /// Returns all keys in order.
    pub fn keys(&self) -> Visiting<'_, Keys<'_, K, V>> {
        self.visiting(self.rows.keys())
    }

    /// Returns all records in the order of their keys.
    pub fn values(&self) -> Visiting<'_, Values<'_, K, V>> {
        self.visiting(self.rows.values())
    }

    /// Returns the keys in a range with their records, in order.
    pub fn range(&self, keys: impl RangeBounds<K>) -> Visiting<'_, Range<'_, K, V>> {
        self.visiting(self.rows.range(keys))
    }
}

impl<K: Clone + Ord, V> Table<K, V> {
    /// Returns a table of records that are stored already, and therefore count as unchanged.
    pub(super) fn restore(rows: impl IntoIterator<Item = (K, V)>) -> Self {
        // A map that is built in one step takes less time and memory.
        Self { rows: rows.into_iter().collect(), ..Self::default() }
    }

    /// Adds or replaces a record.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.changed.insert(key.clone());
        self.rows.insert(key, value);
    }

    /// Removes a record and returns it.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (key, value) = self.rows.remove_entry(key)?;
        self.changed.insert(key);
        Some(value)
    }

    /// Returns a record for a change. The record counts as changed even if the caller only reads.
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let value = self.rows.get_mut(key)?;
        self.changed.insert(key.clone());
        Some(value)
    }

    /// Returns the keys of the records that changed or were removed since the last call.
    pub(super) fn take_changed(&mut self) -> impl Iterator<Item = K> + use<K, V> {
        core::mem::take(&mut self.changed).into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_names_each_changed_record_once() {
        let mut table = Table::restore([(1, 'a'), (2, 'b'), (3, 'c')]);
        *table.get_mut(&1).unwrap() = 'x';
        assert_eq!(table.remove(&2), Some('b'));
        table.insert(4, 'd');
        table.insert(4, 'e');
        assert_eq!(table.remove(&5), None);
        assert_eq!(table.get_mut(&6), None);
        assert_eq!(table.take_changed().collect::<Vec<_>>(), [1, 2, 4]);
        assert_eq!(table, Table::restore([(1, 'x'), (3, 'c'), (4, 'e')]));
    }
}
