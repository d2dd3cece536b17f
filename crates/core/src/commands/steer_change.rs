//! Stops, resumes, ends or undoes the change of a fleet.

use alloc::{boxed::Box, collections::BTreeSet, string::String, vec::Vec};

use fleet_types::{AgentId, FleetName, Revision};

use crate::{
    commands::{Apply, Context, Outcome, change_fleet::definition, evict_agents},
    model::{Agent, Cause, Change, ChangeState, EventKind, Fleet, SecretValue},
    rejection::Rejection,
    rules::{RULES_OF_CHANGES, RULES_OF_LIVE_CHANGES, RULES_OF_SECRET_CHANGES},
    state::{Moment, State},
};

/// Step of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeStep {
    /// The change stops.
    Stop {
        /// Reason, in words.
        why: String,
        /// Agent that gets its previous definition back, because it did not become ready.
        put_back: Option<AgentId>,
        /// True if that agent needs no restart, because it never took the new definition.
        goes_on: bool,
    },
    /// The change goes on.
    Resume,
    /// All agents have their new definitions.
    End,
    /// The fleet and its agents get their previous definitions back.
    Undo,
}

/// Steers the change of a fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteerChange {
    /// The fleet.
    pub fleet: FleetName,
    /// Revision at which the change began. If there is a later change by now, this one is refused.
    pub since: Revision,
    /// The step.
    pub step: ChangeStep,
}

impl Apply for SteerChange {
    fn min_rules(&self) -> u32 {
        // Older rules ignore `goes_on`, so their voters need not read that field.
        RULES_OF_CHANGES
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { rules, revision, .. } = context;
        let fleet = state.fleets().get(&self.fleet).cloned();
        let mut fleet = fleet.ok_or_else(|| Rejection::FleetUnknown(self.fleet.clone()))?;
        let Some(mut change) = fleet.change.take().filter(|change| change.since == self.since)
        else {
            return Err(Rejection::ChangeUnknown(self.fleet.clone()));
        };
        let now = context.now();
        if change.state == ChangeState::Done && self.step != ChangeStep::Undo {
            // Only an undo concerns a change that every agent has.
            return Ok(Outcome::Done(revision));
        }
        change.why.clear();
        match &self.step {
            ChangeStep::Stop { why, put_back, goes_on } => {
                (change.state, change.why) = (ChangeState::Stopped, why.clone());
                if let Some(id) = put_back {
                    // An agent that never got the new definition keeps its present one.
                    let has_new = state.agent(id).is_some_and(|agent| agent.rolled >= change.since);
                    if has_new || rules < RULES_OF_LIVE_CHANGES {
                        self::put_back(rules, state, id, *goes_on, now);
                    }
                    let what = EventKind::ChangeStopped { why: why.clone() };
                    state.record_event(now, None, Some(id.clone()), what);
                }
            }
            ChangeStep::Resume => change.state = ChangeState::Running,
            ChangeStep::End => {
                change.state = ChangeState::Done;
                forget_configs(state, &mut fleet, &change);
            }
            ChangeStep::Undo => change = undo(rules, state, &mut fleet, &change, now),
        }
        fleet.change = Some(change);
        fleet.revision = revision;
        state.put_fleet(fleet);
        Ok(Outcome::Done(revision))
    }
}

/// Gives an agent its previous definition back, and restarts it unless it `goes_on`. The new
/// definition waits again.
fn put_back(rules: u32, state: &mut State, id: &AgentId, goes_on: bool, now: Moment) {
    let Some(mut agent) = state.agent(id).cloned() else { return };
    let Some(before) = agent.before.take() else { return };
    let is_changed = before != agent.spec;
    let former = agent.former.map(|(node, _)| node);
    agent.asked = is_changed.then(|| agent.spec.clone());
    agent.base = agent.base_before;
    agent.restarts += u64::from(!goes_on || rules < RULES_OF_LIVE_CHANGES);
    if rules >= RULES_OF_LIVE_CHANGES {
        agent.rolled = now.revision;
    }
    agent.revision = now.revision;
    state.put_agent(agent);
    if is_changed {
        state.respecify(id, before, now);
        if !has_version(state, id) {
            // The agent moved to this node for its new version.
            evict_agents::evict(state, id, former, Cause::Operator, now);
        }
    }
}

/// Returns whether the node of an agent has the version of the runtime that the agent runs.
fn has_version(state: &State, id: &AgentId) -> bool {
    let has = || {
        let agent = state.agent(id)?;
        let node = state.nodes().get(&agent.placement.as_ref()?.node)?;
        let exact = agent.spec.wants.version.as_ref()?;
        let mut versions = node.report.as_ref()?.versions(&agent.spec.runtime);
        Some(versions.any(|version| version == exact.as_str()))
    };
    has().unwrap_or(true)
}

/// Forgets configurations that no agent has, and that an undo would not bring back.
fn forget_configs(state: &State, fleet: &mut Fleet, change: &Change) {
    let mut used: BTreeSet<Revision> = state.fleet_agents(&fleet.name).map(|it| it.base).collect();
    used.insert(change.before.config_revision);
    fleet.old_configs.retain(|revision, _| used.contains(revision));
    fleet.old_secrets.retain(|revision, _| used.contains(revision));
}

/// Lets the earlier values of secrets hold again, also for settings that the fleet gets later.
fn withdraw_secrets(state: &mut State, fleet: &Fleet, change: &Change, revision: Revision) {
    let names = state.fleet_secrets(&fleet.name).map(|secret| secret.name.clone());
    let names: Vec<_> = names.filter(|name| state.is_secret_named(fleet, name)).collect();
    for name in &names {
        let Some(secret) = state.secret(&fleet.name, name) else { continue };
        let Some(value) = secret.value_at(change.before.config_revision) else { continue };
        if value.version != secret.version_at(revision) {
            let mut secret = secret.clone();
            secret.earlier.push(SecretValue { revision, ..value });
            state.put_secret(secret);
        }
    }
}

/// Swaps the definition of a fleet with the previous one, and returns the change that gives the
/// agents their previous definitions.
fn undo(
    rules: u32,
    state: &mut State,
    fleet: &mut Fleet,
    change: &Change,
    now: Moment,
) -> Box<Change> {
    let latest = definition(fleet);
    let before = &change.before;
    if before.config_revision != fleet.config_revision
        && let Some(config) = fleet.old_configs.remove(&before.config_revision)
    {
        let new = core::mem::replace(&mut fleet.config, config);
        fleet.old_configs.insert(fleet.config_revision, new);
        fleet.old_secrets.remove(&before.config_revision);
        if rules >= RULES_OF_SECRET_CHANGES {
            fleet.old_secrets.insert(fleet.config_revision, fleet.secrets.clone());
        }
        fleet.config_revision = before.config_revision;
    }
    (fleet.labels, fleet.wants) = (before.labels.clone(), before.wants.clone());
    (fleet.ports, fleet.priority) = (before.ports, before.priority);
    fleet.secrets = before.secrets.clone();
    fleet.shared = before.shared.clone();
    withdraw_secrets(state, fleet, change, now.revision);
    let agents: Vec<Agent> = state.fleet_agents(&fleet.name).cloned().collect();
    for mut agent in agents {
        let has_new = agent.rolled >= change.since;
        let asked = agent.before.clone().filter(|before| has_new && *before != agent.spec);
        if asked.is_some() || agent.asked.is_some() {
            (agent.asked, agent.stated) = (asked, now.revision);
            agent.revision = now.revision;
            state.put_agent(agent);
        }
    }
    state.share_with_agents(fleet, now.revision);
    Box::new(Change {
        since: now.revision,
        begun: now.at,
        at_once: change.at_once,
        state: ChangeState::Running,
        why: String::new(),
        before: latest,
    })
}
