//! Says who leads and who votes, and wakes the tasks that wait for a change of that.
//!
//! On a follower, openraft's metrics change with every message of the leader. Only one task reads
//! those changes, on the thread of consensus, so that an entry wakes no other thread.

use std::{collections::BTreeSet, sync::Arc};

use fleet_types::NodeId;
use openraft::{
    alias::WatchReceiverOf, async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics,
};
use tokio::{runtime::Handle, sync::watch};
use tokio_util::sync::CancellationToken;

use crate::type_config::TypeConfig;

type Metrics = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// The leader and the members, as far as this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The leader, if this node knows one.
    pub leader: Option<NodeId>,
    /// True if this node is the leader.
    pub is_leader: bool,
    /// The current term.
    pub term: u64,
    /// Members that vote.
    pub voters: BTreeSet<NodeId>,
    /// Members that follow without a vote.
    pub learners: BTreeSet<NodeId>,
    /// True if the voters are changing (joint consensus). Until the change is complete, each
    /// decision needs a majority of the old voters and a majority of the new ones.
    pub is_changing: bool,
}

/// Follows the status of one node.
pub(crate) struct StatusWatch {
    metrics: Metrics,
    published: watch::Sender<RaftStatus>,
    stopped: CancellationToken,
}

impl StatusWatch {
    /// Starts to follow the `metrics` on the `thread` of consensus.
    pub(crate) fn start(thread: &Handle, mut metrics: Metrics) -> Arc<Self> {
        let watch: Arc<Self> = Arc::new(Self {
            metrics: metrics.clone(),
            published: watch::Sender::default(),
            stopped: CancellationToken::new(),
        });
        let publisher: Arc<Self> = watch.clone();
        let stops_when_dropped = watch.stopped.clone().drop_guard();
        thread.spawn(async move {
            while metrics.changed().await.is_ok() {
                publisher.publish();
            }
            drop(stops_when_dropped);
        });
        watch
    }

    pub(crate) fn now(&self) -> RaftStatus {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        RaftStatus {
            leader: metrics.current_leader.map(NodeId),
            is_leader: metrics.current_leader == Some(metrics.id),
            term: metrics.vote.leader_id.term,
            voters: membership.voter_ids().map(NodeId).collect(),
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
            is_changing: membership.get_joint_config().len() > 1,
        }
    }

    fn publish(&self) {
        // Reading under the lock keeps an older status from replacing a newer one.
        self.published.send_if_modified(|known| std::mem::replace(known, self.now()) != *known);
    }

    pub(crate) async fn after(&self, seen: &RaftStatus) -> RaftStatus {
        let mut published: watch::Receiver<RaftStatus> = self.published.subscribe();
        // The caller may have seen a status that the task has not published yet.
        self.publish();
        published.wait_for(|status| status != seen).await.expect("self has the sender").clone()
    }

    /// Waits until Raft has stopped for good.
    pub(crate) async fn stopped(&self) {
        self.stopped.cancelled().await;
    }
}
