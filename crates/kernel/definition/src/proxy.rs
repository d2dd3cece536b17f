//! Leads an agent with `allowed_hosts` to the proxy of its node, and names its channels' hosts.

use fleet_proto::host::Assignment;
use fleet_types::HostList;

use crate::{bots::ChannelKind, definition::Definition, launch_plan::overlay};

/// Programs disagree on the case of these names.
const VARIABLES: [&str; 5] =
    ["FLEET_PROXY", "HTTPS_PROXY", "HTTP_PROXY", "https_proxy", "http_proxy"];

/// Routes and the agent's own listeners need no proxy.
const LOOPBACK: &str = "127.0.0.1,localhost,::1";
const FIXED_VARIABLES: [(&str, &str); 3] =
    [("NO_PROXY", LOOPBACK), ("no_proxy", LOOPBACK), ("NODE_USE_ENV_PROXY", "1")];

impl Definition {
    /// Returns the environment variables about the proxy; none for an agent without a list.
    pub(crate) fn proxy_environment(
        &self,
        assignment: &Assignment,
        port: u16,
    ) -> Vec<(String, String)> {
        if assignment.spec.as_ref().is_none_or(|spec| spec.allowed_hosts.is_none()) {
            return Vec::new();
        }
        let url = format!("http://127.0.0.1:{port}");
        let names = self.proxy_variables.iter().map(String::as_str).chain(VARIABLES);
        let all = names.map(|name| (name, url.as_str())).chain(FIXED_VARIABLES);
        all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Returns whether an agent with `allowed_hosts` gets `variable` for the proxy.
    pub fn gives_for_proxy(&self, variable: &str) -> bool {
        VARIABLES.contains(&variable)
            || FIXED_VARIABLES.iter().any(|(name, _)| *name == variable)
            || self.proxy_variables.iter().any(|name| name == variable)
    }

    /// Returns the hosts of the channels that an assignment declares.
    ///
    /// Channels that the agent has written into its own configuration do not count.
    pub fn channel_hosts(&self, assignment: &Assignment) -> HostList {
        let config = overlay(assignment);
        let mut services = self.channels.as_ref().map_or(Vec::new(), |it| it.stated_in(&config));
        let mut hosts = Vec::new();
        let channels = assignment.spec.iter().flat_map(|it| &it.bot).flat_map(|it| &it.channels);
        let usual = channels.clone().filter(|(_, it)| it.server.is_empty());
        let of_bot =
            usual.map(|(name, _)| ChannelKind::of(name)).filter(|it| it.opens_only_for_bots);
        for (name, channel) in channels.filter(|(_, it)| !it.server.is_empty()) {
            services.retain(|service| *service != name.as_str());
            hosts.extend_from_slice(HostList::of_server(&channel.server).entries());
        }
        let stated = services.into_iter().map(ChannelKind::of).filter(|it| !it.opens_only_for_bots);
        let known = stated.chain(of_bot).flat_map(|it| it.hosts);
        known.filter_map(|it| it.parse().ok()).chain(hosts).collect()
    }
}
