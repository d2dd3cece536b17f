//! Reads the paths and the host names at which an agent gets requests from outside.

use std::collections::{BTreeMap, BTreeSet};

use fleet_types::{host_name::is_host_name, limits::AGENT_HOST_NAMES_MAX};
use tonic::Status;

use super::api::check_words;
use crate::error::invalid_field;

/// Checks the form of a public or stored path.
fn check_path(field: &str, path: &str) -> Result<(), Status> {
    let is_whole: bool = path.starts_with('/') && path.chars().all(|it| it.is_ascii_graphic());
    let above: &str = path.strip_suffix("/*").unwrap_or(path);
    if !is_whole || above.contains(['*', '?', '#', '%', ';', '\\']) {
        let why: &str = "write a path like /hooks/agent, or /hooks/* for everything below /hooks";
        return Err(invalid_field("PATH_INVALID", field, path, why));
    }
    Ok(())
}

/// Returns public paths with the numbers of their ports, as messages have them.
pub(super) fn ports_by_path(paths: &[(String, u16)]) -> BTreeMap<String, u32> {
    paths.iter().map(|(path, port)| (path.clone(), u32::from(*port))).collect()
}

/// Reads the paths that an agent offers to callers outside the cluster.
pub(super) fn parse_public_paths(
    field: &str,
    paths: &BTreeMap<String, u32>,
    ports: u16,
) -> Result<Box<[(String, u16)]>, Status> {
    check_words(field, paths.keys())?;
    paths.keys().try_for_each(|path| check_path(field, path))?;
    parse_ports("PATH_INVALID", field, paths, ports)
}

/// Checks the form of a host name. `entry` is the name, perhaps behind a wildcard.
pub(super) fn check_host_name(field: &str, entry: &str, name: &str) -> Result<(), Status> {
    if is_host_name(name) {
        return Ok(());
    }
    let entry: String = format!("{entry:.80}");
    let why: String = format!(
        "{entry:?} is no host name: write one public DNS name in lower case and in ASCII, without \
         a scheme or a port, like app.example.com"
    );
    Err(invalid_field("HOST_NAME_INVALID", field, &entry, why))
}

/// Reads the host names of an agent.
pub(super) fn parse_host_names(
    names: &BTreeMap<String, u32>,
    ports: u16,
) -> Result<Box<[(String, u16)]>, Status> {
    let field: &str = "agent.spec.host_names";
    if names.len() > AGENT_HOST_NAMES_MAX {
        let why: String = format!("an agent may have at most {AGENT_HOST_NAMES_MAX} host names");
        return Err(invalid_field("LIMIT_REACHED", field, &names.len().to_string(), why));
    }
    names.keys().try_for_each(|name| check_host_name(field, name, name))?;
    parse_ports("HOST_NAME_INVALID", field, names, ports)
}

/// Reads the numbers of ports by path or by name, for an agent with a number of `ports`.
fn parse_ports(
    reason: &str,
    field: &str,
    paths: &BTreeMap<String, u32>,
    ports: u16,
) -> Result<Box<[(String, u16)]>, Status> {
    let parse = |(path, port): (&String, &u32)| {
        let invalid = |why: String| invalid_field(reason, field, path, why);
        match u16::try_from(*port).ok().filter(|port| *port < ports) {
            Some(port) => Ok((path.clone(), port)),
            None => Err(invalid(format!(
                "port {port} is too large: the agent has {ports} ports, from 0 to {}",
                ports - 1
            ))),
        }
    };
    paths.iter().map(parse).collect()
}

/// Reads the stored paths of an agent. Returns them sorted, and each once.
pub(super) fn parse_stored_paths(paths: &[String]) -> Result<Box<[String]>, Status> {
    let field: &str = "agent.spec.stored_paths";
    check_words(field, paths.iter())?;
    paths.iter().try_for_each(|path| check_path(field, path))?;
    Ok(paths.iter().cloned().collect::<BTreeSet<String>>().into_iter().collect())
}
