//! Tries the new key of a route at once, so that no customer finds the mistake.
//!
//! A key that replaces another is stored only after its trial has ended, however slow the model is.
//! A provider that gives no verdict keeps the key out, too. With `allow_refused_key`, a leaked key
//! stays replaceable during an outage.

use std::time::Duration;

use fleet_control::leader::hosting::trials::Trials;
use fleet_core::{ChangeState, Fleet, State, model::Rollout};
use fleet_proto::{
    convert,
    error::status,
    v1::{self, ModelTrial, SetSecretResponse, model_trial::State as Verdict},
};
use fleet_types::{AgentName, FleetName, SecretName};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

use crate::Api;

/// Time after which `SetSecret` answers without a result for a value that is stored already,
/// because most clients repeat a call after 5 s. An update waits as long for the nodes.
const RESULT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for the nodes to get a key. With the longest trial, a call lasts under 230 s.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(25);
/// Pause between two looks in that wait.
const ARRIVAL_PAUSE: Duration = Duration::from_millis(100);

/// Fails if a route has refused the value that is to replace `secret`, or could not try the value.
pub(crate) fn check_accepted(secret: &SecretName, tried: &SetSecretResponse) -> Result<(), Status> {
    let find = |verdict: Verdict| tried.route_trials.iter().find(|(_, it)| it.state() == verdict);
    let obstacle =
        [Verdict::KeyRefused, Verdict::Pending, Verdict::Unavailable].into_iter().find_map(find);
    let Some((route, trial)) = obstacle else { return Ok(()) };
    if trial.state() != Verdict::KeyRefused {
        let why: String = format!(
            "secret {secret} keeps its value, because route {route} could not try the new one \
             ({}): try again, or call with --allow-refused-key (allow_refused_key)",
            trial.message
        );
        let named = [("route", route.as_str())];
        return Err(status(Code::FailedPrecondition, "KEY_UNTRIED", why, &named));
    }
    let why: String = format!(
        "secret {secret} keeps its value, because route {route} fails with the new one: {}, or \
         call with --allow-refused-key (allow_refused_key)",
        trial.message
    );
    Err(status(Code::FailedPrecondition, "KEY_REFUSED", why, &[("route", route.as_str())]))
}

/// Returns the error for a stored change that `node` does not have yet.
fn stored_without(node: &str, why: String) -> Status {
    status(Code::Unavailable, "NODE_UNREACHABLE", why, &[("node", node), ("outcome", "stored")])
}

/// Returns the agents whose nodes must learn of a change. An empty list stands for the whole fleet.
fn budgeted_agents<'a>(fleet: &Fleet, change: &'a Rollout) -> Option<&'a [AgentName]> {
    // The nodes have nothing of a fleet without routes, unless the change removed the last.
    let has_routes: bool = !fleet.models.routes.is_empty();
    change.budgeted_agents().filter(|_| has_routes || change.may_change_routes())
}

impl Api {
    pub(crate) fn trials(&self) -> Trials<'_> {
        Trials { identity: &self.identity, keys: &self.secrets.sealing, meters: &self.meters }
    }

    /// Waits until the nodes of a fleet's agents use the value that a secret of a route had at the
    /// entry `index` of the log, because the owner may revoke the previous key right afterwards.
    pub(crate) async fn await_key(
        &self,
        fleet: &FleetName,
        secret: &SecretName,
        index: u64,
    ) -> Result<(), Status> {
        let is_used = |state: &State| {
            let fleet = state.fleets().get(fleet);
            fleet.is_some_and(|it| it.models.routes_with(secret).next().is_some())
        };
        if !self.raft.read(is_used) {
            return Ok(());
        }
        let late: Option<String> = self.late_node(fleet, &[], index, ARRIVAL_TIMEOUT).await;
        let Some(node) = late else { return Ok(()) };
        let why: String = format!(
            "secret {secret} has its new value, but node {node} does not answer, and may still use \
             the previous one: repeat the call before you revoke that key"
        );
        Err(stored_without(&node, why))
    }

    /// Waits until the nodes use the routes and budgets of a fleet's change `number`, because the
    /// next call to a model could overspend. Number 0 stands for no change.
    ///
    /// The stored change says what to wait for, so that a repeated request waits, too.
    pub(crate) async fn await_budgets(&self, fleet: &FleetName, number: u64) -> Result<(), Status> {
        let budgeted = |state: &State| {
            let record = state.fleets().get(fleet)?;
            let rollouts = state.rollouts(record);
            Some(budgeted_agents(record, rollouts.get(number)?)?.to_vec())
        };
        let Some(only) = self.raft.read(budgeted) else { return Ok(()) };
        let index: u64 = *self.raft.applied_index().borrow();
        self.meters.budgets_awaited.notify_waiters();
        let late: Option<String> = self.late_node(fleet, &only, index, RESULT_TIMEOUT).await;
        let Some(node) = late else { return Ok(()) };
        let why: String = format!(
            "the change is stored, but node {node} may use the previous routes and budgets until \
             it answers again"
        );
        Err(stored_without(&node, why))
    }

    /// Returns the changes of a fleet that are done, but whose routes or budgets a node may lack.
    ///
    /// They appear as running, because a caller that finds nothing to change must still wait.
    pub(crate) fn unconfirmed_changes(&self, state: &State, name: &FleetName) -> Vec<v1::Change> {
        let Some(fleet) = state.fleets().get(name) else { return Vec::new() };
        let rollouts = state.rollouts(fleet);
        let show = |change: &Rollout| {
            let only: &[AgentName] = budgeted_agents(fleet, change)?;
            let node: String = self.lacking_node(state, name, only, change.since.0)?;
            let mut shown: v1::Change = convert::change::change(name, change);
            shown.set_state(v1::change::State::Running);
            shown.waits_for = format!("node {node} has yet to get its routes and budgets");
            Some(shown)
        };
        rollouts.list.iter().filter(|it| it.state == ChangeState::Done).filter_map(show).collect()
    }

    /// Returns a node of a fleet's agents that may lack the routes of the entry `index`. Unless it
    /// is empty, `only` limits the agents.
    fn lacking_node(
        &self,
        state: &State,
        fleet: &FleetName,
        only: &[AgentName],
        index: u64,
    ) -> Option<String> {
        let mut agents =
            state.fleet_agents(fleet).filter(|it| only.is_empty() || only.contains(&it.id.agent));
        let node = agents.find_map(|it| self.meters.node_with_old_routes(state, it, index))?;
        Some(node.to_string())
    }

    /// Waits until [`Self::lacking_node`] finds no node, or returns the one left at `limit`.
    async fn late_node(
        &self,
        fleet: &FleetName,
        only: &[AgentName],
        index: u64,
        limit: Duration,
    ) -> Option<String> {
        let lacking = |state: &State| self.lacking_node(state, fleet, only, index);
        let began: Instant = Instant::now();
        loop {
            let node: String = self.raft.read(lacking)?;
            if began.elapsed() >= limit {
                return Some(node);
            }
            sleep(ARRIVAL_PAUSE).await;
        }
    }

    /// Tries the routes that use a secret, and returns a response with only the results.
    ///
    /// A `candidate` takes the place of the stored value, and its trials run to their end, which
    /// takes at most 200 s. Routes that lack a value are not tried.
    pub(crate) async fn try_key(
        &self,
        fleet: &FleetName,
        secret: &SecretName,
        candidate: Option<&str>,
        began: Instant,
    ) -> SetSecretResponse {
        let candidate = candidate.map(|value| (secret, value));
        let own = self.raft.id();
        let mut calls = Vec::new();
        self.raft.read(|state| {
            let Some(fleet) = state.fleets().get(fleet) else { return };
            for name in fleet.models.routes_with(secret) {
                // The cluster knows no harmless request for any other API.
                if fleet.models.routes[name].api == fleet_core::model::ModelApi::Http {
                    continue;
                }
                // The owner sets the secrets of a route one by one.
                if fleet.models.routes[name].secrets().all(|it| state.has_value(fleet, it)) {
                    let (call, has_bots) =
                        self.trials().try_key(state, fleet, name, own, candidate);
                    // A slow call goes on, so that `status` names a late refusal.
                    calls.push((name.to_string(), fleet_runtime::spawn(call), has_bots));
                }
            }
        });
        let mut response = SetSecretResponse::default();
        for (route, call, has_bots) in calls {
            let ended = match candidate {
                Some(_) => Some(call.await),
                None => timeout_at(began + RESULT_TIMEOUT, call).await.ok(),
            };
            let trial = ended.and_then(Result::ok).unwrap_or_else(|| ModelTrial {
                state: Verdict::Pending.into(),
                message: "the provider has not answered yet".into(),
            });
            response.breaks_bots |= has_bots && trial.state() == Verdict::KeyRefused;
            response.route_trials.insert(route, trial);
        }
        response
    }
}
