//! Finds the address of a webhook's sender, also behind a reverse proxy.

use std::net::{IpAddr, SocketAddr};

use fleet_client::addresses::machine;
use http::HeaderMap;

/// Returns the sender's address, or its network for IPv6. `peer` is the connection's machine.
///
/// Returns none if a proxy names no sender, because all senders would then share one limit.
pub(super) fn find(peer: IpAddr, headers: &HeaderMap, proxies: &[IpAddr]) -> Option<IpAddr> {
    let is_proxy = |address: IpAddr| proxies.iter().any(|it| machine(*it) == address);
    // Each proxy appends its caller, so only the entries before that caller can be forged.
    let lines = headers.get_all("x-forwarded-for").iter();
    let mut hops = lines.flat_map(|it| it.as_bytes().split(|byte| *byte == b','));
    let mut sender: IpAddr = peer;
    while is_proxy(sender) {
        let hop: &str = std::str::from_utf8(hops.next_back()?).ok()?.trim();
        let with_port = |_| hop.parse::<SocketAddr>().map(|it| it.ip());
        sender = machine(hop.parse::<IpAddr>().or_else(with_port).ok()?);
    }
    Some(sender)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listed_proxy_names_the_sender() {
        let proxies: [IpAddr; 2] = [[10, 0, 0, 1].into(), [10, 0, 0, 2].into()];
        for (peer, lines, sender) in [
            ("192.0.2.1", &["192.0.2.9"][..], Some("192.0.2.1")),
            ("10.0.0.1", &["ü, 192.0.2.9, 192.0.2.1:443"], Some("192.0.2.1")),
            ("10.0.0.1", &["192.0.2.9", "::ffff:192.0.2.1, 10.0.0.2"], Some("192.0.2.1")),
            ("10.0.0.1", &["[2001:db8:0:1::7]:443"], Some("2001:db8:0:1::")),
            ("10.0.0.1", &["192.0.2.9, unknown"], None),
            ("10.0.0.1", &[], None),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append("x-forwarded-for", line.as_bytes().try_into().unwrap());
            }
            let found = find(peer.parse().unwrap(), &headers, &proxies);
            assert_eq!(found, sender.map(|it| it.parse().unwrap()), "{lines:?}");
        }
    }
}
