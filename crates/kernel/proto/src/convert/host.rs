//! Conversions between plain values and the messages of the leader and the agent hosts.

use fleet_core as core;
use fleet_types::{AgentId, Gap, InvalidName, StateNumber};

use crate::host;

/// Returns an agent's name as a message.
pub fn agent_key(id: &AgentId) -> host::AgentKey {
    host::AgentKey { fleet: id.fleet.to_string(), agent: id.agent.to_string() }
}

/// Parses an agent's name.
///
/// # Errors
/// Returns an error if a part is not a valid name.
pub fn parse_agent(fleet: &str, agent: &str) -> Result<AgentId, InvalidName> {
    Ok(AgentId { fleet: fleet.parse()?, agent: agent.parse()? })
}

/// Directory below which hosts write the secrets of agents. It must be in memory.
pub const SECRETS: &str = "/run/fleet-secrets";

/// Returns the directory of the secrets of the agent with this uid, below [`SECRETS`].
pub fn secrets_directory(uid: u32) -> String {
    format!("{SECRETS}/{uid}")
}

/// Returns the file with the secrets of the agent with this uid.
pub fn secrets_file(uid: u32) -> String {
    format!("{}/secrets.json", secrets_directory(uid))
}

/// Returns the assignment that tells a host about an agent, or `None` if the agent has no
/// placement.
///
/// `config` is the fleet's configuration merged with the agent's. `token` is the agent's gateway
/// token. `home_source` is the node that has the agent's HOME, if the host must fetch it.
pub fn assignment(
    agent: &core::Agent,
    config: String,
    token: String,
    home_source: Option<host::HomeSource>,
) -> Option<host::Assignment> {
    let placement = agent.placement.as_ref()?;
    let is_wanted = !agent.is_ending() && agent.desired == core::Desired::Running;
    let mut spec = super::api::agent_spec(&agent.spec);
    spec.config_json = config;
    // The host expects the skills last.
    let file_sets = [&*agent.spec.shared.files, &agent.spec.files, agent.spec.skills()].into_iter();
    Some(host::Assignment {
        purged_below_uid: 0,
        skips_test: false,
        may_stay_resting: agent.edits.as_ref().is_none_or(|edits| edits.on_trial.is_empty()),
        model_api: 0,
        model_provider_url: String::new(),
        may_delegate: false,
        last_erasure: 0,
        last_protection: 0,
        is_bounded: false,
        build: String::new(),
        tcp_routes: Default::default(),
        is_separated: false,
        swap_beside_limit: None,
        parked_retry_ms: None,
        refuses_damage: agent.writes().accepted != agent.generation,
        fleet: agent.id.fleet.to_string(),
        agent: agent.id.agent.to_string(),
        generation: agent.generation.0,
        run: is_wanted && !placement.evicting,
        is_moving: placement.evicting && is_wanted,
        restarts: agent.restarts,
        uid: agent.uid,
        block: Some(super::api::port_block(placement.block)),
        spec: Some(spec),
        token,
        revision: agent.revision.0,
        expects_home: placement.expects_home,
        home_number: Some(state_number(placement.home_number)),
        home_source,
        secrets: None,
        file_sets: file_sets.filter(|digest| !digest.is_empty()).map(str::to_owned).collect(),
        definition: agent.rolled.0,
    })
}

/// Converts the number of a state of a HOME.
pub fn state_number(StateNumber { generation, epoch, round }: StateNumber) -> host::StateNumber {
    host::StateNumber { generation, epoch, round }
}

/// Parses the number of a state of a HOME.
pub fn parse_state_number(number: host::StateNumber) -> StateNumber {
    StateNumber { generation: number.generation, epoch: number.epoch, round: number.round }
}

/// Converts numbers that a HOME has skipped.
pub fn gap(gap: Gap) -> host::Gap {
    host::Gap { after: Some(state_number(gap.after)), before: Some(state_number(gap.before)) }
}

/// Parses numbers that a HOME has skipped.
pub fn parse_gap(gap: &host::Gap) -> Gap {
    let parse = |number: Option<host::StateNumber>| parse_state_number(number.unwrap_or_default());
    Gap { after: parse(gap.after), before: parse(gap.before) }
}
