//! Model routes and networks, as options and manifests state them.

use super::bounds::NetworkEntry;
use super::budgets::{Limits, needs_bills};
use super::manifest::sets::check_known;
use super::routes::{check_options_known, routes};
use crate::client::call;
use fleet_client::Client;
use fleet_proto::{
    convert::models::parse_route,
    v1::{self, agent_spec::Network, grant_service_client::GrantServiceClient},
};
use tonic::Status;

/// Parses the name of a network, and returns its number in the API. An empty text is the default.
pub fn network(text: &str) -> Result<i32, String> {
    match text.trim().to_lowercase().as_str() {
        "" => Ok(Network::Unspecified.into()),
        "all" => Ok(Network::All.into()),
        "internet" => Ok(Network::Internet.into()),
        "local" => Ok(Network::Local.into()),
        _ => Err(format!("network {text:?}: use all, internet or local")),
    }
}

/// Returns the name of a network; empty for the default.
pub fn network_name(network: Network) -> &'static str {
    match network {
        Network::Unspecified => "",
        Network::All => "all",
        Network::Internet => "internet",
        Network::Local => "local",
    }
}

/// Returns whether a specification has a setting that a leader of version 0.2.0 would drop.
pub fn has_recent_setting(spec: &v1::AgentSpec) -> bool {
    spec.idle != 0
        || spec.requests.is_some_and(|it| it.resting_memory_bytes > 0)
        || !spec.model.is_empty()
        || !spec.description.is_empty()
        || spec.tokens_per_day > 0
        || matches!(spec.network(), Network::Internet | Network::Local)
}

/// Refuses a leader that would silently drop the model, the budget, the network, the description
/// or the rest of an agent.
pub async fn check_known_for_agent(client: &Client, spec: &v1::AgentSpec) -> Result<(), Status> {
    if !spec.stored_paths.is_empty() {
        check_stored_paths_known(client).await?;
    }
    if !spec.open_ports.is_empty() {
        check_open_ports_known(client).await?;
    }
    if needs_bills(None, [spec]) {
        check_bills_known(client).await?;
    }
    if has_recent_setting(spec) { check_known(client).await } else { Ok(()) }
}

/// Refuses a leader that would silently drop the stored paths of an agent.
pub async fn check_stored_paths_known(client: &Client) -> Result<(), Status> {
    check_leader_knows(client, "`stored_paths`").await
}

/// Refuses a leader that would silently drop the open ports of an agent.
pub async fn check_open_ports_known(client: &Client) -> Result<(), Status> {
    check_leader_knows(client, "`open_ports`").await
}

/// Refuses a leader that would silently drop prices, or limits other than `tokens_per_day`.
pub async fn check_bills_known(client: &Client) -> Result<(), Status> {
    check_leader_knows(client, "prices, and with no limit but `tokens_per_day`").await
}

/// Refuses a leader that does not state its rules, because such a leader lacks `settings`.
pub(super) async fn check_leader_knows(client: &Client, settings: &str) -> Result<(), Status> {
    let request: v1::GetCallerRequest = v1::GetCallerRequest {};
    match call!(client, GrantServiceClient::get_caller, request).await {
        Ok(answer) if answer.leader_rules > 0 => Ok(()),
        Err(status) if status.code() != tonic::Code::Unimplemented => Err(status),
        _ => Err(Status::failed_precondition(format!(
            "the node that leads runs an older version without {settings}: upgrade all nodes"
        ))),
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
    check_options_known(client, fleet).await?;
    super::bounds::check_known(client, fleet).await?;
    if needs_bills(Some(fleet), []) {
        check_bills_known(client).await?;
    }
    if has_recent_fleet_setting(fleet) { check_known(client).await } else { Ok(()) }
}

/// Warns if an agent is to lose its budget, or to reach more addresses than now.
pub fn warn_of_lost_limits(
    agent: &str,
    fleet: &v1::Fleet,
    present: &v1::AgentSpec,
    stated: &v1::AgentSpec,
) {
    Limits::of_agent(present).announce(&format!("agent {agent}"), &Limits::of_agent(stated));
    let choices: [i32; 3] =
        [stated.network, fleet.network, fleet.bounds.map_or(0, |it| it.network)];
    let new: &str =
        choices.into_iter().find(|it| *it != 0).map_or("all", |it| NetworkEntry(it).name());
    let old: &str = network_name(present.network());
    if matches!(old, "internet" | "local") && old != new && new != "local" {
        eprintln!("warning: agent {agent} is to get the network {new} in place of {old}");
    }
}

/// Says how the routes of a fleet are to change, because they decide where its keys go.
pub fn name_new_routes(fleet: &str, present: &v1::Fleet, stated: &v1::Fleet) {
    super::bounds::announce(fleet, present, stated);
    Limits::of_fleet(present).announce(&format!("fleet {fleet}"), &Limits::of_fleet(stated));
    for (name, old) in
        present.models.iter().filter(|(name, old)| stated.models.get(*name) != Some(old))
    {
        let describe = |route: &v1::ModelRoute| routes(&[(name.clone(), route.clone())].into());
        // An invalid route may hold a pasted key, which must not be printed.
        let is_valid = |route: &&v1::ModelRoute| parse_route("", route).is_ok();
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
