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
            fleet.limits = default_limits(api::limits(Some(limits.into())));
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
            environment: self.environment.clone(),
            secret_environment: self.secret_environment.clone(),
            secrets: self.secrets.clone(),
            // `Contents` has the digest.
            files: None,
            public_paths: self.public_paths.clone(),
            stored_paths: self.stored_paths.clone(),
            limit_senders: self.limit_senders,
            public_sockets: self.public_sockets.clone(),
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
            limits: Some((&self.limits).into()),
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
            environment: spec.environment,
            secret_environment: spec.secret_environment,
            secrets: spec.secrets,
            files: spec.files.map(|set| Files::Text(set.digest)),
            public_paths: spec.public_paths,
            stored_paths: spec.stored_paths,
            limit_senders: spec.limit_senders,
            public_sockets: spec.public_sockets,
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
mod tests {
    use fleet_proto::v1::home_policy::Mode;

    use super::*;

    fn read(text: &str) -> Result<File, String> {
        let text = Text::from_bytes("f".into(), text.into()).unwrap();
        File::parse(&text).map_err(|error| error.to_string())
    }

    /// Returns the spec of the agent `a` in the fleet `f`, with `stated` below its runtime.
    fn agent(stated: &str) -> Result<AgentSpec, String> {
        let text = format!("fleets:\n  f:\n    agents:\n      a:\n        runtime: exec\n{stated}");
        let file = read(&text)?;
        Ok(file.fleets["f"].agents["a"].agent().unwrap().spec.unwrap())
    }

    #[test]
    fn amounts_have_the_units_of_the_command_line() {
        let stated = "
        priority: '10'
        ports: 16.0
        wants: {memory_bytes: 1G, cpu_millis: 500m}
        limits: {memory_bytes: '512Mi', cpu_millis: 0.5, home_bytes: 10G, log_bytes: 1048576}
";
        let spec = agent(stated).unwrap();
        assert_eq!((spec.priority, spec.ports), (10, 16));
        let wants = spec.requests.unwrap();
        assert_eq!((wants.memory_bytes, wants.cpu_millis), (1 << 30, 500));
        let limits = spec.limits.unwrap();
        assert_eq!((limits.memory_bytes, limits.cpu_millis), (512 << 20, 500));
        assert_eq!((limits.home_bytes, limits.log_bytes), (10 << 30, 1 << 20));
        let said = agent("        limits: {memory_bytes: lots}").unwrap_err();
        assert!(
            said.starts_with("f, line 6: fleets.f.agents.a.limits.memory_bytes: \"lots\""),
            "{said}"
        );
    }

    #[test]
    fn names_of_options_mean_the_same_as_the_keys() {
        let keys = "
        environment: {A: b}
        secret_environment: {KEY: key}
        wants: {memory_bytes: 2G, resting_memory_bytes: 1G, runtime_version: 1.10, apart: true}
        limits: {memory_bytes: 3G, home_bytes: 4G, log_bytes: 5M}
";
        let options = "
        env: {A: b}
        secret_env: {KEY: key}
        wants:
          {request_memory: 2G, request_resting_memory: 1G, min_version: 1.10, distinct_nodes: true}
        limits: {memory: 3G, home_size: 4G, log_size: 5M}
";
        assert_eq!(agent(options).unwrap(), agent(keys).unwrap());
        let file = read("fleets: {f: {env: {A: b}}}").unwrap();
        assert_eq!(file.fleets["f"].fleet(&Fleet::default()).environment["A"], "b");
        let twice = agent("        wants: {apart: true, distinct_nodes: false}").unwrap_err();
        assert!(twice.starts_with("f, line 6") && twice.contains("apart"), "{twice}");
        assert!(agent("        limits: {cpus: 2}").unwrap_err().contains("cpu_millis"));
    }

    #[test]
    fn the_rule_for_a_home_is_a_word_or_a_map() {
        let home = |stated: &str| agent(&format!("        home: {stated}\n")).map(|it| it.home);
        let policy = |mode: Mode, copy_age_max_seconds| {
            Ok(Some(HomePolicy { mode: mode.into(), copy_age_max_seconds }))
        };
        assert_eq!(home("local"), policy(Mode::Local, 0));
        assert_eq!(home("{mode: follow, copy_age_max: 5m}"), policy(Mode::Follow, 300));
        assert_eq!(home("{copy_age_max: 90}"), policy(Mode::Unspecified, 90));
        assert_eq!((home(""), home("{}")), (Ok(None), Ok(None)));
        for (stated, expected) in [
            ("folow", "fleets.f.agents.a.home: \"folow\" is no rule"),
            ("{mode: 5}", "use follow, exact, loose or local"),
            ("{copy_age: 5m}", "copy_age"),
            ("[follow]", "home"),
        ] {
            let said = home(stated).unwrap_err();
            assert!(said.starts_with("f, line 6") && said.contains(expected), "{said}");
        }
    }

    #[test]
    fn texts_stay_as_they_are_typed() {
        let stated = "
        command: [sleep, 3600, 1.10, no]
        environment: {PORT: 8080, DEBUG: True, V: 1.10, Z: 007, T: 12:30:45, N: null, M: ~, E: }
        config: {allowFrom: [+491701234567], version: 1.10, on: no, count: 5}
";
        let spec = agent(stated).unwrap();
        assert_eq!(spec.command, ["sleep", "3600", "1.10", "no"]);
        let environment = [
            ("PORT", "8080"),
            ("DEBUG", "True"),
            ("V", "1.10"),
            ("Z", "007"),
            ("T", "12:30:45"),
            ("N", ""),
            ("M", ""),
            ("E", ""),
        ];
        assert_eq!(spec.environment, environment.map(|(k, v)| (k.into(), v.into())).into());
        let config = r#"{"allowFrom":["+491701234567"],"count":5,"on":"no","version":"1.10"}"#;
        assert_eq!(spec.config_json, config);
    }

    #[test]
    fn variables_of_the_host_are_removed() {
        let text = "{runtime: openclaw, environment: {HOME: /root, OPENCLAW_HOME: /x, TZ: UTC}}";
        let mut openclaw: AgentEntry = serde_yaml_ng::from_str(text).unwrap();
        assert_eq!(openclaw.remove_variables_of_the_host(), ["HOME", "OPENCLAW_HOME"]);
        assert_eq!(openclaw.environment.into_keys().collect::<Vec<String>>(), ["TZ"]);
        let text = "{runtime: exec, environment: {OPENCLAW_HOME: /x, PATH: /opt/bin}}";
        let mut exec: AgentEntry = serde_yaml_ng::from_str(text).unwrap();
        assert!(exec.remove_variables_of_the_host().is_empty());
    }

    #[test]
    fn agents_may_share_parts() {
        let text = "
x-worker: &worker
  runtime: exec
  environment: &env {TZ: UTC}
fleets:
  f:
    x-note: ours
    agents:
      a: *worker
      b:
        <<: *worker
        priority: 5
        environment: {<<: *env, ROLE: second}
---
fleets: {g: {agents: {}}}
---
";
        let file = read(text).unwrap();
        assert_eq!(file.fleets.len(), 2);
        let spec = file.fleets["f"].agents["b"].agent().unwrap().spec.unwrap();
        assert_eq!((spec.runtime.as_str(), spec.priority), ("exec", 5));
        assert_eq!(spec.environment["TZ"], "UTC");
        assert_eq!(spec.environment["ROLE"], "second");
        let twice = "fleets: {f: {}}\n---\nfleets:\n  f: {}\n";
        assert!(read(twice).err().unwrap().starts_with("f, line 4: fleet \"f\""));
    }

    #[test]
    fn a_file_without_a_statement_is_refused() {
        for text in [
            "",
            "# fleets:\n",
            "---\n",
            "fleets:\n",
            "fleets: ~",
            "{}",
            "x-a: 1",
            "{\"fleets\": null}",
        ] {
            assert!(read(text).err().unwrap().starts_with("f is empty"), "{text:?}");
        }
        assert!(read("fleets: {}").unwrap().fleets.is_empty());
        assert_eq!(read("fleets:\n  f:\n    labels:\n    agents:\n").unwrap().fleets.len(), 1);
    }

    #[test]
    fn json_is_read_as_json_and_toml_is_named() {
        let json = r#"{"fleets": {"f": {"agents": {"a": {"runtime": "exec", "command": ["\ud83e\udd9e"],}}}}}"#;
        let spec = read(json).unwrap().fleets["f"].agents["a"].agent().unwrap().spec.unwrap();
        assert_eq!(spec.command, ["🦞"]);
        assert_eq!(read("{fleets: {f: {agents: {}}}}").unwrap().fleets.len(), 1);
        for toml in ["[fleets.f.agents.a]\nruntime = \"exec\"\n", "fleets.f.priority = 5\n"] {
            assert!(read(toml).err().unwrap().contains("this is TOML"), "{toml}");
        }
        let broken = "{\"fleets\": {\"f\": {}\n\"g\": {}}}";
        assert_eq!(read(broken).err().unwrap(), "f, line 1: this is not JSON: expected comma");
    }

    #[test]
    fn a_fleet_keeps_what_the_manifest_leaves_out() {
        let present = Fleet {
            config_json: r#"{"models": {}}"#.into(),
            labels: [("team".to_owned(), "a".to_owned())].into(),
            priority: 5,
            ..Fleet::default()
        };
        let fleet = |stated: &str| {
            let file = read(&format!("fleets: {{f: {{{stated}}}}}")).unwrap();
            file.fleets["f"].fleet(&present)
        };
        for same in ["agents: {}", "labels: ~, priority: 5", "config: {models: {}}"] {
            assert_eq!(fleet(same), present, "{same}");
        }
        let emptied = fleet("config: {}, labels: {}, priority: 0");
        assert_eq!(emptied, Fleet::default());
        let requests = fleet("wants: {memory_bytes: 1G}").requests.unwrap();
        assert_eq!(requests.memory_bytes, 1 << 30);
    }

    #[test]
    fn written_text_reads_as_the_same() {
        let stated = "
fleets:
  empty:
    bounds: {}
    agents: {}
  shop:
    config:
      models: {}
    labels: {team: ''}
    wants:
      {memory_bytes: 5, cpu_millis: 6, node_labels: {rack: r1}, runtime_version: '1.2'}
    home: exact
    ports: 4
    priority: -7
    bounds: {agents: 1, memory_bytes: 2, cpu_millis: 3, disk_bytes: 4, network: internet}
    network: local
    allowed_hosts: [a.test]
    limits: {memory_bytes: 1, home_bytes: 2}
    secrets: [hook, openai]
    callers: [dev, shop]
    chat_repeats: never
    trials_ignore_chats: true
    currency: EUR
    contact: help@example.com
    environment: {TZ: UTC}
    agents:
      a: {runtime: exec, command: ['yes', '1'], environment: {E: ''}, class: pinned, stopped: true}
      c: {runtime: exec, command: ['yes'], secret_environment: {HOOK: hook}, public_paths: {/in: 1}}
      d: {runtime: exec, command: ['yes'], secrets: [own], description: says yes, setup: make}
      b:
        runtime: openclaw
        config: {models: {none: null, no: false}}
        labels: {a: b}
        ports: 8
        network: local
        allowed_hosts: []
        stored_paths: [/a]
        limit_senders: true
        public_sockets: {/: 0}
        open_ports: [1]
        setup: {command: make, timeout: 2h}
        limits:
          {memory_bytes: 1, cpu_millis: 2, processes: 3, open_files: 4, home_bytes: 5, log_bytes: 6}
        class: sticky
        priority: 1
        wants: {memory_bytes: 7, apart: true, spread_by: rack}
        home: {mode: follow, copy_age_max: 5m}
";
        let file = read(stated).unwrap();
        let fleets = file.fleets.iter().map(|(name, entry)| {
            let agents = entry.agents.iter();
            let agents = agents.map(|(name, entry)| (name.clone(), entry.agent().unwrap().into()));
            (
                name.clone(),
                FleetEntry { agents: agents.collect(), ..entry.fleet(&Fleet::default()).into() },
            )
        });
        let written = serde_yaml_ng::to_string(&File { fleets: fleets.collect() }).unwrap();
        let value = |text: &str| serde_yaml_ng::from_str::<Value>(text).unwrap();
        assert_eq!(value(&written), value(stated));
    }

    #[test]
    fn a_schedule_has_its_line_and_needs_its_keys() {
        let stated = |keys: &str| read(&format!("fleets:\n  f:\n    schedules:\n      s: {keys}"));
        let file = stated("{agent: a, cron: 0 3 * * *, text: go, catch_up: 5m}").unwrap();
        assert_eq!(file.fleets["f"].schedules.as_ref().unwrap()["s"].line, Some(4));
        for (keys, expected) in
            [("{agent: a, text: go}", "cron"), ("{agent: a, cron: x, text: go, tz: UTC}", "tz")]
        {
            let said = stated(keys).err().unwrap();
            assert!(said.starts_with("f, line 4") && said.contains(expected), "{said}");
        }
    }

    #[test]
    fn the_examples_are_manifests() {
        let folder = std::env::var("CARGO_MANIFEST_DIR").unwrap() + "/../../examples";
        let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let manifests = paths.filter(|path| path.extension().is_some_and(|it| it == "yaml"));
        let mut count = 0;
        for path in manifests {
            let file = read(&std::fs::read_to_string(&path).unwrap()).unwrap();
            let agents = file.fleets.values().flat_map(|fleet| fleet.agents.values());
            count += agents.filter(|agent| agent.agent().is_ok()).count();
        }
        assert!(count >= 2, "{count} agents");
    }
}
