//! The hosts that an agent may reach through the proxy of its node.

use alloc::{collections::BTreeSet, format, string::String, string::ToString, sync::Arc, vec::Vec};
use core::{fmt, str::FromStr};

use crate::{Host, HostPort};

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// One entry of `allowed_hosts`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostPattern {
    /// `*`: every port of every public host.
    Any,
    /// `*.example.com`: one port of all names below a domain, without the domain itself.
    Below(HostPort),
    /// One port of one name or address.
    Exact(HostPort),
}

/// Reads a host with an optional port and scheme, and drops the final dot of a name.
fn parse_target(text: &str) -> Option<HostPort> {
    let is_plain = text.get(..7).is_some_and(|it| it.eq_ignore_ascii_case("http://"));
    let target = HostPort::parse(text, if is_plain { HTTP_PORT } else { HTTPS_PORT }).ok()?;
    let Host::Name(name) = target.host() else { return Some(target) };
    Some(HostPort::new(Host::Name(name.trim_end_matches('.').into()), target.port()))
}

fn is_below(target: &HostPort, domain: &HostPort) -> bool {
    let (Host::Name(name), Host::Name(end)) = (target.host(), domain.host()) else { return false };
    target.port() == domain.port()
        && name.strip_suffix(end.as_str()).is_some_and(|start| start.ends_with('.'))
}

impl HostPattern {
    /// Returns whether this entry allows everything that `other` allows.
    ///
    /// `*` covers no entry with an address, because such an entry can open a private address.
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            _ if self == other => true,
            (Self::Any, Self::Exact(it) | Self::Below(it)) => matches!(it.host(), Host::Name(_)),
            (Self::Below(domain), Self::Exact(it) | Self::Below(it)) => is_below(it, domain),
            _ => false,
        }
    }
}

impl FromStr for HostPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text == "*" {
            return Ok(Self::Any);
        }
        let domain = text.strip_prefix("*.");
        let why = match parse_target(domain.unwrap_or(text)) {
            Some(it) if it.host().is_loopback() => {
                "is on loopback, where other agents listen: use a route, or another address of \
                 the server"
            }
            Some(it) if domain.is_none() => return Ok(Self::Exact(it)),
            Some(it) if matches!(it.host(), Host::Name(_)) => return Ok(Self::Below(it)),
            _ => {
                "is no host: write a name in ASCII or one address, without a path, like pypi.org, \
                 *.example.com, example.com:80 or 10.0.0.5:8443"
            }
        };
        Err(format!("{:?} {why}", text.chars().take(80).collect::<String>()))
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (prefix, target) = match self {
            Self::Any => return f.write_str("*"),
            Self::Below(domain) => ("*.", domain),
            Self::Exact(target) => ("", target),
        };
        match target.port() {
            HTTPS_PORT => write!(f, "{prefix}{}", target.host()),
            _ => write!(f, "{prefix}{target}"),
        }
    }
}

/// Entries of `allowed_hosts`, sorted, each once. An empty list allows no host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostList(Arc<[HostPattern]>);

impl HostList {
    /// Returns the entries.
    pub fn entries(&self) -> &[HostPattern] {
        &self.0
    }

    /// Returns the entries as people write them.
    pub fn texts(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }

    /// Returns whether an entry allows everything that `other` allows.
    pub fn covers(&self, other: &HostPattern) -> bool {
        self.0.iter().any(|it| it.covers(other))
    }

    /// Returns the entries for the `server` of a bot's channel: a URL, or the host of a mailbox.
    pub fn of_server(server: &str) -> Self {
        /// SMTP with TLS, SMTP with STARTTLS, and IMAP with TLS.
        const MAIL_PORTS: [u16; 3] = [465, 587, 993];
        let texts: Vec<String> = match server.split_once("://") {
            Some((scheme, rest)) => {
                rest.split('/').take(1).map(|host| format!("{scheme}://{host}")).collect()
            }
            None => MAIL_PORTS.map(|port| format!("{server}:{port}")).into(),
        };
        texts.iter().filter_map(|it| parse_target(it)).map(HostPattern::Exact).collect()
    }
}

impl FromIterator<HostPattern> for HostList {
    fn from_iter<I: IntoIterator<Item = HostPattern>>(entries: I) -> Self {
        Self(BTreeSet::from_iter(entries).into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_covers_only_its_names_and_its_port() {
        for (entry, other, expected) in [
            ("a.test", "https://A.test.:443/", true),
            ("a.test", "http://a.test", false),
            ("a.test", "b.a.test", false),
            ("a.test", "*.a.test", false),
            ("*.a.test", "c.b.a.test", true),
            ("*.a.test", "*.b.a.test", true),
            ("*.a.test", "a.test", false),
            ("*.a.test", "ba.test", false),
            ("*.a.test", "b.a.test.other", false),
            ("*.a.test", "b.a.test:22", false),
            ("*.a.test", "*", false),
            ("*", "*.a.test:22", true),
            ("*", "10.0.0.5", false),
            ("10.0.0.5", "[::ffff:10.0.0.5]:443", true),
        ] {
            let entry: HostPattern = entry.parse().unwrap();
            assert_eq!(entry.covers(&other.parse().unwrap()), expected, "{entry} {other}");
            assert_eq!(entry.to_string().parse(), Ok(entry));
        }
    }

    #[test]
    fn the_server_of_a_channel_is_never_a_wildcard() {
        let of = |server| HostList::of_server(server).texts().join(" ");
        assert_eq!(of("http://a.test/matrix"), "a.test:80");
        assert_eq!(of("a.test"), "a.test:465 a.test:587 a.test:993");
        assert_eq!(["", "*", "*.test", "https://*.test"].map(of).concat(), "");
    }
}
