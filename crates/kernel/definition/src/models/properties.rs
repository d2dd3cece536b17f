//! Finds the properties of a model in the owner's statement and in the runtime's catalog.

use std::{fs, ops::RangeInclusive};

use fleet_proto::v1::ModelProperties;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{config_merge::paths_at, template::Variables};

/// Valid numbers of tokens.
const TOKENS: RangeInclusive<u32> = 1..=100_000_000;

/// Properties of a model, as in the key `fleet-cluster.model`. An unknown property is `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Properties {
    context_tokens: Option<u32>,
    output_tokens: Option<u32>,
    images: Option<bool>,
    thinking: Option<bool>,
    /// True if the route's server has the whole API of the format's maker.
    pub(super) native: Option<bool>,
}

impl Properties {
    /// Checks the owner's values. The error begins with the key.
    pub(crate) fn check(self) -> Result<(), String> {
        match (self.context_tokens, self.output_tokens) {
            (None, None) => Ok(()),
            (Some(_), None) => Err("output_tokens is missing: state both sizes or none".into()),
            (None, Some(_)) => Err("context_tokens is missing: state both sizes or none".into()),
            (Some(context), _) if !TOKENS.contains(&context) => {
                Err(format!("context_tokens is {context}: write 1 to {}", TOKENS.end()))
            }
            (Some(context), Some(output)) if !(1..=context).contains(&output) => {
                Err(format!("output_tokens is {output}: write 1 to {context}, the context's size"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the properties for templates by name, with null for an unknown property.
    fn values(self) -> [(&'static str, Value); 4] {
        [
            ("context_tokens", self.context_tokens.into()),
            ("output_tokens", self.output_tokens.into()),
            ("images", self.images.into()),
            ("thinking", self.thinking.into()),
        ]
    }

    /// Returns the names of the known properties.
    pub(super) fn known(self) -> Vec<&'static str> {
        self.values().into_iter().filter(|it| !it.1.is_null()).map(|it| it.0).collect()
    }

    /// Takes each unknown property from `other`.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            context_tokens: self.context_tokens.or(other.context_tokens),
            output_tokens: self.output_tokens.or(other.output_tokens),
            images: self.images.or(other.images),
            thinking: self.thinking.or(other.thinking),
            native: self.native,
        }
    }

    /// Adds a variable for each property.
    pub(super) fn add_to(self, variables: Variables) -> Variables {
        let input: Option<Value> =
            self.images.map(|has| if has { json!(["text", "image"]) } else { json!(["text"]) });
        let all = self.values().into_iter().chain([("input", input.into())]);
        all.fold(variables, |all, (name, value)| all.with_json(&format!("model_{name}"), value))
    }

    /// Converts the properties for the API.
    pub(super) fn shown(self, source: String) -> ModelProperties {
        let Self { context_tokens, output_tokens, images, thinking, .. } = self;
        ModelProperties { context_tokens, output_tokens, images, thinking, source }
    }
}

/// The table `config.model.catalog`, which says where a runtime lists the models that it knows.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Catalog {
    /// JSON files of the installation.
    files: Vec<String>,
    /// Dotted key of the lists of models in these files. Each entry has an `id`.
    lists: String,
    /// Dotted key of such a list in the agent's configuration, which replaces all other sources.
    pub(super) own_list: String,
    /// Names of the properties in an entry.
    context_tokens: String,
    output_tokens: String,
    input: String,
    thinking: String,
}

impl Catalog {
    fn find_in(&self, document: &Value, lists: &str, model: &str) -> Option<Properties> {
        let lists: Vec<(Vec<&str>, &Value)> = paths_at(document, lists);
        let mut entries = lists.iter().filter_map(|(_, list)| list.as_array()).flatten();
        let entry: &Value = entries.find(|entry| entry["id"] == model)?;
        let number = |key: &str| entry[key].as_u64().and_then(|it| u32::try_from(it).ok());
        Some(Properties {
            context_tokens: number(&self.context_tokens),
            output_tokens: number(&self.output_tokens),
            images: entry[&self.input].as_array().map(|it| it.iter().any(|it| it == "image")),
            thinking: entry[&self.thinking].as_bool(),
            native: None,
        })
    }

    /// Finds a model in the installation, which may lack any of the files. This blocks.
    pub(super) fn find(&self, variables: &Variables, model: &str) -> Option<Properties> {
        self.files.iter().find_map(|file| {
            let bytes: Vec<u8> = fs::read(variables.fill(file).ok()?).ok()?;
            self.find_in(&serde_json::from_slice(&bytes).ok()?, &self.lists, model)
        })
    }

    /// Finds a model in the list of the agent's owner.
    pub(super) fn find_own(&self, config: &Value, model: &str) -> Option<Properties> {
        self.find_in(config, &self.own_list, model)
    }
}
