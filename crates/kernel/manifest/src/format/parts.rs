//! Parts that fleets and agents have in a manifest.
//!
//! The aliases are the names of options. `cpu_millis` has no alias, because `cpus: 2` would then
//! mean two thousandths of a core.

use std::collections::BTreeMap;

use fleet_proto::{
    same_fields,
    v1::{AgentSpec, Fleet, ResourceLimits, Resources},
};
use fleet_text::amount;
use serde::{Deserialize, Deserializer, Serialize};

/// Reads texts by name. A name without a value, or with `null`, stands for an empty text, because
/// templates write that for "nothing".
pub(super) fn texts<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let texts: BTreeMap<String, Option<String>> = Deserialize::deserialize(from)?;
    Ok(texts.into_iter().map(|(name, text)| (name, text.unwrap_or_default())).collect())
}

/// Reads texts by name, of a key that may be absent.
pub(super) fn stated_texts<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<BTreeMap<String, String>>, D::Error> {
    texts(from).map(Some)
}

/// Reads a number of tokens, of a key that may be absent.
pub(super) fn stated_tokens<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    amount::tokens(from).map(Some)
}

/// Returns a value that differs from the default, so that the written manifest leaves out all
/// others.
pub(super) fn stated<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

/// Returns whether a value equals the default, so that the written manifest can leave it out.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Where agents may be placed.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Wants {
    #[serde(deserialize_with = "amount::size", skip_serializing_if = "is_default")]
    #[serde(alias = "request_resting_memory")]
    resting_memory_bytes: u64,
    #[serde(deserialize_with = "amount::size", skip_serializing_if = "is_default")]
    #[serde(alias = "request_memory")]
    memory_bytes: u64,
    #[serde(deserialize_with = "amount::thousandths_u64", skip_serializing_if = "is_default")]
    cpu_millis: u64,
    #[serde(deserialize_with = "texts", skip_serializing_if = "is_default")]
    node_labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    #[serde(alias = "min_version")]
    runtime_version: String,
    #[serde(skip_serializing_if = "is_default")]
    #[serde(alias = "distinct_nodes")]
    apart: bool,
    #[serde(skip_serializing_if = "is_default")]
    spread_by: String,
}

impl Wants {
    fn requests(&self) -> Option<Resources> {
        let Self { memory_bytes, cpu_millis, resting_memory_bytes, .. } = *self;
        Some(Resources { memory_bytes, cpu_millis, resting_memory_bytes })
            .filter(|it| !is_default(it))
    }

    /// Writes the wishes into a fleet.
    pub(super) fn write_fleet(&self, fleet: &mut Fleet) {
        fleet.requests = self.requests();
        fleet.node_labels.clone_from(&self.node_labels);
        fleet.runtime_version.clone_from(&self.runtime_version);
        fleet.apart = self.apart;
        fleet.spread_by.clone_from(&self.spread_by);
    }

    /// Writes the wishes into the specification of an agent.
    pub(super) fn write_agent(&self, spec: &mut AgentSpec) {
        spec.requests = self.requests();
        spec.node_labels.clone_from(&self.node_labels);
        spec.runtime_version.clone_from(&self.runtime_version);
        spec.apart = self.apart;
        spec.spread_by.clone_from(&self.spread_by);
    }
}

impl From<&Fleet> for Wants {
    fn from(fleet: &Fleet) -> Self {
        let Resources { memory_bytes, cpu_millis, resting_memory_bytes } =
            fleet.requests.unwrap_or_default();
        Self {
            memory_bytes,
            resting_memory_bytes,
            cpu_millis,
            node_labels: fleet.node_labels.clone(),
            runtime_version: fleet.runtime_version.clone(),
            apart: fleet.apart,
            spread_by: fleet.spread_by.clone(),
        }
    }
}

impl From<&AgentSpec> for Wants {
    fn from(spec: &AgentSpec) -> Self {
        let Resources { memory_bytes, cpu_millis, resting_memory_bytes } =
            spec.requests.unwrap_or_default();
        Self {
            memory_bytes,
            resting_memory_bytes,
            cpu_millis,
            node_labels: spec.node_labels.clone(),
            runtime_version: spec.runtime_version.clone(),
            apart: spec.apart,
            spread_by: spec.spread_by.clone(),
        }
    }
}

/// Limits of an agent. The runtime decides those that are absent.

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Limits {
    #[serde(deserialize_with = "amount::size", skip_serializing_if = "is_default")]
    #[serde(alias = "memory")]
    memory_bytes: u64,
    #[serde(deserialize_with = "amount::thousandths", skip_serializing_if = "is_default")]
    cpu_millis: u32,
    #[serde(skip_serializing_if = "is_default")]
    processes: u32,
    #[serde(skip_serializing_if = "is_default")]
    open_files: u32,
    #[serde(deserialize_with = "amount::size", skip_serializing_if = "is_default")]
    #[serde(alias = "home_size")]
    home_bytes: u64,
    #[serde(deserialize_with = "amount::size", skip_serializing_if = "is_default")]
    #[serde(alias = "log_size")]
    log_bytes: u64,
}

same_fields!(Limits => ResourceLimits {
    memory_bytes,
    cpu_millis,
    processes,
    open_files,
    home_bytes,
    log_bytes,
});
