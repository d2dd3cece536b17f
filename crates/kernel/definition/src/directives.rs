//! Reads the key `fleet-cluster` of a configuration, which is meant for the cluster.
//!
//! The key is part of the configuration so that fleets and agents state, inherit and change it like
//! every other key. The agent never sees the key.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::{models::Properties, stopping::Stop};

/// Name of the key.
pub const KEY: &str = "fleet-cluster";
/// Directives that also suit a runtime without a configuration file.
pub const OF_PROCESS: [&str; 2] = ["stop", "expand"];

/// Directives of an agent's owner to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Directives {
    /// True if the agent may not add keys to its configuration file.
    pub(crate) locked: bool,
    /// True if the people who write to the agent may share its shell and its conversations.
    pub people_trust_each_other: Option<bool>,
    /// Channels on which the owner accepts that the agent loses messages.
    pub may_lose_messages: Option<Vec<String>>,
    /// Message that the agent must answer after a change.
    pub test: Option<TestMessage>,
    /// Properties of the agent's model.
    pub(crate) model: Properties,
    /// The way to ask the agent's processes to end.
    pub stop: Stop,
    /// Variables whose values refer to the agent's other variables.
    pub expand: BTreeMap<String, String>,
}

/// Message that an agent must answer after a change.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TestMessage {
    /// Text that the agent receives.
    pub message: String,
    /// Text that the reply must contain; empty for any reply.
    #[serde(default)]
    pub reply: String,
    /// Name of the agent inside, if one process runs several.
    #[serde(default)]
    pub to: String,
}

impl Directives {
    /// Reads the directives of a merged configuration.
    ///
    /// # Errors
    /// If a key is unknown or has an invalid value; the text names the key.
    pub fn of(config: &Value) -> Result<Self, String> {
        let Some(stated) = config.get(KEY) else { return Ok(Self::default()) };
        let directives: Self =
            fleet_text::from_json(stated).map_err(|fault| fault.below(KEY).to_string())?;
        if directives.test.as_ref().is_some_and(|test| test.message.trim().is_empty()) {
            return Err(format!(
                "{KEY}.test.message is empty: write a message, or remove the test"
            ));
        }
        directives.model.check().map_err(|why| format!("{KEY}.model.{why}"))?;
        Ok(directives)
    }
}

/// Returns a configuration as the agent sees it.
pub fn stripped(config: &Value) -> Value {
    let mut config = config.clone();
    if let Some(entries) = config.as_object_mut() {
        entries.remove(KEY);
    }
    config
}
