//! Removes old log entries after a snapshot, but not while a follower still needs them.
//!
//! A follower that lacks removed entries gets the snapshot, and then the entries committed since.
//! In a busy cluster the leader may finish another snapshot before the first one has arrived. If
//! the leader then removed the entries before the new snapshot, the follower would need that
//! snapshot too, and so on without an end. A leader with such a follower therefore removes nothing
//! here. openraft alone removes entries then, and keeps the newest
//! [`LogLimits::held`](crate::LogLimits::held) behind the snapshot.

use std::time::Duration;

use openraft::{
    Instant, Raft, metrics::RaftMetrics, type_config::async_runtime::watch::WatchReceiver,
};

use crate::{
    state_machine::StateMachine,
    type_config::{LogId, TypeConfig},
};

/// Pause between two checks of whether entries can be removed.
const PAUSE: Duration = Duration::from_secs(1);
/// Entries are not kept for a follower that has not answered for this long. Installing a snapshot
/// takes seconds, so that a follower which does so still counts.
const SILENCE: Duration = Duration::from_secs(60);

/// Removes entries older than the last `kept` before the snapshot, as soon as no follower needs
/// them.
///
/// Runs until Raft stops.
pub(crate) async fn run(raft: Raft<TypeConfig, StateMachine>, kept: u64) {
    loop {
        tokio::time::sleep(PAUSE).await;
        let end = purge_index(&raft.metrics().borrow_watched(), kept);
        if let Some(end) = end
            && raft.trigger().purge_log(end).await.is_err()
        {
            return;
        }
    }
}

/// Returns the index up to which entries can be removed now, or nothing when all must stay.
fn purge_index(metrics: &RaftMetrics<TypeConfig>, kept: u64) -> Option<u64> {
    let end = metrics.snapshot.as_ref()?.index().checked_sub(kept)?;
    let is_before = |id: &Option<LogId>| id.as_ref().is_none_or(|id| id.index() < end);
    let answers = |node| {
        let answered = metrics.heartbeat.as_ref().and_then(|all| all.get(node)?.as_ref());
        answered.is_some_and(|at| at.elapsed() < SILENCE)
    };
    let mut followers = metrics.replication.iter().flatten();
    let is_lacked = followers.any(|(node, matched)| is_before(matched) && answers(node));
    (is_before(&metrics.purged) && !is_lacked).then_some(end)
}

#[cfg(test)]
mod tests {
    use openraft::type_config::TypeConfigExt;

    use super::*;
    use crate::type_config::LeaderId;

    fn log_id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 1, node_id: 1 }, index)
    }

    /// Returns the metrics of a leader whose snapshot ends at entry 100. Each item of `followers`
    /// is the last entry that one follower has.
    fn leader(followers: &[Option<u64>]) -> RaftMetrics<TypeConfig> {
        let mut metrics = RaftMetrics::new_initial(1);
        metrics.snapshot = Some(log_id(100));
        let matched = followers.iter().map(|at| at.map(log_id));
        metrics.replication = Some((2..).zip(matched).collect());
        let answered = followers.iter().map(|_| Some(TypeConfig::now().into()));
        metrics.heartbeat = Some((2..).zip(answered).collect());
        metrics
    }

    #[test]
    fn entries_that_a_follower_needs_are_kept() {
        assert_eq!(purge_index(&leader(&[Some(90), Some(120)]), 10), Some(90));
        assert_eq!(purge_index(&leader(&[Some(89), Some(120)]), 10), None);
        assert_eq!(purge_index(&leader(&[None]), 10), None, "the follower is receiving a snapshot");
    }

    #[test]
    fn entries_are_not_kept_for_a_silent_follower() {
        let mut metrics = leader(&[Some(20)]);
        assert_eq!(purge_index(&metrics, 10), None);
        let long_ago = TypeConfig::now() - SILENCE;
        metrics.heartbeat = Some([(2, Some(long_ago.into()))].into());
        assert_eq!(purge_index(&metrics, 10), Some(90));
    }

    #[test]
    fn entries_are_removed_only_once() {
        let mut metrics = leader(&[]);
        metrics.purged = Some(log_id(90));
        assert_eq!(purge_index(&metrics, 10), None);
        assert_eq!(purge_index(&metrics, 9), Some(91));
        assert_eq!(purge_index(&metrics, 101), None);
    }
}
