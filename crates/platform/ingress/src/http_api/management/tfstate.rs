//! Lists the agents in the form of a state file of OpenTofu and Terraform.
//!
//! Without a provider, these tools can read only one thing over the network during a plan: a state
//! file, by GET. So the module in `examples/opentofu` learns here that an agent is gone.

use std::collections::BTreeMap;

use fleet_client::{
    Client,
    lookup::{display_agent, list_labelled_agents},
};
use fleet_proto::v1::Agent;
use hyper::body::Bytes;
use serde_json::json;
use tonic::Status;

pub(super) const PATH: &str = "/agents.tfstate";

/// Returns a state whose output `agents` names the agents that the client's grant sees.
pub(super) async fn read(client: &Client) -> Result<Bytes, Status> {
    let agents: Vec<Agent> = list_labelled_agents(client, None, BTreeMap::new()).await?.agents;
    let live = agents.iter().filter(|it| !it.deleting);
    let names: Vec<String> = live.map(|it| display_agent(&it.name)).collect();
    let outputs = json!({"agents": {"type": ["list", "string"], "value": names}});
    Ok(json!({"version": 4, "outputs": outputs}).to_string().into())
}
