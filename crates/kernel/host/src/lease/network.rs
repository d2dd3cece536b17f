//! Decides which addresses an agent with `network: internet` or `network: local` can reach.

use std::{
    collections::BTreeSet,
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
    sync::LazyLock,
};

use fleet_client::addresses::blocked_addresses;
use fleet_definition::launch_plan::{NodeContext, block};
use fleet_process::{AddressRule, Group, lift_network_limits, limit_network, own_addresses};
use fleet_proto::{host::Assignment, v1::agent_spec::Network};

/// Networks of IPv4 that are not part of the internet, with the lengths of their prefixes.
/// <https://www.iana.org/assignments/iana-ipv4-special-registry>
const NOT_PUBLIC: [([u8; 4], u32); 10] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 0, 0, 0], 24),
    ([192, 168, 0, 0], 16),
    ([198, 18, 0, 0], 15),
    ([224, 0, 0, 0], 3),
];

/// The public addresses of IPv6 begin with the first three bits of this address.
const PUBLIC_V6: Ipv6Addr = Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0);

/// Prefix under which a network without IPv4 reaches the addresses of IPv4 (RFC 6052).
const NAT64: Ipv6Addr = Ipv6Addr::new(0x64, 0xff9b, 0, 0, 0, 0, 0, 0);

const DNS_PORT: u16 = 53;

/// Rules that allow exactly the public addresses.
static INTERNET: LazyLock<Vec<AddressRule>> = LazyLock::new(|| {
    let mut rules = Vec::new();
    for (first, bits) in NOT_PUBLIC {
        let translated = NAT64.to_bits() | u128::from(u32::from_be_bytes(first));
        rules.push(AddressRule::refuse(first, bits));
        rules.push(AddressRule::refuse(Ipv6Addr::from_bits(translated), 96 + bits));
    }
    rules.extend([
        AddressRule::allow(Ipv4Addr::UNSPECIFIED, 0),
        AddressRule::allow(NAT64, 96),
        AddressRule::allow(PUBLIC_V6, 3),
    ]);
    rules
});

/// Returns whether an address is part of the internet.
pub(crate) fn is_public(address: IpAddr) -> bool {
    INTERNET.iter().find_map(|rule| rule.decide(address, 0)).unwrap_or(false)
}

/// The facts about a node from which the rules for an agent follow.
struct Surroundings {
    /// The agent's own ports.
    own_ports: RangeInclusive<u16>,
    /// Port of the entry for models.
    entry_port: u16,
    /// Ports of the agent's TCP routes. Another program of the machine may have the other ones.
    route_ports: BTreeSet<u16>,
    /// Ports of all agents.
    agent_ports: RangeInclusive<u16>,
    /// Ports that the kernel chooses, on which the agent's helper programs listen.
    chosen_ports: RangeInclusive<u16>,
    name_servers: Vec<IpAddr>,
    /// The node's own addresses, and those that it blocks for all agents.
    refused: Vec<IpAddr>,
}

/// Returns the name servers in the text of `resolv.conf`.
fn name_servers(text: &str) -> Vec<IpAddr> {
    let address = |line: &str| {
        let word = line.trim_start().strip_prefix("nameserver")?.split_whitespace().next()?;
        word.split('%').next()?.parse().ok()
    };
    let stated: Vec<IpAddr> = text.lines().filter_map(address).collect();
    // The C library asks the machine itself if the file names no server.
    if stated.is_empty() { vec![Ipv4Addr::LOCALHOST.into()] } else { stated }
}

/// Returns the ports from which the kernel chooses.
pub(crate) fn chosen_ports() -> io::Result<RangeInclusive<u16>> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")?;
    let mut numbers = text.split_whitespace().filter_map(|word| word.parse::<u16>().ok());
    let range = numbers.next().zip(numbers.next()).map(|(first, last)| first..=last);
    range.ok_or_else(|| io::Error::other("ip_local_port_range is no range"))
}

/// Returns the ports of an agent's TCP routes.
pub(crate) fn route_ports(assignment: &Assignment) -> BTreeSet<u16> {
    assignment.tcp_routes.values().filter_map(|route| route.port.try_into().ok()).collect()
}

impl Surroundings {
    fn of(node: &NodeContext, assignment: &Assignment) -> io::Result<Self> {
        Ok(Self {
            own_ports: block(assignment).base..=block(assignment).last(),
            entry_port: node.entry_port,
            route_ports: route_ports(assignment),
            agent_ports: node.agent_ports.first()..=node.agent_ports.last(),
            chosen_ports: chosen_ports()?,
            name_servers: name_servers(&fs::read_to_string("/etc/resolv.conf").unwrap_or_default()),
            refused: own_addresses()?.into_iter().chain(blocked_addresses()).collect(),
        })
    }

    fn rules(&self, has_internet: bool) -> Vec<AddressRule> {
        let route = |port: &u16| AddressRule::allow(Ipv4Addr::LOCALHOST, 128).ports(*port..=*port);
        let mut rules: Vec<AddressRule> = self.route_ports.iter().map(route).collect();
        for loopback in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
            rules.extend([
                AddressRule::allow(loopback, 128).ports(self.own_ports.clone()),
                AddressRule::allow(loopback, 128).ports(self.entry_port..=self.entry_port),
                AddressRule::refuse(loopback, 128).ports(self.agent_ports.clone()),
                AddressRule::allow(loopback, 128).ports(self.chosen_ports.clone()),
            ]);
        }
        if !has_internet {
            return rules;
        }
        let servers = self.name_servers.iter();
        rules.extend(servers.map(|it| AddressRule::allow(*it, 128).ports(DNS_PORT..=DNS_PORT)));
        rules.extend(self.refused.iter().map(|address| AddressRule::refuse(*address, 128)));
        rules.extend_from_slice(&INTERNET);
        rules
    }
}

/// Puts the network of an assignment in force for the agent's control group.
///
/// `is_new` says that no earlier limits are to be lifted, as in a group that was just created.
pub(crate) fn limit(
    node: &NodeContext,
    assignment: &Assignment,
    group: &Group,
    is_new: bool,
) -> io::Result<()> {
    let number = assignment.spec.as_ref().map_or(0, |spec| spec.network);
    // A value of a later release counts as the strictest one.
    match Network::try_from(number).unwrap_or(Network::Local) {
        Network::Unspecified | Network::All if is_new => Ok(()),
        Network::Unspecified | Network::All => lift_network_limits(group),
        limited => {
            let rules = Surroundings::of(node, assignment)?.rules(limited == Network::Internet);
            limit_network(group, &rules)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn each_network_reaches_only_its_addresses() {
        let node = Surroundings {
            own_ports: 40_000..=40_015,
            entry_port: 7403,
            route_ports: [7411].into(),
            agent_ports: 10_240..=40_959,
            chosen_ports: 32_768..=60_999,
            name_servers: name_servers("# nameserver 10.0.0.3\r\nnameserver\t10.0.0.2\r\n"),
            refused: vec!["203.0.113.9".parse().unwrap()],
        };
        let local = [
            "127.0.0.1:7403",
            "127.0.0.1:7411",
            "127.0.0.1:40015",
            "[::1]:40000",
            "127.0.0.1:50000",
        ];
        let public =
            ["203.0.113.8:443", "[2001:db8::1]:443", "[64:ff9b::cb00:7108]:443", "10.0.0.2:53"];
        let never = [
            "127.0.0.1:7400",
            "127.0.0.1:7410",
            "127.0.0.1:40016",
            "0.0.0.0:22",
            "[::]:22",
            "10.0.0.2:54",
            "10.0.0.3:53",
            "172.31.255.255:80",
            "100.64.0.1:80",
            "[::ffff:192.168.1.1]:80",
            "[64:ff9b::a00:1]:80",
            "[fd00::1]:80",
            "[fe80::1]:80",
            "255.255.255.255:9",
            "203.0.113.9:22",
        ];
        for has_internet in [false, true] {
            let rules = node.rules(has_internet);
            for (addresses, expected) in
                [(&local[..], true), (&public, has_internet), (&never, false)]
            {
                for text in addresses {
                    let to: SocketAddr = text.parse().unwrap();
                    let decided = rules.iter().find_map(|rule| rule.decide(to.ip(), to.port()));
                    assert_eq!(decided.unwrap_or(false), expected, "{text} {has_internet}");
                }
            }
        }
    }
}
