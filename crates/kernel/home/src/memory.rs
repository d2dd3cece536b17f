//! Shares the memory for the indexes of copies among the fleets of a node.
//!
//! An index lives in the daemon, so no agent's limit counts it, and the end of the daemon would end
//! all strict agents. The memory is a pool by the rule of [`fleet_types::share`].

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use fleet_types::{FleetName, share};

/// The memory of all indexes on a node.
#[derive(Debug)]
pub struct IndexMemory {
    limit: usize,
    by_fleet: Mutex<BTreeMap<FleetName, usize>>,
}

/// The part of the memory that one index holds, until this value is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    memory: Arc<IndexMemory>,
    fleet: FleetName,
    bytes: usize,
}

impl IndexMemory {
    /// Returns a pool of `limit` bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, by_fleet: Mutex::default() })
    }
}

impl Claim {
    pub(crate) fn new(memory: &Arc<IndexMemory>, fleet: &FleetName) -> Self {
        Self { memory: memory.clone(), fleet: fleet.clone(), bytes: 0 }
    }

    pub(crate) fn is_in(&self, memory: &Arc<IndexMemory>) -> bool {
        Arc::ptr_eq(&self.memory, memory)
    }

    /// Notes that the index takes `bytes` from now on. Returns false if its fleet may not grow.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let mut by_fleet = self.memory.by_fleet.lock().expect("no holder panics");
        let own: usize = by_fleet.get(&self.fleet).unwrap_or(&0) - self.bytes + bytes;
        let total = || by_fleet.values().sum::<usize>() - self.bytes + bytes;
        if bytes > self.bytes && !share::has_room(self.memory.limit, total(), own) {
            return false;
        }
        match own {
            0 => by_fleet.remove(&self.fleet),
            _ => by_fleet.insert(self.fleet.clone(), own),
        };
        self.bytes = bytes;
        true
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.resize(0);
    }
}
