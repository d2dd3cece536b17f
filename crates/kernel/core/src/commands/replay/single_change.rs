//! The effect of changes under rules 7 and 8, in which a fleet has a single change.
//!
//! Logs of earlier releases need this behaviour, so it never changes. A fleet leaves
//! this form with the first command that changes it under newer rules.

use alloc::{boxed::Box, collections::BTreeSet, string::String, sync::Arc, vec::Vec};

use fleet_types::{AgentId, FleetName, Revision, Timestamp};

use crate::{
    commands::{
        ChangeFleet, ChangeStep, ChangedAgent, Context, Outcome, RollAgents, RolledAgent,
        SetSecret, SteerChange,
        agents::evict_agents,
        rollouts::{
            change_fleet::{keep_version, latest_change},
            steer_change::has_version,
        },
    },
    model::{
        Agent, Cause, Change, ChangeState, Cost, EventKind, Fleet, FleetDefinition, Secret,
        SecretValue,
    },
    rejection::Rejection,
    rules::{
        RULES_OF_JOINED_CHANGES, RULES_OF_LIVE_CHANGES, RULES_OF_SECRET_CHANGES,
        RULES_OF_SEPARATE_CHANGES,
    },
    state::{Moment, State},
};

/// Returns whether a command on a fleet has the effect that this file describes.
pub(crate) fn applies(state: &State, fleet: &FleetName, context: Context) -> bool {
    let is_numbered = state.fleets().get(fleet).is_some_and(|fleet| fleet.rollouts.is_some());
    context.rules < RULES_OF_SEPARATE_CHANGES && !is_numbered
}

/// Gives the settings of a fleet a new revision, which its agents get one after the other.
fn renew_settings(rules: u32, fleet: &mut Fleet, revision: Revision, config: &str) {
    let old = core::mem::replace(&mut fleet.config, config.into());
    fleet.old_configs.insert(fleet.config_revision, old);
    if rules >= RULES_OF_SECRET_CHANGES {
        fleet.old_secrets.insert(fleet.config_revision, fleet.secrets.clone());
    }
    fleet.config_revision = revision;
}

/// Begins a change of a fleet whose definition was `before`.
///
/// A change that has not reached all agents becomes a part of the new one. Otherwise nobody would
/// put back an agent that is failing with the earlier definition.
fn begin(
    rules: u32,
    state: &mut State,
    fleet: &mut Fleet,
    revision: Revision,
    at: Timestamp,
    at_once: u16,
    before: FleetDefinition,
) {
    let unfinished = fleet
        .change
        .take()
        .filter(|change| rules >= RULES_OF_JOINED_CHANGES && change.state != ChangeState::Done);
    let before = unfinished.map_or(before, |unfinished| {
        let is_reached =
            |agent: &&Agent| agent.rolled >= unfinished.since && agent.before.is_some();
        let reached: Vec<Agent> =
            state.fleet_agents(&fleet.name).filter(is_reached).cloned().collect();
        for agent in reached {
            state.put_agent(Agent { rolled: revision, ..agent });
        }
        unfinished.before
    });
    fleet.change = Some(Box::new(Change {
        since: revision,
        begun: at,
        at_once,
        state: ChangeState::Running,
        why: String::new(),
        before,
    }));
    fleet.revision = revision;
}

/// Applies a checked [`ChangeFleet`].
pub(crate) fn change_fleet(
    op: &ChangeFleet,
    state: &mut State,
    context: Context,
) -> Result<Outcome, Rejection> {
    let Context { rules, revision, at } = context;
    let Some(mut fleet) = state.fleets().get(&op.fleet).cloned() else {
        return Err(Rejection::FleetUnknown(op.fleet.clone()));
    };
    let before = fleet.definition();
    if !op.agents_only {
        let has_new_secrets = rules >= RULES_OF_SECRET_CHANGES && fleet.secrets != op.secrets;
        if fleet.config != op.config || has_new_secrets {
            renew_settings(rules, &mut fleet, revision, &op.config);
        }
        fleet.labels = op.labels.clone();
        fleet.wants = op.wants.clone();
        (fleet.ports, fleet.priority) = (op.ports, op.priority);
        fleet.secrets = op.secrets.clone();
    }
    for ChangedAgent { name, spec, .. } in &op.agents {
        let id = AgentId { fleet: op.fleet.clone(), agent: name.clone() };
        let Some(mut agent) = state.agent(&id).cloned() else { continue };
        let mut spec = spec.clone();
        keep_version(state, &agent, &mut spec);
        if **agent.wanted() == spec {
            continue;
        }
        agent.asked = (*agent.spec != spec).then(|| Arc::new(spec));
        agent.stated = revision;
        state.put_agent(agent);
    }
    begin(rules, state, &mut fleet, revision, at, op.at_once, before);
    state.put_fleet(fleet);
    Ok(Outcome::Done(revision))
}

/// Applies [`RollAgents`].
pub(crate) fn roll_agents(
    op: &RollAgents,
    state: &mut State,
    context: Context,
) -> Result<Outcome, Rejection> {
    let Context { rules, revision, at } = context;
    let now = context.now();
    for RolledAgent { agent: id, stated, cost, to, .. } in &op.agents {
        let Some(fleet) = state.fleets().get(&id.fleet).cloned() else { continue };
        let Some(mut agent) = state.agent(id).cloned() else { continue };
        if agent.stated != *stated || !agent.may_be_behind(&fleet) {
            continue;
        }
        // An agent that got its present definition in the same change may have a bad one.
        let is_again = agent.before.is_some() && agent.rolled >= latest_change(&fleet);
        if !is_again || rules < RULES_OF_JOINED_CHANGES {
            (agent.before, agent.base_before) = (Some(agent.spec.clone()), agent.base);
        }
        (agent.base, agent.rolled) = (fleet.config_revision, revision);
        let spec = agent.asked.take();
        if spec.as_ref().is_some_and(|new| new.wants.version > agent.spec.wants.version) {
            agent.upgraded = at;
        }
        agent.restarts += u64::from(*cost == Cost::Restart);
        agent.revision = revision;
        let node = agent.placement.as_ref().map(|placement| placement.node);
        state.put_agent(agent);
        if let Some(spec) = spec {
            state.respecify(id, spec, now);
        }
        state.record_event(now, node, Some(id.clone()), EventKind::AgentChanged { cost: *cost });
        if *cost == Cost::Move {
            evict_agents::evict(state, id, *to, Cause::Operator, now);
        }
    }
    Ok(Outcome::Done(revision))
}

/// Applies [`SteerChange`].
pub(crate) fn steer_change(
    op: &SteerChange,
    state: &mut State,
    context: Context,
) -> Result<Outcome, Rejection> {
    let Context { rules, revision, .. } = context;
    let fleet = state.fleets().get(&op.fleet).cloned();
    let mut fleet = fleet.ok_or_else(|| Rejection::FleetUnknown(op.fleet.clone()))?;
    let Some(mut change) = fleet.change.take().filter(|change| change.since == op.since) else {
        return Err(Rejection::ChangeUnknown(op.fleet.clone()));
    };
    let now = context.now();
    if change.state == ChangeState::Done && op.step != ChangeStep::Undo {
        // Only an undo concerns a change that every agent has.
        return Ok(Outcome::Done(revision));
    }
    change.why.clear();
    match &op.step {
        ChangeStep::Stop { why, put_back, goes_on } => {
            (change.state, change.why) = (ChangeState::Stopped, why.clone());
            if let Some(id) = put_back {
                // An agent that never got the new definition keeps its present one.
                let has_new = state.agent(id).is_some_and(|agent| agent.rolled >= change.since);
                if has_new || rules < RULES_OF_LIVE_CHANGES {
                    put_back_agent(rules, state, id, *goes_on, now);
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

/// Gives an agent its previous definition back, and restarts it unless it `goes_on`. The new
/// definition waits again.
fn put_back_agent(rules: u32, state: &mut State, id: &AgentId, goes_on: bool, now: Moment) {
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

/// Forgets configurations that no agent has, and that an undo would not bring back.
fn forget_configs(state: &State, fleet: &mut Fleet, change: &Change) {
    let mut used: BTreeSet<Revision> = state.fleet_agents(&fleet.name).map(|it| it.base).collect();
    used.insert(change.before.config_revision);
    fleet.old_configs.retain(|revision, _| used.contains(revision));
    fleet.old_secrets.retain(|revision, _| used.contains(revision));
}

/// Lets the earlier values of secrets hold again, also for settings that the fleet gets later.
fn withdraw_secrets(state: &mut State, fleet: &Fleet, change: &Change, revision: Revision) {
    for name in &fleet.secrets {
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
    let latest = fleet.definition();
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
    Box::new(Change {
        since: now.revision,
        begun: now.at,
        at_once: change.at_once,
        state: ChangeState::Running,
        why: String::new(),
        before: latest,
    })
}

/// Returns the values of a secret with which agents still run.
fn earlier_values(state: &State, fleet: &Fleet, known: Option<&Secret>) -> Vec<SecretValue> {
    let nothing =
        SecretValue { version: 0, salt: Vec::new(), sealed: Vec::new(), revision: Revision(0) };
    let mut values = known.map_or_else(Vec::new, |known| known.earlier.clone());
    values.push(known.map_or(nothing, Secret::value));
    let used = state.fleet_agents(&fleet.name).map(|agent| agent.base);
    // An undo goes back to the settings from before an unfinished change.
    let unfinished = fleet.change.as_ref().filter(|it| it.state != ChangeState::Done);
    let back = unfinished.map(|it| it.before.config_revision);
    let used = used.chain([fleet.config_revision]).chain(back);
    let version = |settings| known.map_or(0, |known| known.version_at(settings));
    let used: BTreeSet<u64> = used.map(version).collect();
    values.retain(|value| used.contains(&value.version));
    values
}

/// Applies a checked [`SetSecret`].
pub(crate) fn set_secret(op: &SetSecret, state: &mut State, context: Context) -> Outcome {
    let Context { rules, revision, at } = context;
    let (fleet, name) = (op.fleet.clone(), op.name.clone());
    let of = state.fleets().get(&fleet).filter(|of| of.secrets.contains(&name)).cloned();
    let of = of.filter(|_| rules >= RULES_OF_SECRET_CHANGES);
    let known = state.secret(&fleet, &name);
    let earlier = of.as_ref().map_or_else(Vec::new, |of| earlier_values(state, of, known));
    let (version, salt, sealed) = (op.version, op.salt.clone(), op.sealed.clone());
    state.put_secret(Secret { fleet, name, version, salt, sealed, set: at, revision, earlier });
    if let Some(mut of) = of {
        let (before, config) = (of.definition(), of.config.clone());
        renew_settings(rules, &mut of, revision, &config);
        begin(rules, state, &mut of, revision, at, 0, before);
        state.put_fleet(of);
    }
    Outcome::Done(revision)
}
