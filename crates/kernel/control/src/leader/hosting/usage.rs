//! Collects the tokens that the hosts report, and commits them from time to time.
//!
//! Budgets and the API see the reports at once. A new leader gets the uncommitted sums from the
//! hosts again, so only the loss of a node together with the leader loses any.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fleet_core::{
    Agent, Operation, State,
    model::{NodeStatus, PurgeStage, Usage},
};
use fleet_proto::{
    convert::usage::parse_tally,
    host::{Counter, Reserved},
};
use fleet_raft::Node;
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, FleetName, NodeId, NodeName};
use tokio::{sync::Notify, time::Instant};
use tonic::Status;

use crate::{
    leader::{
        Leader, Ledger,
        driver::{Duty, Next, Rhythm},
    },
    proposer::Proposer,
};

/// Assumed size of a total or a line in a command, in bytes.
const ROW_BYTES: usize = 256;

/// Time after which the reservations of a silent node no longer count.
const RESERVATION_TIME: Duration = Duration::from_secs(10);

/// The reservations of a node by fleet, with the time of their report.
type Reservations = (Instant, BTreeMap<String, Reserved>);

/// The reports of the hosts about models.
#[derive(Default)]
pub struct Meters {
    /// The usage.
    pub ledger: Ledger,
    /// Counts the changes of usage and reservations.
    version: AtomicU64,
    /// The latest trial calls to the models of bots.
    pub trials: super::trials::Results,
    /// The models that fail from one node, and answer another.
    pub(in crate::leader) refusals: super::refusals::Refusals,
    /// The most that the open calls of each node may still use.
    reserved: Mutex<BTreeMap<NodeId, Reservations>>,
    /// The index of the log up to which each node has its routes, keys and budgets.
    route_indexes: Mutex<BTreeMap<NodeId, u64>>,
    /// Ends the pause of each exchange with a host, because a caller waits for new budgets.
    pub budgets_awaited: Notify,
    /// Reasons why the entries of nodes with routes do not work.
    problems: Mutex<BTreeMap<NodeId, String>>,
    /// Reasons why routes fail on each node, by `fleet/route`.
    failing: Mutex<BTreeMap<NodeId, BTreeMap<String, String>>>,
    /// Announced ends of models that each node has found, by `fleet/route/model`.
    shutdowns: Mutex<BTreeMap<NodeId, BTreeMap<String, String>>>,
}

/// Returns whether a node may report on an agent, because the agent is there or was there last.
fn may_report(state: &State, node: NodeId, id: &AgentId) -> bool {
    let former = state.agent(id).and_then(|agent| agent.former);
    state.home_of(id) == Some(node) || former.is_some_and(|(former, _)| former == node)
}

impl Meters {
    /// Takes over the counters that a node reports about its own agents.
    pub(in crate::leader) fn note(&self, state: &State, node: NodeId, counters: Vec<Counter>) {
        let tomorrow = Day::of(clock::cluster_now()).0.saturating_add(1);
        for Counter { agent, day, run, counts, lines } in counters {
            let Ok(agent) = agent.parse::<AgentId>() else { continue };
            // A late report completes a known run, even if the agent has moved on or is deleted.
            let is_known = || {
                let usage: Option<Usage> = self.ledger.get(state, Day(day), &agent);
                usage.is_some_and(|it| it.runs.iter().any(|(known, _)| *known == run))
            };
            let is_accepted: bool = match state.tenancy(&agent.fleet) {
                // A purge forgets where the agents were, and takes a last report from each node.
                Some(it) if it.stage == PurgeStage::Nodes => it.nodes.contains(&node),
                _ => may_report(state, node, &agent) || is_known(),
            };
            if day <= tomorrow && is_accepted {
                let runs = vec![(run, parse_tally(counts, lines))];
                self.ledger.note(&Usage { day: Day(day), agent, runs });
                self.version.fetch_add(1, Ordering::Release);
            }
        }
    }

    /// Forgets reports from an earlier term that may belong to a fleet that was purged since.
    pub(in crate::leader) fn forget_purged(&self, state: &State) {
        self.ledger.forget_fleets(|fleet| state.tenancy(fleet).is_some_and(|it| it.purge > 0));
    }

    /// Returns a number that changes after usage or reservations have changed.
    pub(in crate::leader) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Notes that a node has the routes, keys and budgets that follow from the log up to `index`.
    pub(in crate::leader) fn note_routes(&self, node: NodeId, index: u64) {
        self.route_indexes.lock().expect("no holder panics").insert(node, index);
    }

    /// Returns the node of an agent, if that node may still use the routes, keys or budgets from
    /// before the entry `index` of the log.
    pub fn node_with_old_routes<'a>(
        &self,
        state: &'a State,
        agent: &Agent,
        index: u64,
    ) -> Option<&'a NodeName> {
        let node = state.nodes().get(&agent.placement.as_ref()?.node)?;
        let indexes = self.route_indexes.lock().expect("no holder panics");
        let is_behind: bool = indexes.get(&node.id).is_none_or(|known| *known < index);
        (is_behind && node.status == NodeStatus::Active).then_some(&node.name)
    }

    /// Replaces the reservations of a node.
    pub(in crate::leader) fn note_reserved(
        &self,
        node: NodeId,
        fleets: BTreeMap<String, Reserved>,
    ) {
        let mut reserved = self.reserved.lock().expect("no holder panics");
        if reserved.is_empty() && fleets.is_empty() {
            return;
        }
        reserved.insert(node, (Instant::now(), fleets));
        reserved.retain(|_, (at, fleets)| !fleets.is_empty() && at.elapsed() < RESERVATION_TIME);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Returns the sum of a fleet's reservations on all nodes but `node`.
    pub(in crate::leader) fn reserved_elsewhere(
        &self,
        node: NodeId,
        fleet: &FleetName,
    ) -> Reserved {
        let reserved = self.reserved.lock().expect("no holder panics");
        let others = reserved.iter().filter(|(other, _)| **other != node);
        let all = others.filter_map(|(_, (_, fleets))| fleets.get(fleet.as_str()));
        all.fold(Reserved::default(), |sum, it| Reserved {
            tokens: sum.tokens.saturating_add(it.tokens),
            cost: sum.cost.saturating_add(it.cost),
        })
    }

    /// Notes why the entry of a node does not work, or with an empty text that it works.
    pub(in crate::leader) fn note_problem(&self, node: NodeId, why: String) {
        let mut problems = self.problems.lock().expect("no holder panics");
        if why.is_empty() {
            problems.remove(&node)
        } else {
            problems.insert(node, why)
        };
    }

    /// Replaces the routes that fail on a node.
    pub(in crate::leader) fn note_failing(&self, node: NodeId, routes: BTreeMap<String, String>) {
        self.failing.lock().expect("no holder panics").insert(node, routes);
    }

    pub(in crate::leader) fn note_shutdowns(&self, node: NodeId, dates: BTreeMap<String, String>) {
        self.shutdowns.lock().expect("no holder panics").insert(node, dates);
    }

    /// Returns the days on which providers shut models down, by `fleet/route/model`.
    pub fn shutdown_dates(&self) -> BTreeMap<String, String> {
        self.shutdowns
            .lock()
            .expect("no holder panics")
            .values()
            .flat_map(BTreeMap::clone)
            .collect()
    }

    /// Returns why calls fail, by node and by `fleet/route` or `fleet/route/agent`.
    pub fn failures(&self) -> BTreeMap<NodeId, BTreeMap<String, String>> {
        self.failing.lock().expect("no holder panics").clone()
    }

    /// Returns whether an agent's own calls keep failing on its node, or all calls through the
    /// route of its model, which has no fallback.
    pub(in crate::leader) fn are_calls_failing(
        &self,
        state: &State,
        agent: &fleet_core::Agent,
    ) -> bool {
        let all = self.failing.lock().expect("no holder panics");
        let reports = agent.placement.as_ref().and_then(|it| all.get(&it.node));
        let Some(reports) = reports.filter(|it| !it.is_empty()) else { return false };
        let Some(fleet) = state.fleets().get(&agent.id.fleet) else { return false };
        let own = agent.spec.model.split('/').next();
        fleet.models.routes.iter().any(|(name, route)| {
            let key = format!("{}/{name}", fleet.name);
            let is_needed = own == Some(name.as_str()) && route.options.fallback.is_empty();
            is_needed && reports.contains_key(&key)
                || reports.contains_key(&format!("{key}/{}", agent.id.agent))
        })
    }

    /// Returns a node from which a route works that fails from `node`. `route` is `fleet/route`.
    pub fn works_elsewhere(&self, node: NodeId, route: &str) -> Option<NodeId> {
        self.refusals.witness(node, &format!("{route}/"))
    }

    /// Returns why the entries of nodes do not work.
    pub fn problems(&self) -> BTreeMap<NodeId, String> {
        self.problems.lock().expect("no holder panics").clone()
    }

    /// Commits all sums that the hosts have reported.
    ///
    /// # Errors
    /// The error of the proposer. The next call repeats the sums that the state lacks.
    pub async fn commit(&self, raft: &Node, proposer: &Proposer) -> Result<(), Status> {
        for command in raft.read(|state| self.ledger.news(state)) {
            let bytes: usize = command.usage.iter().map(Usage::rows).sum::<usize>() * ROW_BYTES;
            let record: Operation = Operation::RecordUsage(command);
            proposer.commit(None, bytes, Box::new(|_| Ok(record))).await?;
        }
        Ok(())
    }
}

/// Calls [`Meters::commit`] for a duty of the leader.
pub(in crate::leader) async fn commit(leader: &Leader) -> Result<(), Status> {
    leader.meters.commit(&leader.raft, &leader.proposer).await
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("usage of models", &[]);

/// Commits the reported sums. Never returns.
pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    leader.meters.ledger.forget_sums();
    loop {
        duty.rest(Next::Deadline(Duration::from_millis(leader.timers.usage_pause_ms))).await;
        if let Err(status) = duty.wait(commit(&leader)).await {
            duty.fail(fleet_client::cause(&status));
            tracing::debug!(%status, "the usage of models was not stored");
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_core::{Record, model::TokenCounts};

    use super::*;

    #[test]
    fn a_late_report_about_a_deleted_agent_completes_only_a_known_run() {
        let agent: AgentId = "f/a".parse().unwrap();
        let counts = |output| TokenCounts { output, ..TokenCounts::default() };
        let stored = Usage { day: Day(1), agent: agent.clone(), runs: vec![(7, counts(1).into())] };
        let state = State::restore([Record::Usage(stored)]);
        let late = [7, 8].map(|run| Counter {
            agent: agent.to_string(),
            day: 1,
            run,
            counts: Some(counts(5).into()),
            lines: Vec::new(),
        });
        let meters = Meters::default();
        meters.note(&state, NodeId(1), late.into());
        assert_eq!(meters.ledger.get(&state, Day(1), &agent).unwrap().total().output, 5);
    }
}
