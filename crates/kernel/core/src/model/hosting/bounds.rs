//! The bounds that an admin sets for a fleet, and the defaults that a fleet gives its agents.

use alloc::{string::String, sync::Arc, vec::Vec};

use fleet_types::{HostList, ResourceLimits, host_name::covers};

use crate::model::{Agent, AgentSpec, Fleet, Lifecycle, Models, Network};

/// The most that a fleet may use. An amount of 0 stands for no bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// Number of agents, including stopped agents.
    pub agents: u32,
    /// Sum of the agents' memory limits, in bytes.
    pub memory_bytes: u64,
    /// Sum of the agents' processor limits, in thousandths of a core.
    pub cpu_millis: u64,
    /// Sum of the size limits of the agents' HOMEs, in bytes.
    pub disk_bytes: u64,
    /// Highest priority of an agent. The value 0 is a bound, too.
    pub priority: i32,
    /// Widest network of an agent.
    pub network: Network,
    /// Hosts that the lists of agents may name. With a list, `network` is local.
    pub allowed_hosts: Option<HostList>,
    /// Number of waiting tasks from which on the fleet accepts no task.
    pub waiting_tasks: u32,
    /// Number of shares of the cluster's pools that the fleet may take. 0 stands for one share.
    pub shares: u32,
    /// Host names that agents may have, sorted. Only a provisioner's bounds have wildcards.
    pub host_names: Vec<String>,
}

impl Bounds {
    pub(crate) fn allows_host_name(&self, name: &str) -> bool {
        self.host_names.iter().any(|it| covers(it, name))
    }
}

/// A resource whose sum over all agents has a bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Summed {
    /// Memory, in bytes.
    Memory,
    /// Processor time, in thousandths of a core.
    Cpu,
    /// Size of HOMEs, in bytes.
    Disk,
}

impl Summed {
    pub(crate) const ALL: [Self; 3] = [Self::Memory, Self::Cpu, Self::Disk];

    pub(crate) fn bound(self, bounds: &Bounds) -> u64 {
        match self {
            Self::Memory => bounds.memory_bytes,
            Self::Cpu => bounds.cpu_millis,
            Self::Disk => bounds.disk_bytes,
        }
    }

    /// Returns the higher of an agent's limit and its request; none if the agent has no limit.
    pub(crate) fn claim(self, spec: &AgentSpec) -> Option<u64> {
        let (limit, request): (u64, u64) = match self {
            Self::Memory => (spec.limits.memory_bytes, spec.wants.requests.memory_bytes),
            Self::Cpu => (spec.limits.cpu_millis.into(), spec.wants.requests.cpu_millis),
            Self::Disk => (spec.limits.home_bytes, 0),
        };
        (limit > 0).then_some(limit.max(request))
    }

    /// Returns the most that these agents can use together while their changes go on or fail.
    pub fn peak<'a>(self, agents: impl Iterator<Item = &'a Agent>) -> u64 {
        let peak = |agent: &Agent| agent.possible_specs().filter_map(|it| self.claim(it)).max();
        agents.filter_map(peak).fold(0, u64::saturating_add)
    }
}

/// Settings for the agents of a fleet that do not state their own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentDefaults {
    /// Addresses that an agent may connect to; [`Network::All`] for the widest that is allowed.
    pub network: Network,
    /// True if the fleet states the network `all`, so that its bots get that network, too.
    pub states_all: bool,
    /// Hosts that an agent may reach. With a list, `network` is local.
    pub allowed_hosts: Option<HostList>,
    /// Limits of an agent. A limit of 0 leaves the choice to the runtime.
    pub limits: ResourceLimits,
}

impl Network {
    /// Returns the name, as people type it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Internet => "internet",
            Self::Local => "local",
        }
    }

    pub(crate) fn is_wider_than(self, other: Self) -> bool {
        self != other && (self == Self::All || other == Self::Local)
    }
}

impl Models {
    /// Returns the network of a new agent that states none.
    ///
    /// Strangers can mislead a bot, and bounds mean that the fleet is somebody else's. So these
    /// agents reach private addresses only if somebody has stated that.
    pub fn network_of_new(&self, spec: &AgentSpec) -> Network {
        let is_exposed: bool = spec.bot.is_some() || self.bounds.is_some();
        match self.default_network() {
            Network::All if is_exposed && !self.defaults.states_all => Network::Internet,
            network => network,
        }
    }

    /// Returns the fleet's network, or else the widest that its bounds allow.
    pub fn default_network(&self) -> Network {
        match (self.defaults.network, &self.bounds) {
            (Network::All, Some(bounds)) => bounds.network,
            (stated, _) => stated,
        }
    }

    /// Returns the allowed hosts of an agent that states neither a network nor hosts.
    pub fn default_hosts(&self) -> Option<&HostList> {
        match (self.defaults.network, &self.bounds) {
            (Network::All, Some(bounds)) => bounds.allowed_hosts.as_ref(),
            _ => self.defaults.allowed_hosts.as_ref(),
        }
    }
}

impl Fleet {
    /// Returns the bounds of the fleet, if an admin has set any.
    pub fn bounds(&self) -> Option<&Bounds> {
        self.models.bounds.as_ref()
    }
}

impl Agent {
    /// Returns the specifications that the agent has, waits for, or gets back after a failed trial.
    pub(crate) fn possible_specs(&self) -> impl Iterator<Item = &AgentSpec> {
        let is_on_trial: bool = self.edits.as_ref().is_some_and(|it| !it.on_trial.is_empty());
        let others = self.asked.iter().chain(self.before.iter().filter(move |_| is_on_trial));
        let is_live: bool = self.lifecycle == Lifecycle::Live;
        others.filter(move |_| is_live).chain([&self.spec]).map(Arc::as_ref)
    }
}
