//! Divides the bandwidth for copies equally among the fleets that send.
//!
//! Each fleet has its own account, because small rounds never wait, and so can run up any debt.

use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use fleet_types::FleetName;

/// Bytes that this node sends a second for copies, so that agents keep most of the network.
const BYTES_PER_SECOND: u64 = 100 << 20;

/// The time until which the earlier messages of each fleet use its part of the bandwidth.
#[derive(Default)]
pub(super) struct Bandwidth(Mutex<BTreeMap<FleetName, Instant>>);

impl Bandwidth {
    /// Books a message of a fleet, and returns the time until the message may leave.
    pub(super) fn book(&self, fleet: &FleetName, bytes: u64, now: Instant) -> Duration {
        let mut busy_until = self.0.lock().expect("no holder panics");
        busy_until.retain(|_, until| *until > now);
        let begins: Instant = busy_until.remove(fleet).unwrap_or(now);
        let fleets: u64 = busy_until.len() as u64 + 1;
        let takes = Duration::from_micros(bytes * fleets * 1_000_000 / BYTES_PER_SECOND);
        busy_until.insert(fleet.clone(), begins + takes);
        begins - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_debt_of_one_fleet_leaves_another_fleet_half_of_the_bandwidth() {
        let [noisy, quiet]: [FleetName; 2] = ["noisy", "quiet"].map(|it| it.parse().unwrap());
        let (bandwidth, now) = (Bandwidth::default(), Instant::now());
        let wait_s = |fleet: &FleetName, after_s: u64| {
            bandwidth.book(fleet, BYTES_PER_SECOND, now + Duration::from_secs(after_s)).as_secs()
        };
        assert!((0..60).all(|earlier| wait_s(&noisy, 0) == earlier));
        assert_eq!([wait_s(&quiet, 0), wait_s(&quiet, 0)], [0, 2]);
        assert_eq!([wait_s(&quiet, 60), wait_s(&quiet, 60)], [0, 1]);
    }
}
