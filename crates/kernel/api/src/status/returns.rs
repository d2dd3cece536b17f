//! Remembers when agents first served after the loss of their nodes.
//!
//! The times stay out of the log, like all observed state. A new leader learns from the hosts since
//! when each agent has served without a break, which is the latest possible time of its return.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use fleet_control::lease::table::Leases;
use fleet_core::{Agent, Evidence, scheduler::condition::Condition};
use fleet_runtime::clock;
use fleet_types::{Timestamp, limits::EVENTS_MAX};

/// The beginning of an agent's service on its new node.
#[derive(Clone, Copy)]
pub(crate) struct Return {
    pub(crate) at: Timestamp,
    /// False if an earlier leader has placed the agent, and may have seen it serve earlier.
    pub(crate) is_exact: bool,
}

/// The returns, by the time of the placement and the uid of the agent.
#[derive(Default)]
pub(crate) struct Returns(Mutex<BTreeMap<(Timestamp, u32), Return>>);

impl Returns {
    fn all(&self) -> MutexGuard<'_, BTreeMap<(Timestamp, u32), Return>> {
        self.0.lock().expect("no holder panics")
    }

    /// Notes the condition of an agent.
    pub(crate) fn note(&self, leases: &Leases, agent: &Agent, condition: &Condition) {
        let Some(placement) = &agent.placement else { return };
        let follows_loss: bool =
            matches!(placement.evidence, Evidence::LeaseExpired { .. } | Evidence::Asserted { .. });
        let Some(since) = condition.since.filter(|_| follows_loss && condition.is_serving()) else {
            return;
        };
        let placed: Timestamp = placement.placed;
        let mut all = self.all();
        all.entry((placed, agent.uid)).or_insert_with(|| Return {
            // The host's clock may be behind the leader's.
            at: since.max(placed),
            is_exact: placed.plus_ms(leases.term_age_ms().unwrap_or(0)) >= clock::cluster_now(),
        });
        // Only a placement that still has its event can be listed.
        if all.len() > EVENTS_MAX {
            all.pop_first();
        }
    }

    /// Returns when an agent first served after the placement at this time.
    pub(crate) fn after(&self, agent: &Agent, placed: Timestamp) -> Option<Return> {
        self.all().get(&(placed, agent.uid)).copied()
    }
}
