//! The bounds of a fleet and the defaults of its agents, as options state them.

use clap::Parser;
pub use fleet_manifest::{
    format::choices::{NetworkEntry, bound_network},
    words::limits::bounds_in_words as in_words,
};
use fleet_proto::{
    convert::{api::limits, bounds::default_limits},
    v1::{Fleet, FleetBounds, ResourceLimits},
};

use super::{
    allowed_hosts::{self, Reach},
    change::Mask,
};
use crate::args::{cores, size};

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
    /// With any bound, only an admin may delete the fleet. Only an admin or a provisioner may change
    /// its bounds, routes, keys of routes, prices and budgets.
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
    #[arg(long, value_parser = bound_network, value_name = "NETWORK")]
    max_network: Option<i32>,
    /// All hosts that agents may allow, with commas; --max-network removes this bound
    #[arg(long, value_parser = allowed_hosts::entry, value_delimiter = ',', value_name = "HOSTS")]
    #[arg(conflicts_with = "max_network")]
    max_hosts: Vec<String>,
    /// Most tasks that may wait for agents of the fleet; 0 for no bound
    #[arg(long, value_name = "COUNT")]
    max_waiting_tasks: Option<u32>,
    /// Number of shares of the cluster's large port blocks, schedules, secrets and files
    #[arg(long, value_name = "COUNT")]
    max_shares: Option<u32>,
    /// All host names that agents may have, with commas; '' for none
    ///
    /// The grant of a provisioner may have *.example.com, for all names below that domain.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    max_host_names: Option<Vec<String>>,
}

impl BoundOptions {
    /// Writes the bounds that the options state.
    pub fn write(&self, fleet: &mut Fleet, mask: &mut Mask) {
        if *self == Self::default() {
            return;
        }
        let bounds: &mut FleetBounds = fleet.bounds.get_or_insert_default();
        mask.set("bounds.agents", &mut bounds.agents, self.max_agents);
        mask.set("bounds.memory_bytes", &mut bounds.memory_bytes, self.max_memory);
        mask.set("bounds.cpu_millis", &mut bounds.cpu_millis, self.max_cpus.map(u64::from));
        mask.set("bounds.disk_bytes", &mut bounds.disk_bytes, self.max_disk);
        mask.set("bounds.priority", &mut bounds.priority, self.max_priority);
        if !self.max_hosts.is_empty() {
            bounds.allowed_hosts = None;
        }
        let reach = Reach {
            network: ("bounds.network", &mut bounds.network),
            hosts: ("bounds.allowed_hosts", &mut bounds.allowed_hosts),
        };
        reach.write(self.max_network, &self.max_hosts, mask);
        mask.set("bounds.waiting_tasks", &mut bounds.waiting_tasks, self.max_waiting_tasks);
        mask.set("bounds.shares", &mut bounds.shares, self.max_shares);
        let mut names: Option<Vec<String>> = self.max_host_names.clone();
        names.iter_mut().for_each(|names| names.retain(|it| !it.is_empty()));
        mask.set("bounds.host_names", &mut bounds.host_names, names);
    }
}
