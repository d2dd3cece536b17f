//! Hands the lead over if the leader's calendar differs from that of most voters.
//!
//! Each entry carries the leader's time, by which schedules fire and records expire. So the
//! proposer holds its entries back while the clock is wrong, and the handover then drops them.

use std::time::Duration;

use tokio::time::sleep;

use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm},
};

/// Pause between two comparisons.
const PAUSE: Duration = Duration::from_secs(1);
/// Time in which the voters tell their times again, because all clocks may have been set at once.
const RECHECK: Duration = Duration::from_millis(500);
/// Longest wait for another voter to take over.
const HANDOVER_MAX: Duration = Duration::from_secs(2);

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("check of the leader's clock", &[]);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    loop {
        if leader.raft.contradicting_clocks().is_some() {
            duty.wait(sleep(RECHECK)).await;
        }
        if let Some(majority) = leader.raft.contradicting_clocks() {
            tracing::warn!("this leader's clock differs from most, so another voter takes over");
            let avoided = &leader.raft.status().voters - &majority;
            duty.wait(leader.raft.transfer_leadership_avoiding(&avoided, HANDOVER_MAX)).await;
        }
        duty.rest(Next::Deadline(PAUSE)).await;
    }
}
