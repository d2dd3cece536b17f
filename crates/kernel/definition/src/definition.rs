//! Runtime definitions: how agents of one kind are configured, started, probed and stopped.
//!
//! `docs/reference/runtimes.md` describes the format. The built-in definitions are
//! `crates/kernel/definition/runtimes/*.toml`.

use std::{collections::BTreeMap, path::PathBuf};

use fleet_supervision::Policy;
use fleet_text::amount;
use fleet_types::{ResourceLimits, Resources};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    channels::Channels,
    config_merge,
    conversation::Conversation,
    own_settings::OwnTable,
    references::Reference,
    stopping::{LEFTOVER_TIMEOUT_MS, StopSignal},
    template::Variables,
};

/// Least interval between two probes of an agent, in milliseconds.
const PROBE_INTERVAL_MIN_MS: u64 = 10;

/// Longest time that an agent may take to read its secrets again, in milliseconds.
const RELOAD_MS: u64 = 30_000;

/// The file from which a definition stems.
#[derive(Clone, Debug)]
pub(crate) struct SourceFile {
    pub(crate) path: PathBuf,
    /// Digest of the keys and values, on which comments and layout have no effect.
    pub(crate) digest: String,
}

/// Definition of one runtime.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// None for a built-in definition.
    #[serde(skip)]
    pub(crate) file: Option<SourceFile>,
    /// Name of the runtime.
    pub name: String,
    /// Description for people.
    #[serde(rename = "description")]
    pub _description: String,
    /// Ports of an agent whose spec does not say how many it needs; a power of two.
    pub ports: u16,
    /// Least number of ports with which the runtime works. All ports that it derives from the first
    /// one must be in the block.
    #[serde(default = "one")]
    pub ports_min: u16,
    /// Ports that no other agent may reach, as pairs of a first and a last number within the block.
    #[serde(default)]
    pub private_ports: Vec<[u16; 2]>,
    /// Program and arguments. If this is empty, the agent's spec must contain them.
    pub command: Vec<String>,
    /// Text for `{script}` in the command. Braces in it have no meaning.
    #[serde(default)]
    pub script: String,
    /// Files that must exist on a node that runs this runtime.
    #[serde(default)]
    pub requires: Vec<String>,
    /// Files that must not exist on a node that runs this runtime, each with advice on how to
    /// remove the obstacle.
    #[serde(default)]
    pub forbids: BTreeMap<String, String>,
    /// Where the version of the runtime is stored.
    pub version: Option<super::version_source::VersionSource>,
    /// Environment variables, which an agent's spec may override.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// Environment variables that an agent's spec cannot override.
    #[serde(default)]
    pub reserved_environment: BTreeMap<String, String>,
    /// Variables that neither the runtime nor agents set, because they would take an agent out of
    /// its HOME.
    #[serde(default)]
    pub forbidden_environment: Vec<String>,
    /// Further variables that get the address of the proxy if the agent has `allowed_hosts`.
    #[serde(default)]
    pub(crate) proxy_variables: Vec<String>,
    /// Directories to create in HOME.
    #[serde(default)]
    pub directories: Vec<PathBuf>,
    /// Configuration file to write to HOME.
    pub config: Option<ConfigFile>,
    /// Way in which running agents get new secrets.
    #[serde(default)]
    pub secrets: SecretsTable,
    /// True if an agent's config may replace the readiness probe and the liveness probe.
    #[serde(default)]
    pub agent_probe: bool,
    /// Readiness probe. A runtime with `turn` has that of the runner.
    #[serde(default = "super::runner::probe")]
    pub probe: Probe,
    /// The way to run the command once for each message, for a command-line program.
    pub turn: Option<fleet_runner::Turn>,
    /// The way in which the files of a message reach the model.
    #[serde(default)]
    pub attachments: crate::conversation::Attachments,
    /// Liveness probe, for runtimes that a restart can cure. It runs once the agent has been ready.
    pub liveness: Option<Probe>,
    /// Path of the agent's control page on its first port, with the token if the page needs it.
    #[serde(default)]
    pub page: String,
    /// Paths that may be used from outside the cluster.
    #[serde(default)]
    pub public: Vec<PublicPath>,
    /// Conversations with the agent: messages, and calls of tools.
    pub conversation: Option<Conversation>,
    /// Connections through which customers reach the agent.
    pub channels: Option<Channels>,
    /// Mapping of the settings of bots.
    pub bot: Option<crate::bots::BotTable>,
    /// Signs that the guests of an agent without such settings are not kept apart.
    pub sharing: Option<crate::bots::Sharing>,
    /// Exchanges that link an account by a QR code.
    pub link: Option<crate::owners::Link>,
    /// Exchanges that list and admit waiting persons.
    pub persons: Option<crate::owners::Persons>,
    /// The command for stored conversations.
    pub history: Option<crate::history::History>,
    /// Texts in the log that reveal another live copy of the agent's session.
    #[serde(default)]
    pub double_run: Vec<String>,
    /// Texts in the log that reveal a temporary obstacle to the start: something that the last run
    /// left, here or on another node.
    #[serde(default)]
    pub blocked: Vec<String>,
    /// Lines of the log that say that the running agent needs a restart. A line must contain all
    /// texts of one entry.
    #[serde(default)]
    pub stuck: Vec<Vec<String>>,
    /// Command to run after certain exit codes.
    pub repair: Option<Repair>,
    /// Command with which a newer version checks an agent's state before the agent starts with it.
    pub preflight: Option<PreflightTable>,
    /// Timeouts and restart rules.
    #[serde(default)]
    pub policy: PolicyTable,
    /// Limits of an agent whose spec does not set any.
    #[serde(default)]
    pub limits: LimitsTable,
    /// Resources reserved for an agent whose spec does not request any.
    #[serde(default)]
    pub requests: RequestsTable,
    /// `requests.memory_bytes` of earlier releases, which their agents keep; 0 means none.
    #[serde(default, deserialize_with = "amount::size")]
    pub earlier_request_bytes: u64,
    /// Treatment of agents that have nothing to do.
    #[serde(default)]
    pub idle: super::idle::IdleTable,
    /// Changes to the runtime's program on which the cluster relies.
    pub tuning: Option<super::tuning::Tuning>,
    /// The keys and the files that the runtime's program reads.
    pub schema: Option<super::schema::SchemaTable>,
    /// Rules for copies of agents' HOMEs.
    #[serde(default)]
    pub home: HomeTable,
    /// Rules by which `agent import` makes an agent from the files of a machine without a cluster.
    pub import: Option<super::import::ImportTable>,
}

impl Definition {
    /// Returns whether no other agent may reach the port with this number within the block.
    pub fn is_private(&self, number: u16) -> bool {
        self.private_ports.iter().any(|[first, last]| (*first..=*last).contains(&number))
    }

    /// Returns the conversation that makes a running agent read its secrets again, as a probe.
    pub(crate) fn reload(&self) -> Option<Probe> {
        let steps = self.secrets.reload.clone()?;
        let kind = if steps.is_empty() { ProbeKind::None } else { ProbeKind::WebSocket };
        Some(Probe { kind, steps, timeout_ms: RELOAD_MS, ..self.probe.clone() })
    }
}

/// Way in which running agents get new secrets.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SecretsTable {
    /// Messages to send and to expect at the probe's URL, so that the agent reads its secrets
    /// again. An empty list stands for an agent that notices a new file by itself. If there is no
    /// list, a new value restarts the agent.
    pub reload: Option<Vec<Step>>,
    /// Form of an object of the configuration that refers to a secret.
    pub reference: Option<Reference>,
}

/// Rules for copies of agents' HOMEs.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HomeTable {
    /// Files and directories that the runtime can make again, as paths below HOME, or as endings of
    /// file names that begin with `*`. Copies lack them.
    pub skip: Vec<String>,
}

/// Resources that a runtime requests for each agent; 0 means none.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RequestsTable {
    /// Memory, in bytes.
    #[serde(deserialize_with = "amount::size")]
    pub memory_bytes: u64,
    /// Processor time, in thousandths of a core.
    #[serde(deserialize_with = "amount::thousandths_u64")]
    pub cpu_millis: u64,
}

impl RequestsTable {
    /// Converts the table to the type that the scheduler uses.
    pub(crate) fn requests(self) -> Resources {
        let Self { memory_bytes, cpu_millis } = self;
        Resources { memory_bytes, cpu_millis, resting_memory_bytes: 0 }
    }
}

/// Program that may repair an agent after a crash.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Repair {
    /// Program and arguments. The program runs with the agent's uid, HOME and limits.
    pub command: Vec<String>,
    /// Exit codes of the agent after which the repair runs.
    pub exit_codes: Vec<i32>,
    /// Longest run time, in seconds.
    #[serde(deserialize_with = "amount::seconds")]
    pub timeout_s: u64,
}

/// Check of an agent's state by a newer version of the runtime.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreflightTable {
    /// Program and arguments. The program runs with the agent's uid, HOME and limits. Any exit code
    /// but 0 gives the agent its previous version back.
    pub command: Vec<String>,
    /// Longest run time, in seconds.
    #[serde(deserialize_with = "amount::seconds")]
    pub timeout_s: u64,
    /// Text for `{script}` in the command. Braces in it have no meaning.
    #[serde(default)]
    pub script: String,
}

/// Limits of a runtime; 0 means no limit.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsTable {
    /// Memory, in bytes.
    #[serde(deserialize_with = "amount::size")]
    pub memory_bytes: u64,
    /// Processor time, in thousandths of a core.
    #[serde(deserialize_with = "amount::thousandths")]
    pub cpu_millis: u32,
    /// Processes and threads at the same time.
    pub processes: u32,
    /// Open files of one process.
    pub open_files: u32,
    /// Size of HOME, in bytes.
    #[serde(deserialize_with = "amount::size")]
    pub home_bytes: u64,
    /// Size of the kept log, in bytes.
    #[serde(deserialize_with = "amount::size")]
    pub log_bytes: u64,
}

impl LimitsTable {
    /// Converts the table to the type that the host uses.
    pub fn limits(self) -> ResourceLimits {
        ResourceLimits {
            memory_bytes: self.memory_bytes,
            cpu_millis: self.cpu_millis,
            processes: self.processes,
            open_files: self.open_files,
            home_bytes: self.home_bytes,
            log_bytes: self.log_bytes,
        }
    }
}

/// Configuration file. The agent's config overrides the defaults, and reserved values override
/// both.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigFile {
    /// Path in HOME.
    pub path: PathBuf,
    /// Format of the file.
    #[serde(default)]
    pub format: super::config_format::ConfigFormat,
    /// Values that an agent's config may override.
    #[serde(default = "nothing")]
    pub defaults: Value,
    /// Values that an agent's config cannot override.
    #[serde(default = "nothing")]
    pub reserved: Value,
    /// Dotted keys that no agent may state, each with the way out.
    #[serde(default)]
    pub forbidden: BTreeMap<String, String>,
    /// Values for agents with secrets. They override everything else.
    #[serde(default = "nothing")]
    pub secrets: Value,
    /// Values for agents that may give tasks to other agents. They override the agent's config.
    #[serde(default = "nothing")]
    pub delegation: Value,
    /// Keys whose values become ports of the agent's block, whatever the agent's config says.
    #[serde(default)]
    pub ports: Vec<PortKey>,
    /// Dotted keys that a running agent takes from a changed file, with everything below them.
    #[serde(default)]
    pub live: Vec<String>,
    /// Dotted keys below `live` whose change needs a restart.
    #[serde(default)]
    pub restart: Vec<String>,
    /// Texts in the log that say that the running agent has taken a changed file.
    #[serde(default)]
    pub taken: Vec<String>,
    /// Texts in the log that say that the running agent goes on without the changed file.
    #[serde(default)]
    pub refused: Vec<String>,
    /// Texts in the log that say that the running agent takes a changed file after its present
    /// work.
    #[serde(default)]
    pub deferred: Vec<String>,
    /// Texts in the log that say that only its present work keeps the agent from taking the file.
    #[serde(default)]
    pub busy: Vec<String>,
    /// Rules for keys that the agent writes itself. Without them, the host keeps no such keys.
    pub own: Option<OwnTable>,
    /// Values for agents that name a model.
    pub model: Option<super::models::ModelTable>,
}

impl ConfigFile {
    /// Returns whether a running agent takes the differences between two configurations.
    pub(crate) fn takes_live(&self, old: &Value, new: &Value) -> bool {
        // An unknown key needs a restart, because nothing says that the agent would notice it.
        let depth = |keys: &[String], path: &str| {
            let is_above = |key: &&String| {
                path.strip_prefix(key.as_str())
                    .is_some_and(|rest| matches!(rest.chars().next(), None | Some('.')))
            };
            keys.iter().filter(is_above).map(String::len).max().unwrap_or(0)
        };
        let differing = config_merge::differences(old, new);
        differing.iter().all(|path| depth(&self.live, path) > depth(&self.restart, path))
    }
}

/// Key of a configuration file that contains ports.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PortKey {
    /// Dotted key; `*` stands for any name.
    pub key: String,
    /// Port for the first value, as an offset in the agent's block.
    pub first: u16,
    /// Last port that may be used for these values, as an offset in the agent's block.
    pub last: u16,
    /// First and last port in a block that is too small for the ports of all entries.
    pub small: Option<[u16; 2]>,
    /// Dotted key. If the agent's config has it, the config gets `key`, too. Otherwise, the host
    /// only changes values that the config has. A `*` stands for the same name as in `key`.
    #[serde(default)]
    pub when: String,
    /// Port of an earlier entry that the first value gets if that entry does not use the port.
    pub spare: Option<u16>,
    /// Further values that the host sets in the object with the port, such as the listener's host.
    #[serde(default)]
    pub beside: BTreeMap<String, Value>,
    /// Path that the port answers for callers outside the cluster.
    pub public: Option<ListenerPath>,
}

/// Public path of a listener with a port of its own.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenerPath {
    /// Key with the path, in the object with the port.
    pub key: String,
    /// Path of a listener without that key.
    pub default: String,
}

/// Path of a runtime that may be used from outside the cluster, such as the address of a webhook.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublicPath {
    /// The path. An ending `/*` stands for everything below.
    pub path: String,
    /// Port that answers, as an offset in the agent's block.
    #[serde(default)]
    pub port: u16,
    /// Dotted key. Without a value there in the agent's configuration, the path is not public.
    /// Empty for a path that always is.
    #[serde(default)]
    pub when: String,
}

fn nothing() -> Value {
    Value::Object(serde_json::Map::new())
}

/// Method of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProbeKind {
    /// The agent counts as ready as soon as its process runs.
    None,
    /// A port of the agent's block must accept connections.
    Tcp,
    /// A GET request must return status 200 and a body that contains `body`.
    Http,
    /// A WebSocket must answer with the expected JSON messages.
    WebSocket,
    /// A command that runs beside the agent must end with code 0.
    Command,
}

/// A readiness or liveness probe.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Probe {
    /// Method of the probe.
    pub kind: ProbeKind,
    /// `tcp`, `http`: offset of the port from the block's base.
    #[serde(default)]
    pub port_offset: u16,
    /// `http`: path of the request.
    #[serde(default = "root_path")]
    pub path: String,
    /// `http`: text that the body must contain; empty for any body.
    #[serde(default)]
    pub body: String,
    /// `http`, `websocket`: headers of the request.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// `websocket`: URL of the agent.
    #[serde(default)]
    pub url: String,
    /// `websocket`: messages to send and to expect, in order.
    #[serde(default)]
    pub steps: Vec<Step>,
    /// `command`: program and arguments. Braces in them have no meaning.
    #[serde(default)]
    pub command: Vec<String>,
    /// Milliseconds between probes of a ready agent.
    #[serde(default = "interval_ms", deserialize_with = "pace")]
    pub interval_ms: u64,
    /// Milliseconds between probes of a starting agent.
    #[serde(default = "starting_interval_ms", deserialize_with = "pace")]
    pub starting_interval_ms: u64,
    /// Longest duration of one probe, in milliseconds.
    #[serde(default = "timeout_ms", deserialize_with = "amount::milliseconds")]
    pub timeout_ms: u64,
    /// Longest time from the launch to the first good answer, in seconds; 0 for the runtime's time.
    #[serde(default, deserialize_with = "crate::slow_starts::read_timeout")]
    pub start_timeout_s: u64,
}

impl Probe {
    /// Returns the probe with one agent's values in place of the variables.
    pub fn filled(&self, variables: &Variables) -> Result<Self, String> {
        let steps: Vec<Step> = Step::filled(&self.steps, variables)?;
        let headers: BTreeMap<String, String> = variables.fill_headers(&self.headers)?;
        Ok(Self { url: variables.fill(&self.url)?, headers, steps, ..self.clone() })
    }
}

fn root_path() -> String {
    "/".into()
}

/// Reads an interval between probes, in milliseconds.
fn pace<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let ms = amount::milliseconds(from)?;
    let why =
        || format!("an interval of {ms} ms is too short: {PROBE_INTERVAL_MIN_MS} is the least");
    if ms < PROBE_INTERVAL_MIN_MS { Err(serde::de::Error::custom(why())) } else { Ok(ms) }
}

fn interval_ms() -> u64 {
    5_000
}

fn starting_interval_ms() -> u64 {
    100
}

fn timeout_ms() -> u64 {
    2_000
}

/// One step of a WebSocket conversation.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum Step {
    /// Send this message.
    Send(Value),
    /// Wait for a message that contains at least these values. Other messages are ignored.
    Expect(Value),
    /// Give up if such a message comes in place of any expected message. The value is the reason.
    Failed(fleet_runner::Part),
}

impl Step {
    /// Returns the steps with values in place of the variables.
    pub fn filled(steps: &[Self], variables: &Variables) -> Result<Vec<Self>, String> {
        let fill = |step: &Self| match step {
            Self::Send(value) => variables.fill_json(value).map(Self::Send),
            Self::Expect(_) | Self::Failed(_) => Ok(step.clone()),
        };
        steps.iter().map(fill).collect()
    }
}

/// Timeouts and restart rules, as a definition states them.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PolicyTable {
    /// Time of a start that plans assume until a node has measured one, in seconds.
    #[serde(deserialize_with = "amount::seconds")]
    pub usual_start_s: u64,
    #[serde(deserialize_with = "amount::seconds")]
    start_timeout_s: u64,
    #[serde(deserialize_with = "amount::seconds")]
    stop_timeout_s: u64,
    stop_signal: StopSignal,
    #[serde(deserialize_with = "amount::milliseconds")]
    backoff_min_ms: u64,
    #[serde(deserialize_with = "amount::seconds")]
    backoff_max_s: u64,
    #[serde(deserialize_with = "amount::seconds")]
    healthy_after_s: u64,
    crashes_max: u32,
    #[serde(deserialize_with = "amount::seconds")]
    crash_window_s: u64,
    probe_failures: u32,
    liveness_failures: u32,
    fatal_exit_codes: Vec<i32>,
}

impl Default for PolicyTable {
    fn default() -> Self {
        Self {
            usual_start_s: 1,
            start_timeout_s: 60,
            stop_timeout_s: 30,
            stop_signal: StopSignal::default(),
            backoff_min_ms: 1_000,
            backoff_max_s: 60,
            healthy_after_s: 60,
            crashes_max: 8,
            crash_window_s: 600,
            probe_failures: 3,
            liveness_failures: 3,
            fatal_exit_codes: Vec::new(),
        }
    }
}

impl PolicyTable {
    /// Converts the table to the type that the supervision of an agent uses.
    pub fn policy(&self, repair: Option<&Repair>) -> Policy {
        Policy {
            start_timeout_ms: self.start_timeout_s * 1_000,
            start_advice: "",
            stop_timeout_ms: self.stop_timeout_s * 1_000,
            calls_timeout_ms: fleet_supervision::CALLS_TIMEOUT_MS,
            stop_signal: self.stop_signal as i32,
            leftover_timeout_ms: LEFTOVER_TIMEOUT_MS.min(self.stop_timeout_s * 1_000),
            backoff_min_ms: self.backoff_min_ms,
            backoff_max_ms: self.backoff_max_s * 1_000,
            healthy_after_ms: self.healthy_after_s * 1_000,
            crashes_max: self.crashes_max,
            crash_window_ms: self.crash_window_s * 1_000,
            probe_failures: self.probe_failures,
            liveness_failures: self.liveness_failures,
            repair_exit_codes: repair.map_or_else(Vec::new, |repair| repair.exit_codes.clone()),
            repair_timeout_ms: repair.map_or(0, |repair| repair.timeout_s * 1_000),
            fatal_exit_codes: self.fatal_exit_codes.clone(),
        }
    }
}

const fn one() -> u16 {
    1
}
