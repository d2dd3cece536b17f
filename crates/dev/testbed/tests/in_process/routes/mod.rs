//! Model routes pass requests on unchanged, fall back, and report their health.

mod actions;
mod faults;
mod guest_share;
mod passing;
mod plain;
mod provider;
mod tcp;

use std::time::Duration;

use fleet_proto::v1::{
    Fleet, GetFleetRequest, ModelRoute, RouteHealth, SetSecretRequest,
    fleet_service_client::FleetServiceClient, model_route::Api,
    secret_service_client::SecretServiceClient,
};
use fleet_testbed::{
    Testbed,
    http::{Answer, Client},
};
use provider::Provider;
use serde_json::json;

const KEY: &str = "sk-UHJvdmlkZXJLZXk";
const CHAT: &str = "/models/main/chat/completions";

fn route(provider: &Provider) -> ModelRoute {
    ModelRoute {
        api: Api::Openai.into(),
        url: format!("https://{}", provider.address),
        secret: "key".into(),
        ca: provider.ca.clone(),
        ..Default::default()
    }
}

fn fleet(routes: &[(&str, ModelRoute)]) -> Fleet {
    let models = routes.iter().map(|(name, it)| (name.to_string(), it.clone())).collect();
    Fleet { models, ..Fleet::default() }
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Sets a secret of the fleet `f`, and gives the nodes time to get the value.
async fn set_secret(bed: &Testbed, name: &str, value: &str) {
    store_secret(bed, name, value, false).await;
}

async fn store_secret(bed: &Testbed, name: &str, value: &str, allow_refused_key: bool) {
    let (name, value) = (format!("fleets/f/secrets/{name}"), value.into());
    let secret = SetSecretRequest { name, value, allow_refused_key, ..Default::default() };
    SecretServiceClient::new(bed.admin()).set_secret(secret).await.unwrap();
    pass(2).await;
}

/// Creates the fleet `f` and the agent `f/a`. Returns the agent's client.
async fn agent_with(bed: &Testbed, routes: &[(&str, ModelRoute)]) -> Client {
    // The key comes first, so that the provider gets no trial call.
    set_secret(bed, "key", KEY).await;
    bed.create_fleet_with("f", fleet(routes)).await;
    let node = bed.node(bed.create_agent("f/a").await);
    pass(2).await;
    node.for_agents().with_bearer(&node.key_of("f/a"))
}

async fn ask(agent: &Client) -> Answer {
    agent.post(CHAT, &json!({"model": "large", "stream": true, "messages": []})).await
}

/// Returns the health of the route `main`, after the nodes had time to report.
async fn health(bed: &Testbed) -> RouteHealth {
    pass(2).await;
    let request = GetFleetRequest { name: "fleets/f".into() };
    let answer = FleetServiceClient::new(bed.admin()).get_fleet(request).await.unwrap();
    answer.get_ref().route_health["main"].clone()
}
