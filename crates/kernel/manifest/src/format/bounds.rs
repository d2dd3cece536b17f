//! The key `bounds` of fleets.

use fleet_proto::v1::{FleetBounds, HostList};
use fleet_text::amount;
use serde::{Deserialize, Serialize};

use super::{choices::NetworkEntry, parts::is_default};

/// The bounds of a fleet in a manifest.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct BoundsEntry {
    #[serde(skip_serializing_if = "is_default")]
    agents: u32,
    #[serde(alias = "memory", deserialize_with = "amount::size")]
    #[serde(skip_serializing_if = "is_default")]
    memory_bytes: u64,
    #[serde(deserialize_with = "amount::thousandths_u64", skip_serializing_if = "is_default")]
    cpu_millis: u64,
    #[serde(alias = "disk", deserialize_with = "amount::size", skip_serializing_if = "is_default")]
    disk_bytes: u64,
    #[serde(skip_serializing_if = "is_default")]
    priority: i32,
    #[serde(skip_serializing_if = "is_default")]
    network: NetworkEntry,
    #[serde(skip_serializing_if = "is_default")]
    allowed_hosts: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    waiting_tasks: u32,
    #[serde(skip_serializing_if = "is_default")]
    shares: u32,
    #[serde(skip_serializing_if = "is_default")]
    host_names: Vec<String>,
}

impl From<BoundsEntry> for FleetBounds {
    fn from(entry: BoundsEntry) -> Self {
        Self {
            agents: entry.agents,
            memory_bytes: entry.memory_bytes,
            cpu_millis: entry.cpu_millis,
            disk_bytes: entry.disk_bytes,
            priority: entry.priority,
            network: entry.network.as_bound(),
            allowed_hosts: entry.allowed_hosts.map(|hosts| HostList { hosts }),
            waiting_tasks: entry.waiting_tasks,
            shares: entry.shares,
            host_names: entry.host_names,
        }
    }
}

impl From<FleetBounds> for BoundsEntry {
    fn from(bounds: FleetBounds) -> Self {
        Self {
            agents: bounds.agents,
            memory_bytes: bounds.memory_bytes,
            cpu_millis: bounds.cpu_millis,
            disk_bytes: bounds.disk_bytes,
            priority: bounds.priority,
            network: NetworkEntry(bounds.network),
            allowed_hosts: bounds.allowed_hosts.map(|it| it.hosts),
            waiting_tasks: bounds.waiting_tasks,
            shares: bounds.shares,
            host_names: bounds.host_names,
        }
    }
}
