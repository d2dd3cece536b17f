//! Tells an agent how to call the model routes of its fleet.

use std::collections::BTreeMap;

use fleet_proto::{convert::models::api_name, host::Assignment};
use hmac::{Hmac, Mac};
use serde::Deserialize;
use serde_json::Value;
use sha2::Sha256;

use crate::{config_merge, template::Variables};

/// Beginning of the key with which an agent calls the entry of its node.
pub const KEY_PREFIX: &str = "fk.";

/// The table `config.model` of a runtime definition, which applies to agents that name a model.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModelTable {
    /// The runtime's own names for the formats `openai`, `anthropic` and `gemini`.
    apis: BTreeMap<String, String>,
    /// Values for keys that the agent's config lacks.
    #[serde(default)]
    defaults: Value,
    /// Values that override the agent's config.
    #[serde(default)]
    reserved: Value,
    /// Environment variables, which override those of the agent's spec.
    #[serde(default)]
    environment: BTreeMap<String, String>,
}

/// Returns the key with which an agent calls the entry of its node.
///
/// The key differs from the agent's token, because the token controls the whole gateway and must
/// not travel with calls.
pub fn entry_key(assignment: &Assignment) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(assignment.token.as_bytes());
    let mac = mac.expect("any length is a key").chain_update("local entry").finalize();
    format!("{KEY_PREFIX}{}.{}.{:x}", assignment.fleet, assignment.agent, mac.into_bytes())
}

/// Returns the address of the route and the name of the model that an agent names, if it names one.
fn model(assignment: &Assignment, entry_port: u16) -> Option<(String, String)> {
    let (route, name) = assignment.spec.as_ref()?.model.split_once('/')?;
    Some((format!("http://127.0.0.1:{entry_port}/models/{route}"), name.to_owned()))
}

/// Returns the environment variables about the entry and about the agent's model.
pub(crate) fn environment(assignment: &Assignment, entry_port: u16) -> Vec<(&'static str, String)> {
    let mut variables = vec![
        ("FLEET_URL", format!("http://127.0.0.1:{entry_port}")),
        ("FLEET_KEY", entry_key(assignment)),
    ];
    if let Some((url, name)) = model(assignment, entry_port) {
        variables.extend([("FLEET_MODEL_URL", url), ("FLEET_MODEL", name)]);
    }
    variables
}

impl ModelTable {
    /// Adds the variables about the agent's model; none if the agent names no model.
    fn variables(
        &self,
        variables: &Variables,
        assignment: &Assignment,
        entry_port: u16,
    ) -> Result<Option<Variables>, String> {
        let Some((url, name)) = model(assignment, entry_port) else { return Ok(None) };
        let format = api_name(assignment.model_api());
        let api = self.apis.get(format).ok_or_else(|| match format {
            "" => format!("model: its fleet has no route for {url}: add the route to `models`"),
            _ => format!(
                "model: its runtime cannot use routes of the format {format}: name a route of the \
                 format {}",
                self.apis.keys().cloned().collect::<Vec<_>>().join(" or ")
            ),
        })?;
        let variables = variables.clone().with("model_url", url).with("model", name);
        Ok(Some(variables.with("model_api", api).with("model_key", entry_key(assignment))))
    }

    /// Writes the agent's model into its configuration. Does nothing if the agent names no model.
    pub(crate) fn write(
        &self,
        config: &mut Value,
        variables: &Variables,
        assignment: &Assignment,
        entry_port: u16,
    ) -> Result<(), String> {
        let Some(variables) = self.variables(variables, assignment, entry_port)? else {
            return Ok(());
        };
        if self.defaults.is_object() {
            let stated = std::mem::replace(config, variables.fill_json(&self.defaults)?);
            config_merge::merge(config, &stated);
        }
        if self.reserved.is_object() {
            config_merge::merge(config, &variables.fill_json(&self.reserved)?);
        }
        Ok(())
    }

    /// Returns the runtime's own environment variables about the agent's model.
    pub(crate) fn environment(
        &self,
        variables: &Variables,
        assignment: &Assignment,
        entry_port: u16,
    ) -> Result<Vec<(String, String)>, String> {
        let Some(variables) = self.variables(variables, assignment, entry_port)? else {
            return Ok(Vec::new());
        };
        let fill = |(key, value): (&String, &String)| Ok((key.clone(), variables.fill(value)?));
        self.environment.iter().map(fill).collect()
    }
}
