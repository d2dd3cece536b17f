//! Finds the address at which other machines reach this one, where only one address can be meant.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
};

use fleet_control::network::reachability::resolve;
use fleet_types::HostPort;
use nix::{ifaddrs::getifaddrs, net::if_::InterfaceFlags};

/// This machine has no address for other machines, or several.
#[derive(Debug, thiserror::Error)]
#[error("{}", explain(.0))]
pub struct UnclearAddress(BTreeMap<IpAddr, String>);

impl UnclearAddress {
    /// Returns the first address of the device that has the default route of IPv4.
    pub fn on_default_route(&self) -> Option<IpAddr> {
        let routes = std::fs::read_to_string("/proc/net/route").ok()?;
        let mut routes = routes.lines().filter_map(|line| line.split_once('\t'));
        let (device, _) = routes.find(|(_, destination)| destination.starts_with("00000000"))?;
        self.0.iter().find(|(_, name)| *name == device).map(|(ip, _)| *ip)
    }
}

fn explain(candidates: &BTreeMap<IpAddr, String>) -> String {
    if candidates.is_empty() {
        return "this machine has no address besides loopback: connect it to a network, or pass \
                `--advertise 127.0.0.1` for a cluster of this machine alone"
            .into();
    }
    let lines = candidates.iter().map(|(ip, device)| format!("\n  --advertise {ip}   ({device})"));
    format!(
        "this machine has several addresses; pass the one at which the other nodes reach it:{}",
        lines.collect::<String>()
    )
}

/// Returns the addresses that other machines could call, each with its network device.
fn candidates() -> BTreeMap<IpAddr, String> {
    let connected = getifaddrs().into_iter().flatten();
    let connected = connected.filter(|it| it.flags.contains(InterfaceFlags::IFF_RUNNING));
    let found = connected.filter_map(|it| {
        let address = it.address?;
        let ip: IpAddr = match address.as_sockaddr_in() {
            Some(v4) => Some(v4.ip()).filter(|ip| !ip.is_link_local())?.into(),
            None => {
                let ip = address.as_sockaddr_in6()?.ip();
                Some(ip).filter(|ip| !ip.is_unicast_link_local())?.into()
            }
        };
        (!ip.is_loopback()).then_some((ip, it.interface_name))
    });
    found.collect()
}

/// Returns the source address of packets to `target`. Sends nothing.
fn source_towards(target: &HostPort) -> Option<IpAddr> {
    resolve(target.host()).into_iter().find_map(|ip| {
        let any: IpAddr = match ip {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect((ip, target.port())).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

/// Returns the address that this machine should advertise.
///
/// That is the address in `listen`, or else the source address towards the node at `cluster`, or
/// else the only address of the machine.
///
/// # Errors
/// When none of these exists. The error lists the addresses of the machine.
pub fn own_address(
    listen: Option<IpAddr>,
    cluster: Option<&HostPort>,
) -> Result<IpAddr, UnclearAddress> {
    let listen = listen.filter(|ip| !ip.is_unspecified());
    if let Some(ip) = listen.or_else(|| source_towards(cluster?)) {
        return Ok(ip);
    }
    let candidates = candidates();
    match candidates.keys().collect::<Vec<_>>()[..] {
        [only] => Ok(*only),
        _ => Err(UnclearAddress(candidates)),
    }
}
