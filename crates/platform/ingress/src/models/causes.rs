//! Remembers why the latest call of an agent has failed, if the node knows better than the agent.
//!
//! Runtimes have their own words for errors, and call a spent budget a rate limit or an open bill.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_types::AgentId;
use tokio::time::Instant;

/// Time for which a cause is kept. A runtime gives its turn up sooner.
const KEPT: Duration = Duration::from_secs(600);

/// The spent budgets and full contexts that have failed the latest calls of agents.
#[derive(Default)]
pub struct Causes(Mutex<BTreeMap<AgentId, (Instant, String)>>);

impl Causes {
    fn all(&self) -> MutexGuard<'_, BTreeMap<AgentId, (Instant, String)>> {
        self.0.lock().expect("no holder panics")
    }

    /// Notes the cause of a failed call. Amounts stand only behind the first colon of `why`.
    pub(super) fn note(&self, agent: &AgentId, why: String) {
        let mut all = self.all();
        if all.insert(agent.clone(), (Instant::now(), why)).is_none() {
            all.retain(|_, (at, _)| at.elapsed() < KEPT);
        }
    }

    /// Notes a call that has succeeded, or has failed for another cause.
    pub(super) fn forget(&self, agent: &AgentId) {
        self.all().remove(agent);
    }

    /// Returns the cause for which a call has failed since a time; none after a later call.
    pub fn since(&self, agent: &AgentId, began: Instant) -> Option<String> {
        self.all().get(agent).filter(|(at, _)| *at >= began).map(|(_, why)| why.clone())
    }
}
