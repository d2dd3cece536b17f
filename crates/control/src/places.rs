//! Limits open calls, in total and for each fleet, by the rule of [`fleet_types::share`].

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_types::{FleetName, share};

#[derive(Default)]
struct Taken {
    total: usize,
    by_fleet: BTreeMap<Option<FleetName>, usize>,
}

/// A pool of places. Clones share it.
#[derive(Clone)]
pub struct Places {
    limit: usize,
    taken: Arc<Mutex<Taken>>,
}

/// A place, which is free again when this value is dropped.
pub struct Place {
    pool: Places,
    fleet: Option<FleetName>,
}

impl Places {
    /// Creates a pool with `limit` places, and the reserve beyond them.
    pub fn new(limit: usize) -> Self {
        Self { limit, taken: Arc::default() }
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().expect("no holder panics")
    }

    /// Returns whether all places are free.
    pub fn is_unused(&self) -> bool {
        self.taken().total == 0
    }

    /// Takes a place for a fleet, or with none for a caller of the whole cluster. Returns none if
    /// the pool or the fleet's share is used up.
    pub fn take(&self, fleet: Option<&FleetName>) -> Option<Place> {
        let fleet = fleet.cloned();
        let mut taken = self.taken();
        let own = taken.by_fleet.get(&fleet).unwrap_or(&0) + 1;
        let is_beyond_share = fleet.is_some() && own > share::most(self.limit);
        if is_beyond_share || !share::has_room(self.limit, taken.total + 1, own) {
            return None;
        }
        taken.total += 1;
        taken.by_fleet.insert(fleet.clone(), own);
        Some(Place { pool: self.clone(), fleet })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.pool.taken();
        taken.total -= 1;
        if let Some(own @ 2..) = taken.by_fleet.remove(&self.fleet) {
            taken.by_fleet.insert(self.fleet.take(), own - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fleet_gets_a_quarter_and_a_full_pool_still_admits_a_small_fleet() {
        let places = Places::new(256);
        let take_all = |fleet: &str| -> Vec<Place> {
            std::iter::from_fn(|| places.take(fleet.parse().ok().as_ref())).collect()
        };
        let taken = ["a", "", "b"].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [64, 192, 4]);
        drop(taken);
        assert!(places.is_unused() && places.taken().by_fleet.is_empty());
    }
}
