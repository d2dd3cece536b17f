//! Finds the records that a full store should forget: those of the fleets beyond their share.
//!
//! # Problem
//! A store that forgets its oldest records lets one busy fleet push out the records of all others.
//!
//! # Choice
//! The store first forgets the oldest records of its largest holder. Only the few holders beyond
//! their share are compared, so the choice costs little with 10,000 fleets.
//!
//! # Guarantees
//! - No record of a holder within its share counts as surplus.
//! - Equal records give equal holdings, so a restored state chooses like the original.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::cmp::Reverse;

use fleet_types::{FleetName, share};

/// The keys of a store with up to `LIMIT` records, by fleet. A lower key means an older record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holdings<K, const LIMIT: usize> {
    keys: BTreeMap<FleetName, BTreeSet<K>>,
    beyond_share: BTreeSet<FleetName>,
}

impl<K, const LIMIT: usize> Default for Holdings<K, LIMIT> {
    fn default() -> Self {
        Self { keys: BTreeMap::new(), beyond_share: BTreeSet::new() }
    }
}

impl<K: Ord, const LIMIT: usize> Holdings<K, LIMIT> {
    const SHARE: usize = share::assured(LIMIT);

    pub(super) fn insert(&mut self, fleet: &FleetName, key: K) {
        let keys = self.keys.entry(fleet.clone()).or_default();
        keys.insert(key);
        if keys.len() == Self::SHARE + 1 {
            self.beyond_share.insert(fleet.clone());
        }
    }

    pub(super) fn remove(&mut self, fleet: &FleetName, key: &K) {
        let Some(keys) = self.keys.get_mut(fleet) else { return };
        keys.remove(key);
        if keys.len() == Self::SHARE {
            self.beyond_share.remove(fleet);
        }
        if keys.is_empty() {
            self.keys.remove(fleet);
        }
    }

    /// Returns the keys beyond the shares: the largest holder first, and its oldest key first.
    pub(super) fn surplus(&self) -> impl Iterator<Item = &K> {
        let mut large: Vec<&BTreeSet<K>> =
            self.beyond_share.iter().filter_map(|fleet| self.keys.get(fleet)).collect();
        large.sort_by_key(|keys| Reverse(keys.len()));
        large.into_iter().flat_map(|keys| keys.iter().take(keys.len() - Self::SHARE))
    }
}
