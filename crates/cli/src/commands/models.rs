//! Model routes and networks, as options and manifests state them.

use std::collections::BTreeMap;

use super::manifest::sets::check_known;
use crate::client::call;
use fleet_client::Client;
use fleet_proto::{
    convert::models::api_name,
    v1::{self, agent_spec::Network, grant_service_client::GrantServiceClient, model_route::Api},
};
use serde::{Deserialize, Serialize};
use tonic::Status;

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
}

impl From<Route> for v1::ModelRoute {
    fn from(Route { api, url, agent, secret }: Route) -> Self {
        let [url, target_agent, secret] = [url, agent, secret].map(|it| it.trim().to_owned());
        Self { api: api.0.into(), url, target_agent, secret }
    }
}

impl From<v1::ModelRoute> for Route {
    fn from(route: v1::ModelRoute) -> Self {
        Self {
            api: Format(route.api()),
            url: route.url,
            agent: route.target_agent,
            secret: route.secret,
        }
    }
}

/// Parses a route with its name, like
/// `main:api=openai,url=https://api.openai.com/v1,secret=openai`.
pub fn route(text: &str) -> Result<(String, v1::ModelRoute), String> {
    let (name, pairs) =
        text.split_once(':').filter(|(name, _)| !name.contains('=')).ok_or(ROUTE_FORM)?;
    let mut route = Route {
        api: Format(Api::Unspecified),
        url: String::new(),
        agent: String::new(),
        secret: String::new(),
    };
    for pair in pairs.split(',') {
        match pair.trim().split_once('=').ok_or(ROUTE_FORM)? {
            ("api", value) => route.api = value.to_owned().try_into()?,
            ("url", value) => route.url = value.into(),
            ("agent", value) => route.agent = value.into(),
            ("secret", value) => route.secret = value.into(),
            (key, _) => return Err(format!("a route has no {key:?}: {ROUTE_FORM}")),
        }
    }
    Ok((name.to_owned(), route.into()))
}

/// Returns a line for each route, in the form of the option.
pub fn routes(routes: &BTreeMap<String, v1::ModelRoute>) -> String {
    let line = |(name, route): (&String, &v1::ModelRoute)| {
        let facts = [
            ("api", api_name(route.api())),
            ("url", &route.url),
            ("agent", &route.target_agent),
            ("secret", &route.secret),
        ];
        let stated = facts.iter().filter(|(_, value)| !value.is_empty());
        let pairs: Vec<String> = stated.map(|(key, value)| format!("{key}={value}")).collect();
        format!("\n  {name}:{}", pairs.join(","))
    };
    routes.iter().map(line).collect()
}

/// Parses the name of a network, and returns its number in the API. An empty text means `all`.
pub fn network(text: &str) -> Result<i32, String> {
    match text.trim().to_lowercase().as_str() {
        "" | "all" => Ok(Network::Unspecified.into()),
        "internet" => Ok(Network::Internet.into()),
        "local" => Ok(Network::Local.into()),
        _ => Err(format!("network {text:?}: use all, internet or local")),
    }
}

/// Returns the name of a network; empty for the default.
pub fn network_name(network: Network) -> &'static str {
    match network {
        Network::Unspecified | Network::All => "",
        Network::Internet => "internet",
        Network::Local => "local",
    }
}

/// Returns a budget in words; empty for no budget.
pub fn budget(tokens_per_day: u64) -> String {
    if tokens_per_day == 0 { String::new() } else { format!("{tokens_per_day} tokens a day") }
}

/// Returns whether a specification has a setting that a leader of version 0.2.0 would drop.
pub fn has_recent_setting(spec: &v1::AgentSpec) -> bool {
    spec.idle != 0
        || spec.requests.is_some_and(|it| it.resting_memory_bytes > 0)
        || !spec.model.is_empty()
        || !spec.description.is_empty()
        || spec.tokens_per_day > 0
        || !network_name(spec.network()).is_empty()
}

/// Refuses a leader that would silently drop the model, the budget, the network, the description
/// or the rest of an agent.
pub async fn check_known_for_agent(client: &Client, spec: &v1::AgentSpec) -> Result<(), Status> {
    if !spec.stored_paths.is_empty() {
        check_stored_paths_known(client).await?;
    }
    if has_recent_setting(spec) { check_known(client).await } else { Ok(()) }
}

/// Refuses a leader that would silently drop the stored paths of an agent.
pub async fn check_stored_paths_known(client: &Client) -> Result<(), Status> {
    let request: v1::GetCallerRequest = v1::GetCallerRequest {};
    match call!(client, GrantServiceClient::get_caller, request).await {
        // Every leader that states its rules knows stored paths.
        Ok(answer) if answer.leader_rules > 0 => Ok(()),
        Err(status) if status.code() != tonic::Code::Unimplemented => Err(status),
        _ => Err(Status::failed_precondition(
            "the node that leads runs an older version without `stored_paths`: upgrade all nodes",
        )),
    }
}

/// Returns whether a fleet has routes, a budget, callers or a resting memory.
pub fn has_recent_fleet_setting(fleet: &v1::Fleet) -> bool {
    !fleet.models.is_empty()
        || fleet.tokens_per_day > 0
        || !fleet.callers.is_empty()
        || fleet.requests.is_some_and(|it| it.resting_memory_bytes > 0)
}

/// Refuses a leader that would silently drop the routes, the budget or the callers of a fleet.
pub async fn check_known_for_fleet(client: &Client, fleet: &v1::Fleet) -> Result<(), Status> {
    if has_recent_fleet_setting(fleet) { check_known(client).await } else { Ok(()) }
}

/// Warns if an agent is to lose its budget, or to reach more addresses than now.
pub fn warn_of_lost_limits(agent: &str, present: &v1::AgentSpec, stated: &v1::AgentSpec) {
    if present.tokens_per_day > 0 && stated.tokens_per_day == 0 {
        eprintln!(
            "warning: agent {agent} is to lose its budget of {}",
            budget(present.tokens_per_day)
        );
    }
    let [old, new] = [present, stated].map(|spec| network_name(spec.network()));
    if !old.is_empty() && old != new && new != "local" {
        let new = if new.is_empty() { "all" } else { new };
        eprintln!("warning: agent {agent} is to get the network {new} in place of {old}");
    }
}

/// Says how the routes of a fleet are to change, because they decide where its keys go.
pub fn name_new_routes(fleet: &str, present: &v1::Fleet, stated: &v1::Fleet) {
    if present.tokens_per_day > 0 && stated.tokens_per_day == 0 {
        eprintln!(
            "warning: fleet {fleet} is to lose its budget of {}",
            budget(present.tokens_per_day)
        );
    }
    for (name, old) in
        present.models.iter().filter(|(name, old)| stated.models.get(*name) != Some(old))
    {
        let describe = |route: &v1::ModelRoute| routes(&[(name.clone(), route.clone())].into());
        // An invalid secret may be a pasted key, which must not be printed.
        let is_valid = |route: &&v1::ModelRoute| {
            route.secret.is_empty() || route.secret.parse::<fleet_types::SecretName>().is_ok()
        };
        match stated.models.get(name) {
            Some(new) if is_valid(&new) => {
                eprintln!("fleet {fleet}: route {} is to become {}", describe(old), describe(new))
            }
            Some(_) => {}
            None => eprintln!("fleet {fleet}: route {} is to go", describe(old)),
        }
    }
}

/// Names the agents behind routes that do not exist.
pub async fn name_missing_providers(client: &Client, fleet: &v1::Fleet) {
    for route in fleet.models.values() {
        let Ok((id, name)) = crate::lookup::parse_agent(&route.target_agent) else { continue };
        let found = crate::lookup::get_agent(client, &name).await;
        if found.is_err_and(|status| status.code() == tonic::Code::NotFound) {
            eprintln!("note: there is no agent {id} yet, so its route answers no call");
        }
    }
}
