//! Keeps the cluster's time at that of most voters.
//!
//! Each entry carries that time, by which schedules fire and records expire. While no majority
//! agrees, the last agreed time runs on by a steady clock.

use std::time::Duration;

use fleet_runtime::clock;
use tokio::time::sleep;

use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm},
};

/// Pause between two comparisons.
const PAUSE: Duration = Duration::from_secs(1);
/// Time in which the voters tell their times again, because their last answers may have been late.
const RECHECK: Duration = Duration::from_millis(500);

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("comparison of the voters' clocks", &[]);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    loop {
        if leader.raft.agreeing_clocks().is_some_and(|it| !it.is_own) {
            duty.wait(sleep(RECHECK)).await;
        }
        if let Some(agreement) = leader.raft.agreeing_clocks() {
            clock::set_agreed(Some(agreement.time));
        }
        duty.rest(Next::Deadline(PAUSE)).await;
    }
}
