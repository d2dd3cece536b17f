//! Addresses: the rules of plain routes, `allowed_hosts`, requests to the proxy, and the domain.

#[path = "../../../crates/kernel/api/src/domain/parse.rs"]
mod domain;
#[path = "../../../crates/platform/ingress/src/proxy/target.rs"]
mod proxy;
#[path = "../../../crates/kernel/proto/src/request_rule.rs"]
mod request_rule;

use std::net::IpAddr;

use fleet_core::State;
use fleet_proto::v1::{Domain, LoginProvider, SetDomainRequest, SetLoginProviderRequest};
use fleet_types::{
    Host, HostList, HostPattern,
    host_name::{covers, is_host_name},
};
use http::Uri;
use percent_encoding::percent_decode_str;
use url::Url;

use self::request_rule::RequestRule;
use crate::{Check, Input};

pub const CHECKS: &[Check] = &[
    allowed_path_stays_within_its_rule,
    entries_cover_only_their_hosts,
    proxy_reads_the_named_server,
    domain_is_what_browsers_send,
    login_provider_hides_passwords,
    host_name_stays_below_its_domain,
];

/// Returns the segments that a server finds if it decodes a path and then resolves it as a URL.
fn segments(path: &str) -> Vec<String> {
    let decoded = percent_decode_str(path).decode_utf8_lossy().replace(' ', "%20");
    let url = Url::parse(&format!("https://api.invalid/base{decoded}")).expect("a URL");
    let below = url.path().strip_prefix("/base/").expect("a path below the route's address");
    assert_eq!(below.split('/').count(), decoded.matches('/').count(), "{url}");
    below.split('/').map(str::to_owned).collect()
}

/// The input has a line with a rule, and a line with a method and a path.
fn allowed_path_stays_within_its_rule(input: &Input) -> Option<()> {
    let (rule, request) = input.text()?.split_once('\n')?;
    let (method, path) = request.split_once(' ')?;
    RequestRule::parse(rule)?.allows(method, path).then_some(())?;
    assert!(method != "TRACE" && rule.to_uppercase().split_whitespace().any(|it| it == method));
    let pattern = rule.split_whitespace().last()?;
    let [wanted, found] = [pattern, path].map(segments);
    assert!(found.len() == wanted.len() || found.len() > wanted.len() && pattern.ends_with('*'));
    assert!(wanted.iter().zip(&found).all(|(wanted, found)| wanted == "*" || wanted == found));
    Some(())
}

fn labels(host: &Host) -> Vec<String> {
    host.to_string().split('.').map(str::to_owned).collect()
}

fn entries_cover_only_their_hosts(input: &Input) -> Option<()> {
    let list: HostList = input.text()?.lines().take(8).flat_map(str::parse).collect();
    // The cluster stores the entries as texts.
    assert_eq!(list.texts().iter().flat_map(|it| it.parse()).collect::<HostList>(), list);
    assert!(!HostList::of_server(input.text()?).covers(&HostPattern::Any));
    for wide in list.entries() {
        for narrow in list.entries().iter().filter(|it| wide.covers(it)) {
            // Otherwise an entry within a fleet's bounds could allow a host beyond those bounds.
            assert!(list.entries().iter().all(|it| !narrow.covers(it) || wide.covers(it)));
            let HostPattern::Exact(server) = narrow else { continue };
            assert!(!server.host().is_loopback());
            match wide {
                HostPattern::Any => assert!(matches!(server.host(), Host::Name(_))),
                HostPattern::Exact(same) => assert_eq!(same, server),
                HostPattern::Below(domain) => {
                    assert_eq!(domain.port(), server.port());
                    assert!(labels(server.host())[1..].ends_with(&labels(domain.host())));
                }
            }
        }
    }
    Some(())
}

fn proxy_reads_the_named_server(input: &Input) -> Option<()> {
    let uri: Uri = input.text()?.parse().ok()?;
    let server = proxy::target(&uri)?;
    let named = uri.host().expect("a host").trim_matches(['[', ']']).trim_end_matches('.');
    let host = match named.parse::<IpAddr>() {
        Ok(address) => Host::Ip(address.to_canonical()),
        Err(_) => Host::Name(named.to_lowercase().into()),
    };
    assert_eq!((server.host(), server.port()), (&host, uri.port_u16().unwrap_or(80)));
    // A refusal proposes this entry to the owner.
    let entry = HostPattern::Exact(server);
    assert_eq!(entry.to_string().parse().ok(), (!host.is_loopback()).then_some(entry));
    Some(())
}

fn domain_is_what_browsers_send(input: &Input) -> Option<()> {
    let stored = |host: &str| {
        let domain = Some(Domain { host: host.into(), ..Default::default() });
        let request = SetDomainRequest { domain, ..Default::default() };
        Some(domain::domain(&State::default(), &request).ok()??.host)
    };
    let host = stored(input.text()?)?;
    assert_eq!(stored(&host).as_ref(), Some(&host));
    // This build of `url` refuses Punycode.
    if !host.contains("xn--") {
        let url = Url::parse(&format!("https://{host}/")).expect("a URL");
        assert!(url.domain().is_some() && url.authority() == host, "{host} is read as {url}");
    }
    Some(())
}

/// The input has lines with the issuer, the client's id, the scopes, and then the certificates.
fn login_provider_hides_passwords(input: &Input) -> Option<()> {
    let mut lines = input.text()?.splitn(4, '\n').map(str::to_owned);
    let stated = LoginProvider {
        issuer: lines.next()?,
        client_id: lines.next()?,
        scopes: lines.next()?.split(',').map(str::to_owned).collect(),
        ca: lines.next().unwrap_or_default(),
        ..Default::default()
    };
    let url = Url::parse(&stated.issuer).ok();
    let has_password = url.as_ref().is_some_and(|it| it.password().is_some());
    let request = SetLoginProviderRequest { login_provider: Some(stated), ..Default::default() };
    match domain::provider(&request) {
        Ok(stored) => {
            assert!(!has_password && url.is_none_or(|it| it.scheme() == "https"));
            assert!(stored?.scopes.iter().all(|it| it.split_whitespace().eq([it.as_str()])));
        }
        Err(refusal) => assert!(!has_password || refusal.message().contains("(hidden)")),
    }
    Some(())
}

/// The input has a line with a domain that a fleet may use, and a line with an agent's host name.
fn host_name_stays_below_its_domain(input: &Input) -> Option<()> {
    let (domain, name): (&str, &str) = input.text()?.split_once('\n')?;
    (is_host_name(domain) && is_host_name(name)).then_some(())?;
    let above: Vec<&str> = name.split('.').skip(1).collect();
    let wanted: Vec<&str> = domain.split('.').collect();
    assert_eq!(covers(&format!("*.{domain}"), name), above.ends_with(&wanted));
    assert_eq!(covers(domain, name), domain == name);
    // This build of `url` refuses Punycode.
    if !name.contains("xn--") {
        let url = Url::parse(&format!("https://{name}/")).expect("a URL");
        assert_eq!(url.domain(), Some(name));
    }
    Some(())
}
