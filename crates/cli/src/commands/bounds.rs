//! The bounds of a fleet and the defaults of its agents, as options and manifests state them.

use clap::Parser;
use fleet_client::Client;
use fleet_proto::{
    convert::{api::limits, bounds::default_limits},
    v1::{Fleet, FleetBounds, ResourceLimits},
};
use fleet_text::amount;
use fleet_types::units::rounded_size;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use tonic::Status;

use super::{change::Mask, manifest::is_default, models};
use crate::{
    args::{cores, size},
    output,
};

/// Options for the limits of an agent, or for the default limits of a fleet's agents.
#[derive(Parser)]
pub struct LimitOptions {
    /// Memory limit of an agent, like 512M or 2G; 0 for the default
    #[arg(long, value_parser = size, value_name = "SIZE")]
    memory: Option<u64>,
    /// Limit of an agent's processor cores, like 0.5 or 2; 0 for the default
    #[arg(long, value_parser = cores, value_name = "CORES")]
    cpus: Option<u32>,
    /// Limit of an agent's processes and threads; 0 for the default
    #[arg(long, value_name = "COUNT")]
    processes: Option<u32>,
    /// Limit of open files of each process; 0 for the default
    #[arg(long, value_name = "COUNT")]
    open_files: Option<u32>,
    /// Size limit of an agent's HOME directory, like 500M or 10G; 0 for the default
    #[arg(long, value_parser = size, value_name = "SIZE")]
    home_size: Option<u64>,
    /// Size at which an agent's log is rotated, like 16M; 0 for the default
    ///
    /// One older log file of the same size is kept.
    #[arg(long, value_parser = size, value_name = "SIZE")]
    log_size: Option<u64>,
}

impl LimitOptions {
    /// Writes the limits that the options state.
    pub fn write(&self, limits: &mut ResourceLimits, mask: &mut Mask) {
        mask.set("limits.memory_bytes", &mut limits.memory_bytes, self.memory);
        mask.set("limits.cpu_millis", &mut limits.cpu_millis, self.cpus);
        mask.set("limits.processes", &mut limits.processes, self.processes);
        mask.set("limits.open_files", &mut limits.open_files, self.open_files);
        mask.set("limits.home_bytes", &mut limits.home_bytes, self.home_size);
        mask.set("limits.log_bytes", &mut limits.log_bytes, self.log_size);
    }

    /// Writes the limits that the options state into the defaults of a fleet.
    pub fn write_fleet(&self, fleet: &mut Fleet, mask: &mut Mask) {
        let mut stated: ResourceLimits = fleet.limits.unwrap_or_default().into();
        self.write(&mut stated, mask);
        fleet.limits = default_limits(limits(Some(stated)));
    }
}

/// Options for the bounds of a fleet.
#[derive(Default, Parser, PartialEq)]
pub struct BoundOptions {
    /// Most agents of the fleet; 0 for no bound
    ///
    /// With any bound, only an admin may delete the fleet, or change its bounds, routes, keys of
    /// routes, prices and budgets.
    #[arg(long, value_name = "COUNT")]
    max_agents: Option<u32>,
    /// Largest sum of the agents' --memory, like 8G; 0 for no bound
    #[arg(long, value_parser = size, value_name = "SIZE")]
    max_memory: Option<u64>,
    /// Largest sum of the agents' --cpus, like 4; 0 for no bound
    #[arg(long, value_parser = cores, value_name = "CORES")]
    max_cpus: Option<u32>,
    /// Largest sum of the agents' --home-size, like 20G; 0 for no bound
    #[arg(long, value_parser = size, value_name = "SIZE")]
    max_disk: Option<u64>,
    /// Highest priority of an agent [default with any bound: 0]
    #[arg(long, allow_negative_numbers = true, value_name = "PRIORITY")]
    max_priority: Option<i32>,
    /// Widest network of an agent: all, internet or local
    #[arg(long, value_parser = fleet_network, value_name = "NETWORK")]
    max_network: Option<i32>,
    /// Most tasks that may wait for agents of the fleet; 0 for no bound
    #[arg(long, value_name = "COUNT")]
    max_waiting_tasks: Option<u32>,
}

impl BoundOptions {
    /// Writes the bounds that the options state.
    pub fn write(&self, fleet: &mut Fleet, mask: &mut Mask) {
        if is_default(self) {
            return;
        }
        let bounds: &mut FleetBounds = fleet.bounds.get_or_insert_default();
        mask.set("bounds.agents", &mut bounds.agents, self.max_agents);
        mask.set("bounds.memory_bytes", &mut bounds.memory_bytes, self.max_memory);
        mask.set("bounds.cpu_millis", &mut bounds.cpu_millis, self.max_cpus.map(u64::from));
        mask.set("bounds.disk_bytes", &mut bounds.disk_bytes, self.max_disk);
        mask.set("bounds.priority", &mut bounds.priority, self.max_priority);
        mask.set("bounds.network", &mut bounds.network, self.max_network);
        mask.set("bounds.waiting_tasks", &mut bounds.waiting_tasks, self.max_waiting_tasks);
    }
}

/// Parses a network of a fleet. The cluster shows `all` as unspecified, so the result does, too.
pub fn fleet_network(text: &str) -> Result<i32, String> {
    models::network(text).map(|it| if NetworkEntry(it).name() == "all" { 0 } else { it })
}

/// A network of a fleet in a manifest, by its number in the API.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct NetworkEntry(pub i32);

impl NetworkEntry {
    /// Returns the name of the network; empty for the default.
    pub fn name(self) -> &'static str {
        models::network_name(self.0.try_into().unwrap_or_default())
    }
}

impl<'de> Deserialize<'de> for NetworkEntry {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        fleet_network(&String::deserialize(from)?).map(Self).map_err(D::Error::custom)
    }
}

impl Serialize for NetworkEntry {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.name())
    }
}

/// The bounds of a fleet in a manifest.
#[derive(Clone, Copy, Default, Deserialize, PartialEq, Serialize)]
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
    waiting_tasks: u32,
}

impl From<BoundsEntry> for FleetBounds {
    fn from(entry: BoundsEntry) -> Self {
        let BoundsEntry {
            agents,
            memory_bytes,
            cpu_millis,
            disk_bytes,
            priority,
            network: NetworkEntry(network),
            waiting_tasks,
        } = entry;
        Self { agents, memory_bytes, cpu_millis, disk_bytes, priority, network, waiting_tasks }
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
            waiting_tasks,
        } = bounds;
        let network: NetworkEntry = NetworkEntry(network);
        Self { agents, memory_bytes, cpu_millis, disk_bytes, priority, network, waiting_tasks }
    }
}

/// Returns the bounds in words, with the `used` amounts if they are known.
pub fn in_words(bounds: FleetBounds, used: Option<FleetBounds>) -> String {
    let part = |name: &str, of: fn(FleetBounds) -> u64, show: fn(u64) -> String| {
        let used: String = used.map(|it| format!("{} of ", show(of(it)))).unwrap_or_default();
        (of(bounds) > 0).then(|| format!("{name} {used}{}", show(of(bounds))))
    };
    let parts: [Option<String>; 7] = [
        part("agents", |it| it.agents.into(), |it| it.to_string()),
        part("memory", |it| it.memory_bytes, rounded_size),
        part("cpus", |it| it.cpu_millis, output::cores),
        part("disk", |it| it.disk_bytes, rounded_size),
        part("waiting tasks", |it| it.waiting_tasks.into(), |it| it.to_string()),
        Some(format!("priority {}", bounds.priority)),
        (bounds.network != 0).then(|| format!("network {}", NetworkEntry(bounds.network).name())),
    ];
    parts.into_iter().flatten().collect::<Vec<String>>().join(", ")
}

/// Says how the bounds of a fleet are to change.
pub fn announce(fleet: &str, present: &Fleet, stated: &Fleet) {
    match stated.bounds {
        new if new == present.bounds => {}
        Some(new) => eprintln!("fleet {fleet}: the bounds are to become {}", in_words(new, None)),
        None => eprintln!("warning: fleet {fleet} is to lose its bounds"),
    }
}

/// Refuses a leader that would silently drop the bounds or the defaults of a fleet.
pub async fn check_known(client: &Client, fleet: &Fleet) -> Result<(), Status> {
    if fleet.bounds.is_none() && fleet.limits.is_none() && fleet.network == 0 {
        return Ok(());
    }
    models::check_leader_knows(client, "`bounds`, `network` and `limits` of fleets").await
}
