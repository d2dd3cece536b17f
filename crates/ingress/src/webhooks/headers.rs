//! Removes headers that must not pass between a caller and an agent.

use http::{
    HeaderMap,
    header::{
        CONNECTION, COOKIE, EXPECT, FORWARDED, HeaderName, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION,
        SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
    },
};

/// Headers of a single connection or of a proxy, and cookies.
const NEVER: [HeaderName; 11] = [
    CONNECTION,
    COOKIE,
    EXPECT,
    FORWARDED,
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    SET_COOKIE,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// Beginnings of headers that proxies add, and `keep-alive`, which concerns a single connection.
/// OpenClaw refuses requests with headers of proxies, because anybody can write such headers.
const OF_PROXIES: [&str; 4] = ["x-forwarded-", "x-real-ip", "tailscale-", "keep-alive"];

/// Removes the headers that must not pass. All others stay as they are.
pub(super) fn clean(headers: &mut HeaderMap) {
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
}
