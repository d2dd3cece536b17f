//! Addresses of nodes: a host and a port.

use alloc::{format, string::String};
use core::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use smol_str::SmolStr;

use crate::limits::{ADDRESS_BYTES_MAX, DNS_LABEL_BYTES_MAX, DNS_NAME_BYTES_MAX};

/// The part of an address that names the machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A DNS name in lower case.
    Name(SmolStr),
}

/// A host and a port. The text form has brackets around an IPv6 address, so that every program
/// that reads `host:port` understands the text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    host: Host,
    port: u16,
}

/// Error for a text that is not a usable address. The message quotes the text and says what to
/// type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidAddress {
    text: String,
    why: String,
}

impl fmt::Display for InvalidAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.text, self.why)
    }
}

impl core::error::Error for InvalidAddress {}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(IpAddr::V6(ip)) => write!(f, "[{ip}]"),
            Self::Ip(ip) => write!(f, "{ip}"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Advice for a text from which no better correction can be derived.
const EXAMPLES: &str = "type an IP address or a DNS name, with a port if it is not the usual one: \
                        10.0.0.1, 10.0.0.1:7400, [fd00::1]:7400 or node1.example.org";

impl Host {
    /// Returns whether only the machine itself can reach the host: a loopback address or
    /// `localhost`.
    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Ip(ip) => ip.is_loopback(),
            Self::Name(name) => {
                let name = name.trim_end_matches('.');
                name == "localhost" || name.ends_with(".localhost")
            }
        }
    }

    /// Reads an IP address, with or without brackets, or a DNS name.
    fn parse(text: &str) -> Result<Self, String> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        if let Ok(ip) = bare.unwrap_or(text).parse::<IpAddr>() {
            // An IPv4 address can be written as an IPv6 address. Both mean the same host.
            let ip = ip.to_canonical();
            return check_reachable(ip).map(|()| Self::Ip(ip));
        }
        if text.contains('%') {
            return Err(
                "has a zone (the part after %), which means something on one machine only: \
                        type an address without a zone"
                    .into(),
            );
        }
        if text.contains(['[', ']']) {
            return Err(format!("has brackets, but no IPv6 address in them; {EXAMPLES}"));
        }
        if !is_dns_name(text) {
            return Err(format!("is neither an IP address nor a DNS name; {EXAMPLES}"));
        }
        Ok(Self::Name(text.to_ascii_lowercase().into()))
    }
}

/// Refuses IP addresses that never belong to one reachable machine.
fn check_reachable(ip: IpAddr) -> Result<(), String> {
    let is_broadcast = ip == IpAddr::V4(Ipv4Addr::BROADCAST);
    let is_in_network_zero = matches!(ip, IpAddr::V4(ip) if ip.octets()[0] == 0);
    if ip.is_unspecified() || is_in_network_zero {
        return Err("stands for every address of a machine, which others cannot call: type one \
                    address of the machine (`ip address` lists them)"
            .into());
    }
    if ip.is_multicast() || is_broadcast {
        return Err("is the address of many machines: type the address of one".into());
    }
    if matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
        return Err("is a link-local address, which works with a zone only: type another IPv6 \
                    address of the machine"
            .into());
    }
    Ok(())
}

fn is_dns_name(text: &str) -> bool {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        (1..=DNS_LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(is_allowed)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // A last label of digits belongs to an IPv4 address that was mistyped.
    let last = name.rsplit('.').next().unwrap_or_default();
    let is_number = last.bytes().all(|byte| byte.is_ascii_digit());
    name.len() <= DNS_NAME_BYTES_MAX && name.split('.').all(is_label) && !is_number
}

/// Reads a port number. Returns `None` for anything but digits, because `u16::from_str` also
/// accepts a plus sign.
fn port_number(text: &str) -> Option<u16> {
    let is_digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|port| is_digits && *port > 0)
}

/// Splits a text into host and port.
///
/// An IPv6 address without brackets has no port, unless the text is an address only without its
/// last group.
fn split(text: &str) -> Result<(&str, Option<&str>), String> {
    let Some((host, port)) = text.rsplit_once(':') else { return Ok((text, None)) };
    if host.starts_with('[') || !host.contains(':') {
        // The last colon of `[fd00::1]` is inside the brackets.
        return Ok(if port.ends_with(']') { (text, None) } else { (host, Some(port)) });
    }
    let is_whole = text.parse::<Ipv6Addr>().is_ok();
    let is_host = host.parse::<Ipv6Addr>().is_ok();
    match (is_whole, is_host) {
        (true, true) if port_number(port).is_some_and(|port| port >= 1_000) => Err(format!(
            "can be read in two ways: type [{host}]:{port} for port {port}, or [{text}] for an \
             address that ends in {port}"
        )),
        (false, true) => Ok((host, Some(port))),
        _ => Ok((text, None)),
    }
}

impl HostPort {
    /// Port of a node's public API if the address names none. The node also uses the next two
    /// ports.
    pub const API_PORT: u16 = 7_400;
    /// Highest port that a public API can have, because the node also uses the next two ports.
    pub const API_PORT_MAX: u16 = u16::MAX - 2;

    /// Reads an address as people write it: an IP address with or without brackets, or a DNS name,
    /// each with an optional port. Blanks around the address, `http://` or `https://` before it and
    /// a slash after it are ignored, because the address means the same without them.
    ///
    /// # Errors
    /// When the text is not an address that another machine could call, or has two meanings.
    pub fn parse(text: &str, default_port: u16) -> Result<Self, InvalidAddress> {
        Self::read(text, default_port).map_err(|why| InvalidAddress::new(text, why))
    }

    /// Reads the address of a node's public API, as [`HostPort::parse`] does.
    ///
    /// # Errors
    /// The errors of [`HostPort::parse`], and an error when the port is so high that the next two
    /// do not exist.
    pub fn parse_api(text: &str) -> Result<Self, InvalidAddress> {
        let address = Self::parse(text, Self::API_PORT)?;
        if address.port > Self::API_PORT_MAX {
            let why = format!(
                "leaves no room for the two ports after it, which a node uses too: type a port up \
                 to {}",
                Self::API_PORT_MAX
            );
            return Err(InvalidAddress::new(text, why));
        }
        Ok(address)
    }

    /// Reads an address that a node, a cluster or a context has stored.
    ///
    /// Older versions wrote IPv6 addresses without brackets, so the last group of such a text is
    /// the port. They also accepted any text as a host. Such a text is kept, because a resolver may
    /// know it, as with `127.1`.
    ///
    /// # Errors
    /// When the text is neither an address nor ends with a port.
    pub fn parse_stored(text: &str) -> Result<Self, InvalidAddress> {
        let (host, port) = text.rsplit_once(':').unwrap_or_default();
        let port = port_number(port);
        if let (Ok(ip), Some(port)) = (host.parse::<Ipv6Addr>(), port) {
            return Ok(Self { host: Host::Ip(ip.into()), port });
        }
        let as_it_is = |port| Self { host: Host::Name(host.into()), port };
        Self::parse(text, Self::API_PORT).or_else(|error| port.map(as_it_is).ok_or(error))
    }

    fn read(text: &str, default_port: u16) -> Result<Self, String> {
        if text.len() > ADDRESS_BYTES_MAX {
            return Err(format!("is longer than {ADDRESS_BYTES_MAX} bytes; {EXAMPLES}"));
        }
        let trimmed = text.trim();
        let lower = trimmed.to_ascii_lowercase();
        let scheme = ["http://", "https://"].into_iter().find(|it| lower.starts_with(it));
        let rest = &trimmed[scheme.map_or(0, str::len)..];
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        if rest.is_empty() {
            return Err(format!("names no host; {EXAMPLES}"));
        }
        if rest.contains(['/', '?', '#', '@']) {
            return Err(format!("is more than a host and a port; {EXAMPLES}"));
        }
        let (host, port) = split(rest)?;
        let host = Host::parse(host)?;
        let port = match port {
            None => default_port,
            Some(port) => port_number(port).ok_or_else(|| {
                format!(
                    "has {port:?} for a port, which is no number from 1 to {}: type {host}:{}, or \
                     {host} alone",
                    Self::API_PORT_MAX,
                    Self::API_PORT
                )
            })?,
        };
        Ok(Self { host, port })
    }

    /// Creates an address from its parts.
    pub fn new(host: Host, port: u16) -> Self {
        Self { host, port }
    }

    /// Returns the part that names the machine.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl InvalidAddress {
    fn new(text: &str, why: String) -> Self {
        let text: String = text.chars().take(ADDRESS_BYTES_MAX).collect();
        Self { text, why }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        HostPort::parse_api(text)
            .map(|address| address.to_string())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn addresses_mean_what_people_expect() {
        let long_name = format!("{}.example.org", "a".repeat(63));
        let long_read = format!("{long_name}:7400");
        let meant = [
            ("10.0.0.1", "10.0.0.1:7400"),
            ("10.0.0.1:9000", "10.0.0.1:9000"),
            ("10.0.0.1:65533", "10.0.0.1:65533"),
            ("[10.0.0.1]:9000", "10.0.0.1:9000"),
            ("fd00::1", "[fd00::1]:7400"),
            ("[fd00::1]", "[fd00::1]:7400"),
            ("fd00::1:2", "[fd00::1:2]:7400"),
            ("[fd00::1:2]", "[fd00::1:2]:7400"),
            ("[fd00::1:2]:7400", "[fd00::1:2]:7400"),
            ("[fd00:0:0:1:2:3:4:5]", "[fd00::1:2:3:4:5]:7400"),
            ("fd00:0:0:1:2:3:4:5", "[fd00::1:2:3:4:5]:7400"),
            ("fd00:0:0:1:2:3:4:7400", "[fd00::1:2:3:4:7400]:7400"),
            ("fd00:0:0:1:2:3:4:5:7400", "[fd00::1:2:3:4:5]:7400"),
            ("fd00::1:17400", "[fd00::1]:17400"),
            ("FD00::A", "[fd00::a]:7400"),
            ("::1", "[::1]:7400"),
            ("::ffff:10.0.0.1", "10.0.0.1:7400"),
            ("node1", "node1:7400"),
            ("Node1.Example.org:9000", "node1.example.org:9000"),
            ("node1.example.org.", "node1.example.org.:7400"),
            ("4u.example.org", "4u.example.org:7400"),
            ("my_host", "my_host:7400"),
            ("http://10.87.0.9:7400", "10.87.0.9:7400"),
            ("https://10.87.0.9:7400/", "10.87.0.9:7400"),
            ("HTTPS://[fd00::1]/", "[fd00::1]:7400"),
            (" 10.87.0.9", "10.87.0.9:7400"),
            ("10.87.0.9:7400\r\n", "10.87.0.9:7400"),
            (&long_name, &long_read),
        ];
        for (text, expected) in meant {
            assert_eq!(read(text).as_deref(), Ok(expected), "{text:?}");
        }
    }

    #[test]
    fn nonsense_is_refused_with_what_to_type() {
        let long_label = "a".repeat(64);
        let long_text = "a.".repeat(200);
        let refused = [
            ("", "names no host"),
            ("  ", "names no host"),
            ("https://", "names no host"),
            ("not a host", "neither an IP address nor a DNS name"),
            ("10.0.0.300", "neither an IP address nor a DNS name"),
            ("10.0.0", "neither an IP address nor a DNS name"),
            ("10.0.0.1.2:7400", "neither an IP address nor a DNS name"),
            ("-node", "neither an IP address nor a DNS name"),
            ("node..org", "neither an IP address nor a DNS name"),
            ("nöde", "neither an IP address nor a DNS name"),
            (":7400", "neither an IP address nor a DNS name"),
            (&long_label, "neither an IP address nor a DNS name"),
            (&long_text, "is longer than"),
            ("0.0.0.0", "type one address of the machine"),
            ("0.0.0.0:7400", "type one address of the machine"),
            ("::", "type one address of the machine"),
            ("[::]:7400", "type one address of the machine"),
            ("::ffff:0.0.0.0", "type one address of the machine"),
            ("255.255.255.255", "type the address of one"),
            ("ff02::1", "type the address of one"),
            ("fe80::1", "type another IPv6 address"),
            ("[fe80::1%eth0]:7400", "without a zone"),
            ("10.0.0.1:0", "type 10.0.0.1:7400"),
            ("10.0.0.1:", "type 10.0.0.1:7400"),
            ("10.0.0.1:+80", "type 10.0.0.1:7400"),
            ("10.0.0.1:http", "type 10.0.0.1:7400"),
            ("[fd00::1]:70000", "type [fd00::1]:7400"),
            ("10.0.0.1:65534", "type a port up to 65533"),
            ("10.0.0.1:65535", "type a port up to 65533"),
            ("fd00::1:7400", "type [fd00::1]:7400 for port 7400, or [fd00::1:7400]"),
            ("[fd00::1", "has brackets"),
            ("fd00::1]:7400", "has brackets"),
            ("[node1]:7400", "has brackets"),
            ("tcp://10.0.0.1:7400", "more than a host and a port"),
            ("http://10.0.0.1:7400/v1", "more than a host and a port"),
            ("root@10.0.0.1", "more than a host and a port"),
            ("fd00::1::2", "neither an IP address nor a DNS name"),
        ];
        for (text, expected) in refused {
            let why = read(text).expect_err(text);
            assert!(why.contains(expected), "{text:?}: {why}");
            let shown: String = text.chars().take(ADDRESS_BYTES_MAX).collect();
            assert!(why.starts_with(&format!("{shown:?} ")), "{text:?} is not quoted: {why}");
        }
    }

    #[test]
    fn stored_addresses_of_older_versions_are_read() {
        let stored = [
            ("fd00::1:7400", "[fd00::1]:7400"),
            ("fd00::1:2:7401", "[fd00::1:2]:7401"),
            ("fd00::1:2", "[fd00::1]:2"),
            ("[fd00::1]:7402", "[fd00::1]:7402"),
            ("10.0.0.1:65535", "10.0.0.1:65535"),
            ("http://10.0.0.1:7401", "10.0.0.1:7401"),
            ("fd00::1", "[fd00::1]:7400"),
            ("127.1:7400", "127.1:7400"),
        ];
        for (text, expected) in stored {
            let address = HostPort::parse_stored(text).map(|address| address.to_string());
            assert_eq!(address.as_deref(), Ok(expected), "{text:?}");
        }
        assert!(HostPort::parse_stored("not a host").is_err());
    }

    #[test]
    fn written_addresses_are_read_as_the_same() {
        for text in ["10.0.0.1:7400", "[fd00::1:7400]:7400", "[::1]:80", "node1:9000"] {
            let address = HostPort::parse(text, 1).unwrap();
            assert_eq!(address.to_string(), text);
            assert_eq!(HostPort::parse_stored(text), Ok(address));
        }
    }

    #[test]
    fn loopback_hosts_are_known() {
        let is_loopback = |text| HostPort::parse_api(text).unwrap().host().is_loopback();
        let own = ["127.0.0.1", "127.9.9.9", "::1", "localhost", "LocalHost."];
        assert_eq!(own.map(is_loopback), [true; 5]);
        let others = ["10.0.0.1", "fd00::1", "localhost.example.org"];
        assert_eq!(others.map(is_loopback), [false; 3]);
    }
}
