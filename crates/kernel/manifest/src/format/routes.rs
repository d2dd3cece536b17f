//! The key `models` of fleets, which may also be written `routes`.

use std::collections::BTreeMap;

use fleet_proto::{
    convert::models::api_name,
    v1::{self, model_route::Api},
};
use fleet_types::{limits::ROUTE_TIMEOUT_S_MAX, units};
use serde::{Deserialize, Serialize};

/// The format of a route's calls, in any letter case.
#[derive(Clone, Copy, PartialEq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Format(pub Api);

impl TryFrom<String> for Format {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let all = [Api::Openai, Api::Anthropic, Api::Gemini, Api::Http, Api::Tcp];
        let known = all.into_iter().find(|api| text.trim().eq_ignore_ascii_case(api_name(*api)));
        known.map(Self).ok_or_else(|| {
            format!("{text:?} is no format: use openai, anthropic, gemini, http or tcp")
        })
    }
}

impl From<Format> for String {
    fn from(format: Format) -> Self {
        api_name(format.0).into()
    }
}

/// The timeout of a route, in seconds.
#[derive(Clone, Copy, PartialEq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Timeout(pub u32);

impl TryFrom<String> for Timeout {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let seconds: Option<u32> = units::duration_s(&text).ok().and_then(|it| it.try_into().ok());
        let valid: Option<u32> = seconds.filter(|it| (1..=ROUTE_TIMEOUT_S_MAX).contains(it));
        valid.map(Self).ok_or_else(|| {
            format!("{text:?} is no timeout: write a time from 1s to {ROUTE_TIMEOUT_S_MAX}s")
        })
    }
}

impl From<Timeout> for String {
    fn from(timeout: Timeout) -> Self {
        format!("{}s", timeout.0)
    }
}

/// A model route.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Route {
    api: Format,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    url: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    agent: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    port: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    wait_for_copy: Option<bool>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    provider: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    secret: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fallback: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    timeout: Option<Timeout>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    allowed_models: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    query: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    secret_headers: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    key_header: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    ca: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    proxy: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    proxy_secret: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    allow: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    user: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    idempotent: bool,
    /// Absent if the route is to keep its present value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusals_skip_fallbacks: Option<bool>,
}

fn trimmed(text: impl AsRef<str>) -> String {
    text.as_ref().trim().to_owned()
}

impl From<Route> for v1::ModelRoute {
    fn from(route: Route) -> Self {
        Self {
            api: route.api.0.into(),
            url: trimmed(route.url),
            target_agent: trimmed(route.agent),
            secret: trimmed(route.secret),
            fallback: route.fallback.iter().map(trimmed).collect(),
            timeout_seconds: route.timeout.map_or(0, |it| it.0),
            allowed_models: route.allowed_models.iter().map(trimmed).collect(),
            query: route.query,
            headers: route.headers,
            secret_headers: route.secret_headers,
            key_header: trimmed(route.key_header),
            ca: route.ca,
            proxy: trimmed(route.proxy),
            proxy_secret: trimmed(route.proxy_secret),
            allow: route.allow.iter().map(trimmed).collect(),
            user: trimmed(route.user),
            provider: route.provider.trim().to_lowercase(),
            port: route.port.unwrap_or(0),
            wait_for_copy: route.wait_for_copy,
            idempotent: route.idempotent,
            refusals_skip_fallbacks: route.refusals_skip_fallbacks.unwrap_or(false),
        }
    }
}

impl From<v1::ModelRoute> for Route {
    fn from(route: v1::ModelRoute) -> Self {
        Self {
            api: Format(route.api()),
            url: route.url,
            agent: route.target_agent,
            secret: route.secret,
            fallback: route.fallback,
            timeout: (route.timeout_seconds > 0).then_some(Timeout(route.timeout_seconds)),
            allowed_models: route.allowed_models,
            query: route.query,
            headers: route.headers,
            secret_headers: route.secret_headers,
            key_header: route.key_header,
            ca: route.ca,
            proxy: route.proxy,
            proxy_secret: route.proxy_secret,
            allow: route.allow,
            user: route.user,
            provider: route.provider,
            port: (route.port > 0).then_some(route.port),
            wait_for_copy: route.wait_for_copy,
            idempotent: route.idempotent,
            refusals_skip_fallbacks: route.refusals_skip_fallbacks.then_some(true),
        }
    }
}

/// Returns the `stated` routes as they replace the `present` routes of the same names.
///
/// A route keeps an unstated `refusals_skip_fallbacks`, because an upgrade may have set that key
/// without the owner's knowledge. Only a route for models can have the key.
pub fn replacing(
    stated: BTreeMap<String, Route>,
    present: &BTreeMap<String, v1::ModelRoute>,
) -> BTreeMap<String, v1::ModelRoute> {
    let complete = |(name, mut route): (String, Route)| {
        let old = present.get(&name).filter(|_| !matches!(route.api.0, Api::Http | Api::Tcp));
        let kept: Option<bool> = old.map(|it| it.refusals_skip_fallbacks);
        route.refusals_skip_fallbacks = route.refusals_skip_fallbacks.or(kept);
        (name, route.into())
    };
    stated.into_iter().map(complete).collect()
}

/// Returns the stated keys of a route, in the form of the option.
fn pairs(route: &v1::ModelRoute) -> String {
    let if_true = |is_on: bool| if is_on { "true".into() } else { String::new() };
    let mut facts: Vec<(&str, String)> = vec![
        ("api", api_name(route.api()).into()),
        ("url", route.url.clone()),
        ("agent", route.target_agent.clone()),
        ("port", if route.port > 0 { route.port.to_string() } else { String::new() }),
        ("wait_for_copy", route.wait_for_copy.map(|it| it.to_string()).unwrap_or_default()),
        ("provider", route.provider.clone()),
        ("secret", route.secret.clone()),
        ("key_header", route.key_header.clone()),
        ("proxy", route.proxy.clone()),
        ("proxy_secret", route.proxy_secret.clone()),
        ("user", route.user.clone()),
        ("idempotent", if_true(route.idempotent)),
        ("refusals_skip_fallbacks", if_true(route.refusals_skip_fallbacks)),
    ];
    facts.extend(route.allow.iter().map(|rule| ("allow", rule.clone())));
    for (key, list) in [("fallback", &route.fallback), ("allowed_models", &route.allowed_models)] {
        facts.extend(list.iter().map(|it| (key, it.clone())));
    }
    if route.timeout_seconds > 0 {
        facts.push(("timeout", Timeout(route.timeout_seconds).into()));
    }
    for (key, map) in [
        ("query", &route.query),
        ("headers", &route.headers),
        ("secret_headers", &route.secret_headers),
    ] {
        facts.extend(map.iter().map(|(name, value)| (key, format!("{name}={value}"))));
    }
    if !route.ca.is_empty() {
        facts.push(("ca", format!("({} bytes)", route.ca.len())));
    }
    let stated = facts.iter().filter(|(_, value)| !value.is_empty());
    stated.map(|(key, value)| format!("{key}={value}")).collect::<Vec<String>>().join(",")
}

/// Returns a line for each route, in the form of the option.
pub fn routes(routes: &BTreeMap<String, v1::ModelRoute>) -> String {
    routes.iter().map(|(name, route)| format!("\n  {name}:{}", pairs(route))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_keeps_an_unstated_choice_of_fallbacks() {
        let old = v1::ModelRoute { refusals_skip_fallbacks: true, ..Default::default() };
        let present = [("main".into(), old)].into();
        for (stated, skips) in [
            (r#"{"main": {"api": "openai"}}"#, true),
            (r#"{"main": {"api": "openai", "refusals_skip_fallbacks": false}}"#, false),
            (r#"{"main": {"api": "http"}}"#, false),
            (r#"{"other": {"api": "openai"}}"#, false),
            (r#"{"other": {"api": "openai", "refusals_skip_fallbacks": true}}"#, true),
        ] {
            let routes = replacing(serde_json::from_str(stated).unwrap(), &present);
            assert_eq!(routes.values().any(|it| it.refusals_skip_fallbacks), skips, "{stated}");
        }
    }
}
