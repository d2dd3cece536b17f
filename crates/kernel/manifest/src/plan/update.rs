//! Changes the existing fleets and agents of manifests.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use fleet_client::{is_unanswered, lookup::display_agent, request_id};
use fleet_proto::{
    error::is_stored,
    later_fields::API_VERSION,
    v1::{
        Agent, Change, ChangeEffect, Fleet, FleetBounds, UpdateFleetAndAgentsRequest,
        UpdateFleetAndAgentsResponse, change_service_client::ChangeServiceClient,
    },
};
use fleet_types::limits::{AGENTS_PER_PLAN_MAX, MESSAGE_BYTES_MAX};
use prost::Message as _;
use tonic::Status;

use super::{bounds, diff::Compared};
use crate::{
    keys::key_of,
    refusal::{Refusal, why},
    session::Session,
    words::effect::words,
};

/// Most bytes by which a message grows for each agent, beside the agent itself.
const BESIDE: usize = 8;

/// Changes that a manifest makes to an existing fleet.
#[derive(Default)]
pub struct Update {
    /// Settings of the fleet that change.
    pub fleet_fields: Vec<String>,
    /// Effects on agents, by their resource names.
    pub effects: BTreeMap<String, ChangeEffect>,
    /// Earlier changes that still have values of the manifest, and that it does not correct.
    pub unfinished: Vec<Change>,
}

impl Update {
    /// Returns whether the fleet and its agents are as the manifest states them.
    pub fn is_empty(&self) -> bool {
        self.fleet_fields.is_empty() && self.effects.is_empty()
    }
}

/// Divides agents into as few calls as possible. There is a call for the fleet even without agents.
fn parts<'a>(compared: &Compared, agents: impl Iterator<Item = &'a Agent>) -> Vec<Vec<Agent>> {
    // Keep 1 KiB for the other fields of the call.
    let empty = compared.fleet.encoded_len() + compared.sets.bytes() + 1_024;
    let (mut parts, mut bytes) = (vec![Vec::new()], empty);
    for agent in agents {
        let more = agent.encoded_len() + BESIDE;
        let part = parts.last().expect("there is a part from the start");
        let is_full = part.len() >= AGENTS_PER_PLAN_MAX || bytes + more > MESSAGE_BYTES_MAX;
        if is_full && !part.is_empty() {
            parts.push(Vec::new());
            bytes = empty;
        }
        bytes += more;
        parts.last_mut().expect("there is a part from the start").push(agent.clone());
    }
    parts
}

async fn call(
    session: &Session<'_>,
    request: UpdateFleetAndAgentsRequest,
) -> Result<UpdateFleetAndAgentsResponse, Status> {
    let update = |channel| {
        let service = ChangeServiceClient::new(channel);
        // The answer has a line for each agent of the fleet.
        let mut service = service.max_decoding_message_size(4 * MESSAGE_BYTES_MAX);
        let request = request.clone();
        async move { service.update_fleet_and_agents(request).await }
    };
    session.client.for_agents(request.agents.len()).call(update).await
}

fn request(compared: &Compared, mut agents: Vec<Agent>) -> UpdateFleetAndAgentsRequest {
    let name = format!("fleets/{}", compared.name);
    // A manifest states the whole definition, whatever others have changed meanwhile.
    let mut fleet = Fleet { name, etag: String::new(), ..compared.fleet.clone() };
    compared.sets.attach(Some(&mut fleet), agents.iter_mut());
    UpdateFleetAndAgentsRequest {
        fleet: Some(fleet),
        agents,
        request_id: request_id(),
        api_version: API_VERSION,
        ..UpdateFleetAndAgentsRequest::default()
    }
}

/// Asks the cluster what a manifest would change, without changing anything.
///
/// # Errors
/// When the cluster refuses a definition, or does not answer.
pub(crate) async fn rehearse(session: &Session<'_>, compared: &Compared) -> Result<Update, Status> {
    let mut update = Update::default();
    for agents in parts(compared, compared.existing.iter()) {
        let request =
            UpdateFleetAndAgentsRequest { validate_only: true, ..request(compared, agents) };
        let named: BTreeSet<String> = request.agents.iter().map(|it| it.name.clone()).collect();
        let answer = call(session, request).await?;
        session.warn(&answer.warnings);
        update.fleet_fields = answer.fleet_fields;
        let is_known = |new: &Change| update.unfinished.iter().any(|it| it.number == new.number);
        let new: Vec<Change> = answer.unfinished.into_iter().filter(|it| !is_known(it)).collect();
        update.unfinished.extend(new);
        for effect in answer.effects {
            // Another call of this loop may name the agent, and know the effect better.
            if named.contains(&effect.agent) || !update.effects.contains_key(&effect.agent) {
                update.effects.insert(effect.agent.clone(), effect);
            }
        }
    }
    Ok(update)
}

/// Fails unless the agents are within the stated bounds once the whole manifest is in force.
/// Returns the changes, and the amounts that the fleet needs if nothing makes room first.
pub(super) async fn rehearse_end_state(
    session: &Session<'_>,
    compared: &Compared,
) -> Result<(Update, FleetBounds), Status> {
    let named = |(id, agent): &(String, Agent)| Agent {
        name: format!("fleets/{}/agents/{id}", compared.name),
        ..agent.clone()
    };
    let agents = compared.existing.iter().cloned().chain(compared.missing.iter().map(named));
    let request = UpdateFleetAndAgentsRequest {
        // A leader of the last release ignores the next field, and must change nothing either.
        validate_only: true,
        check_end_state: true,
        pruned_agent_ids: compared.pruned_agents().map(Into::into).collect(),
        ..request(compared, agents.collect())
    };
    let UpdateFleetAndAgentsResponse { effects, fleet_fields, unfinished, peak, .. } =
        call(session, request).await?;
    let effects = effects.into_iter().map(|it| (it.agent.clone(), it)).collect();
    Ok((Update { fleet_fields, effects, unfinished }, peak.unwrap_or_default()))
}

/// Changes a fleet and its agents. Returns the numbers of the changes that this begins.
///
/// # Errors
/// When the cluster refuses a definition, or does not answer.
pub(crate) async fn carry_out(
    session: &Session<'_>,
    compared: &Compared,
    at_once: u32,
    trial_seconds: u32,
) -> Result<Vec<u64>> {
    let mut begun = Vec::new();
    let Update { fleet_fields, effects, unfinished } = &compared.update;
    let changed = compared.existing.iter().filter(|agent| effects.contains_key(&agent.name));
    for agents in parts(compared, changed) {
        let request =
            UpdateFleetAndAgentsRequest { at_once, trial_seconds, ..request(compared, agents) };
        let answer = call(session, request).await.map_err(|it| interrupted(&it, &compared.name))?;
        // An equal apply may have begun the change a moment ago.
        let is_new = |it: &u64| unfinished.iter().all(|known| known.number != *it);
        begun.extend(answer.unfinished.iter().map(|it| it.number).filter(is_new));
        if !answer.effects.is_empty() {
            begun.push(answer.change_number);
        }
    }
    let is_done = |field: &&String| *field != bounds::FIELD || compared.final_bounds.is_none();
    let keys: Vec<String> = fleet_fields.iter().filter(is_done).map(|it| key_of(it)).collect();
    if !keys.is_empty() {
        session.progress(format!("fleet {} changed: {}", compared.name, keys.join(", ")));
    }
    for effect in effects.values() {
        session.progress(format!(
            "agent {} changes: {}",
            display_agent(&effect.agent),
            words(effect)
        ));
    }
    Ok(begun)
}

/// Explains why a call failed, and what it may have changed.
fn interrupted(status: &Status, fleet: &str) -> Refusal {
    let outcome = match is_unanswered(status) {
        true if is_stored(status) => format!("fleet {fleet} was changed, perhaps only in part"),
        true => format!("it is unknown whether fleet {fleet} was changed"),
        false => format!("fleet {fleet} was not changed, or only some of its agents"),
    };
    let text = format!("{}\n{outcome}; apply again, which does only what is left", why(status));
    Refusal::after(status, text)
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::AgentSpec;

    use super::*;

    #[test]
    fn a_stored_change_is_not_called_unknown() {
        let text = |outcome: &str| {
            let (code, about) = (tonic::Code::Unavailable, [("outcome", outcome)]);
            let late = fleet_proto::error::status(code, "NODE_UNREACHABLE", "late", &about);
            interrupted(&late, "f").text
        };
        assert!(text("unknown").contains("\nit is unknown whether fleet f"));
        assert!(text("stored").contains("\nfleet f was changed"));
    }

    #[test]
    fn a_call_has_no_more_agents_and_bytes_than_it_may() {
        let lengths = |count: usize, bytes: usize| {
            let spec = AgentSpec { runtime: "r".repeat(bytes), ..AgentSpec::default() };
            let agents = vec![Agent { spec: Some(spec), ..Agent::default() }; count];
            let parts = parts(&Compared::default(), agents.iter());
            parts.iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(lengths(0, 0), [0], "the fleet itself may change");
        assert_eq!(lengths(AGENTS_PER_PLAN_MAX + 1, 1), [AGENTS_PER_PLAN_MAX, 1]);
        assert_eq!(lengths(7, 1 << 20), [3, 3, 1]);
    }
}
