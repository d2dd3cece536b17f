//! Decides which names and addresses an agent may reach through the proxy. This module is pure.

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
};

use fleet_proto::v1::{RefusedHost, refused_host::Reason};
use fleet_types::{Host, HostList, HostPattern, HostPort};

use crate::lease::network::is_public;

/// The hosts of one agent.
#[derive(Clone, Default)]
pub(super) struct Policy {
    pub(super) stated: HostList,
    /// Hosts of the declared channels, which open no private address.
    pub(super) channels: HostList,
}

/// The facts about a node that decide on an address.
pub(super) struct Machine {
    pub(super) own: Vec<IpAddr>,
    pub(super) blocked: Vec<IpAddr>,
    /// Ports on which agents can listen.
    pub(super) agent_ports: [RangeInclusive<u16>; 2],
}

impl Machine {
    /// Returns whether no list can open an address. The daemon passes the filter between fleets,
    /// so it must never connect to the listener of an agent on this node.
    fn blocks(&self, ip: IpAddr, port: u16) -> bool {
        ip.is_loopback()
            || ip.is_unspecified()
            || ip.is_multicast()
            || self.blocked.contains(&ip)
            || self.own.contains(&ip) && self.agent_ports.iter().any(|it| it.contains(&port))
    }
}

pub(super) fn host_of(address: SocketAddr) -> HostPort {
    HostPort::new(Host::Ip(address.ip().to_canonical()), address.port())
}

impl Policy {
    /// Returns whether a channel or an entry other than `*` allows a host.
    pub(super) fn names(&self, host: &HostPort) -> bool {
        let wanted = HostPattern::Exact(host.clone());
        let mut entries = self.stated.entries().iter().chain(self.channels.entries());
        entries.any(|it| *it != HostPattern::Any && it.covers(&wanted))
    }

    /// Returns whether the daemon may resolve a host.
    pub(super) fn allows(&self, host: &HostPort) -> bool {
        self.names(host) || self.stated.covers(&HostPattern::Any)
    }

    /// Checks one address of an allowed host.
    pub(super) fn check(&self, machine: &Machine, address: SocketAddr) -> Result<(), Reason> {
        let ip = address.ip().to_canonical();
        if machine.blocks(ip, address.port()) {
            return Err(Reason::BlockedAddress);
        }
        let is_open = is_public(ip) && !machine.own.contains(&ip)
            || self.stated.covers(&HostPattern::Exact(host_of(address)));
        if is_open { Ok(()) } else { Err(Reason::PrivateAddress) }
    }

    /// Returns whether the list now has the entry that an earlier refusal has missed.
    pub(super) fn has_entry_for(&self, refused: &RefusedHost) -> bool {
        match refused.missing_entry.parse::<HostPattern>() {
            Ok(entry) if refused.reason() == Reason::PrivateAddress => self.stated.covers(&entry),
            Ok(HostPattern::Exact(host)) => self.names(&host),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_address_needs_its_own_entry_and_some_stay_closed() {
        let list = |text: &str| text.split(' ').map(|it| it.parse().unwrap()).collect();
        let policy = Policy {
            stated: list("* 10.0.0.5 192.0.2.1:3000 192.0.2.1:10240 192.0.2.1:40000 192.0.2.7"),
            channels: list("10.0.0.6"),
        };
        let machine = Machine {
            own: vec!["192.0.2.1".parse().unwrap()],
            blocked: vec!["192.0.2.7".parse().unwrap()],
            agent_ports: [10_240..=20_000, 32_768..=60_999],
        };
        for (addresses, expected) in [
            ("192.0.2.2:22 [2001:db8::1]:443 [::ffff:10.0.0.5]:443 192.0.2.1:3000", Ok(())),
            ("10.0.0.5:22 10.0.0.6:443 192.0.2.1:7400", Err(Reason::PrivateAddress)),
            ("[fd00::1]:443 [64:ff9b::a00:5]:443", Err(Reason::PrivateAddress)),
            ("127.0.0.2:443 [::ffff:127.0.0.1]:443 0.0.0.0:443", Err(Reason::BlockedAddress)),
            ("192.0.2.7:443 192.0.2.1:10240 192.0.2.1:40000", Err(Reason::BlockedAddress)),
        ] {
            for address in addresses.split(' ') {
                assert_eq!(policy.check(&machine, address.parse().unwrap()), expected, "{address}");
            }
        }
    }
}
