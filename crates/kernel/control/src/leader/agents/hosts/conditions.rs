//! Collects the leader's facts about an agent, from which `fleet_core` derives the condition.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use fleet_core::{
    Agent, State,
    scheduler::condition::{Condition, Facts, Phase, Reason, condition},
};
use fleet_proto::convert::{api::why_unreported, condition as convert};
use fleet_runtime::clock;
use fleet_types::{AgentId, Timestamp};
use tokio::time::Instant;

use super::observations::{Observed, is_current};
use crate::{
    leader::{Budgets, Meters},
    lease::table::Leases,
};

/// Time for which the usage of a fleet is cached, because its sum visits all agents of the fleet.
/// Hosts report their usage as often.
const USAGE_AGE_MAX: Duration = Duration::from_secs(1);

/// The leader's memory between two looks at conditions.
#[derive(Default)]
pub(super) struct Memory {
    /// The conditions whose beginning no report of a host gives.
    began: Mutex<BTreeMap<AgentId, (Reason, Timestamp)>>,
    budgets: Mutex<Option<(Instant, Budgets)>>,
}

impl Memory {
    pub(super) fn clear(&self) {
        self.began.lock().expect("no holder panics").clear();
    }

    fn is_budget_spent(&self, state: &State, meters: &Meters, agent: &Agent) -> bool {
        let mut cache = self.budgets.lock().expect("no holder panics");
        cache.take_if(|(at, _)| at.elapsed() >= USAGE_AGE_MAX);
        let (_, budgets) = cache.get_or_insert_with(|| (Instant::now(), Budgets::default()));
        budgets.is_spent(state, meters, agent)
    }
}

impl Observed {
    /// Returns the condition of an agent.
    pub fn condition(
        &self,
        state: &State,
        agent: &Agent,
        leases: &Leases,
        meters: &Meters,
    ) -> Condition {
        let report = self.shared_report(agent);
        let why_pending: String;
        let mut facts = Facts::default();
        if let Some(said) = &report {
            facts = convert::facts(said);
            if !is_current(said, agent) {
                facts.phase = Phase::Unknown;
            }
        } else {
            facts.phase = convert::phase(self.unreported_state(state, agent));
        }
        if facts.phase == Phase::Pending {
            why_pending = why_unreported(state, agent);
            facts.message = &why_pending;
        }
        let node = agent.placement.as_ref().map(|it| it.node);
        facts.node_silent_ms = node.and_then(|node| leases.age_ms(node)).unwrap_or(0);
        facts.wake_wait_ms =
            self.loads.of(agent).map_or(0, |it| it.waiting_seconds.saturating_mul(1_000));
        facts.is_budget_spent = self.conditions.is_budget_spent(state, meters, agent);
        facts.are_model_calls_failing = meters.are_calls_failing(state, agent);
        let mut began = self.conditions.began.lock().expect("no holder panics");
        // No host reports the end of an agent that never had a node.
        if began.len() > 2 * state.agents().len() {
            began.retain(|id, _| state.agent(id).is_some());
        }
        facts.previous = began.remove(&agent.id).filter(|(_, since)| *since >= agent.created);
        let found = condition(state, agent, &facts, clock::cluster_now());
        if let Some(since) = found
            .since
            .filter(|_| found.reason().is_found_by_leader() || found.since != facts.changed)
        {
            began.insert(agent.id.clone(), (found.reason(), since));
        }
        found
    }
}
