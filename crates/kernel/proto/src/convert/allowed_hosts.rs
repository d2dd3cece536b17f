//! Conversions of `allowed_hosts` between plain values and the public API.

use fleet_core::model::Network;
use fleet_types::{HostList, limits::ALLOWED_HOSTS_MAX};
use tonic::Status;

use crate::{error::invalid_field, v1};

pub(super) fn show(hosts: &HostList) -> v1::HostList {
    v1::HostList { hosts: hosts.texts() }
}

/// Reads the list of `parent`, which is a field such as `agent.spec`.
pub(super) fn parse(parent: &str, list: Option<&v1::HostList>) -> Result<Option<HostList>, Status> {
    let Some(v1::HostList { hosts }) = list else { return Ok(None) };
    let field = format!("{parent}.allowed_hosts");
    if hosts.len() > ALLOWED_HOSTS_MAX {
        let why = format!(
            "has more than {ALLOWED_HOSTS_MAX} entries: join some with an entry like *.example.com"
        );
        return Err(invalid_field("LIMIT_REACHED", &field, &hosts.len().to_string(), why));
    }
    let read = |text: &String| {
        text.parse().map_err(|why: String| invalid_field("NETWORK_INVALID", &field, text, why))
    };
    hosts.iter().map(read).collect::<Result<_, _>>().map(Some)
}

/// Reads the network of `parent`, which is local beside a list.
pub(super) fn parse_network(
    parent: &str,
    number: i32,
    list: Option<&v1::HostList>,
) -> Result<Network, Status> {
    let field = format!("{parent}.network");
    match super::models::parse_network(&field, number)? {
        network if list.is_none() => Ok(network),
        network if number == 0 || network == Network::Local => Ok(Network::Local),
        wider => {
            let name = wider.as_str();
            let why = format!("{name} would bypass `allowed_hosts`: state only one of the two");
            Err(invalid_field("NETWORK_INVALID", &field, name, why))
        }
    }
}

impl v1::HostList {
    /// Returns the valid entries.
    pub fn parsed(&self) -> HostList {
        self.hosts.iter().filter_map(|it| it.parse().ok()).collect()
    }

    /// Returns the entries in one line.
    pub fn line(&self) -> String {
        if self.hosts.is_empty() { "none".into() } else { self.hosts.join(" ") }
    }
}
