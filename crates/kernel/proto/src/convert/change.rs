//! Conversions of changes and their effects to API messages.

use fleet_core::{Agent, ChangeState, Cost, State, model::Rollout, scheduler::change::Effect};
use fleet_types::{AgentId, FleetName};

use super::api::timestamp;
use crate::{resource, v1};

/// Returns the fields that an agent does not have yet.
pub(super) fn pending_fields(state: &State, agent: &Agent) -> Vec<v1::PendingField> {
    let Some(fleet) = state.fleets().get(&agent.id.fleet) else { return Vec::new() };
    let field = |(field, change_number, state)| v1::PendingField {
        field,
        change_number,
        change_stopped: state == ChangeState::Stopped,
    };
    state.pending_parts(fleet, agent).into_iter().map(field).collect()
}

/// Returns a change as an API message, without its progress.
pub fn change(fleet: &FleetName, change: &Rollout) -> v1::Change {
    let state = match change.state {
        ChangeState::Running => v1::change::State::Running,
        ChangeState::Done => v1::change::State::Done,
        ChangeState::Stopped => v1::change::State::Stopped,
        ChangeState::Replaced => v1::change::State::Replaced,
        ChangeState::Undone => v1::change::State::Undone,
    };
    let agents = change.agents.iter().map(|it| AgentId { fleet: fleet.clone(), agent: it.clone() });
    v1::Change {
        fleet: resource::fleet(fleet),
        number: change.number,
        state: state.into(),
        message: change.why.clone(),
        at_once: change.at_once.into(),
        trial_seconds: change.trial_ms / 1_000,
        begin_time: Some(timestamp(change.begun)),
        end_time: (change.ended.0 > 0).then(|| timestamp(change.ended)),
        fields: change.parts.clone(),
        agents: agents.map(|id| resource::agent(&id)).collect(),
        agent_count: change.agent_count,
        undoes: change.undoes,
        ..v1::Change::default()
    }
}

/// Returns the effect of a change on an agent as an API message.
pub fn effect(effect: Effect) -> v1::ChangeEffect {
    let cost = match effect.cost {
        Cost::None | Cost::Live => v1::change_effect::Cost::None,
        Cost::Restart => v1::change_effect::Cost::Restart,
        Cost::Move => v1::change_effect::Cost::Move,
    };
    v1::ChangeEffect {
        agent: resource::agent(&effect.agent),
        fields: effect.fields,
        cost: cost.into(),
        older_home: effect.older_home,
        home_time: effect.home_time.map(timestamp),
    }
}
