//! Removes headers that must not pass between a caller and an agent, and adds those of a proxy.

use std::net::{IpAddr, Ipv4Addr};

use http::{
    HeaderMap, HeaderValue,
    header::{
        CONNECTION, COOKIE, EXPECT, FORWARDED, HOST, HeaderName, PROXY_AUTHENTICATE,
        PROXY_AUTHORIZATION, SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
    },
};

/// The address that the agent sees in place of loopback: the dummy address of RFC 7600.
pub(super) const NOT_LOOPBACK: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// Headers of a single connection or of a proxy.
const NEVER: [HeaderName; 9] = [
    CONNECTION,
    EXPECT,
    FORWARDED,
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// Beginnings of headers that proxies add, and `keep-alive`, which concerns a single connection.
/// OpenClaw refuses requests with headers of proxies, because anybody can write such headers.
const OF_PROXIES: [&str; 4] = ["x-forwarded-", "x-real-ip", "tailscale-", "keep-alive"];

/// Names of the page's cookies. A browser still has them if a host name was once the page's,
/// or if `fleet-cluster web` listens at another port of the name.
const OF_PAGE: [&[u8]; 2] = [b"__Host-fleet", b"__Host-fleet-login"];

pub(super) fn address_value(address: IpAddr) -> HeaderValue {
    HeaderValue::try_from(address.to_string()).expect("an address is ASCII")
}

/// Tells the agent who has called. No caller looks local, because gateways trust such callers.
pub(super) fn add_sender(headers: &mut HeaderMap, machine: IpAddr) {
    let is_local: bool = machine.is_loopback() || machine.is_unspecified();
    let address: IpAddr = if is_local { NOT_LOOPBACK.into() } else { machine };
    headers.insert("x-forwarded-for", address_value(address));
    headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
}

/// Adds the headers with which both sides agree on a WebSocket.
pub(super) fn add_upgrade(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
}

/// A browser trims the name of a cookie, and sends the value of a nameless cookie in its place.
fn is_of_page(cookie: &[u8]) -> bool {
    let mut parts = cookie.split(|byte| *byte == b'=').map(<[u8]>::trim_ascii);
    parts.find(|it| !it.is_empty()).is_some_and(|name| OF_PAGE.contains(&name))
}

/// Replaces each value of a header. A value for which `change` returns none goes.
fn rewrite(headers: &mut HeaderMap, name: &HeaderName, change: fn(&[u8]) -> Option<Vec<u8>>) {
    let values = headers.get_all(name).iter().filter_map(|it| change(it.as_bytes()));
    let values: Vec<HeaderValue> = values.filter_map(|it| it.try_into().ok()).collect();
    headers.remove(name);
    for value in values {
        headers.append(name, value);
    }
}

/// Prepares the headers of a request from `machine` for the agent with the host name `name`.
pub(super) fn for_host_name(headers: &mut HeaderMap, name: &str, machine: IpAddr, is_socket: bool) {
    let stated: &str = headers.get(HOST).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let port: Option<u16> = stated.split_once(':').and_then(|(_, port)| port.parse().ok());
    let host: String = port.map_or(name.into(), |port| format!("{name}:{port}"));
    let host: HeaderValue = host.try_into().expect("a host name is ASCII");
    remove_hops(headers);
    // Only nodes write `Fleet-Guest` and its like. Many servers read `_` as `-`.
    let is_forged = |name: &&HeaderName| {
        let name: String = name.as_str().replace('_', "-");
        OF_PROXIES.iter().chain(&["fleet-"]).any(|it| name.starts_with(it))
    };
    for forged in Vec::from_iter(headers.keys().filter(is_forged).cloned()) {
        headers.remove(forged);
    }
    rewrite(headers, &COOKIE, |line| {
        let own = line.split(|byte| *byte == b';').filter(|it| !is_of_page(it));
        let own: Vec<u8> = Vec::from_iter(own).join(&b';');
        (!own.is_empty()).then(|| own.trim_ascii_start().into())
    });
    headers.insert(HOST, host.clone());
    headers.insert("x-forwarded-host", host);
    add_sender(headers, machine);
    if is_socket {
        add_upgrade(headers);
    }
}

/// Prepares the headers of an agent's answer at its host name.
pub(super) fn from_host_name(headers: &mut HeaderMap, is_socket: bool) {
    remove_hops(headers);
    rewrite(headers, &SET_COOKIE, |line| (!is_of_page(line)).then(|| line.into()));
    if is_socket {
        add_upgrade(headers);
    }
}

/// Removes the headers that must not pass with a webhook. All others stay as they are.
pub(super) fn clean(headers: &mut HeaderMap) {
    remove_hops(headers);
    headers.remove(COOKIE);
    headers.remove(SET_COOKIE);
}

/// Removes the headers of a single connection, and those of proxies.
fn remove_hops(headers: &mut HeaderMap) {
    // The sender of a message can name further headers that concern only its connection.
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    let of_proxies = headers
        .keys()
        .filter(|name| OF_PROXIES.iter().any(|beginning| name.as_str().starts_with(beginning)));
    let of_proxies: Vec<HeaderName> = of_proxies.cloned().collect();
    for name in NEVER.into_iter().chain(named).chain(of_proxies) {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_cookies_and_connections_are_forgotten() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("host", "example.com"),
            ("x-telegram-bot-api-secret-token", "s"),
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-proto", "https"),
            ("tailscale-user-login", "root"),
            ("cookie", "a=b"),
            ("connection", "close, X-Hop"),
            ("x-hop", "1"),
        ] {
            headers.append(HeaderName::from_static(name), value.parse().unwrap());
        }
        clean(&mut headers);
        let left: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
        assert_eq!(left, ["host", "x-telegram-bot-api-secret-token"]);
    }

    #[test]
    fn an_agent_sets_no_cookie_of_the_page_in_any_spelling() {
        let mut headers = HeaderMap::new();
        let forged =
            ["__Host-fleet=x", "__Host-fleet =x", " __Host-fleet-login\t=x", "=__Host-fleet=x"];
        let own = ["__Host-fleets=x", "own=__Host-fleet=x"];
        for line in forged.into_iter().chain(own) {
            headers.append(SET_COOKIE, line.parse().unwrap());
        }
        from_host_name(&mut headers, false);
        assert_eq!(Vec::from_iter(headers.get_all(SET_COOKIE)), own);
    }
}
