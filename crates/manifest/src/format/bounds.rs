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
        let BoundsEntry {
            agents,
            memory_bytes,
            cpu_millis,
            disk_bytes,
            priority,
            network,
            allowed_hosts,
            waiting_tasks,
            shares,
            host_names,
        } = entry;
        let allowed_hosts = allowed_hosts.map(|hosts| HostList { hosts });
        let network: i32 = network.as_bound();
        Self {
            agents,
            memory_bytes,
            cpu_millis,
            disk_bytes,
            priority,
            network,
            allowed_hosts,
            waiting_tasks,
            shares,
            host_names,
        }
    }
}

impl From<FleetBounds> for BoundsEntry {
    fn from(bounds: FleetBounds) -> Self {
        let FleetBounds {
            agents,
            memory_bytes,
            cpu_millis,
            disk_bytes,
            priority,
            network,
            allowed_hosts,
            waiting_tasks,
            shares,
            host_names,
        } = bounds;
        let allowed_hosts = allowed_hosts.map(|it| it.hosts);
        let network: NetworkEntry = NetworkEntry(network);
        Self {
            agents,
            memory_bytes,
            cpu_millis,
            disk_bytes,
            priority,
            network,
            allowed_hosts,
            waiting_tasks,
            shares,
            host_names,
        }
    }
}
