//! The specification of an agent, with the cost of changing each field.

use alloc::{boxed::Box, string::String, vec::Vec};

use fleet_types::{
    AgentClass, HostList, Labels, ResourceLimits, Resources, RuntimeName, SecretName,
    limits::STOPPED_PER_REQUEST,
};

use crate::{
    model::{Bot, Build, Quota, Setup, Shared, Wants, rollouts::spec_fields::fields},
    rules::{RULES_OF_BUILDS, RULES_OF_GROUPS, RULES_OF_HOST_NAMES, RULES_OF_SANDBOXES, needed_if},
};

/// Specification of an agent, as its owner stated it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentSpec {
    /// Runtime that configures, starts and probes the agent.
    pub runtime: RuntimeName,
    /// Configuration overlay: a JSON object, or empty.
    pub config: String,
    /// Command line, for runtimes that take one.
    pub command: Vec<String>,
    /// Extra environment variables, each name once.
    ///
    /// A list is smaller than a map, which would allocate room for eleven entries.
    pub environment: Box<[(String, String)]>,
    /// Environment variables that get the values of secrets of the fleet, each name once.
    pub secret_environment: Box<[(String, SecretName)]>,
    /// Secrets that the agent gets in addition to those of its fleet, sorted by name.
    pub secrets: Box<[SecretName]>,
    /// Digest of the bundle with the agent's own files; empty for none.
    pub files: String,
    /// Files and variables that the agent has from its fleet. Commands copy them from the fleet.
    pub shared: Shared,
    /// Paths for requests from outside the cluster, each once, with the number of the port that
    /// answers.
    pub public_paths: Box<[(String, u16)]>,
    /// Public paths whose requests the cluster stores while the agent is away, sorted.
    pub stored_paths: Box<[String]>,
    /// True if one address may fill only a tenth of the queue of webhooks.
    pub limit_senders: bool,
    /// Paths for WebSockets from outside the cluster, each once, with the number of the port that
    /// answers.
    pub public_sockets: Box<[(String, u16)]>,
    /// DNS names at which the cluster serves the agent, sorted, with the number of the port that
    /// answers.
    pub host_names: Box<[(String, u16)]>,
    /// Numbers of the ports within its block that other fleets may reach, sorted.
    pub open_ports: Box<[u16]>,
    /// Number of ports in its block, a power of two.
    pub ports: u16,
    /// Its labels.
    pub labels: Labels,
    /// Limits on the resources that it may use. The runtime sets the limits that are missing.
    pub limits: ResourceLimits,
    /// Decides how long the agent may run on after its node lost contact.
    pub class: AgentClass,
    /// Agents with a higher priority are placed and started first.
    pub priority: i32,
    /// Constraints on its node, and requested resources.
    pub wants: Wants,
    /// A route of the fleet and the name of a model there, as `route/model`; empty for none.
    pub model: String,
    /// Most tokens that the agent may use through routes on one day; 0 for no limit.
    pub tokens_per_day: u64,
    /// Further limits for its calls to models.
    pub quota: Quota,
    /// Addresses that the agent may connect to.
    pub network: Network,
    /// Hosts that the agent may reach through the proxy of its node; none for no proxy.
    ///
    /// With a list, `network` is local. So a node that ignores the list allows less, never more.
    pub allowed_hosts: Option<HostList>,
    /// Treatment of the agent while it has nothing to do; none for the default of its runtime.
    pub idle: Option<Idle>,
    /// Idle time after which an agent with [`Idle::Stop`] ends, in seconds; 0 for the default.
    pub idle_after_seconds: u32,
    /// The owner's words about the work that the agent does.
    pub description: String,
    /// Settings of an agent that chats with people.
    pub bot: Option<Box<Bot>>,
    /// Command that prepares the agent before it starts.
    pub setup: Option<Box<Setup>>,
    /// Command that makes a read-only folder for the agent.
    pub build: Option<Box<Build>>,
}

// Each row has the field, the way in which a change can own it, the name of its part, and the cost
// of a new value. `rollouts/spec_fields.rs` explains the rows.
fields! {
    runtime => whole("spec.runtime", Fixed),
    class => whole("spec.class", Fixed),
    ports => whole("spec.ports", Fixed),
    config => whole("spec.config_json", Reload),
    command => whole("spec.command", Restart),
    environment => pairs("spec.environment", Restart),
    secret_environment => pairs("spec.secret_environment", Restart),
    secrets => names("spec.secrets", Reload),
    files => whole("spec.files", Restart),
    // A fleet has these parts under the same names, and records their owners.
    shared: Shared {
        files => whole("fleet.files", Restart),
        environment => whole("fleet.environment", Restart),
    },
    public_paths => pairs("spec.public_paths", Harmless),
    stored_paths => whole("spec.stored_paths", Harmless),
    limit_senders => whole("spec.limit_senders", Harmless),
    public_sockets => pairs("spec.public_sockets", Harmless),
    host_names => whole("spec.host_names", Harmless),
    open_ports => whole("spec.open_ports", Harmless),
    limits: ResourceLimits {
        memory_bytes => whole("spec.limits.memory_bytes", Restart),
        cpu_millis => whole("spec.limits.cpu_millis", Restart),
        processes => whole("spec.limits.processes", Restart),
        open_files => whole("spec.limits.open_files", Restart),
        home_bytes => whole("spec.limits.home_bytes", Restart),
        log_bytes => whole("spec.limits.log_bytes", Restart),
    },
    // Labels are one part, because a mixture of two sets could exceed their limit.
    labels => whole("spec.labels", Harmless),
    priority => whole("spec.priority", Harmless),
    wants: Wants {
        requests => whole("spec.requests", Free),
        node_labels => whole("spec.node_labels", Free),
        runtime_version => whole("spec.runtime_version", Free),
        distinct_nodes => whole("spec.apart", Free),
        spread_by => whole("spec.spread_by", Free),
        home => whole("spec.home", Free),
        version => whole("spec.version", Restart),
    },
    model => whole("spec.model", Restart),
    tokens_per_day => whole("spec.tokens_per_day", Harmless),
    quota: Quota {
        tokens_per_month => whole("spec.tokens_per_month", Harmless),
        cost_per_day => whole("spec.cost_per_day", Harmless),
        cost_per_month => whole("spec.cost_per_month", Harmless),
        calls_per_minute => whole("spec.calls_per_minute", Harmless),
    },
    // Network and hosts are one part, because a list limits nothing beside an open network.
    network => whole("spec.network", Restart),
    allowed_hosts => whole("spec.network", Restart, but Free if keeps_proxy),
    // The idle time belongs to its treatment, because only a stop has one.
    idle => whole("spec.idle", Restart),
    idle_after_seconds => whole("spec.idle", Restart),
    description => whole("spec.description", Harmless),
    // A bot is one part, because its audience and its channels must fit together.
    bot => whole("spec.bot", Restart, but Reload if is_edit_of_bot),
    setup => whole("spec.setup", Restart),
    build => whole("spec.build", Restart),
}

/// Returns whether both specifications have a proxy or both lack one. A process gets the variables
/// of the proxy at its start.
fn keeps_proxy(old: &AgentSpec, new: &AgentSpec) -> bool {
    old.allowed_hosts.is_some() == new.allowed_hosts.is_some()
}

/// Returns whether a running bot can take its new settings.
fn is_edit_of_bot(old: &AgentSpec, new: &AgentSpec) -> bool {
    let bots = old.bot.as_deref().zip(new.bot.as_deref());
    // Persona and skills are inputs of a setup, which runs only before a start.
    old.setup.is_none() && bots.is_some_and(|(old, new)| old.runs_like(new))
}

/// Treatment of an agent while it has nothing to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idle {
    /// The agent keeps all its memory.
    Stay,
    /// The agent keeps running, and its node may move its least used memory to swap.
    Doze,
    /// The agent dozes, and is frozen until a request or its next job needs it.
    Sleep,
    /// The agent ends, and a request or its next job starts it again.
    Stop,
}

/// Addresses that an agent may connect to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Network {
    /// Every address that the node does not block for all agents.
    #[default]
    All,
    /// Public addresses, and everything of [`Network::Local`].
    Internet,
    /// Only the agent's own ports and the model routes of its fleet.
    Local,
}

impl AgentSpec {
    /// Returns the specification of a strict agent that states only its runtime and its ports.
    ///
    /// Tests and benchmarks start from this value. Conversions name every field instead, so that
    /// the compiler finds a forgotten one.
    pub fn new(runtime: RuntimeName, ports: u16) -> Self {
        Self {
            runtime,
            config: String::new(),
            command: Vec::new(),
            environment: Box::default(),
            secret_environment: Box::default(),
            secrets: Box::default(),
            files: String::new(),
            shared: Shared::default(),
            public_paths: Box::default(),
            stored_paths: Box::default(),
            limit_senders: false,
            public_sockets: Box::default(),
            host_names: Box::default(),
            open_ports: Box::default(),
            ports,
            labels: Labels::default(),
            limits: ResourceLimits::default(),
            class: AgentClass::Strict,
            priority: 0,
            wants: Wants::default(),
            model: String::new(),
            tokens_per_day: 0,
            quota: Quota::default(),
            network: Network::All,
            allowed_hosts: None,
            idle: None,
            idle_after_seconds: 0,
            description: String::new(),
            bot: None,
            setup: None,
            build: None,
        }
    }

    /// Returns the oldest version of the apply rules that can store this specification.
    pub fn min_rules(&self) -> u32 {
        let has_groups: bool = self.bot.as_deref().is_some_and(Bot::has_groups);
        needed_if(has_groups, RULES_OF_GROUPS)
            .max(needed_if(!self.host_names.is_empty(), RULES_OF_HOST_NAMES))
            .max(needed_if(self.has_sandbox(), RULES_OF_SANDBOXES))
            .max(needed_if(self.build.is_some(), RULES_OF_BUILDS))
            .max(self.wants.home.min_rules())
    }

    /// Returns whether the agent ends while it is idle. A bot that must listen by itself does not.
    pub fn stops_when_idle(&self) -> bool {
        self.idle == Some(Idle::Stop) && self.bot.as_deref().is_none_or(Bot::is_called_by_cluster)
    }

    /// Returns whether the agent has a setting for resting that came with release 0.7.0.
    pub fn uses_resting(&self) -> bool {
        self.idle == Some(Idle::Stop)
            || self.idle_after_seconds > 0
            || self.bot.iter().flat_map(|bot| &bot.channels).any(|it| !it.1.webhook.is_empty())
    }

    /// Returns the resources that must be unreserved on a node that takes the agent.
    ///
    /// An agent that stops reserves little, but the node must be able to start at least one.
    pub fn needed(&self) -> Resources {
        if !self.stops_when_idle() {
            return self.reserved();
        }
        let memory_bytes: u64 = self.wants.requests.memory_bytes;
        Resources { memory_bytes, resting_memory_bytes: memory_bytes, ..self.reserved() }
    }

    /// Returns the resources that a node reserves for the agent. All amounts are stated.
    pub fn reserved(&self) -> Resources {
        let requests = self.wants.requests;
        if self.stops_when_idle() {
            let memory_bytes: u64 = match requests.resting_memory_bytes {
                0 => requests.memory_bytes.div_ceil(STOPPED_PER_REQUEST),
                resting => resting.min(requests.memory_bytes),
            };
            let cpu_millis: u64 = requests.cpu_millis.div_ceil(STOPPED_PER_REQUEST);
            return Resources { memory_bytes, cpu_millis, resting_memory_bytes: memory_bytes };
        }
        let resting_memory_bytes = match requests.resting_memory_bytes {
            0 => requests.memory_bytes,
            // A bot that cannot stop does not doze either.
            _ if self.idle == Some(Idle::Stop) => requests.memory_bytes,
            resting => resting.min(requests.memory_bytes),
        };
        Resources { resting_memory_bytes, ..requests }
    }
}
