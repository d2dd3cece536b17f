//! Maps the settings of a bot to the configuration, the variables and the files of its runtime.
//!
//! Problem: each gateway has other keys for persona, channels and audience, and one wrong key lets
//! a guest read the chats of others.
//!
//! Choice: the table `bot` of a runtime definition has the mapping (`table.rs`). The leader writes
//! the result (`settings.rs`) into the assignment, so that a host treats a bot like every agent.
//!
//! Guarantees: the API refuses raw settings that conflict with the mapping (`conflicts.rs`). If a
//! bot has such settings nevertheless, as after an undo, it runs without them. Persona and apology
//! pass through no template and never enter the configuration.
//!
//! `skills.rs` makes skills readable for the gateways. `webhooks.rs` says which bots can rest.
//! `channel_kinds.rs` is the table of chat services. `services.rs` checks ids and servers against
//! their forms (`forms.rs`). `sharing.rs` judges agents without these settings.

mod channel_kinds;
mod conflicts;
mod forms;
mod services;
mod settings;
mod sharing;
pub mod skills;
mod table;
mod webhooks;

use std::collections::BTreeMap;

pub use channel_kinds::{CHANNEL_KINDS, ChannelKind, Signature};
use fleet_proto::{
    convert::{api::home, bots::invalid},
    host::Assignment,
    v1::{AgentSpec, Bot, File},
};
use fleet_supervision::Fault;
use fleet_types::AgentId;
use serde_json::Value;
pub use settings::BotSettings;
pub use sharing::Sharing;
pub use table::BotTable;
pub use webhooks::{foreign_webhook, secret_token, value_of_variable, why_awake};

use crate::{
    Runtimes,
    launch_plan::{NodeContext, Refusal},
    template::Variables,
    versions::Installed,
};

/// The values that differ between bots with the same settings.
#[derive(Clone, Copy)]
struct Place<'a> {
    home: &'a str,
    /// The agent, as `FLEET/AGENT`.
    name: &'a str,
}

/// Stands for a bot where only the keys of a configuration matter.
const SAMPLE_PLACE: Place = Place { home: "/home", name: "fleet/agent" };

/// A setting of a bot that its runtime cannot carry out.
#[derive(Debug)]
pub struct Mistake {
    /// Dotted key below `bot`; empty for the whole bot.
    pub key: String,
    /// The mistake and the way out.
    pub why: String,
}

impl Mistake {
    fn new(key: impl Into<String>, why: impl Into<String>) -> Self {
        Self { key: key.into(), why: why.into() }
    }
}

impl Runtimes {
    fn settings_in<'a>(
        &'a self,
        runtime: &str,
        bot: &'a Bot,
        place: Place,
    ) -> Result<BotSettings<'a>, Mistake> {
        let definition = runtime.parse().ok().and_then(|name| self.get(&name));
        let Some((definition, table)) = definition.and_then(|it| Some((it, it.bot.as_ref()?)))
        else {
            let gateways =
                self.names().filter(|it| self.get(it).is_some_and(|it| it.bot.is_some()));
            let why = format!(
                "runtime {runtime:.60} has no bots: remove `bot`, or use one of these runtimes: {}",
                table::listed(gateways.map(|it| it.as_str()))
            );
            return Err(Mistake::new("", why));
        };
        if let Some(name) = bot.channels.keys().find(|it| !table.channels.contains_key(*it))
            && let Some(other) = self.names().find(|it| {
                self.get(it)
                    .and_then(|it| it.bot.as_ref())
                    .is_some_and(|it| it.channels.contains_key(name))
            })
        {
            let why = format!(
                "runtime {runtime} has no channel {name}: use the runtime {other}, or choose \
                 from {}",
                table::listed(table.channels.keys())
            );
            return Err(Mistake::new("channels", why));
        }
        if let Some(channel) = bot.groups().keys().next().filter(|_| table.groups.is_none()) {
            let why =
                format!("runtime {runtime} takes part in no group: use nanobot, or remove the key");
            return Err(Mistake::new(format!("channels.{channel}.groups"), why));
        }
        if bot.has_sandbox() && table.sandbox.is_none() {
            let why = format!(
                "runtime {runtime} has no sandbox for conversations: use nanobot, or remove sandbox"
            );
            return Err(Mistake::new("allow", why));
        }
        table.check(runtime, bot)?;
        if bot.forget_after_s > 0 && definition.history.is_none() {
            let why = format!("runtime {runtime} cannot erase conversations: remove the key");
            return Err(Mistake::new("forget_after_s", why));
        }
        if bot.link_guests && table.links.is_none() {
            let why =
                format!("runtime {runtime} cannot link guests: use nanobot, or remove the key");
            return Err(Mistake::new("link_guests", why));
        }
        let settings = BotSettings::new(definition, table, bot, place).map_err(|why| {
            Mistake::new("", format!("the definition of runtime {runtime}: {why}"))
        })?;
        if settings.needs_support() && table.support.is_none() {
            let why =
                format!("runtime {runtime} has no tools, knowledge, call_person, notice or tests");
            return Err(Mistake::new("", why));
        }
        Ok(settings)
    }

    /// Returns what a runtime makes of a bot, for checks.
    ///
    /// # Errors
    /// If the runtime cannot carry out a setting.
    pub fn bot_settings<'a>(
        &'a self,
        runtime: &str,
        bot: &'a Bot,
    ) -> Result<BotSettings<'a>, Mistake> {
        self.settings_in(runtime, bot, SAMPLE_PLACE)
    }

    /// Adds the keys of a bot to a merged configuration, for checks.
    pub fn with_bot(&self, raw: Value, runtime: &str, bot: Option<&Bot>) -> Value {
        match bot.and_then(|bot| self.bot_settings(runtime, bot).ok()) {
            Some(settings) => settings.config(&raw),
            None => raw,
        }
    }

    /// Writes the configuration and the variables of a bot into its assignment.
    pub fn map_bot(&self, id: &AgentId, assignment: &mut Assignment) {
        let Some(spec) = &mut assignment.spec else { return };
        let Some(bot) = spec.bot.take() else { return };
        let place = Place { home: &home(id), name: &id.to_string() };
        // Without a mapping, the host refuses the start and reports the reason.
        if let Ok(settings) = self.settings_in(&spec.runtime, &bot, place) {
            settings.write(spec);
        }
        spec.bot = Some(bot);
    }
}

impl NodeContext {
    fn bot_settings<'a>(&'a self, spec: &'a AgentSpec) -> Result<Option<BotSettings<'a>>, Refusal> {
        let settings = spec.bot.as_ref().map(|bot| self.runtimes.bot_settings(&spec.runtime, bot));
        settings.transpose().map_err(|Mistake { key, why }| {
            let why = format!("on node {}, {}", self.node_name, invalid(&key, why).message());
            Refusal::new(Fault::Node, why)
        })
    }

    /// Refuses a node on which no command of a guest could run. Placement avoids such a kernel, but
    /// a machine can boot into one while it has the bot.
    fn check_sandbox(&self, node: &Variables) -> Result<(), Refusal> {
        let checked = if fleet_process::confines_guests() {
            crate::runner::check(node)
        } else {
            Err("run Linux 6.12 or newer there, with Landlock switched on".into())
        };
        checked.map_err(|why| {
            let why = format!("node {} cannot run its sandbox: {why}", self.node_name);
            Refusal::new(Fault::Node, why)
        })
    }

    /// Refuses to start a bot that would lack its settings or the protection of its guests.
    /// This blocks.
    pub(crate) fn check_bot(&self, spec: &AgentSpec, installed: &Installed) -> Result<(), Refusal> {
        let Some(settings) = self.bot_settings(spec)? else { return Ok(()) };
        let runtime = &spec.runtime;
        if !spec.environment.contains_key(&settings.table.variable) {
            let why = format!(
                "the leader's definition of runtime {runtime} does not fit the bot: give all nodes \
                 the same runtime file"
            );
            return Err(Refusal::new(Fault::Node, why));
        }
        let history = settings.definition.history.as_ref();
        let node = Variables::node(&installed.variables);
        if settings.bot.forget_after_s > 0 && history.is_some_and(|it| !it.is_installed(&node)) {
            let why = format!(
                "{runtime} {} on node {} would ignore `forget_after`: install {runtime} there again",
                installed.version, self.node_name
            );
            return Err(Refusal::new(Fault::Node, why));
        }
        let lacks = |file: &Option<String>| {
            !file.iter().flat_map(|it| node.fill(it)).any(|it| std::path::Path::new(&it).exists())
        };
        if (settings.needs_support() && lacks(&settings.table.support))
            || (settings::web_chat(settings.bot).is_some() && lacks(&settings.table.web_chat))
            || (settings.bot.link_guests && lacks(&settings.table.links))
            || (settings.bot.has_sandbox() && lacks(&settings.table.sandbox))
            || (!settings.bot.groups().is_empty() && lacks(&settings.table.groups))
        {
            let why = format!(
                "{runtime} {} on node {} would ignore some keys of `bot`: install \
                 {runtime} there again",
                installed.version, self.node_name
            );
            return Err(Refusal::new(Fault::Node, why));
        }
        if settings.bot.has_sandbox() {
            self.check_sandbox(&node)?;
        }
        match settings.guard() {
            Some((tuning, part)) if !tuning.find_installed(installed).contains(part) => {
                let why = format!(
                    "{runtime} {} on node {} lacks the tuning {part}, which protects guests: {}",
                    installed.version, self.node_name, tuning.advice
                );
                Err(Refusal::new(Fault::Node, why))
            }
            _ => Ok(()),
        }
    }

    /// Returns the part of the tuning with which a bot takes edits while it runs; none for an agent
    /// that is no bot, or whose runtime has no such part.
    pub fn live_part(&self, assignment: &Assignment) -> Option<&str> {
        assignment.spec.as_ref()?.bot.as_ref()?;
        self.definition(assignment).ok()?.bot.as_ref()?.live.as_deref()
    }

    /// Returns all files for an agent's HOME by their paths. `read` merges stored sets of files.
    pub fn home_files(
        &self,
        assignment: &Assignment,
        read: impl Fn(&[String]) -> Result<BTreeMap<String, File>, Refusal>,
    ) -> Result<BTreeMap<String, File>, Refusal> {
        let sets = &assignment.file_sets;
        let Some(spec) = &assignment.spec else { return read(sets) };
        let Some(settings) = self.bot_settings(spec)? else { return read(sets) };
        let (stated, skills) = sets.split_at(sets.len().saturating_sub(spec.skills().iter().len()));
        Ok(settings.files(read(stated)?, read(skills)?))
    }
}
