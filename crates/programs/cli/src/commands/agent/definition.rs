//! Options that define an agent, for `agent create` and `agent update`.

use std::collections::BTreeSet;

use anyhow::Result;
use clap::Parser;
use fleet_proto::v1::AgentSpec;
use fleet_types::units;

use crate::{
    args::{Configuration, pair, unique},
    commands::allowed_hosts::{AllowHosts, Reach},
    commands::{bounds::LimitOptions, change::Mask, idle, models, placement::Wants},
};

/// Options that define an agent.
#[derive(Parser)]
pub struct Definition {
    /// The configuration.
    #[command(flatten)]
    pub configuration: Configuration,
    /// The settings of a bot.
    #[command(flatten)]
    pub bot: super::bot::BotOptions,
    /// The setup.
    #[command(flatten)]
    pub setup: super::setup::SetupOptions,
    /// The work that the agent does, in one line; other agents choose by this text; '' for none
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Environment variable; may be repeated
    #[arg(short, long = "env", value_parser = pair, value_name = "KEY=VALUE")]
    pub environment: Vec<(String, String)>,
    /// Secret that this agent gets and its neighbours do not, see `secret set`; may be repeated
    #[arg(long = "secret", value_name = "NAME")]
    pub secrets: Vec<String>,
    /// Environment variable with the value of a secret of the agent or its fleet; may be repeated
    ///
    /// A new value of the secret restarts the agent.
    #[arg(long = "secret-env", value_parser = pair, value_name = "KEY=SECRET")]
    pub secret_environment: Vec<(String, String)>,
    /// Path that callers outside the cluster may use, like /hooks/*, or /in=2 for the agent's port
    /// number 2; may be repeated
    ///
    /// A node with an ingress for webhooks passes such requests on. The number is 0 by default.
    #[arg(long = "public-path", value_parser = public_path, value_name = "PATH[=NUMBER]")]
    pub public_paths: Vec<(String, u32)>,
    /// Public path whose requests the cluster stores while the agent is away; may be repeated
    ///
    /// The sender gets 202, and the agent gets the requests later, in order and at least once.
    #[arg(long = "stored-path", value_name = "PATH")]
    pub stored_paths: Vec<String>,
    /// Let one address fill only a tenth of the stored requests, and then answer 429
    #[arg(long, value_name = "BOOL")]
    pub limit_senders: Option<bool>,
    /// Path at which callers outside the cluster may open WebSockets, like / or /live=2; may be
    /// repeated
    #[arg(long = "public-socket", value_parser = public_path, value_name = "PATH[=NUMBER]")]
    pub public_sockets: Vec<(String, u32)>,
    /// DNS name at which the cluster serves the agent over HTTPS, like app.example.com, or
    /// app.example.com=2 for the agent's port number 2; may be repeated
    ///
    /// Every path of that port is then public. The cluster needs a domain, see `domain set`.
    #[arg(long = "host-name", value_parser = public_path, value_name = "NAME[=NUMBER]")]
    pub host_names: Vec<(String, u32)>,
    /// Port that other fleets on the agent's node may reach, with 0 for its first; may be repeated
    #[arg(long = "open-port", value_name = "NUMBER")]
    pub open_ports: Vec<u32>,
    /// A route of the fleet and a model of its provider, like main/gpt-6.1-terra; '' for none
    ///
    /// OpenClaw needs no other configuration for the model, and never gets the provider's key.
    #[arg(long, value_name = "ROUTE/MODEL")]
    pub model: Option<String>,
    /// Most tokens that the agent may use through routes on one day, like 500k or 5M; 0 for no
    /// limit
    #[arg(long, value_parser = units::tokens, value_name = "COUNT")]
    pub tokens_per_day: Option<u64>,
    /// Further limits for calls to models.
    #[command(flatten)]
    pub quota: crate::commands::budgets::QuotaOptions,
    /// Addresses that the agent may connect to: all, internet (no private ones) or local (only the
    /// routes of its fleet) [default: the fleet's network; for a bot or under bounds at most
    /// internet]
    #[arg(long, value_parser = models::network)]
    pub network: Option<i32>,
    /// The allowed hosts.
    #[command(flatten)]
    pub hosts: AllowHosts,
    /// Treatment of the agent while it has nothing to do: stay, doze, sleep, stop or default
    /// [default: doze for OpenClaw, otherwise stay]
    ///
    /// A dozing agent keeps running, and its node may move its memory to swap. A sleeping agent is
    /// also frozen until a message, a command, a webhook or its next job needs it. With stop, the
    /// agent ends instead, and the same events start it again.
    #[arg(long, value_parser = idle::idle, value_name = "MODE")]
    pub idle: Option<i32>,
    /// Idle time after which an agent with `--idle stop` ends, like 30s or 2h [default: 5m]
    #[arg(long, value_parser = idle::after, value_name = "TIME")]
    pub idle_after: Option<u32>,
    /// Label of the agent; may be repeated
    #[arg(short, long = "label", value_parser = pair, value_name = "KEY=VALUE")]
    pub labels: Vec<(String, String)>,
    /// Where the agent may be placed.
    #[command(flatten)]
    pub wants: Wants,
    /// Version of the runtime, like 2026.9.6 [default: the present one, or for a new agent the
    /// newest that more than half of the nodes have]
    ///
    /// `node get` shows the versions of a node. An agent keeps its version until you change it.
    #[arg(long, value_name = "VERSION")]
    pub version: Option<String>,
    /// Number of ports that the agent gets; 0 for the number of its fleet or runtime
    #[arg(long, value_name = "COUNT")]
    pub ports: Option<u32>,
    /// The limits.
    #[command(flatten)]
    pub limits: LimitOptions,
    /// Priority from -1000 to 1000; 0 for the priority of the fleet
    ///
    /// When many agents wait, those with a higher priority are placed and started first.
    #[arg(long, allow_negative_numbers = true)]
    pub priority: Option<i32>,
    /// The agent's command and its arguments, for runtimes that take one, such as exec
    #[arg(last = true)]
    pub command: Vec<String>,
}

fn public_path(text: &str) -> Result<(String, u32), String> {
    let (path, number) = text.rsplit_once('=').unwrap_or((text, "0"));
    let number = number.parse();
    let number = number.map_err(|_| "expected the number of a port after =, like /in=2")?;
    Ok((path.to_owned(), number))
}

/// Returns the secrets that a specification names as its own or in its environment, each once.
pub fn named_secrets(spec: &AgentSpec) -> Vec<String> {
    let names = spec.own_secrets().chain(spec.secret_environment.values());
    names.cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

impl Definition {
    /// Writes what the options state into a specification.
    ///
    /// # Errors
    /// When the configuration cannot be read, or a key has two values.
    pub fn write(self, spec: &mut AgentSpec, mask: &mut Mask) -> Result<()> {
        mask.set("config_json", &mut spec.config_json, self.configuration.read()?);
        self.bot.write(spec, mask)?;
        self.setup.write(spec, mask)?;
        let command = Some(self.command).filter(|words| !words.is_empty());
        mask.set("command", &mut spec.command, command);
        mask.extend("environment", &mut spec.environment, unique("--env", self.environment)?);
        let secrets = unique("--secret-env", self.secret_environment)?;
        mask.extend("secret_environment", &mut spec.secret_environment, secrets);
        mask.add("secrets", &mut spec.secrets, self.secrets);
        let public = self.public_paths.into_iter().collect();
        mask.extend("public_paths", &mut spec.public_paths, public);
        mask.add("stored_paths", &mut spec.stored_paths, self.stored_paths);
        mask.set("limit_senders", &mut spec.limit_senders, self.limit_senders);
        let sockets = self.public_sockets.into_iter().collect();
        mask.extend("public_sockets", &mut spec.public_sockets, sockets);
        mask.extend("host_names", &mut spec.host_names, self.host_names.into_iter().collect());
        mask.add("open_ports", &mut spec.open_ports, self.open_ports);
        mask.extend("labels", &mut spec.labels, unique("--label", self.labels)?);
        mask.set("version", &mut spec.version, self.version);
        mask.set("description", &mut spec.description, self.description);
        mask.set("model", &mut spec.model, self.model);
        mask.set("tokens_per_day", &mut spec.tokens_per_day, self.tokens_per_day);
        self.quota.write_agent(spec, mask);
        let reach = Reach::of(&mut spec.network, &mut spec.allowed_hosts);
        reach.write(self.network, &self.hosts.allow_host, mask);
        mask.set("idle", &mut spec.idle, self.idle);
        mask.set("idle_after_seconds", &mut spec.idle_after_seconds, self.idle_after);
        mask.set("ports", &mut spec.ports, self.ports);
        mask.set("priority", &mut spec.priority, self.priority);
        self.limits.write(spec.limits.get_or_insert_default(), mask);
        self.wants.write(spec.into(), mask)
    }
}
