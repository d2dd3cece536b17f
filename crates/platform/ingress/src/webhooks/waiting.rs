//! Limits the webhooks that wait for their agents or their answers, and the requests at host names.
//!
//! Neither kind gives its connection up when room is short. So both share one pool, which is
//! smaller than the listener's number of connections.

use std::time::Duration;

use fleet_runtime::shares::{Part, Pool};
use fleet_types::{AgentId, FleetName};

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

/// The places of one listener.
pub(super) struct Places {
    of_fleets: Pool<FleetName>,
    of_agents: Pool<AgentId>,
}

/// The places of one request. Dropping this value frees them.
pub(super) struct Place {
    _of_fleet: Part<FleetName>,
    of_agent: Part<AgentId>,
}

impl Default for Places {
    fn default() -> Self {
        let of_fleets: Pool<FleetName> = Pool::with_reserve(PLACES_MAX);
        Self { of_fleets, of_agents: Pool::per_key(AGENT_PLACES_MAX) }
    }
}

impl Places {
    /// Admits a request with `bytes` in memory, unless its agent or its fleet has too many.
    pub(super) fn take(&self, id: &AgentId, bytes: usize) -> Option<Place> {
        let count: usize = 1 + bytes / PLACE_BYTES;
        let Some(_of_fleet) = self.of_fleets.take_many(id.fleet.clone(), count) else {
            fleet_runtime::held_back::note(&id.fleet, "open requests to agents");
            return None;
        };
        Some(Place { _of_fleet, of_agent: self.of_agents.take_many(id.clone(), count)? })
    }
}

impl Place {
    /// Returns the pause before the request's next attempt.
    pub(super) fn pause(&self) -> Duration {
        let own: usize = self.of_agent.amount_of_key();
        PAUSE * u32::try_from(1 + own / PLACES_PER_PAUSE).expect("an agent has few places")
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::share;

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
        assert!(places.of_fleets.is_unused() && places.of_agents.is_unused());
        assert_eq!(fill("f/a", 256 << 10).len(), 56, "large requests hold at most 16 MiB");
    }
}
