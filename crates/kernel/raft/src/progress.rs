//! Finds the voters that take no entries, and notices when nothing commits.
//!
//! A voter may hold its lease and answer heartbeats while its log stands still. Such a voter is no
//! part of any majority, so nothing may count on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_types::NodeId;
use openraft::{Raft, async_runtime::watch::WatchReceiver};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use crate::{state_machine::StateMachine, type_config::TypeConfig};

/// Pause between two looks at the followers.
const PAUSE: Duration = Duration::from_secs(1);
/// Time without progress from which on a log stands still. A restart of a daemon takes less.
pub const STALL: Duration = Duration::from_secs(10);

/// The logs that stand still, as the leader sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stalls {
    /// The voters that lack entries and take none, or that answer no heartbeat.
    pub voters: BTreeSet<NodeId>,
    /// True if the leader has entries of which none gets committed.
    pub is_commit_stalled: bool,
}

/// The latest result. It is empty on a node that does not lead.
pub(crate) type SharedStalls = Arc<Mutex<Stalls>>;

/// An index, with the latest time at which it rose or had no reason to.
struct Watched {
    index: Option<u64>,
    moved: Instant,
}

impl Watched {
    fn new() -> Self {
        Self { index: None, moved: Instant::now() }
    }

    /// Takes the present index, and returns whether it stands still.
    fn is_stalled(&mut self, index: Option<u64>, is_complete: bool) -> bool {
        if std::mem::replace(&mut self.index, index) < index || is_complete {
            self.moved = Instant::now();
        }
        self.moved.elapsed() >= STALL
    }
}

/// Watches the logs on the `thread` of consensus, until that thread ends.
pub(crate) fn start(thread: &Handle, raft: Raft<TypeConfig, StateMachine>) -> SharedStalls {
    let stalls = SharedStalls::default();
    thread.spawn(watch(raft, stalls.clone()));
    stalls
}

async fn watch(raft: Raft<TypeConfig, StateMachine>, stalls: SharedStalls) {
    // Each follower's entry has its matched index, and the leader's own has the applied index.
    let mut watched: BTreeMap<u64, Watched> = BTreeMap::new();
    let receiver = raft.metrics();
    loop {
        sleep(PAUSE).await;
        let metrics = receiver.borrow_watched();
        let mut found = Stalls::default();
        let voters = metrics.membership_config.membership().voter_ids();
        let voters: Vec<u64> = voters.filter(|_| metrics.replication.is_some()).collect();
        watched.retain(|id, _| voters.contains(id));
        for id in voters {
            let log: &mut Watched = watched.entry(id).or_insert_with(Watched::new);
            if id == metrics.id {
                let applied: Option<u64> = metrics.last_applied.as_ref().map(|it| it.index());
                found.is_commit_stalled =
                    log.is_stalled(applied, applied >= metrics.last_log_index);
                continue;
            }
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&id)?.as_ref());
            let matched: Option<u64> = matched.map(|it| it.index());
            let answered = metrics.heartbeat.as_ref().and_then(|all| *all.get(&id)?);
            let answers = answered.is_some_and(|at| openraft::Instant::elapsed(&*at) < 2 * PAUSE);
            let is_stalled = log.is_stalled(matched, answers && matched >= metrics.last_log_index);
            found.voters.extend(is_stalled.then_some(NodeId(id)));
        }
        *stalls.lock().expect("no holder panics") = found;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_log_stands_still_only_while_it_lacks_entries_and_takes_none() {
        let mut log = Watched::new();
        for (index, is_complete, is_stalled) in [
            (5, false, false),
            (6, false, false),
            (6, true, false),
            (6, false, true),
            (7, false, false),
        ] {
            sleep(STALL).await;
            assert_eq!(log.is_stalled(Some(index), is_complete), is_stalled, "{index}");
        }
    }
}
