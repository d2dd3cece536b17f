//! Limits the commands that read conversations.
//!
//! A reader has a control group of its own, so that it neither thaws a sleeper nor counts as the
//! agent's work. The agent's limits do not cover that group, so this file sets others.

use std::{io, path::PathBuf, sync::Arc};

use fleet_process::{Group, limit_network};
use fleet_proto::{host::Assignment, v1::agent_spec::Network};
use fleet_runtime::shares::{Queue, Turn};
use fleet_types::{AgentId, ResourceLimits};

use crate::agent::{context::ClassContext, start::kill_until_empty};

/// Most readers that run on a node, and most of them for one fleet. Further readers wait.
const READERS_MAX: usize = 6;
const FLEET_READERS_MAX: usize = 2;
const MEMORY_BYTES_MAX: u64 = 512 << 20;

static READERS: Queue = Queue::new(READERS_MAX, FLEET_READERS_MAX);

/// The control group of one reader. Dropping this value kills the reader and removes the group.
pub(super) struct ReaderGroup {
    pub(super) group: Group,
    class: Arc<ClassContext>,
    name: String,
    permits: Option<Turn>,
}

impl ReaderGroup {
    /// Waits until a reader of this agent may run.
    pub(super) async fn reserve(class: Arc<ClassContext>, id: &AgentId) -> Self {
        let permits = Some(READERS.take(&id.fleet).await);
        let name = format!("{}.reader-{}", class.group_name(id), rand::random::<u32>());
        Self { group: class.group.at(&name), class, name, permits }
    }

    /// Creates the group without a network, and returns its groups of version 1.
    pub(super) fn create(&self, assignment: &Assignment) -> io::Result<Vec<PathBuf>> {
        self.group.renew().map_err(io::Error::other)?;
        let network = assignment.spec.as_ref().map(|it| it.network()).unwrap_or_default();
        let closed = limit_network(&self.group, &[]);
        // An agent without limits also runs on a kernel that cannot set any.
        if !matches!(network, Network::Unspecified | Network::All) {
            closed?;
        }
        let limits = ResourceLimits { memory_bytes: MEMORY_BYTES_MAX, ..ResourceLimits::default() };
        self.class.limiter.set(&self.name, &limits)
    }
}

impl Drop for ReaderGroup {
    fn drop(&mut self) {
        let group = self.group.clone();
        let class = self.class.clone();
        let name = std::mem::take(&mut self.name);
        let permits = self.permits.take();
        fleet_runtime::spawn(async move {
            kill_until_empty(&group).await;
            // The next daemon removes a group that stays.
            let _ = group.remove();
            class.limiter.remove(&name);
            drop(permits);
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn the_readers_of_one_fleet_hold_up_no_other_fleet() {
        let take = |fleet: &str| READERS.take(&fleet.parse().unwrap()).now_or_never();
        let held: Vec<_> = (0..READERS_MAX).filter_map(|_| take("busy")).collect();
        assert_eq!(held.len(), FLEET_READERS_MAX);
        assert!(take("other").is_some());
    }
}
