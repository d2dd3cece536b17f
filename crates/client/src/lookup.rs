//! Reads fleets and secrets by their short names.

use fleet_proto::v1::{
    Fleet, GetFleetRequest, GetFleetResponse, ListSecretsRequest, ListSecretsResponse,
    fleet_service_client::FleetServiceClient, secret_service_client::SecretServiceClient,
};
use tonic::{Code, Status};

use crate::{Client, call};

/// Returns the short form of an agent's resource name: `demo/a1` for `fleets/demo/agents/a1`.
pub fn display_agent(name: &str) -> String {
    name.trim_start_matches("fleets/").replace("/agents/", "/")
}

/// Returns one fleet.
pub async fn get_fleet(client: &Client, name: &str) -> Result<GetFleetResponse, Status> {
    let request = GetFleetRequest { name: format!("fleets/{name}") };
    call!(client, FleetServiceClient::get_fleet, request).await
}

/// Returns the fleet of this name, or nothing if there is none.
pub async fn find_fleet(client: &Client, name: &str) -> Result<Option<Fleet>, Status> {
    match get_fleet(client, name).await {
        Ok(found) => Ok(found.fleet),
        // An invalid name counts as missing here. The dry run reports it later, together with all
        // other faults of the manifest.
        Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Ok(None),
        Err(status) => Err(status),
    }
}

/// Returns all secrets, or the secrets of one fleet, without their values. A secret that is only
/// named has version 0.
pub async fn list_secrets(
    client: &Client,
    fleet: Option<&str>,
) -> Result<ListSecretsResponse, Status> {
    let parent = format!("fleets/{}", fleet.unwrap_or("-"));
    let mut all = ListSecretsResponse::default();
    loop {
        let (parent, page_token) = (parent.clone(), all.next_page_token.clone());
        let request = ListSecretsRequest { parent, page_token, page_size: 0, show_missing: true };
        let page = call!(client, SecretServiceClient::list_secrets, request).await?;
        all.secrets.extend(page.secrets);
        all.next_page_token = page.next_page_token;
        if all.next_page_token.is_empty() {
            return Ok(all);
        }
    }
}
