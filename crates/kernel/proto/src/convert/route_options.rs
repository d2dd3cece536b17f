//! Conversions of a route's optional settings between plain values and the public API.
//!
//! Refusals repeat no header value, parameter value or address, because these may hold a key.

use std::collections::{BTreeMap, BTreeSet};

use fleet_core::model::{RouteOptions, split_fallback};
use fleet_types::{
    SecretName,
    limits::{
        ROUTE_ENTRIES_MAX, ROUTE_FALLBACKS_MAX, ROUTE_TEXT_BYTES_MAX, ROUTE_TIMEOUT_S_MAX,
        ROUTES_BYTES_MAX, TCP_ROUTE_PORTS,
    },
};
use prost::Message;
use tonic::{
    Status,
    codegen::http::{HeaderName, HeaderValue},
};

use super::models::{api_name, url_mistake};
use crate::{error::invalid_field, providers, request_rule::RequestRule, v1};

/// Headers that describe one connection or the framing of a body. Only the node sets them.
pub const TRANSPORT_HEADERS: [&str; 12] = [
    "accept-encoding",
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Endings of the names of headers and parameters that carry credentials.
const CREDENTIAL_ENDINGS: [&str; 7] =
    ["auth", "authorization", "cookie", "key", "password", "secret", "token"];

/// The key of a route that has a mistake, and the advice.
type Mistake = (&'static str, String);

/// Returns a route that has only these settings.
pub(super) fn show(options: &RouteOptions) -> v1::ModelRoute {
    let options: RouteOptions = options.clone();
    let secret_headers = options.secret_headers.into_iter();
    v1::ModelRoute {
        fallback: options.fallback,
        timeout_seconds: options.timeout_seconds,
        allowed_models: options.allowed_models,
        query: options.query,
        headers: options.headers,
        secret_headers: secret_headers.map(|(name, it)| (name, it.to_string())).collect(),
        key_header: options.key_header,
        ca: options.ca,
        proxy: options.proxy,
        allow: options.allow,
        user: options.user,
        provider: options.provider,
        port: options.port.into(),
        wait_for_copy: options.wait_for_copy,
        idempotent: options.idempotent,
        refusals_skip_fallbacks: options.refusals_skip_fallbacks,
        proxy_secret: options.proxy_secret.map(|it| it.to_string()).unwrap_or_default(),
        ..v1::ModelRoute::default()
    }
}

/// Returns the names of all secrets that a route needs, beginning with the provider's key.
pub fn secrets_of(route: &v1::ModelRoute) -> impl Iterator<Item = &String> {
    let named = [&route.secret, &route.proxy_secret].into_iter();
    named.chain(route.secret_headers.values()).filter(|name| !name.is_empty())
}

fn require(holds: bool, key: &'static str, why: impl Into<String>) -> Result<(), Mistake> {
    if holds { Ok(()) } else { Err((key, why.into())) }
}

fn is_word(text: &str) -> bool {
    (1..=ROUTE_TEXT_BYTES_MAX).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_graphic())
}

fn check_lists(route: &v1::ModelRoute) -> Result<(), Mistake> {
    for (key, count, most) in [
        ("fallback", route.fallback.len(), ROUTE_FALLBACKS_MAX),
        ("allowed_models", route.allowed_models.len(), ROUTE_ENTRIES_MAX),
        ("allow", route.allow.len(), ROUTE_ENTRIES_MAX),
        ("query", route.query.len(), ROUTE_ENTRIES_MAX),
        ("headers", route.headers.len() + route.secret_headers.len(), ROUTE_ENTRIES_MAX),
    ] {
        require(count <= most, key, format!("has {count} entries; at most {most} are possible"))?;
    }
    for model in &route.allowed_models {
        let name: &str = model.strip_suffix('*').unwrap_or(model);
        let why: String = format!(
            "\"{model:.80}\" is no model: write a name like gpt-6.1-terra, or a prefix like gpt-6*"
        );
        require(is_word(model) && !name.contains(['*', ',']), "allowed_models", why)?;
    }
    let seconds: u32 = route.timeout_seconds;
    let why: String = format!("is {seconds} s; at most {ROUTE_TIMEOUT_S_MAX} s are possible");
    require(seconds <= ROUTE_TIMEOUT_S_MAX, "timeout_seconds", why)
}

/// Checks the keys that only a TCP route has, and those that it lacks. Returns the route's port.
fn check_tcp(route: &v1::ModelRoute) -> Result<u16, Mistake> {
    if route.api() != v1::model_route::Api::Tcp {
        let why: &str = "has an effect only with `api: tcp`: leave it out";
        require(route.port == 0, "port", why)?;
        return require(route.wait_for_copy.is_none(), "wait_for_copy", why).map(|()| 0);
    }
    let why: &str = "has no effect with `api: tcp`, because nodes do not read the protocol: leave \
                     it out, and list the password in the client's `secrets`";
    require(route.secret.is_empty(), "secret", why)?;
    for (key, is_unset) in [
        ("fallback", route.fallback.is_empty()),
        ("timeout_seconds", route.timeout_seconds == 0),
        ("allowed_models", route.allowed_models.is_empty()),
        ("query", route.query.is_empty()),
        ("headers", route.headers.is_empty()),
        ("secret_headers", route.secret_headers.is_empty()),
        ("key_header", route.key_header.is_empty()),
        ("ca", route.ca.is_empty()),
        ("proxy", route.proxy.is_empty()),
        ("proxy_secret", route.proxy_secret.is_empty()),
        ("provider", route.provider.is_empty()),
        ("idempotent", !route.idempotent),
        ("refusals_skip_fallbacks", !route.refusals_skip_fallbacks),
    ] {
        require(is_unset, key, "has no effect with `api: tcp`: leave it out")?;
    }
    let why: &str = "has no effect with a `url`, because the cluster has no copy of a server \
                     outside: leave it out";
    require(route.url.is_empty() || route.wait_for_copy.is_none(), "wait_for_copy", why)?;
    let port: Option<u16> = route.port.try_into().ok().filter(|it| TCP_ROUTE_PORTS.contains(it));
    port.ok_or_else(|| {
        let stated: String =
            if route.port == 0 { "missing".into() } else { route.port.to_string() };
        let (first, last): (u16, u16) = TCP_ROUTE_PORTS.into_inner();
        let why: String = format!(
            "is {stated}: choose the port on 127.0.0.1 to which clients connect, from {first} to \
             {last}"
        );
        ("port", why)
    })
}

/// Checks the keys that only a plain route for HTTP has, and those that it lacks.
fn check_plain(route: &v1::ModelRoute) -> Result<(), Mistake> {
    if route.api() != v1::model_route::Api::Http {
        let why = "has an effect only with `api: http`: leave it out";
        return require(route.allow.is_empty(), "allow", why).and(require(
            route.user.is_empty(),
            "user",
            why,
        ));
    }
    let why = "has no effect with `api: http`: leave it out";
    require(route.fallback.is_empty(), "fallback", why)?;
    require(!route.refusals_skip_fallbacks, "refusals_skip_fallbacks", why)?;
    require(route.timeout_seconds == 0, "timeout_seconds", why)?;
    require(route.allowed_models.is_empty(), "allowed_models", why)?;
    let form = "write methods and a path below `url`, like \"GET POST /repos/*/issues\" or \
                \"GET /*\"; a * stands for whole segments";
    require(!route.allow.is_empty(), "allow", format!("lets no request pass: {form}"))?;
    for rule in &route.allow {
        let is_valid = rule.len() <= ROUTE_TEXT_BYTES_MAX && RequestRule::parse(rule).is_some();
        require(is_valid, "allow", format!("\"{rule:.80}\" is no rule: {form}"))?;
    }
    if route.user.is_empty() {
        return Ok(());
    }
    let why = "must be one word without a colon: store the password in `secret`";
    require(is_word(&route.user) && !route.user.contains(':'), "user", why)?;
    let has_password = !route.secret.is_empty() && route.key_header.is_empty();
    require(has_password, "user", "needs a password: state `secret`, and no `key_header`")
}

fn check_pairs(route: &v1::ModelRoute) -> Result<(), Mistake> {
    let plain = route.headers.keys().map(|name| ("headers", name));
    let secret = route.secret_headers.keys().map(|name| ("secret_headers", name));
    let for_key = (!route.key_header.is_empty()).then_some(("key_header", &route.key_header));
    let mut seen: BTreeSet<String> = BTreeSet::new();
    for (key, name) in plain.chain(secret).chain(for_key) {
        let is_name: bool = is_word(name) && name.parse::<HeaderName>().is_ok();
        require(is_name, key, "has an invalid name of a header: write a name like x-title")?;
        let name: String = name.to_ascii_lowercase();
        let is_reserved: bool = TRANSPORT_HEADERS.contains(&&*name) || name.starts_with("content-");
        require(!is_reserved, key, format!("a route cannot set {name}: leave the header out"))?;
        require(seen.insert(name.clone()), key, format!("sets {name} twice: set it once"))?;
    }
    for (key, pairs) in [("headers", &route.headers), ("query", &route.query)] {
        for (name, value) in pairs {
            require(is_word(name), key, "has an invalid name: write a name like api-version")?;
            let fits: bool = value.len() <= ROUTE_TEXT_BYTES_MAX
                && HeaderValue::from_bytes(value.as_bytes()).is_ok();
            let why: String = format!(
                "{name} needs a value of one line and at most {ROUTE_TEXT_BYTES_MAX} bytes"
            );
            require(fits, key, why)?;
            let lower: String = name.to_ascii_lowercase();
            let why: String = format!(
                "{name} carries a credential, which an export would show: store the value with \
                 `fleet-cluster secret set`, and name the secret in `secret` or `secret_headers`"
            );
            require(!CREDENTIAL_ENDINGS.iter().any(|it| lower.ends_with(it)), key, why)?;
        }
    }
    let has_key: bool = route.key_header.is_empty() || !route.secret.is_empty();
    require(has_key, "key_header", "has no effect without a key: state `secret`, too")
}

fn check_connection(route: &v1::ModelRoute) -> Result<(), Mistake> {
    if !route.ca.is_empty() {
        require(!route.ca.contains("PRIVATE KEY"), "ca", "has a private key: leave the key out")?;
        let is_encrypted: bool = route.url.to_ascii_lowercase().starts_with("https:");
        require(is_encrypted, "ca", "has no effect without TLS: state a `url` with https")?;
    }
    if route.proxy.is_empty() {
        let why: &str = "has no effect without a proxy: state `proxy`, too";
        return require(route.proxy_secret.is_empty(), "proxy_secret", why);
    }
    require(!route.url.is_empty(), "proxy", "nodes reach an agent directly: leave the proxy out")?;
    let host: Option<&str> = route.proxy.trim_end_matches('/').strip_prefix("http://");
    let is_valid: bool =
        host.is_some_and(|it| !it.contains('/')) && url_mistake(&route.proxy).is_none();
    let why: &str = "is not of the form http://HOST:PORT: store USER:PASSWORD as a secret, and \
                     name the secret in `proxy_secret`";
    require(is_valid, "proxy", why)
}

fn check_provider(route: &v1::ModelRoute) -> Result<(), Mistake> {
    let name = &route.provider;
    if name.is_empty() {
        return Ok(());
    }
    let why = format!("\"{name:.40}\" is unknown: leave it out, or use {}", providers::names());
    require(providers::url_of(name).is_some(), "provider", why)?;
    let why = format!("{name} has no format {}: correct `api`", api_name(route.api()));
    require(providers::speaks(name, route.api()), "provider", why)
}

fn secret_name(key: &'static str, name: &str) -> Result<SecretName, Mistake> {
    let why: &str = "has no name of a secret: store the value with `fleet-cluster secret set \
                     FLEET/NAME`, and write NAME here";
    name.parse().map_err(|_| (key, why.into()))
}

fn read(route: &v1::ModelRoute) -> Result<RouteOptions, Mistake> {
    let port: u16 = check_tcp(route)?;
    check_lists(route)?;
    check_plain(route)?;
    check_pairs(route)?;
    check_connection(route)?;
    check_provider(route)?;
    let route: v1::ModelRoute = route.clone();
    let secret_headers = route.secret_headers.into_iter();
    let proxy_secret: Option<String> = Some(route.proxy_secret).filter(|it| !it.is_empty());
    Ok(RouteOptions {
        fallback: route.fallback,
        timeout_seconds: route.timeout_seconds,
        allowed_models: route.allowed_models,
        query: route.query,
        headers: route.headers,
        secret_headers: secret_headers
            .map(|(name, secret)| Ok((name, secret_name("secret_headers", &secret)?)))
            .collect::<Result<_, Mistake>>()?,
        key_header: route.key_header,
        ca: route.ca,
        proxy: route.proxy,
        allow: route.allow,
        user: route.user,
        provider: route.provider,
        port,
        wait_for_copy: route.wait_for_copy,
        idempotent: route.idempotent,
        refusals_skip_fallbacks: route.refusals_skip_fallbacks,
        proxy_secret: proxy_secret.map(|it| secret_name("proxy_secret", &it)).transpose()?,
    })
}

/// Parses the optional settings of a route. `field` is the route's path in the request.
pub(super) fn parse(field: &str, route: &v1::ModelRoute) -> Result<RouteOptions, Status> {
    read(route)
        .map_err(|(key, why)| invalid_field("ROUTE_INVALID", &format!("{field}.{key}"), "", why))
}

/// Checks the size of a fleet's routes, that no two routes have one port, and that each fallback
/// names a route of the same format.
pub(super) fn check_together(routes: &BTreeMap<String, v1::ModelRoute>) -> Result<(), Status> {
    let bytes: usize = routes.values().map(Message::encoded_len).sum();
    if bytes > ROUTES_BYTES_MAX {
        let why: String = format!(
            "the routes of a fleet may have {ROUTES_BYTES_MAX} bytes, and these have {bytes}: \
             state only the provider's own root in `ca`, and shorten the lists"
        );
        return Err(invalid_field("LIMIT_REACHED", "fleet.models", &bytes.to_string(), why));
    }
    let mut by_port: BTreeMap<u32, &String> = BTreeMap::new();
    for (name, route) in routes {
        if let Some(other) = by_port.insert(route.port, name).filter(|_| route.port != 0) {
            let field: String = format!("fleet.models.{name}.port");
            let why: String = format!("route {other} has the port {}: choose another", route.port);
            return Err(invalid_field("ROUTE_INVALID", &field, &route.port.to_string(), why));
        }
        for (position, fallback) in route.fallback.iter().enumerate() {
            let (target, model): (&str, Option<&str>) = split_fallback(fallback);
            let why: String = match routes.get(target) {
                None => "names no route of the fleet: write ROUTE or ROUTE/MODEL, or remove this \
                         fallback together with its route"
                    .into(),
                Some(other) if other.api != route.api => format!(
                    "has the format {}, and nodes translate nothing: name a route with api {}",
                    api_name(other.api()),
                    api_name(route.api())
                ),
                _ if model.is_some_and(|it| !is_word(it)) => {
                    "names no model: write ROUTE or ROUTE/MODEL".into()
                }
                _ if fallback == name || route.fallback[..position].contains(fallback) => {
                    "would repeat the same call: name another route or model".into()
                }
                _ => continue,
            };
            let field: String = format!("fleet.models.{name}.fallback");
            let why: String = format!("\"{fallback:.80}\" {why}");
            return Err(invalid_field("ROUTE_INVALID", &field, fallback, why));
        }
    }
    Ok(())
}
