//! Reads and shows model routes, as options state them.

use std::{collections::BTreeMap, fs::File, io::Read};

use fleet_manifest::format::routes::{Format, Timeout};
pub use fleet_manifest::format::routes::{Route, replacing, routes};
use fleet_proto::v1;
use fleet_types::limits::ROUTES_BYTES_MAX;

/// The optional keys of a route in an option.
const FURTHER_KEYS: &str = "fallback, timeout, allowed_models, query, headers, secret_headers, \
                            key_header, ca_file, proxy, proxy_secret, provider, allow, user, \
                            idempotent, refusals_skip_fallbacks, port and wait_for_copy";

/// The form of a route in an option.
const ROUTE_FORM: &str =
    "write NAME:api=FORMAT,url=URL,secret=SECRET, or agent=FLEET/AGENT for the url";

/// Adds `NAME=VALUE` to the map of the route's key `key`.
fn insert(map: &mut BTreeMap<String, String>, key: &str, pair: &str) -> Result<(), String> {
    let (name, value): (&str, &str) =
        pair.split_once('=').ok_or_else(|| format!("write {key}=NAME=VALUE"))?;
    match map.insert(name.trim().into(), value.trim().into()) {
        Some(_) => Err(format!("{key} sets {name:?} twice: set it once")),
        None => Ok(()),
    }
}

fn truth(key: &str, value: &str) -> Result<bool, String> {
    value.trim().parse().map_err(|_| format!("{key} is {value:?}: write true or false"))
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
pub fn route(text: &str) -> Result<(String, Route), String> {
    let (name, pairs) =
        text.split_once(':').filter(|(name, _)| !name.contains('=')).ok_or(ROUTE_FORM)?;
    let mut route = v1::ModelRoute::default();
    let mut skips_fallbacks: Option<bool> = None;
    for pair in pairs.split(',') {
        let no_pair = || format!("{ROUTE_FORM}; repeat a key for each entry of a list");
        let (key, value): (&str, &str) = pair.trim().split_once('=').ok_or_else(no_pair)?;
        match key.replace('-', "_").as_str() {
            "api" => route.set_api(Format::try_from(value.to_owned())?.0),
            "url" => route.url = value.into(),
            "agent" => route.target_agent = value.into(),
            "secret" => route.secret = value.into(),
            "fallback" => route.fallback.push(value.into()),
            "timeout" => route.timeout_seconds = Timeout::try_from(value.to_owned())?.0,
            "allowed_models" => route.allowed_models.push(value.into()),
            "query" => insert(&mut route.query, key, value)?,
            "headers" => insert(&mut route.headers, key, value)?,
            "secret_headers" => insert(&mut route.secret_headers, key, value)?,
            "key_header" => route.key_header = value.into(),
            "ca_file" => route.ca = read_ca(value)?,
            "allow" => route.allow.push(value.into()),
            "user" => route.user = value.into(),
            "provider" => route.provider = value.into(),
            "port" => {
                let no_port = |_| format!("port {value:?} is no number: write one like 7410");
                route.port = value.trim().parse().map_err(no_port)?;
            }
            "wait_for_copy" => route.wait_for_copy = Some(truth(key, value)?),
            "idempotent" => route.idempotent = truth(key, value)?,
            "refusals_skip_fallbacks" => skips_fallbacks = Some(truth(key, value)?),
            "proxy" => route.proxy = value.into(),
            "proxy_secret" => route.proxy_secret = value.into(),
            _ => {
                return Err(format!(
                    "a route has no {key:?}: {ROUTE_FORM}; further keys are {FURTHER_KEYS}"
                ));
            }
        }
    }
    let mut route = Route::from(route);
    route.refusals_skip_fallbacks = skips_fallbacks;
    Ok((name.to_owned(), route))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_survives_the_option_and_the_manifest() {
        let text = "main:api=openai,url=https://a,secret=s,key_header=api-key,proxy=http://p:1,\
                    proxy_secret=p,fallback=b,fallback=c/m:8b,allowed_models=m*,timeout=90s,\
                    query=v=1,headers=x-a=b=c,secret_headers=x-auth=t";
        let tcp = "db:api=tcp,agent=data/pg,port=7410,wait_for_copy=false";
        let strict = "main:api=openai,url=https://a,refusals_skip_fallbacks=true";
        for text in [text, tcp, strict, "shop:api=http,url=http://a,idempotent=true"] {
            let (name, parsed) = route(text).unwrap();
            let parsed = v1::ModelRoute::from(parsed);
            assert_eq!(routes(&[(name, parsed.clone())].into()).trim(), text);
            let exported = serde_json::to_string(&Route::from(parsed.clone())).unwrap();
            assert_eq!(parsed, serde_json::from_str::<Route>(&exported).unwrap().into());
        }
        for bad in ["timeout=0", "timeout=1h", "query=v", "query=v=1,query=v=2", "fallback=a,b"] {
            assert!(route(&format!("main:api=openai,{bad}")).is_err(), "{bad}");
        }
    }
}
