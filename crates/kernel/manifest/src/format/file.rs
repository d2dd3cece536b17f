//! The format of a manifest, which `plan` and `apply` read and `export` writes.

mod host_variables;
mod keys;

use std::collections::{BTreeMap, HashMap};

use anyhow::{Result, anyhow, bail};
use fleet_proto::convert::{api, bounds::default_limits};
use fleet_proto::v1::{
    Agent, AgentSpec, Fleet, HomePolicy, HostList, ResourceLimits, Setup, agent::DesiredState,
    agent_spec::Class,
};
use fleet_text::{Text, TextError, amount};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use super::{
    bot::{BotEntry, check_empty_keys, with_unit},
    bounds::BoundsEntry,
    choices::{NetworkEntry, RepeatsEntry, idle, idle_after, idle_name, network, network_name},
    count, documents,
    files::{Entries, Files},
    home,
    limits::Totals,
    parts::{Limits, Wants, is_default, stated, stated_texts, stated_tokens, texts},
    prices::{Price, read_cost, stated_cost},
    routes::Route,
    schedules::ScheduleEntry,
};
use crate::session::Note;

/// A manifest.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    /// By name.
    pub fleets: BTreeMap<String, FleetEntry>,
}

impl File {
    /// Takes `stopped` out of an agent's entry.
    pub fn leave_running(&mut self, fleet: &str, agent: &str) {
        if let Some(entry) = self.fleets.get_mut(fleet).and_then(|it| it.agents.get_mut(agent)) {
            entry.stopped = None;
        }
    }

    /// Reads a single manifest from its text.
    #[cfg(test)]
    pub fn parse(text: &Text) -> Result<Self, TextError> {
        Self::parse_beside(text, &mut Totals::new(super::Limits::OF_COMMAND), &drop)
    }

    /// Reads a manifest that counts together with the manifests in `totals`.
    pub(super) fn parse_beside(
        text: &Text,
        totals: &mut Totals,
        note: Note<'_>,
    ) -> Result<Self, TextError> {
        totals.limits.check_marks(text)?;
        let mut decoded = Vec::new();
        let documents = documents::read(text, totals.limits.values)?;
        for warning in super::numbers::warnings(text, &documents) {
            note(warning);
        }
        for document in documents {
            let file: Self = document.decode()?;
            check_empty_keys(&document)?;
            totals.add(&document, &file)?;
            super::empty_limits::check(&document)?;
            decoded.push((document, file));
        }
        let mut all = Self::default();
        for (document, file) in decoded {
            for (name, mut entry) in file.fleets {
                count::expand(&document, &name, &mut entry.agents)?;
                if all.fleets.contains_key(&name) {
                    return Err(documents::fleet_twice(&document, &name));
                }
                entry.lines = documents::lines_of_agents(&document, &name, &entry.agents);
                if let Some(schedules) = &mut entry.schedules {
                    let lines: HashMap<&str, usize> =
                        document.root.lines_below(&["fleets", &name, "schedules"]);
                    for (id, schedule) in schedules {
                        schedule.line = lines.get(id.as_str()).copied();
                    }
                }
                all.fleets.insert(name, entry);
            }
        }
        Ok(all)
    }
}

/// A fleet.
///
/// A setting that the manifest leaves out keeps its value, because manifests may add agents to a
/// fleet that somebody else has set up.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct FleetEntry {
    #[serde(skip_serializing_if = "is_default")]
    config: Option<Map<String, Value>>,
    #[serde(deserialize_with = "stated_texts", skip_serializing_if = "is_default")]
    labels: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "is_default")]
    wants: Option<Wants>,
    #[serde(with = "home", skip_serializing_if = "is_default")]
    home: Option<HomePolicy>,
    #[serde(skip_serializing_if = "is_default")]
    ports: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    priority: Option<i32>,
    #[serde(skip_serializing_if = "is_default")]
    bounds: Option<BoundsEntry>,
    #[serde(skip_serializing_if = "is_default")]
    network: Option<NetworkEntry>,
    #[serde(skip_serializing_if = "is_default")]
    allowed_hosts: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    limits: Option<Limits>,
    /// Names of the secrets that its agents get.
    #[serde(skip_serializing_if = "is_default")]
    secrets: Option<Vec<String>>,
    #[serde(deserialize_with = "stated_texts", skip_serializing_if = "is_default")]
    #[serde(alias = "env")]
    environment: Option<BTreeMap<String, String>>,
    /// Routes to providers of models and to other servers, by name.
    #[serde(alias = "routes", skip_serializing_if = "is_default")]
    models: Option<BTreeMap<String, Route>>,
    #[serde(deserialize_with = "stated_tokens", skip_serializing_if = "is_default")]
    tokens_per_day: Option<u64>,
    #[serde(deserialize_with = "stated_tokens", skip_serializing_if = "is_default")]
    tokens_per_month: Option<u64>,
    #[serde(deserialize_with = "stated_cost", skip_serializing_if = "is_default")]
    cost_per_day: Option<String>,
    #[serde(deserialize_with = "stated_cost", skip_serializing_if = "is_default")]
    cost_per_month: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    calls_per_minute: Option<u32>,
    /// Prices by `route/model`.
    #[serde(skip_serializing_if = "is_default")]
    prices: Option<BTreeMap<String, Price>>,
    /// Fleets whose agents may give tasks to its agents.
    #[serde(skip_serializing_if = "is_default")]
    callers: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    chat_repeats: Option<RepeatsEntry>,
    #[serde(skip_serializing_if = "is_default")]
    trials_ignore_chats: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    currency: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    contact: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) files: Option<Files>,
    /// Files that several agents name.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) file_sets: BTreeMap<String, Entries>,
    /// By name.
    pub agents: BTreeMap<String, AgentEntry>,
    /// By name. Absent if the manifest leaves the schedules of the fleet to others.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) schedules: Option<BTreeMap<String, ScheduleEntry>>,
    /// Lines of the agents in the file.
    #[serde(skip)]
    pub(crate) lines: BTreeMap<String, usize>,
}

/// An agent, or several that are alike.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AgentEntry {
    runtime: String,
    /// The work that the agent does.
    #[serde(default, skip_serializing_if = "is_default")]
    description: String,
    /// Version of the runtime. If it is absent, an existing agent keeps its version.
    #[serde(default, skip_serializing_if = "is_default")]
    version: String,
    /// Number of agents for which the entry stands. Reading replaces such an entry.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) count: Option<u32>,
    /// Held as JSON, because a tree takes many times the memory, once for each agent of a `count`.
    #[serde(default, deserialize_with = "read_config", serialize_with = "write_config")]
    #[serde(skip_serializing_if = "is_default")]
    config: String,
    #[serde(default, skip_serializing_if = "is_default")]
    command: Vec<String>,
    #[serde(default, with = "super::setup::build", skip_serializing_if = "is_default")]
    build: Option<fleet_proto::v1::Build>,
    #[serde(default, with = "super::setup", skip_serializing_if = "is_default")]
    setup: Option<Setup>,
    #[serde(default, deserialize_with = "texts", skip_serializing_if = "is_default")]
    #[serde(alias = "env")]
    environment: BTreeMap<String, String>,
    /// Names of secrets by the environment variables that get their values.
    #[serde(default, deserialize_with = "texts", skip_serializing_if = "is_default")]
    #[serde(alias = "secret_env")]
    secret_environment: BTreeMap<String, String>,
    /// Names of the secrets that only this agent gets.
    #[serde(default, skip_serializing_if = "is_default")]
    secrets: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) files: Option<Files>,
    /// Numbers of the ports that answer requests from outside the cluster, by path.
    #[serde(default, skip_serializing_if = "is_default")]
    public_paths: BTreeMap<String, u32>,
    /// Public paths whose requests the cluster stores while the agent is away.
    #[serde(default, skip_serializing_if = "is_default")]
    stored_paths: Vec<String>,
    /// True if one address may fill only a tenth of the queue of these requests.
    #[serde(default, skip_serializing_if = "is_default")]
    limit_senders: bool,
    /// Paths for WebSockets from outside the cluster, with the number of the port that answers.
    #[serde(default, skip_serializing_if = "is_default")]
    public_sockets: BTreeMap<String, u32>,
    /// Numbers of the ports that answer at DNS names, by name.
    #[serde(default, skip_serializing_if = "is_default")]
    host_names: BTreeMap<String, u32>,
    /// Numbers of the ports that other fleets on the agent's node may reach.
    #[serde(default, skip_serializing_if = "is_default")]
    open_ports: Vec<u32>,
    /// A route of the fleet and the name of a model there, as `route/model`.
    #[serde(default, skip_serializing_if = "is_default")]
    model: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) bot: Option<Box<BotEntry>>,
    #[serde(default, deserialize_with = "amount::tokens", skip_serializing_if = "is_default")]
    tokens_per_day: u64,
    #[serde(default, deserialize_with = "amount::tokens", skip_serializing_if = "is_default")]
    tokens_per_month: u64,
    #[serde(default, deserialize_with = "read_cost", skip_serializing_if = "is_default")]
    cost_per_day: String,
    #[serde(default, deserialize_with = "read_cost", skip_serializing_if = "is_default")]
    cost_per_month: String,
    #[serde(default, skip_serializing_if = "is_default")]
    calls_per_minute: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    network: String,
    #[serde(default, skip_serializing_if = "is_default")]
    allowed_hosts: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "is_default")]
    idle: String,
    #[serde(default, deserialize_with = "amount::seconds", serialize_with = "with_unit")]
    #[serde(skip_serializing_if = "is_default")]
    idle_after: u64,
    #[serde(default, deserialize_with = "texts", skip_serializing_if = "is_default")]
    labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    ports: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    limits: Limits,
    #[serde(default, skip_serializing_if = "is_default")]
    class: String,
    #[serde(default, skip_serializing_if = "is_default")]
    priority: i32,
    #[serde(default, skip_serializing_if = "is_default")]
    wants: Wants,
    #[serde(default, with = "home", skip_serializing_if = "is_default")]
    home: Option<HomePolicy>,
    /// Absent if the manifest does not say whether the agent should run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) stopped: Option<bool>,
}

fn text(config: &Map<String, Value>) -> String {
    if config.is_empty() { String::new() } else { Value::Object(config.clone()).to_string() }
}

/// Returns configuration, which the API has as a JSON text, as an object.
pub fn config(text: &str) -> Map<String, Value> {
    serde_json::from_str(text).unwrap_or_default()
}

fn read_config<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Map::deserialize(from).map(|config| text(&config))
}

fn write_config<S: Serializer>(text: &str, to: S) -> Result<S::Ok, S::Error> {
    config(text).serialize(to)
}

/// Returns the configuration that a manifest states. Keeps the present text if both mean the same,
/// because the cluster compares texts.
pub(crate) fn same_text(stated: &mut String, present: &str) {
    if stated != present && config(stated) == config(present) {
        present.clone_into(stated);
    }
}

impl FleetEntry {
    /// Returns the definition of the fleet, whose other settings are those of `present`.
    pub fn fleet(&self, present: &Fleet) -> Fleet {
        let mut fleet = Fleet {
            name: String::new(),
            agents: 0,
            create_time: None,
            unique_id: String::new(),
            revision: 0,
            home: self.home.or(present.home),
            bounds: self.bounds.clone().map(Into::into).or_else(|| present.bounds.clone()),
            currency: self.currency.as_ref().unwrap_or(&present.currency).clone(),
            contact: self.contact.as_ref().unwrap_or(&present.contact).clone(),
            chat_repeats: self.chat_repeats.map_or(present.chat_repeats, |it| it.0.into()),
            trials_ignore_chats: self.trials_ignore_chats.unwrap_or(present.trials_ignore_chats),
            ports: self.ports.unwrap_or(present.ports),
            priority: self.priority.unwrap_or(present.priority),
            tokens_per_day: self.tokens_per_day.unwrap_or(present.tokens_per_day),
            tokens_per_month: self.tokens_per_month.unwrap_or(present.tokens_per_month),
            cost_per_day: self.cost_per_day.as_ref().unwrap_or(&present.cost_per_day).clone(),
            cost_per_month: self.cost_per_month.as_ref().unwrap_or(&present.cost_per_month).clone(),
            calls_per_minute: self.calls_per_minute.unwrap_or(present.calls_per_minute),
            ..present.clone()
        };
        if let Some(config) = &self.config {
            fleet.config_json = text(config);
            same_text(&mut fleet.config_json, &present.config_json);
        }
        // Either key replaces both, because they are two ways to state one limit.
        if self.network.is_some() || self.allowed_hosts.is_some() {
            fleet.network = self.network.map_or(0, |it| it.0);
            fleet.allowed_hosts = self.allowed_hosts.clone().map(|hosts| HostList { hosts });
        }
        if let Some(limits) = &self.limits {
            fleet.limits = default_limits(api::limits(Some(limits.clone().into())));
        }
        if let Some(labels) = &self.labels {
            fleet.labels.clone_from(labels);
        }
        if let Some(secrets) = &self.secrets {
            fleet.secrets.clone_from(secrets);
        }
        if let Some(callers) = &self.callers {
            fleet.callers.clone_from(callers);
        }
        if let Some(environment) = &self.environment {
            fleet.environment.clone_from(environment);
        }
        if let Some(routes) = &self.models {
            fleet.models = super::routes::replacing(routes.clone(), &present.models);
        }
        if let Some(prices) = &self.prices {
            fleet.prices =
                prices.iter().map(|(name, it)| (name.clone(), it.clone().into())).collect();
        }
        if let Some(wants) = &self.wants {
            wants.write_fleet(&mut fleet);
        }
        fleet
    }
}

impl From<Fleet> for FleetEntry {
    fn from(fleet: Fleet) -> Self {
        Self {
            config: stated(config(&fleet.config_json)),
            wants: stated(Wants::from(&fleet)),
            labels: stated(fleet.labels),
            home: fleet.home,
            bounds: fleet.bounds.map(Into::into),
            network: stated(NetworkEntry(fleet.network)),
            allowed_hosts: fleet.allowed_hosts.map(|it| it.hosts),
            limits: fleet.limits.map(|it| ResourceLimits::from(it).into()),
            ports: stated(fleet.ports),
            priority: stated(fleet.priority),
            secrets: stated(fleet.secrets),
            environment: stated(fleet.environment),
            models: stated(fleet.models.into_iter().map(|(name, it)| (name, it.into())).collect()),
            tokens_per_day: stated(fleet.tokens_per_day),
            tokens_per_month: stated(fleet.tokens_per_month),
            cost_per_day: stated(fleet.cost_per_day),
            cost_per_month: stated(fleet.cost_per_month),
            calls_per_minute: stated(fleet.calls_per_minute),
            prices: stated(fleet.prices.into_iter().map(|(name, it)| (name, it.into())).collect()),
            callers: stated(fleet.callers),
            currency: stated(fleet.currency),
            contact: stated(fleet.contact),
            chat_repeats: stated(RepeatsEntry(fleet.chat_repeats.try_into().unwrap_or_default())),
            trials_ignore_chats: stated(fleet.trials_ignore_chats),
            // `sets::export` replaces the digest by the files.
            files: fleet.files.map(|set| Files::Text(set.digest)),
            file_sets: BTreeMap::new(),
            agents: BTreeMap::new(),
            schedules: None,
            lines: BTreeMap::new(),
        }
    }
}

impl AgentEntry {
    /// Returns the size of the texts that the entry has and its specification lacks, in bytes.
    pub(super) fn bytes_beside_spec(&self) -> usize {
        let set_name = if let Some(Files::Text(name)) = &self.files { name.len() } else { 0 };
        let spaces = |text: &String| text.len() - text.trim().len();
        let persona = self.bot.as_deref().map_or(0, BotEntry::unread_bytes);
        set_name + persona + spaces(&self.model) + spaces(&self.network) + spaces(&self.idle)
    }

    /// Returns the agent for a request of the API.
    ///
    /// # Errors
    /// When the class, the network or the treatment while idle is unknown.
    pub fn agent(&self) -> Result<Agent> {
        let class = match self.class.as_str() {
            "" | "strict" => Class::Strict,
            "sticky" => Class::Sticky,
            "pinned" => Class::Pinned,
            other => bail!("class {other:?}: use strict, sticky or pinned"),
        };
        let mut spec = AgentSpec {
            runtime: self.runtime.clone(),
            description: self.description.clone(),
            bot: self.bot.as_deref().map(BotEntry::bot).transpose()?,
            version: self.version.clone(),
            config_json: self.config.clone(),
            command: self.command.clone(),
            setup: self.setup.clone(),
            build: self.build.clone(),
            environment: self.environment.clone(),
            secret_environment: self.secret_environment.clone(),
            secrets: self.secrets.clone(),
            // `Contents` has the digest.
            files: None,
            public_paths: self.public_paths.clone(),
            stored_paths: self.stored_paths.clone(),
            limit_senders: self.limit_senders,
            public_sockets: self.public_sockets.clone(),
            host_names: self.host_names.clone(),
            open_ports: self.open_ports.clone(),
            model: self.model.trim().to_owned(),
            tokens_per_day: self.tokens_per_day,
            tokens_per_month: self.tokens_per_month,
            cost_per_day: self.cost_per_day.clone(),
            cost_per_month: self.cost_per_month.clone(),
            calls_per_minute: self.calls_per_minute,
            network: network(&self.network).map_err(|why| anyhow!(why))?,
            allowed_hosts: self.allowed_hosts.clone().map(|hosts| HostList { hosts }),
            idle: idle(&self.idle).map_err(|why| anyhow!(why))?,
            idle_after_seconds: idle_after(self.idle_after).map_err(|why| anyhow!(why))?,
            ports: self.ports,
            labels: self.labels.clone(),
            limits: Some(self.limits.clone().into()),
            class: class.into(),
            priority: self.priority,
            home: self.home,
            // `write_agent` sets the rest. Naming each field makes a new field a compile error.
            requests: None,
            node_labels: BTreeMap::new(),
            runtime_version: String::new(),
            apart: false,
            spread_by: String::new(),
        };
        self.wants.write_agent(&mut spec);
        let desired = match self.stopped {
            Some(true) => DesiredState::Stopped,
            _ => DesiredState::Running,
        };
        Ok(Agent { spec: Some(spec), desired_state: desired.into(), ..Agent::default() })
    }
}

impl From<Agent> for AgentEntry {
    fn from(agent: Agent) -> Self {
        let stopped = agent.desired_state() == DesiredState::Stopped;
        let mut spec = agent.spec.unwrap_or_default();
        // A new agent with one of these variables would be refused.
        spec.environment.retain(|name, _| !agent.ignored_environment.contains(name));
        let class = match spec.class() {
            Class::Strict | Class::Unspecified => "",
            Class::Sticky => "sticky",
            Class::Pinned => "pinned",
        };
        Self {
            wants: Wants::from(&spec),
            network: network_name(spec.network()).into(),
            idle: idle_name(spec.idle()).into(),
            idle_after: spec.idle_after_seconds.into(),
            allowed_hosts: spec.allowed_hosts.map(|it| it.hosts),
            model: spec.model,
            description: spec.description,
            bot: spec.bot.map(|bot| Box::new(bot.into())),
            tokens_per_day: spec.tokens_per_day,
            tokens_per_month: spec.tokens_per_month,
            cost_per_day: spec.cost_per_day,
            cost_per_month: spec.cost_per_month,
            calls_per_minute: spec.calls_per_minute,
            runtime: spec.runtime,
            // A manifest that is applied later must not take agents back to an older version.
            version: String::new(),
            count: None,
            config: text(&config(&spec.config_json)),
            command: spec.command,
            setup: spec.setup,
            build: spec.build,
            environment: spec.environment,
            secret_environment: spec.secret_environment,
            secrets: spec.secrets,
            files: spec.files.map(|set| Files::Text(set.digest)),
            public_paths: spec.public_paths,
            stored_paths: spec.stored_paths,
            limit_senders: spec.limit_senders,
            public_sockets: spec.public_sockets,
            host_names: spec.host_names,
            open_ports: spec.open_ports,
            labels: spec.labels,
            ports: spec.ports,
            limits: spec.limits.unwrap_or_default().into(),
            class: class.into(),
            priority: spec.priority,
            home: spec.home,
            stopped: stopped.then_some(true),
        }
    }
}

#[cfg(test)]
mod tests;
