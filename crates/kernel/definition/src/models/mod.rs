//! Tells an agent how to call the model routes of its fleet.
//!
//! `table.rs` writes the agent's model into the settings of its runtime, with the properties that
//! `properties.rs` finds.

mod properties;
mod table;
#[cfg(test)]
mod tests;

use fleet_proto::{host::Assignment, v1::ModelProperties};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

pub use self::table::ModelTable;
pub(crate) use self::{properties::Properties, table::ModelSettings};
use crate::{definition::Definition, launch_plan::NodeContext, template::Variables};

/// Beginning of the key with which an agent calls the entry of its node.
pub const KEY_PREFIX: &str = "fk.";

/// Variables about the model that a command may use. The key is not among them, because all users
/// of a machine can read command lines.
pub(crate) const IN_COMMAND: [&str; 4] = ["model", "model_url", "model_api", "model_maker"];

/// Returns the key with which an agent calls the entry of its node.
///
/// The key differs from the agent's token, because the token controls the whole gateway and must
/// not travel with calls.
pub fn entry_key(assignment: &Assignment) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(assignment.token.as_bytes());
    let mac = mac.expect("any length is a key").chain_update("local entry").finalize();
    let mac: String = const_hex::encode(mac.into_bytes());
    format!("{KEY_PREFIX}{}.{}.{mac}", assignment.fleet, assignment.agent)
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

impl Definition {
    /// Returns the runtime's command for an agent, with the agent's model.
    pub(crate) fn filled_command(
        &self,
        assignment: &Assignment,
        variables: &Variables,
        entry_port: u16,
    ) -> Result<Vec<String>, String> {
        let fill = |variables: &Variables| -> Result<Vec<String>, String> {
            self.command.iter().map(|word| variables.fill(word)).collect()
        };
        // A node may have variables of its own with these names.
        fill(variables).or_else(|why| {
            let (url, name): (String, String) = model(assignment, entry_port).ok_or(why)?;
            let format: &str = fleet_proto::convert::models::api_name(assignment.model_api());
            let (api, maker): (&str, &str) = match self.model() {
                Some(table) => (table.api(format, &url)?, table.maker(format)),
                None => (format, format),
            };
            let values = IN_COMMAND.into_iter().zip([name.as_str(), &url, api, maker]);
            fill(&values.fold(variables.clone(), |all, (name, value)| all.with(name, value)))
        })
    }

    /// Returns the table for agents that name a model.
    pub fn model(&self) -> Option<&ModelTable> {
        self.config.as_ref()?.model.as_ref()
    }
}

impl NodeContext {
    /// Returns the settings for an agent's model; none if the agent or its runtime has none. This
    /// blocks.
    pub(crate) fn model_settings(
        &self,
        assignment: &Assignment,
        variables: &Variables,
    ) -> Result<Option<ModelSettings<'_>>, String> {
        let table: Option<&ModelTable> = self.definition(assignment).map_err(|it| it.why)?.model();
        table.map_or(Ok(None), |it| it.settings(variables, assignment, self.entry_port))
    }

    /// Returns the properties that an agent's runtime assumes for the agent's model. This blocks.
    pub fn model_properties(
        &self,
        assignment: &Assignment,
        variables: &Variables,
    ) -> Option<ModelProperties> {
        Some(self.model_settings(assignment, variables).ok()??.shown())
    }
}
