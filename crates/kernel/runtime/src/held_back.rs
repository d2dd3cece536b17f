//! Remembers the fleets that a pool of this node has lately refused, so that `status` names them.
//!
//! The notes belong to the process, because the pools lie in crates that do not know each other.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_types::FleetName;
use tokio::time::timeout;

use crate::clock;

/// Time for which a refusal is reported, in milliseconds. The time is below the delay of notifiers,
/// so that a single refusal wakes nobody.
const REPORTED_MS: u64 = 40_000;
/// Wait for a turn that counts as a refusal.
const LONG_WAIT: Duration = Duration::from_secs(3);

/// The time of the latest refusal, by fleet and pool.
type Refusals = BTreeMap<(FleetName, &'static str), u64>;

fn refusals() -> MutexGuard<'static, Refusals> {
    static REFUSALS: Mutex<Refusals> = Mutex::new(BTreeMap::new());
    REFUSALS.lock().expect("no holder panics")
}

/// Notes that a fleet gets no more of a `pool`, which is named in words.
pub fn note(fleet: &FleetName, pool: &'static str) {
    refusals().insert((fleet.clone(), pool), clock::boot_ms());
}

/// Waits for a `turn` of a pool, and notes the fleet while the wait is long.
pub async fn await_turn<T>(
    fleet: &FleetName,
    pool: &'static str,
    turn: impl Future<Output = T>,
) -> T {
    let mut turn = pin!(turn);
    loop {
        match timeout(LONG_WAIT, &mut turn).await {
            Ok(turn) => return turn,
            Err(_) => note(fleet, pool),
        }
    }
}

/// Returns the fleets that were refused lately, each with a list of the pools in words.
pub fn lately() -> BTreeMap<String, String> {
    let (mut refusals, now_ms) = (refusals(), clock::boot_ms());
    refusals.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < REPORTED_MS);
    let mut by_fleet: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (fleet, pool) in refusals.keys() {
        by_fleet.entry(fleet.to_string()).or_default().push(pool);
    }
    by_fleet.into_iter().map(|(fleet, pools)| (fleet, pools.join(", "))).collect()
}
