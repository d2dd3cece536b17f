//! Asks the cluster for the facts about its runtimes.

use anyhow::Result;
use fleet_client::{Client, call};
use fleet_proto::v1::{
    ListRuntimesRequest, Runtime, SecretReferences, cluster_service_client::ClusterServiceClient,
};
use fleet_text::{Text, toml};
use serde_json::Value;
use tonic::Code;

/// Definition of the default runtime, for clusters of earlier releases, which list no runtimes.
const DEFAULT: &str = include_str!("../../definition/runtimes/openclaw.toml");

/// Returns the name, the directory and the references of the default runtime of this release.
pub fn default_runtime() -> Result<Runtime> {
    let keys: Value =
        toml::document(&Text { name: "(built in)".into(), text: DEFAULT.into() })?.root.into_json();
    let text = |value: &Value| -> String { value.as_str().unwrap_or_default().into() };
    let reference: &Value = &keys["secrets"]["reference"];
    let mut template: Value = reference["when"].clone();
    template[text(&reference["value"]).trim_start_matches('/')] =
        (text(&reference["prefix"]) + "{name}").into();
    Ok(Runtime {
        name: text(&keys["name"]),
        state_directory: text(&keys["config"]["path"]).split('/').take(1).collect(),
        secret_references: Some(SecretReferences {
            template_json: template.to_string(),
            parts: serde_json::from_value(reference["parts"].clone())?,
            keys: serde_json::from_value(reference["keys"].clone())?,
        }),
        ..Runtime::default()
    })
}

/// Returns the runtimes of the cluster, the default runtime first.
pub async fn list(client: &Client) -> Result<Vec<Runtime>> {
    let default: Runtime = default_runtime()?;
    let request: ListRuntimesRequest = ListRuntimesRequest {};
    match call!(client, ClusterServiceClient::list_runtimes, request).await {
        Ok(mut answer) => {
            answer.runtimes.sort_by_key(|runtime| runtime.name != default.name);
            Ok(answer.runtimes)
        }
        // An earlier release gives no role the right to an unknown method.
        Err(error) if matches!(error.code(), Code::Unimplemented | Code::PermissionDenied) => {
            Ok(vec![default])
        }
        Err(error) => Err(error.into()),
    }
}
