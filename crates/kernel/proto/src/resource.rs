//! Resource names: `nodes/3`, `fleets/demo`, `fleets/demo/agents/a1`, `fleets/demo/secrets/openai`,
//! `tokens/…`.

use fleet_types::{AgentId, FleetName, RequestId, ScheduleName, SecretName, TaskId};
use tonic::Status;

use crate::error::invalid_field;

/// Prefix with which `ConnectionStart.public_path` names one of an agent's `public_sockets`.
pub const SOCKET_PREFIX: &str = "ws:";

/// Prefix with which `ConnectionStart.public_path` names one of an agent's `host_names`. For a
/// WebSocket, it follows [`SOCKET_PREFIX`].
pub const HOST_PREFIX: &str = "host:";

/// Returns the resource name of a fleet.
pub fn fleet(name: &FleetName) -> String {
    format!("fleets/{name}")
}

/// Returns the resource name of an agent.
pub fn agent(id: &AgentId) -> String {
    format!("fleets/{}/agents/{}", id.fleet, id.agent)
}

fn wrong(field: &str, value: &str, pattern: &str) -> Status {
    let why = format!("{value:?} is not of the form {pattern}");
    invalid_field("INVALID_RESOURCE_NAME", field, value, why)
}

/// Parses a resource name of the form `fleets/{fleet}`.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field.
pub fn parse_fleet(field: &str, name: &str) -> Result<FleetName, Status> {
    let fleet = name.strip_prefix("fleets/").ok_or_else(|| wrong(field, name, "fleets/{fleet}"))?;
    fleet.parse().map_err(|e| invalid_field("INVALID_NAME", field, fleet, e))
}

/// Parses a resource name of the form `fleets/{fleet}/agents/{agent}`.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field.
pub fn parse_agent(field: &str, name: &str) -> Result<AgentId, Status> {
    let parts = name.strip_prefix("fleets/").and_then(|rest| rest.split_once("/agents/"));
    let (fleet, agent) =
        parts.ok_or_else(|| wrong(field, name, "fleets/{fleet}/agents/{agent}"))?;
    let invalid = |e| invalid_field("INVALID_NAME", field, name, e);
    Ok(AgentId { fleet: fleet.parse().map_err(invalid)?, agent: agent.parse().map_err(invalid)? })
}

/// Returns the resource name of a secret.
pub fn secret(fleet: &FleetName, name: &SecretName) -> String {
    format!("fleets/{fleet}/secrets/{name}")
}

/// Parses a resource name of the form `fleets/{fleet}/secrets/{secret}`.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field.
pub fn parse_secret(field: &str, name: &str) -> Result<(FleetName, SecretName), Status> {
    let parts = name.strip_prefix("fleets/").and_then(|rest| rest.split_once("/secrets/"));
    let (fleet, secret) =
        parts.ok_or_else(|| wrong(field, name, "fleets/{fleet}/secrets/{secret}"))?;
    let invalid = |e| invalid_field("INVALID_NAME", field, name, e);
    Ok((fleet.parse().map_err(invalid)?, secret.parse().map_err(invalid)?))
}

/// Returns the resource name of a task or of a batch.
pub fn task(fleet: &FleetName, id: TaskId) -> String {
    format!("fleets/{fleet}/tasks/{id}")
}

/// Beginning of a key that a node makes up for an agent's submission, so that the node can repeat
/// its call. The key of the agent's running task replaces such a key.
pub const MADE_UP_KEY: &str = "made-up.";

/// Returns the resource name of a schedule.
pub fn schedule(fleet: &FleetName, name: &ScheduleName) -> String {
    format!("fleets/{fleet}/schedules/{name}")
}

/// Parses a resource name of the form `fleets/{fleet}/{collection}/{id}`.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field.
pub fn parse_in_fleet<T>(
    field: &str,
    collection: &str,
    name: &str,
) -> Result<(FleetName, T), Status>
where
    T: std::str::FromStr<Err: std::fmt::Display>,
{
    let parts: Vec<&str> = name.splitn(4, '/').collect();
    match parts[..] {
        ["fleets", fleet, stated, id] if stated == collection => Ok((
            fleet.parse().map_err(|error| invalid_field("INVALID_NAME", field, name, error))?,
            id.parse().map_err(|error| invalid_field("INVALID_NAME", field, name, error))?,
        )),
        _ => Err(wrong(field, name, &format!("fleets/{{fleet}}/{collection}/{{id}}"))),
    }
}

/// Returns the name that people write for a resource of a fleet, such as `shop/digest`.
pub fn shortened(name: &str) -> String {
    name.split('/').skip(1).step_by(2).collect::<Vec<_>>().join("/")
}

/// Returns the resource name for a name that people write, such as `shop/digest`. A resource name
/// stays as it is.
pub fn lengthened(collection: &str, name: &str) -> String {
    match name.trim().split_once('/') {
        Some((fleet, id)) if !id.contains('/') => format!("fleets/{fleet}/{collection}/{id}"),
        _ => name.trim().to_owned(),
    }
}

/// Returns the last part of a resource name of the form `{collection}/{id}`.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field.
pub fn parse_simple<'a>(field: &str, collection: &str, name: &'a str) -> Result<&'a str, Status> {
    let rest = name.strip_prefix(collection).and_then(|rest| rest.strip_prefix('/'));
    rest.filter(|id| !id.is_empty() && !id.contains('/'))
        .ok_or_else(|| wrong(field, name, &format!("{collection}/{{id}}")))
}

/// Parses an optional idempotency key.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` if the key is too long or contains characters that are not printable.
pub fn parse_request_id(text: &str) -> Result<Option<RequestId>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let id = text.parse();
    id.map(Some).map_err(|e| invalid_field("INVALID_REQUEST_ID", "request_id", text, e))
}
