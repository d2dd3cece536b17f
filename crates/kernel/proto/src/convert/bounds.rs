//! Conversions of the bounds and the defaults of a fleet between plain values and the public API.

use std::collections::BTreeSet;

use fleet_core::{
    Agent, AgentSpec, Fleet, State,
    model::{AgentDefaults, Bounds, Network, Summed},
};
use fleet_types::ResourceLimits;
use tonic::Status;

use super::{allowed_hosts, api, models, webhooks::check_host_name};
use crate::{error::invalid_field, same_fields, v1};

/// Lowest bound for memory and disk, in bytes. A lower number lacks its unit.
const BYTES_MIN: u64 = 1 << 20;
const HOST_NAMES: &str = "fleet.bounds.host_names";

same_fields!(ResourceLimits => v1::ResourceLimits {
    memory_bytes,
    cpu_millis,
    processes,
    open_files,
    home_bytes,
    log_bytes,
});

same_fields!(v1::DefaultLimits => v1::ResourceLimits {
    memory_bytes,
    cpu_millis,
    processes,
    open_files,
    home_bytes,
    log_bytes,
});

/// Returns the default limits of a fleet as an API message; none if no limit is set.
pub fn default_limits(limits: ResourceLimits) -> Option<v1::DefaultLimits> {
    (limits != ResourceLimits::default()).then(|| v1::ResourceLimits::from(limits).into())
}

/// Returns bounds as an API message.
pub fn show(bounds: &Bounds) -> v1::FleetBounds {
    v1::FleetBounds {
        agents: bounds.agents,
        memory_bytes: bounds.memory_bytes,
        cpu_millis: bounds.cpu_millis,
        disk_bytes: bounds.disk_bytes,
        priority: bounds.priority,
        network: models::network(bounds.network),
        allowed_hosts: bounds.allowed_hosts.as_ref().map(allowed_hosts::show),
        host_names: bounds.host_names.clone(),
        waiting_tasks: bounds.waiting_tasks,
        shares: bounds.shares,
    }
}

/// Returns the amounts that count towards the bounds of a fleet; none for a fleet without bounds.
pub fn used(state: &State, fleet: &Fleet) -> Option<v1::FleetBounds> {
    let agents = || state.fleet_agents(&fleet.name);
    fleet.bounds().map(|_| v1::FleetBounds {
        agents: api::count(agents().count()),
        memory_bytes: Summed::Memory.peak(agents()),
        cpu_millis: Summed::Cpu.peak(agents()),
        disk_bytes: Summed::Disk.peak(agents()),
        waiting_tasks: state.count_waiting_tasks(&fleet.name),
        ..v1::FleetBounds::default()
    })
}

/// Returns a specification of an agent in a form that keeps its network when it is sent back.
pub(super) fn spec_of(state: &State, agent: &Agent, spec: &AgentSpec) -> v1::AgentSpec {
    let mut shown: v1::AgentSpec = api::agent_spec(spec);
    let has_default = |fleet: &Fleet| fleet.models.network_of_new(spec) != Network::All;
    if spec.network == Network::All && state.fleets().get(&agent.id.fleet).is_some_and(has_default)
    {
        shown.set_network(v1::agent_spec::Network::All);
    }
    shown
}

/// Reads the bounds of a fleet.
///
/// # Errors
/// When a bound is invalid.
pub fn parse(bounds: &v1::FleetBounds) -> Result<Bounds, Status> {
    if let Some(wildcard) = bounds.host_names.iter().find(|it| it.starts_with("*.")) {
        let why: &str = "list each name of the fleet, because with a wildcard one fleet could use \
                         up the orders that the authority allows the cluster";
        return Err(invalid_field("HOST_NAME_INVALID", HOST_NAMES, wildcard, why));
    }
    parse_widest(bounds)
}

/// Reads the widest bounds that a provisioner may give, whose host names may have wildcards.
///
/// # Errors
/// When a bound is invalid.
pub fn parse_widest(bounds: &v1::FleetBounds) -> Result<Bounds, Status> {
    api::check_words(HOST_NAMES, bounds.host_names.iter())?;
    for entry in &bounds.host_names {
        check_host_name(HOST_NAMES, entry, entry.strip_prefix("*.").unwrap_or(entry))?;
    }
    api::check_priority("fleet.bounds.priority", bounds.priority)?;
    for (key, bytes) in [("memory_bytes", bounds.memory_bytes), ("disk_bytes", bounds.disk_bytes)] {
        if (1..BYTES_MIN).contains(&bytes) {
            let why: String = format!("no agent fits into {bytes} bytes: write a size like 4G");
            let field: String = format!("fleet.bounds.{key}");
            return Err(invalid_field("LIMITS_INVALID", &field, &bytes.to_string(), why));
        }
    }
    let hosts = bounds.allowed_hosts.as_ref();
    Ok(Bounds {
        agents: bounds.agents,
        memory_bytes: bounds.memory_bytes,
        cpu_millis: bounds.cpu_millis,
        disk_bytes: bounds.disk_bytes,
        priority: bounds.priority,
        network: allowed_hosts::parse_network("fleet.bounds", bounds.network, hosts)?,
        allowed_hosts: allowed_hosts::parse("fleet.bounds", hosts)?,
        host_names: BTreeSet::from_iter(&bounds.host_names).into_iter().cloned().collect(),
        waiting_tasks: bounds.waiting_tasks,
        shares: bounds.shares,
    })
}

/// Returns the network that a fleet states for its agents.
pub(super) fn default_network(defaults: &AgentDefaults) -> i32 {
    if defaults.states_all { v1::Network::All.into() } else { models::network(defaults.network) }
}

pub(super) fn parse_defaults(fleet: &v1::Fleet) -> Result<AgentDefaults, Status> {
    let limits: ResourceLimits = api::limits(fleet.limits.map(Into::into));
    limits.check().map_err(|wrong| {
        let field: String = format!("fleet.limits.{}", wrong.what);
        invalid_field("LIMITS_INVALID", &field, &wrong.value.to_string(), wrong)
    })?;
    let hosts = fleet.allowed_hosts.as_ref();
    Ok(AgentDefaults {
        network: allowed_hosts::parse_network("fleet", fleet.network, hosts)?,
        states_all: fleet.network() == v1::Network::All,
        allowed_hosts: allowed_hosts::parse("fleet", hosts)?,
        limits,
    })
}
