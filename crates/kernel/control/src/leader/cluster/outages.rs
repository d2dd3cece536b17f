//! Records each time without a majority that has outlasted a lease.
//!
//! The leader measures the time between two confirmations by a quorum. Its voters tell a new leader
//! when they last heard the previous leader, so a voter that was only cut off adds no outage. They
//! also tell of their latest silence, which a short-lived leader may have left unrecorded.

use std::{ops::Range, time::Duration};

use fleet_core::{Operation, commands::RecordOutage};
use fleet_runtime::clock;
use fleet_types::Timestamp;
use tokio::time::{Instant, sleep};

use crate::leader::{
    Leader, RETRY,
    driver::{Duty, Next, Rhythm, Topic},
};

/// Time after which this task asks for a quorum, so that a time without renewals is no outage.
const UNCONFIRMED_MAX: Duration = Duration::from_millis(1_250);
/// Age from which on an outage stays unrecorded, because its event would mislead.
const INHERITED_MAX: Duration = Duration::from_secs(60);

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the record of a gap that has ended `ago`; none if the leases have outlasted the gap.
fn outage(leader: &Leader, gap: Duration, ago: Duration) -> Option<RecordOutage> {
    let length_ms: u64 = milliseconds(gap);
    (length_ms >= leader.timing.holder_ms()).then(|| RecordOutage {
        ended: Timestamp(clock::cluster_now().0.saturating_sub(milliseconds(ago))),
        length_ms,
        lease_ms: leader.timing.lease_ms,
    })
}

/// Returns the outage that an earlier leader has ended, but has not recorded.
fn inherited(leader: &Leader, term: u64) -> Option<RecordOutage> {
    let silence: Range<Instant> = leader.raft.shared_silence(term);
    let ago: Duration = Some(silence.end.elapsed()).filter(|ago| *ago < INHERITED_MAX)?;
    let found: RecordOutage =
        outage(leader, silence.end.saturating_duration_since(silence.start), ago)?;
    // The middle tells this outage's event from earlier events, even if the clocks differ a little.
    let middle: Timestamp = Timestamp(found.ended.0.saturating_sub(found.length_ms / 2));
    leader.raft.read(|state| state.outages_since(middle).next().is_none()).then_some(found)
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("records of outages", &[]);

pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty, term: u64) {
    let measure = || outage(&leader, leader.raft.take_longest_gap(term), Duration::ZERO);
    // The measured gap is only the last part of an outage that a failed leader has interrupted.
    let mut due: Option<RecordOutage> =
        inherited(&leader, term).into_iter().chain(measure()).max_by_key(|it| it.length_ms);
    loop {
        if let Some(outage) = due {
            let length_ms: u64 = outage.length_ms;
            tracing::warn!(length_ms, "the cluster had no majority for longer than a lease");
            let record: Operation = Operation::RecordOutage(outage);
            while let Err(status) = duty.wait(leader.proposer.submit(record.clone())).await {
                duty.fail(fleet_client::cause(&status));
                sleep(RETRY).await;
            }
        }
        // The record must precede the first fence, which moves agents away.
        let left = UNCONFIRMED_MAX.saturating_sub(leader.raft.since_leader());
        duty.rest_or(Next::Deadline(left.max(RETRY)), leader.raft.gap_ended()).await;
        if leader.raft.since_leader() >= UNCONFIRMED_MAX {
            leader.driver.wake(&[Topic::Raft]);
            // A failure lets the gap grow.
            let _ = duty.wait(leader.raft.linearize()).await;
        }
        due = measure();
    }
}
