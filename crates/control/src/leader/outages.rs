//! Records each time without a majority that has outlasted a lease.
//!
//! The leader measures the time between two confirmations by a quorum. Its voters tell a new leader
//! when they last heard the previous leader, so a voter that was only cut off adds no outage.

use std::time::Duration;

use fleet_core::{Operation, commands::RecordOutage};
use fleet_runtime::clock;
use tokio::time::sleep;

use super::{Leader, RETRY};

/// Pause between two checks. The record must precede the first fence, which moves agents away.
const POLL: Duration = Duration::from_millis(250);

pub(super) async fn run(leader: Leader, term: u64) {
    loop {
        let gap: Duration = leader.raft.take_longest_gap(term);
        let length_ms: u64 = u64::try_from(gap.as_millis()).unwrap_or(u64::MAX);
        if length_ms >= leader.timing.holder_ms() {
            tracing::warn!(length_ms, "the cluster had no majority for longer than a lease");
            let lease_ms: u64 = leader.timing.lease_ms;
            let record: Operation =
                Operation::RecordOutage(RecordOutage { ended: clock::now(), length_ms, lease_ms });
            while leader.proposer.allows(&record)
                && leader.proposer.submit(record.clone()).await.is_err()
            {
                sleep(RETRY).await;
            }
        }
        sleep(POLL).await;
    }
}
