//! Limits the webhooks that wait for their agents or their answers, and the requests at host names.
//!
//! Neither kind gives its connection up when room is short. So both share one pool, which is
//! smaller than the listener's number of connections.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_types::{AgentId, share};

/// Number of places from which on only small fleets get further ones.
const PLACES_MAX: usize = 1_024;
/// Most places of one agent.
const AGENT_PLACES_MAX: usize = 512;
/// Bytes in memory for which a request takes a further place, so that places limit memory, too.
const PLACE_BYTES: usize = 32 << 10;
/// Shortest pause between two attempts to reach an agent.
pub(super) const PAUSE: Duration = Duration::from_millis(250);
/// Places of an agent with which that pause grows by its own length, which limits the attempts.
const PLACES_PER_PAUSE: usize = 128;

/// The number of places of each agent.
#[derive(Clone, Default)]
pub(super) struct Places(Arc<Mutex<BTreeMap<AgentId, usize>>>);

/// The places of one request. Dropping this value frees them.
pub(super) struct Place {
    places: Places,
    id: AgentId,
    count: usize,
}

impl Places {
    fn taken(&self) -> MutexGuard<'_, BTreeMap<AgentId, usize>> {
        self.0.lock().expect("no holder panics")
    }

    /// Admits a request with `bytes` in memory, unless its agent or its fleet has too many.
    pub(super) fn take(&self, id: &AgentId, bytes: usize) -> Option<Place> {
        let count: usize = 1 + bytes / PLACE_BYTES;
        let mut taken = self.taken();
        let of_fleet: usize = taken.iter().filter(|it| it.0.fleet == id.fleet).map(|it| it.1).sum();
        if !share::has_room(PLACES_MAX, taken.values().sum::<usize>() + count, of_fleet + count) {
            fleet_runtime::held_back::note(&id.fleet, "open requests to agents");
            return None;
        }
        let own: usize = taken.get(id).unwrap_or(&0) + count;
        (own <= AGENT_PLACES_MAX).then(|| {
            taken.insert(id.clone(), own);
            Place { places: self.clone(), id: id.clone(), count }
        })
    }
}

impl Place {
    /// Returns the pause before the request's next attempt.
    pub(super) fn pause(&self) -> Duration {
        let own: usize = self.places.taken().get(&self.id).copied().unwrap_or(0);
        PAUSE * u32::try_from(1 + own / PLACES_PER_PAUSE).expect("an agent has few places")
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.taken();
        let own: usize = taken.remove(&self.id).unwrap_or(0);
        if own > self.count {
            taken.insert(self.id.clone(), own - self.count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requests_of_one_fleet_leave_a_place_for_another_fleet() {
        let places = Places::default();
        let fill = |name: &str, bytes: usize| -> Vec<Place> {
            std::iter::from_fn(|| places.take(&name.parse().unwrap(), bytes)).collect()
        };
        let whole_pool = [fill("f/a", 0), fill("f/b", 0), fill("f/c", 0)];
        assert_eq!(whole_pool.each_ref().map(Vec::len), [AGENT_PLACES_MAX, AGENT_PLACES_MAX, 0]);
        assert_eq!(whole_pool[0][0].pause(), PAUSE * 5);
        assert_eq!(fill("quiet/a", 0).len(), share::assured(PLACES_MAX));
        drop(whole_pool);
        assert!(places.taken().is_empty());
        assert_eq!(fill("f/a", 256 << 10).len(), 56, "large requests hold at most 16 MiB");
    }
}
