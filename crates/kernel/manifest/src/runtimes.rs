//! Asks the cluster for the facts about its runtimes.

use anyhow::Result;
use fleet_client::{Client, call};
use fleet_proto::v1::{ListRuntimesRequest, Runtime, cluster_service_client::ClusterServiceClient};

/// Name of the runtime of an agent that states none.
const DEFAULT: &str = "openclaw";

/// Returns the runtimes of the cluster, the default runtime first.
pub async fn list(client: &Client) -> Result<Vec<Runtime>> {
    let request: ListRuntimesRequest = ListRuntimesRequest {};
    let mut runtimes = call!(client, ClusterServiceClient::list_runtimes, request).await?.runtimes;
    runtimes.sort_by_key(|runtime| runtime.name != DEFAULT);
    Ok(runtimes)
}
