//! Refuses a leader of the last release, if that leader would silently drop a key or an option.

use fleet_client::{Client, call};
use fleet_core::rules::RULES_OF_SETTINGS_AS_KEYS;
use fleet_proto::v1::{Fleet, GetCallerRequest, grant_service_client::GrantServiceClient};
use tonic::Status;

/// Returns a key of the fleet that the last release lacks.
fn new_key(fleet: &Fleet) -> Option<&'static str> {
    let skips: bool = fleet.models.values().any(|route| route.refusals_skip_fallbacks);
    let of_route = skips.then_some("refusals_skip_fallbacks");
    fleet.trials_ignore_chats.then_some("trials_ignore_chats").or(of_route)
}

/// Fails unless the leader knows all keys of these fleets.
pub async fn require(client: &Client, fleets: &[&Fleet]) -> Result<(), Status> {
    let Some(key) = fleets.iter().copied().find_map(new_key) else { return Ok(()) };
    require_for(client, key).await
}

/// Fails if the leader is of the last release, which lacks this key or option.
pub async fn require_for(client: &Client, key: &str) -> Result<(), Status> {
    let request = GetCallerRequest {};
    let caller = call!(client, GrantServiceClient::get_caller, request).await?;
    if caller.leader_rules >= RULES_OF_SETTINGS_AS_KEYS {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "the node that leads runs an older version, which would drop `{key}`: upgrade all nodes \
         first; `fleet-cluster node list -o wide` shows their versions"
    )))
}
