//! 400 days pass: certificates are renewed, months turn, and every store stays bounded.
//!
//! The cluster runs for some seconds around each noon, and the calendar skips the rest of the day.
//! The leader, its term and its session with `n1` last throughout, so no restart hides a leak.
//! Timers, and the ages of entries in memory, see only the running time.

mod certificates;
mod life;
mod stores;

use std::time::Duration;

use fleet_proto::v1::Role;
use fleet_runtime::{Config, clock};
use fleet_testbed::{run_with, skip_calendar};
use fleet_types::Day;

use self::{certificates::Certificates, life::Life, stores::Stores};

const DAYS: u32 = 400;
/// Days after which a new fleet replaces the fleet of the guest.
const GUEST_DAYS: u32 = 4;
const GUESTS: usize = (DAYS / GUEST_DAYS) as usize;
/// Time of day at which the cluster goes on, just before noon.
const MORNING_MS: u64 = 12 * 3_600_000 - 100;

/// Shortens the pauses that would outlast the running time of a day.
fn hurry(config: &mut Config) {
    config.timers.usage_pause_ms = 1_000;
    config.timers.notify_after_ms = 1_000;
    config.timers.notify_calm_ms = 1_000;
}

fn today() -> Day {
    Day::of(clock::now())
}

#[test]
fn slow_400_days_pass() {
    run_with(hurry, async |bed| {
        let life = Life::begin(bed).await;
        bed.join(Role::Worker).await;
        let mut certificates = Certificates::of(bed.node(2));
        let mut stores = Stores::default();
        for day in 1..=DAYS {
            let morning = Day(today().0 + 1).start().plus_ms(MORNING_MS);
            skip_calendar(Duration::from_millis(morning.0 - clock::now().0));
            certificates.tend().await;
            Box::pin(life.pass_day(bed, day)).await;
            if day % 10 == 0 {
                // A longer day lets purges end, and lets problems reach the notifier.
                tokio::time::sleep(Duration::from_secs(5)).await;
                stores.measure(bed, day);
            }
        }
        stores.assert_bounded(bed);
        certificates.assert_renewed();
        life.assert_bills_and_notifications(bed).await;
    });
}
