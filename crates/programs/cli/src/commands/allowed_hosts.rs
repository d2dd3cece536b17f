//! The allowed hosts of agents, fleets and bounds, as options state them and sheets show them.

use clap::Parser;
use fleet_proto::v1::{Agent, HostList, Network, RefusedHost, refused_host::Reason};
use fleet_types::HostPattern;

use super::change::Mask;

/// Reads an entry, and returns it as the cluster writes it. An empty text stands for no entry.
pub fn entry(text: &str) -> Result<String, String> {
    if text.is_empty() { Ok(String::new()) } else { Ok(text.parse::<HostPattern>()?.to_string()) }
}

/// The option that adds hosts.
#[derive(Parser)]
pub struct AllowHosts {
    /// Host that an agent may reach, like pypi.org, '*.example.com' or example.com:80; may be
    /// repeated
    ///
    /// The agent then reaches only its hosts, routes and channels. '' starts an empty list. '*'
    /// only records: all public hosts pass, and `agent get` lists them. --network removes the list.
    #[arg(long, value_parser = entry, value_delimiter = ',', value_name = "HOST")]
    #[arg(conflicts_with = "network")]
    pub allow_host: Vec<String>,
}

/// The option that removes hosts.
#[derive(Parser)]
pub struct RemoveHosts {
    /// Remove this item from the allowed hosts; may be repeated
    #[arg(long, value_parser = entry, value_delimiter = ',', value_name = "HOST")]
    pub remove_host: Vec<String>,
}

impl RemoveHosts {
    /// Removes the entries. The list stays, also if it becomes empty.
    ///
    /// # Errors
    /// When the list lacks an entry, because the user would believe that a host is closed.
    pub fn write(&self, list: &mut Option<HostList>, mask: &mut Mask) -> anyhow::Result<()> {
        let is_absent = |host: &&String| list.as_ref().is_none_or(|it| !it.hosts.contains(host));
        if let Some(host) = self.remove_host.iter().find(is_absent) {
            let present = list.clone().unwrap_or_default().line();
            let text = format!("--remove-host: {host:?} is no entry; the entries are: {present}");
            return Err(crate::exit::Refused { text, exit: 2 }.into());
        }
        if let Some(list) = list {
            mask.drop("allowed_hosts", &mut list.hosts, &self.remove_host);
        }
        Ok(())
    }
}

/// The two fields that limit connections, with their paths in a mask.
pub struct Reach<'a> {
    /// The field `network`.
    pub network: (&'static str, &'a mut i32),
    /// The field `allowed_hosts`.
    pub hosts: (&'static str, &'a mut Option<HostList>),
}

impl<'a> Reach<'a> {
    /// Names the fields of an agent or a fleet.
    pub fn of(network: &'a mut i32, hosts: &'a mut Option<HostList>) -> Self {
        Self { network: ("network", network), hosts: ("allowed_hosts", hosts) }
    }

    /// Adds the typed hosts, or else replaces the list by the typed network.
    pub fn write(self, mut network: Option<i32>, hosts: &[String], mask: &mut Mask) {
        let (path, list) = self.hosts;
        if !hosts.is_empty() {
            let mut new = list.take().unwrap_or_default();
            new.hosts.extend_from_slice(hosts);
            mask.set(path, list, Some(Some(HostList { hosts: new.parsed().texts() })));
            network = Some(Network::Local.into());
        } else if network.is_some() && list.is_some() {
            mask.set(path, list, Some(None));
        }
        mask.set(self.network.0, self.network.1, network);
    }
}

/// Returns a list in one line; an empty text if there is no list.
pub fn line(list: Option<&HostList>) -> String {
    let records = list.is_some_and(|it| it.parsed().covers(&HostPattern::Any));
    let note = if records { " (* only records: every public host passes)" } else { "" };
    list.map(HostList::line).unwrap_or_default() + note
}

/// Returns a row for each host that an agent's list lacks, with the command that allows the host.
pub fn refusals(agent: &Agent) -> Vec<(&'static str, String)> {
    let name = crate::lookup::display_agent(&agent.name);
    let row = |it: &RefusedHost| {
        let host = &it.host;
        let allow =
            format!("fleet-cluster agent update {name} --allow-host '{}'", it.missing_entry);
        match it.reason() {
            Reason::Recorded => ("recorded", format!("{host}: {allow}")),
            Reason::PrivateAddress => ("refused", format!("{host} is private: {allow}")),
            Reason::BlockedAddress => {
                ("refused", format!("{host} has an address that is closed to all agents"))
            }
            Reason::NotListed | Reason::Unspecified => ("refused", format!("{host}: {allow}")),
        }
    };
    agent.refused_hosts.iter().map(row).collect()
}
