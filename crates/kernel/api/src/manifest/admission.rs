//! Limits what manifests take from the leader.
//!
//! An open call holds its manifest for as long as it waits, so it has a [`Share`] of a pool that
//! grows with the manifest. Reading and comparing take far more for a moment, so they need a
//! [`Turn`].

use std::sync::Arc;

use fleet_proto::error::status;
use fleet_runtime::shares::{self, Part, Pool, Queue, in_turn};
use fleet_types::{
    FleetName,
    limits::{MANIFEST_CALLS_MAX, MANIFEST_CALLS_PER_FLEET_MAX},
};
use tonic::{Code, Status};

/// Most calls that read or compare a manifest at the same time.
const TURNS_MAX: usize = 2;

/// The open calls.
pub(super) struct Admission {
    /// Their weights by the first fleet of their grants; none for callers of the whole cluster.
    weights: Pool<FleetName>,
    /// One fleet may have all turns, but the fleets alternate while several wait.
    turns: Queue<Option<FleetName>>,
}

impl Default for Admission {
    fn default() -> Self {
        let weights: Pool<FleetName> = Pool::new(MANIFEST_CALLS_MAX, MANIFEST_CALLS_PER_FLEET_MAX);
        Self { weights, turns: Queue::new(TURNS_MAX, TURNS_MAX) }
    }
}

impl Admission {
    /// Admits a call that holds `bytes`, if the pool has room.
    pub(super) fn admit(
        self: &Arc<Self>,
        fleet: Option<FleetName>,
        bytes: usize,
    ) -> Result<Share, Status> {
        let weight: Part<FleetName> = self.weights.empty_part(fleet.clone());
        let mut share = Share { pool: self.clone(), fleet, weight };
        share.resize(bytes)?;
        Ok(share)
    }
}

/// The part of the pool that one call holds.
pub(super) struct Share {
    pool: Arc<Admission>,
    fleet: Option<FleetName>,
    weight: Part<FleetName>,
}

impl Share {
    /// Notes that the call holds `bytes` from now on, if the pool has room.
    pub(super) fn resize(&mut self, bytes: usize) -> Result<(), Status> {
        // A single call within the limits of manifests must always fit.
        let weight = (1 + (bytes >> 20)).min(MANIFEST_CALLS_PER_FLEET_MAX);
        if !self.weight.resize(weight) {
            let why = "the leader holds too many manifests: try again when other calls have ended";
            return Err(status(Code::Unavailable, "OVERLOADED", why, &[]));
        }
        Ok(())
    }

    /// Waits for a turn.
    pub(super) async fn turn(&self) -> Turn {
        Turn(Arc::new(self.pool.turns.take(&self.fleet).await))
    }
}

/// The permission to read or compare a manifest.
pub(super) struct Turn(Arc<shares::Turn>);

impl Turn {
    /// Runs `work` beside the threads of the API. The turn lasts until the work has ended, even if
    /// the caller hangs up.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        in_turn(self.0.clone(), work).await.map_err(|error| Status::internal(error.to_string()))?
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn one_fleet_leaves_room_for_others_and_an_ended_call_frees_its_share() {
        let pool = Arc::new(Admission::default());
        let admit = |fleet: &str, bytes| pool.admit(fleet.parse().ok(), bytes);
        let large = admit("a", usize::MAX).unwrap();
        assert!(admit("a", 0).is_err());
        let mut small = admit("b", 0).unwrap();
        let rest: Vec<Share> = (0..1_000).map_while(|_| admit("", 0).ok()).collect();
        assert_eq!(rest.len(), MANIFEST_CALLS_MAX - MANIFEST_CALLS_PER_FLEET_MAX - 1);
        assert!(small.resize(1 << 20).is_err());
        drop(large);
        assert!(small.resize(1 << 20).is_ok() && admit("a", 0).is_ok());
    }

    #[test]
    fn a_fleet_gets_its_turn_before_the_further_manifests_of_a_busy_fleet() {
        let pool = Arc::new(Admission::default());
        let [busy, quiet] = ["busy", "quiet"].map(|it| pool.admit(it.parse().ok(), 0).unwrap());
        let mut running: Vec<Turn> =
            (0..TURNS_MAX).map(|_| busy.turn().now_or_never().unwrap()).collect();
        let mut waiting = [&busy, &quiet].map(|it| Box::pin(it.turn()));
        assert!(waiting.iter_mut().all(|it| it.as_mut().now_or_never().is_none()));
        running.pop();
        assert!(waiting[1].as_mut().now_or_never().is_some());
    }
}
