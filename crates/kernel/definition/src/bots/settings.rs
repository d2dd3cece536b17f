//! Computes the configuration, the variables and the files of one bot.

use std::collections::BTreeMap;

use fleet_proto::v1::{AgentSpec, Bot, BotChannel, File, bot::Audience};
use serde_json::{Map, Value, json};

use super::{
    ChannelKind, Place,
    conflicts::is_same,
    forms::host_and_port,
    skills,
    table::{BotTable, Case},
    webhooks::SECRET_TOKEN,
};
use crate::{
    config_merge, definition::Definition, directives, template::Variables, tuning::Tuning,
};

/// The settings that a runtime gives one bot.
pub struct BotSettings<'a> {
    pub(super) definition: &'a Definition,
    pub(super) table: &'a BotTable,
    pub(super) bot: &'a Bot,
    /// The cases that apply.
    pub(super) cases: Vec<&'a Case>,
    pub(super) values: Values,
}

/// The values of some cases, with the variables filled in.
pub(super) struct Values {
    defaults: Value,
    pub(super) reserved: Value,
    default_environment: BTreeMap<String, String>,
    pub(super) environment: BTreeMap<String, String>,
}

impl Default for Values {
    fn default() -> Self {
        Self {
            defaults: json!({}),
            reserved: json!({}),
            default_environment: BTreeMap::new(),
            environment: BTreeMap::new(),
        }
    }
}

/// Returns the name of the environment variable for a secret of a channel.
fn secret_variable(channel: &str, key: &str) -> String {
    format!("BOT_{channel}_{key}").to_uppercase().replace('-', "_")
}

fn with_channel(
    mut variables: Variables,
    bot: &Bot,
    name: &str,
    channel: &BotChannel,
) -> Variables {
    for (key, secret) in channel.secrets() {
        variables = variables
            .with(key, format!("${{{}}}", secret_variable(name, key)))
            .with(&format!("{key}_secret"), secret);
    }
    let admitted = match bot.audience() {
        Audience::Everyone => json!(["*"]),
        _ => channel.me.iter().chain(&channel.invited).cloned().collect(),
    };
    let (host, port) = host_and_port(&channel.server).unwrap_or_default();
    variables
        .with("account", &channel.account)
        .with("number", &channel.number)
        .with("tenant", &channel.tenant)
        .with("server_host", host)
        .with_json("server_port", json!(port))
        .with("server", &channel.server)
        .with_json("me", json!(channel.me))
        .with_json("origins", json!(channel.origins))
        .with_json("admitted", admitted)
}

/// Fills in a template, and repeats each item with `{each_me}` for the ids in `me`.
fn fill(template: &Value, variables: &Variables, me: &[String]) -> Result<Value, String> {
    match template {
        Value::Object(entries) => fill_table(entries, variables, me),
        Value::Array(items) => {
            let mut filled = Vec::new();
            for item in items {
                if let Some(text) = item.as_str().filter(|it| it.contains("{each_me}")) {
                    for id in me {
                        filled.push(variables.clone().with("each_me", id).fill(text)?.into());
                    }
                } else {
                    filled.push(fill(item, variables, me)?);
                }
            }
            Ok(Value::Array(filled))
        }
        _ => variables.fill_json(template),
    }
}

fn fill_table(
    table: &Map<String, Value>,
    variables: &Variables,
    me: &[String],
) -> Result<Value, String> {
    table.iter().map(|(key, it)| Ok((key.clone(), fill(it, variables, me)?))).collect()
}

/// Merges `over` into `base`, and joins lists, so that each case can add to an allow list.
fn join(base: &mut Value, over: Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            for (key, value) in over {
                join(base.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(base), Value::Array(mut over)) => {
            over.retain(|item| !base.contains(item));
            base.extend(over);
        }
        (base, over) => *base = over,
    }
}

/// Adds the defaults whose keys `config` has in no spelling.
fn add_defaults(config: &mut Value, defaults: &Value) {
    let (Value::Object(config), Value::Object(defaults)) = (config, defaults) else { return };
    for (name, default) in defaults {
        match config.iter_mut().find(|(stated, _)| is_same(stated, name)) {
            Some((_, stated)) => add_defaults(stated, default),
            None => drop(config.insert(name.clone(), default.clone())),
        }
    }
}

impl Values {
    pub(super) fn add(&mut self, case: &Case, bot: &Bot, place: Place) -> Result<(), String> {
        let mut variables = Variables::default()
            .with("home", place.home)
            .with("time_zone", &bot.time_zone)
            .with("installation", "${GATEWAY_INSTALLATION}")
            .with("entry_url", "${FLEET_URL}")
            .with("entry_key", "${FLEET_KEY}");
        let mut me: &[String] = &[];
        if let Some((name, channel)) =
            case.channel.as_ref().and_then(|it| bot.channels.get_key_value(it))
        {
            let address: &str = channel.webhook.trim_end_matches('/');
            variables = with_channel(variables, bot, name, channel)
                .with("webhook", format!("{address}/a/{}/{name}", place.name))
                .with("secret_token", format!("${{{SECRET_TOKEN}}}"));
            me = &channel.me;
        }
        join(&mut self.defaults, fill_table(&case.defaults, &variables, me)?);
        join(&mut self.reserved, fill_table(&case.reserved, &variables, me)?);
        self.default_environment.extend(case.default_environment.clone());
        for (name, template) in &case.environment {
            self.environment.insert(name.clone(), variables.fill(template)?);
        }
        Ok(())
    }
}

/// Returns the settings that the runtime's tuning carries out, as JSON.
fn for_tuning(bot: &Bot) -> String {
    let me: BTreeMap<_, _> = bot.channels.iter().map(|(name, it)| (name, &it.me)).collect();
    let mut all = json!({
        "audience": bot.audience_name(),
        "apology": bot.apology_in_force(),
        "allow": bot.allow,
        "guest_messages_per_day": bot.guest_limit_in_force(),
        "me": me,
    });
    if bot.forget_after_s > 0 {
        all["forget_after_s"] = bot.forget_after_s.into();
    }
    for (key, text) in [
        ("time_zone", &bot.time_zone),
        ("transcription", &bot.transcription),
        ("notice", &bot.notice),
    ] {
        if !text.is_empty() {
            all[key] = text.as_str().into();
        }
    }
    if bot.node_tools().next().is_some() {
        all["tools"] = bot.node_tools().collect();
    }
    if bot.link_guests {
        all["link_guests"] = true.into();
    }
    if !bot.groups().is_empty() {
        all["groups"] = json!(bot.groups());
    }
    if let Some(web) = web_chat(bot) {
        all["web"] = web.into();
    }
    all.to_string()
}

/// Returns the stated keys of the web chat that only the gateway's tuning carries out.
pub(super) fn web_chat(bot: &Bot) -> Option<Map<String, Value>> {
    let channel = bot.channels.get("web")?;
    let texts = channel.look().into_iter().filter(|it| !it.1.is_empty());
    let mut all = Map::from_iter(texts.map(|(key, text)| (key.into(), text.as_str().into())));
    if channel.forget_after_s > 0 {
        all.insert("forget_after_s".into(), channel.forget_after_s.into());
    }
    (!all.is_empty()).then_some(all)
}

impl<'a> BotSettings<'a> {
    pub(super) fn new(
        definition: &'a Definition,
        table: &'a BotTable,
        bot: &'a Bot,
        place: Place,
    ) -> Result<Self, String> {
        let cases: Vec<&Case> = table.cases.iter().filter(|case| case.applies(bot)).collect();
        let mut values = Values::default();
        cases.iter().try_for_each(|case| values.add(case, bot, place))?;
        values.environment.insert(table.variable.clone(), for_tuning(bot));
        if bot.has_guests() {
            // A key that the gateway writes itself could undo the protection.
            config_merge::set(&mut values.reserved, &[directives::KEY, "locked"], true.into());
        }
        Ok(Self { definition, table, bot, cases, values })
    }

    /// Returns whether the bot has a key that needs the file `bot.support` in the installation.
    pub(super) fn needs_support(&self) -> bool {
        let bot = self.bot;
        bot.node_tools().next().is_some()
            || !bot.notice.is_empty()
            || !bot.tests.is_empty()
            || bot.channels.iter().any(|(name, it)| {
                ChannelKind::of(name).is_served_by_tuning(!it.app_secret.is_empty())
            })
    }

    /// Returns the tuning and the name of its part without which the bot must not run.
    pub(super) fn guard(&self) -> Option<(&Tuning, &str)> {
        let is_needed =
            self.bot.has_guests() || self.bot.forget_after_s > 0 || self.needs_support();
        let part = self.table.tuning.as_deref().filter(|_| is_needed);
        self.definition.tuning.as_ref().zip(part)
    }

    /// Returns the names of the secrets that the gateway reads from its environment, by variable.
    pub fn secret_environment(&self) -> BTreeMap<String, String> {
        let config = format!("{}{}", self.values.defaults, self.values.reserved);
        let all = self.bot.channels.iter().flat_map(|(name, channel)| {
            channel.secrets().map(move |(key, secret)| (secret_variable(name, key), secret.clone()))
        });
        let telegram = self.bot.channels.get("telegram");
        let all = all.chain(telegram.map(|it| (SECRET_TOKEN.to_owned(), it.token.clone())));
        all.filter(|(variable, _)| config.contains(variable)).collect()
    }

    /// Returns the bot's configuration with those keys of `raw` that are no conflicts.
    pub(super) fn config(&self, raw: &Value) -> Value {
        let mut config = self.sift(raw).kept;
        add_defaults(&mut config, &self.values.defaults);
        config_merge::merge(&mut config, &self.values.reserved);
        config
    }

    /// Writes configuration and variables into a specification that has those of its fleet.
    pub(super) fn write(&self, spec: &mut AgentSpec) {
        let raw = config_merge::combine([spec.config_json.as_str()]).unwrap_or_default();
        let mut config = self.config(&raw);
        if let Some(Value::Object(expanded)) = config.pointer_mut("/fleet-cluster/expand") {
            expanded.retain(|name, _| self.check_variable(name, "").is_ok());
        }
        spec.config_json = config.to_string();
        spec.environment.retain(|name, value| self.check_variable(name, value).is_ok());
        spec.environment.extend(self.values.environment.clone());
        spec.secret_environment.retain(|name, _| self.check_variable(name, "").is_ok());
        spec.secret_environment.extend(self.secret_environment());
        for (name, value) in &self.values.default_environment {
            if !spec.secret_environment.contains_key(name) {
                spec.environment.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
    }

    /// Returns the bot's files with those `stated` files that are no conflicts.
    pub(super) fn files(
        &self,
        stated: BTreeMap<String, File>,
        skills: BTreeMap<String, File>,
    ) -> BTreeMap<String, File> {
        let file = |(path, text): (&String, &String)| File {
            path: path.clone(),
            content: text.clone().into(),
            ..File::default()
        };
        let mut all: Vec<File> = self.cases.iter().flat_map(|it| &it.files).map(file).collect();
        all.extend(stated.into_values().filter(|it| self.check_file(&it.path).is_ok()));
        for mut skill in skills.into_values() {
            if let Some(text) = skills::for_model(self.bot, &skill.path, &skill.content) {
                skill.content = text.into();
            }
            all.push(File { path: format!("{}/{}", self.table.skills, skill.path), ..skill });
        }
        if !self.bot.persona.is_empty() {
            all.push(file((&self.table.persona, &self.bot.persona)));
        }
        let mut by_path = BTreeMap::new();
        by_path.extend(all.into_iter().map(|it| (it.path.clone(), it)));
        by_path
    }
}
