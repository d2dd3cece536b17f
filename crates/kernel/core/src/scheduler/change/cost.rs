//! Tells what a new definition costs an agent. Dry runs and the leader ask the same function.

use alloc::{
    collections::BTreeSet,
    string::{String, ToString},
    vec::Vec,
};

use fleet_types::{AgentId, Timestamp};

use super::{
    Hosts, Report,
    contents::{Contents, is_layered},
};
use crate::{
    capacity::needed,
    commands::Rehearsed,
    constraints::matches,
    model::{Agent, AgentSpec, Bundle, Cost, Desired, FieldCost, Parts, field_of},
    state::{
        State,
        fleet_draft::{Definition, FleetDraft},
    },
};

/// Effect of a change on one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// The agent.
    pub agent: AgentId,
    /// Fields that change, as paths of an update mask.
    pub fields: Vec<String>,
    /// Cost for the agent.
    pub cost: Cost,
    /// True if the agent gets an older version of its runtime, and the HOME that it had then.
    pub older_home: bool,
    /// Time of that HOME, if the time is known.
    pub home_time: Option<Timestamp>,
}

/// Returns whether the node of an agent does not suit its new specification.
fn must_move(state: &State, agent: &Agent, new: &AgentSpec) -> bool {
    let differs: bool = agent.spec.wants != new.wants
        || agent.spec.reserved() != new.reserved()
        || agent.spec.has_sandbox() != new.has_sandbox();
    let Some(placement) = agent.placement.as_ref().filter(|_| differs) else { return false };
    let Some(node) = state.nodes().get(&placement.node) else { return false };
    let has_room = state.room(placement.node).cloned().is_some_and(|mut room| {
        room.disown(&agent.spec, placement.block);
        room.has(needed(new))
    });
    !matches(node, new.into()) || !has_room
}

/// Returns what the step from one definition to another costs an agent that stays on its node.
pub(super) fn cost_in_place(
    contents: &Contents<'_>,
    hosts: &impl Hosts,
    agent: &Agent,
    old: &Definition,
    new: &Definition,
) -> Cost {
    // A stopped agent has its new definition at its next start.
    if agent.desired == Desired::Stopped {
        return Cost::None;
    }
    if contents.needs_restart(&old.spec, &new.spec) || new.settings.restart > old.settings.restart {
        return Cost::Restart;
    }
    // A refused host may be the reason why the agent or its setup has failed.
    if old.spec.allowed_hosts != new.spec.allowed_hosts
        && matches!(hosts.report(agent), Report::Parked(_))
    {
        return Cost::Restart;
    }
    let must_read = old.spec.differs_at(&new.spec, FieldCost::Reload)
        || old.settings.config != new.settings.config
        || old.settings.secrets_of(&old.spec) != new.settings.secrets_of(&new.spec);
    match if must_read { hosts.reload_cost(agent, old, new) } else { Cost::None } {
        // A parked agent has no process that could take new settings.
        Cost::Live if matches!(hosts.report(agent), Report::Parked(_)) => Cost::Restart,
        cost => cost,
    }
}

/// Returns what the step from one definition to another costs an agent.
pub(super) fn cost(
    state: &State,
    contents: &Contents<'_>,
    hosts: &impl Hosts,
    agent: &Agent,
    old: &Definition,
    new: &Definition,
) -> Cost {
    if must_move(state, agent, &new.spec) {
        Cost::Move
    } else {
        cost_in_place(contents, hosts, agent, old, new)
    }
}

/// Returns whether another change may alter the variables or files of an agent before the change
/// with this number arrives. A value that is hidden now may then cost a restart.
fn may_be_uncovered(draft: &FleetDraft<'_>, agent: &Agent, number: u64) -> bool {
    let on_trial = agent.edits.iter().flat_map(|edits| &edits.on_trial).cloned();
    let mut parts = draft.pending(agent).into_iter().map(|(part, _)| part).chain(on_trial);
    agent.desired == Desired::Running
        && parts.any(|part| is_layered(&part) && draft.owner(agent, &part) != number)
}

/// Returns the effects of a command on the agents. Agents without an entry are not affected.
///
/// The effects include everything that the command takes over from unfinished changes. `stated`
/// has the bundles of the command that are not stored yet.
pub fn effects(
    state: &State,
    rehearsed: &Rehearsed<'_>,
    stated: &[Bundle],
    hosts: &impl Hosts,
) -> Vec<Effect> {
    let Rehearsed { draft, number: Some(number) } = rehearsed else { return Vec::new() };
    let contents = Contents::new(state, &draft.fleet.name, stated);
    let effect = |agent: &Agent| {
        let old = draft.in_force(agent);
        let new = draft.with_change(agent, *number);
        let own = agent.edits.iter().flat_map(|edits| &edits.owners);
        let own = own.filter(|(_, owner)| *owner == number).map(|(part, _)| part.clone());
        let mut parts: Vec<String> = own.chain(old.spec.differing(&new.spec)).collect();
        parts.extend(old.settings.differing(&new.settings));
        parts.retain(|part| draft.reaches(agent, part));
        let mut cost = cost(state, &contents, hosts, agent, &old, &new);
        if cost < Cost::Restart
            && old.spec.differs_at(&new.spec, FieldCost::Restart)
            && may_be_uncovered(draft, agent, *number)
        {
            cost = Cost::Restart;
        }
        let fields: BTreeSet<&str> = parts.iter().map(|part| field_of(part)).collect();
        let version = &new.spec.wants.version;
        let older_home = *version < agent.spec.wants.version;
        // The HOME was saved when the agent left exactly this version.
        let undo = state.agent(&agent.id).and_then(|it| it.edits.as_ref()?.undo.as_ref());
        let undo = undo.or(agent.before.as_ref());
        let is_previous = older_home && undo.is_some_and(|undo| undo.wants.version == *version);
        (!fields.is_empty()).then(|| Effect {
            agent: agent.id.clone(),
            // The agent's own fields come first.
            fields: ["spec.", "fleet."]
                .iter()
                .flat_map(|prefix| fields.iter().filter(move |field| field.starts_with(prefix)))
                .map(ToString::to_string)
                .collect(),
            cost,
            older_home,
            home_time: Some(agent.upgraded).filter(|time| is_previous && time.0 > 0),
        })
    };
    draft.agents.iter().filter_map(|agent| effect(agent)).collect()
}
