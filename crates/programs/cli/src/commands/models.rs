//! Model routes and networks, as options state them.

use fleet_client::Client;
pub use fleet_manifest::format::choices::{network, network_name};
use fleet_proto::v1;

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
