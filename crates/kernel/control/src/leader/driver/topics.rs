//! Sorts changes into the topics that loops follow.

use std::time::Duration;

use fleet_core::Key;
use fleet_raft::Node;
use fleet_runtime::clock;
use tokio::{
    sync::broadcast::error::RecvError,
    time::{Instant, sleep},
};

use super::Driver;

/// Pause between two comparisons of the calendar with the timers. A larger difference is a step.
const CLOCK_CHECK: Duration = Duration::from_secs(1);

/// A kind of change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// Anything may have changed.
    Unknown,
    /// Any record.
    Records,
    /// The records of nodes, of their ports and of the cluster.
    Nodes,
    /// The records of agents, and of the HOMEs of deleted agents.
    Agents,
    /// Fleets, with their secrets and files.
    Fleets,
    /// Tasks.
    Tasks,
    /// The target and the runs of backups.
    Backups,
    /// Stored webhooks.
    Webhooks,
    /// Notifiers.
    Notifiers,
    /// The settings of the cluster's domain.
    Site,
    /// The leader or the members of Raft, or a doubt about the quorum.
    Raft,
    /// The reports of hosts on their agents.
    Reports,
    /// The HOMEs and copies that hosts have, apart from their ages and sizes.
    Homes,
    /// A measurement that may show a sick node.
    Signs,
    /// The requests for moves.
    Requests,
}

impl Topic {
    /// Returns whether a change of this kind concerns a loop that follows `other`.
    pub(super) fn covers(self, other: Self) -> bool {
        self == other || self == Self::Unknown
    }

    fn of(key: &Key) -> Self {
        match key {
            Key::Cluster | Key::Node(_) | Key::Quarantine(..) => Self::Nodes,
            Key::Agent(_) | Key::Home(_) | Key::Purge(_) => Self::Agents,
            Key::Fleet(_) | Key::Secret(..) | Key::Bundle(..) | Key::Tenancy(_) => Self::Fleets,
            Key::Task(_) => Self::Tasks,
            Key::Backups => Self::Backups,
            Key::Webhook(..) => Self::Webhooks,
            Key::Site(_) => Self::Site,
            Key::Notifier(_) => Self::Notifiers,
            Key::Token(_)
            | Key::Request(_)
            | Key::Event(_)
            | Key::Grant(_)
            | Key::Audit(_)
            | Key::Usage(..)
            | Key::MonthlyUsage(..)
            | Key::TaskText(_)
            | Key::Schedule(_)
            | Key::WebhookCounts(_) => Self::Records,
        }
    }
}

async fn announce_records(driver: &Driver, raft: &Node) {
    let mut changes = raft.changes();
    // A loop may have made its first pass before the subscription.
    driver.wake(&[Topic::Unknown]);
    loop {
        let mut topics = match changes.recv().await {
            Ok(keys) => keys.iter().map(Topic::of).chain([Topic::Records]).collect(),
            Err(RecvError::Lagged(_)) => vec![Topic::Unknown],
            Err(RecvError::Closed) => return,
        };
        topics.dedup();
        driver.wake(&topics);
    }
}

/// Lets the loops compute their deadlines again after a step of the calendar clock.
async fn announce_clock_steps(driver: &Driver) {
    loop {
        let date = clock::cluster_now();
        let began = Instant::now();
        sleep(CLOCK_CHECK).await;
        let expected_ms = u128::from(date.0) + began.elapsed().as_millis();
        if expected_ms.abs_diff(clock::cluster_now().0.into()) > CLOCK_CHECK.as_millis() {
            driver.wake(&[Topic::Unknown]);
        }
    }
}

/// Wakes the loops for changed records and for steps of the clock. Never returns.
pub(in crate::leader) async fn announce(driver: &Driver, raft: &Node) {
    tokio::join!(announce_records(driver, raft), announce_clock_steps(driver));
}
