//! Collects the tokens that the hosts report, and commits them from time to time.
//!
//! Budgets and the API see the reports at once. A new leader gets the uncommitted sums from the
//! hosts again, so only the loss of a node together with the leader loses any.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::{NodeStatus, Operation, State, commands::RecordUsage, model::Usage, usage_on};
use fleet_proto::host::Counter;
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, FleetName, NodeId};

use super::Leader;

/// Most records in one command.
const RECORDS_MAX: usize = 2_000;

/// Assumed size of a record in a command, in bytes.
const RECORD_BYTES: usize = 128;

/// The reports of the hosts about models.
#[derive(Default)]
pub struct Meters {
    /// Sums that the state may lack.
    uncommitted: Mutex<BTreeMap<(Day, AgentId), Usage>>,
    /// Reasons why the entries of nodes with routes do not work.
    problems: Mutex<BTreeMap<NodeId, String>>,
    /// Reasons why routes fail on each node, by `fleet/route`.
    failing: Mutex<BTreeMap<NodeId, BTreeMap<String, String>>>,
}

/// Returns whether a node may report on an agent, because the agent is there or was there last.
fn may_report(state: &State, node: NodeId, id: &AgentId) -> bool {
    let former = state.agent(id).and_then(|agent| agent.former);
    state.home_of(id) == Some(node) || former.is_some_and(|(former, _)| former == node)
}

impl Meters {
    fn uncommitted(&self) -> MutexGuard<'_, BTreeMap<(Day, AgentId), Usage>> {
        self.uncommitted.lock().expect("no holder panics")
    }

    /// Takes over the counters that a node reports about its own agents.
    pub(super) fn note(&self, state: &State, node: NodeId, counters: Vec<Counter>) {
        let tomorrow = Day::of(clock::now()).0.saturating_add(1);
        let mut uncommitted = self.uncommitted();
        for Counter { agent, day, run, counts } in counters {
            let Ok(agent) = agent.parse::<AgentId>() else { continue };
            if day <= tomorrow && may_report(state, node, &agent) {
                let runs = vec![(run, counts.unwrap_or_default().into())];
                let report = Usage { day: Day(day), agent: agent.clone(), runs };
                uncommitted
                    .entry((Day(day), agent))
                    .and_modify(|it| it.merge(&report))
                    .or_insert(report);
            }
        }
    }

    /// Notes why the entry of a node does not work, or with an empty text that it works.
    pub(super) fn note_problem(&self, node: NodeId, why: String) {
        let mut problems = self.problems.lock().expect("no holder panics");
        if why.is_empty() {
            problems.remove(&node)
        } else {
            problems.insert(node, why)
        };
    }

    /// Replaces the routes that fail on a node.
    pub(super) fn note_failing(&self, node: NodeId, routes: BTreeMap<String, String>) {
        self.failing.lock().expect("no holder panics").insert(node, routes);
    }

    /// Returns a node that is up and on which a route fails, with the reason.
    pub fn failing(&self, state: &State, route: &str) -> Option<(NodeId, String)> {
        let is_up =
            |node| state.nodes().get(node).is_some_and(|it| it.status == NodeStatus::Active);
        let failing = self.failing.lock().expect("no holder panics");
        let mut nodes = failing.iter().filter(|(node, _)| is_up(*node));
        nodes.find_map(|(node, routes)| Some((*node, routes.get(route)?.clone())))
    }

    /// Returns why the entries of nodes do not work.
    pub fn problems(&self) -> BTreeMap<NodeId, String> {
        self.problems.lock().expect("no holder panics").clone()
    }

    /// Returns the latest usage of one day by agent, of one fleet or of all fleets.
    pub fn on(
        &self,
        state: &State,
        day: Day,
        fleet: Option<&FleetName>,
    ) -> BTreeMap<AgentId, Usage> {
        let stored = usage_on(state.usage(), day, fleet);
        let mut all: BTreeMap<AgentId, Usage> =
            stored.map(|it| (it.agent.clone(), it.clone())).collect();
        for report in usage_on(&self.uncommitted(), day, fleet) {
            all.entry(report.agent.clone())
                .and_modify(|it| it.merge(report))
                .or_insert_with(|| report.clone());
        }
        all
    }

    /// Forgets the reports that the state has, and returns the others.
    fn news(&self, state: &State) -> Vec<Usage> {
        let mut uncommitted = self.uncommitted();
        uncommitted.retain(|key, report| {
            state.usage().get(key).is_none_or(|stored| {
                let mut merged = stored.clone();
                merged.merge(report);
                merged != *stored
            })
        });
        uncommitted.values().cloned().collect()
    }
}

/// Commits the reported sums. Never returns.
pub(super) async fn run(leader: Leader) {
    let meters = &leader.meters;
    loop {
        tokio::time::sleep(Duration::from_millis(leader.timers.usage_pause_ms)).await;
        for usage in leader.raft.read(|state| meters.news(state)).chunks(RECORDS_MAX) {
            let record = Operation::RecordUsage(RecordUsage { usage: usage.to_vec() });
            let bytes = usage.len() * RECORD_BYTES;
            if let Err(status) = leader.proposer.commit(None, bytes, Box::new(|_| Ok(record))).await
            {
                tracing::debug!(%status, "the usage of models was not stored");
                break;
            }
            // The state drops a report of a very old day, which must not be repeated for ever.
            let mut uncommitted = meters.uncommitted();
            for committed in usage {
                let key = (committed.day, committed.agent.clone());
                if uncommitted.get(&key) == Some(committed) {
                    uncommitted.remove(&key);
                }
            }
        }
    }
}
