//! Reads and shows model routes, as options and manifests state them.

use std::{collections::BTreeMap, fs::File, io::Read};

use fleet_client::Client;
use fleet_proto::{
    convert::{models::api_name, route_options::has_options},
    v1::{self, grant_service_client::GrantServiceClient, model_route::Api},
};
use fleet_types::{
    limits::{ROUTE_TIMEOUT_S_MAX, ROUTES_BYTES_MAX},
    units,
};
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

use crate::client::call;

/// The optional keys of a route in an option.
const FURTHER_KEYS: &str = "fallback, timeout, allowed_models, query, headers, secret_headers, \
                            key_header, ca_file, proxy and proxy_secret";

/// The form of a route in an option.
const ROUTE_FORM: &str =
    "write NAME:api=FORMAT,url=URL,secret=SECRET, or agent=FLEET/AGENT for the url";

/// The format of a route's calls, in any letter case.
#[derive(Clone, Copy, PartialEq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
struct Format(Api);

impl TryFrom<String> for Format {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let all = [Api::Openai, Api::Anthropic, Api::Gemini];
        let known = all.into_iter().find(|api| text.trim().eq_ignore_ascii_case(api_name(*api)));
        known
            .map(Self)
            .ok_or_else(|| format!("{text:?} is no format: use openai, anthropic or gemini"))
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
struct Timeout(u32);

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
        }
    }
}

/// Adds `NAME=VALUE` to the map of the route's key `key`.
fn insert(map: &mut BTreeMap<String, String>, key: &str, pair: &str) -> Result<(), String> {
    let (name, value): (&str, &str) =
        pair.split_once('=').ok_or_else(|| format!("write {key}=NAME=VALUE"))?;
    match map.insert(trimmed(name), trimmed(value)) {
        Some(_) => Err(format!("{key} sets {name:?} twice: set it once")),
        None => Ok(()),
    }
}

fn read_ca(path: &str) -> Result<String, String> {
    let mut text: String = String::new();
    File::open(path)
        .and_then(|file| file.take(ROUTES_BYTES_MAX as u64 + 1).read_to_string(&mut text))
        .map_err(|error| format!("ca_file {path:?}: {error}; name a file in the format PEM"))?;
    if text.is_empty() || text.len() > ROUTES_BYTES_MAX {
        return Err(format!("ca_file {path:?} must have 1 to {ROUTES_BYTES_MAX} bytes of PEM"));
    }
    Ok(text)
}

/// Parses a route with its name, like
/// `main:api=openai,url=https://api.openai.com/v1,secret=openai`.
pub fn route(text: &str) -> Result<(String, v1::ModelRoute), String> {
    let (name, pairs) =
        text.split_once(':').filter(|(name, _)| !name.contains('=')).ok_or(ROUTE_FORM)?;
    let mut route: Route = v1::ModelRoute::default().into();
    for pair in pairs.split(',') {
        let no_pair = || format!("{ROUTE_FORM}; repeat a key for each entry of a list");
        let (key, value): (&str, &str) = pair.trim().split_once('=').ok_or_else(no_pair)?;
        match key.replace('-', "_").as_str() {
            "api" => route.api = value.to_owned().try_into()?,
            "url" => route.url = value.into(),
            "agent" => route.agent = value.into(),
            "secret" => route.secret = value.into(),
            "fallback" => route.fallback.push(value.into()),
            "timeout" => route.timeout = Some(value.to_owned().try_into()?),
            "allowed_models" => route.allowed_models.push(value.into()),
            "query" => insert(&mut route.query, key, value)?,
            "headers" => insert(&mut route.headers, key, value)?,
            "secret_headers" => insert(&mut route.secret_headers, key, value)?,
            "key_header" => route.key_header = value.into(),
            "ca_file" => route.ca = read_ca(value)?,
            "proxy" => route.proxy = value.into(),
            "proxy_secret" => route.proxy_secret = value.into(),
            _ => {
                return Err(format!(
                    "a route has no {key:?}: {ROUTE_FORM}; further keys are {FURTHER_KEYS}"
                ));
            }
        }
    }
    Ok((name.to_owned(), route.into()))
}

/// Returns the stated keys of a route, in the form of the option.
fn pairs(route: &v1::ModelRoute) -> String {
    let mut facts: Vec<(&str, String)> = vec![
        ("api", api_name(route.api()).into()),
        ("url", route.url.clone()),
        ("agent", route.target_agent.clone()),
        ("secret", route.secret.clone()),
        ("key_header", route.key_header.clone()),
        ("proxy", route.proxy.clone()),
        ("proxy_secret", route.proxy_secret.clone()),
    ];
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

/// Returns a line for the health of each route, and for each agent whose requests fail.
pub fn health(routes: &BTreeMap<String, v1::RouteHealth>) -> String {
    let mut lines: String = String::new();
    for (name, health) in routes {
        if !health.problem.is_empty() {
            lines += &format!("\n  {name}: {}", health.problem);
        } else if health.failing_agents.is_empty() {
            lines += &format!("\n  {name}: no known problem");
        }
        for (agent, why) in &health.failing_agents {
            lines += &format!("\n  {name}: fails for agent {agent}: {why}");
        }
    }
    lines
}

/// Refuses a leader that would silently drop the optional keys of a fleet's routes.
pub async fn check_options_known(client: &Client, fleet: &v1::Fleet) -> Result<(), Status> {
    if !fleet.models.values().any(has_options) {
        return Ok(());
    }
    let request: v1::GetCallerRequest = v1::GetCallerRequest {};
    match call!(client, GrantServiceClient::get_caller, request).await {
        // Every leader that states its rules knows these keys.
        Ok(answer) if answer.leader_rules > 0 => Ok(()),
        Err(status) if status.code() != Code::Unimplemented => Err(status),
        _ => Err(Status::failed_precondition(
            "the node that leads runs an older version, whose routes have only `api`, `url`, \
             `agent` and `secret`: upgrade all nodes",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_survives_the_option_and_the_manifest() {
        let text = "main:api=openai,url=https://a,secret=s,key_header=api-key,proxy=http://p:1,\
                    proxy_secret=p,fallback=b,fallback=c/m:8b,allowed_models=m*,timeout=90s,\
                    query=v=1,headers=x-a=b=c,secret_headers=x-auth=t";
        let (name, parsed) = route(text).unwrap();
        assert_eq!(routes(&[(name, parsed.clone())].into()).trim(), text);
        let exported = serde_json::to_string(&Route::from(parsed.clone())).unwrap();
        assert_eq!(parsed, serde_json::from_str::<Route>(&exported).unwrap().into());
        for bad in ["timeout=0", "timeout=1h", "query=v", "query=v=1,query=v=2", "fallback=a,b"] {
            assert!(route(&format!("main:api=openai,{bad}")).is_err(), "{bad}");
        }
    }
}
