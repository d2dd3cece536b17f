//! The table `bot` of a runtime definition, and the bots that the table can map.

use std::{collections::BTreeMap, path::Path};

use fleet_proto::{
    convert::files::check_path,
    v1::{Bot, BotChannel, bot::Audience},
};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Mistake, SAMPLE_PLACE, settings};
use crate::definition::Definition;

/// The table `bot` of a runtime definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BotTable {
    /// File in HOME for the persona.
    pub(super) persona: String,
    /// Folder in HOME for the skills.
    pub(super) skills: String,
    /// Environment variable that tells the tuning about audience, apology and limits.
    pub variable: String,
    /// Part of the tuning without which a bot with guests does not start.
    pub(super) tuning: Option<String>,
    /// Part of the tuning with which a running bot reads a new persona and new skills.
    pub(super) live: Option<String>,
    /// File that an installation has if it carries out tools, knowledge, notices and tests.
    pub(super) support: Option<String>,
    /// File that an installation has if it carries out the look and the age of web chats.
    pub(super) web_chat: Option<String>,
    /// File that an installation has if it carries out `link_guests`.
    pub(super) links: Option<String>,
    /// File that an installation has if it carries out the `groups` of channels.
    pub(super) groups: Option<String>,
    /// File that an installation has if it carries out `allow: [sandbox]`.
    pub(super) sandbox: Option<String>,
    /// Abilities that an owner can open to guests.
    #[serde(default)]
    allow: Vec<String>,
    #[serde(default)]
    pub(super) channels: BTreeMap<String, ChannelKeys>,
    #[serde(default)]
    pub(super) cases: Vec<Case>,
}

/// The keys of a channel beside `me` and `invited`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ChannelKeys {
    needs: Vec<String>,
    takes: Vec<String>,
    /// Needed keys, each with a key of `takes` that may stand in its place.
    unless: BTreeMap<String, String>,
}

/// Values for the bots that meet all stated conditions.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Case {
    pub(super) channel: Option<String>,
    /// Key that the channel states; without a channel, a key of the bot, such as `skills`.
    has: Option<String>,
    lacks: Option<String>,
    audience: Vec<String>,
    /// Ability that all people of the audience have.
    allowed: Option<String>,
    pub(super) denied: Option<String>,
    pub(super) defaults: Map<String, Value>,
    pub(super) reserved: Map<String, Value>,
    /// Dotted keys at and below which the owner may state only the keys of `open`.
    pub(super) closed: Vec<String>,
    pub(super) open: Vec<String>,
    /// Variables that the owner may override.
    pub(super) default_environment: BTreeMap<String, String>,
    pub(super) environment: BTreeMap<String, String>,
    /// Variables that the owner may not state. A final `*` stands for any ending.
    pub(super) closed_environment: Vec<String>,
    /// Contents by their paths in HOME. The owner's files win.
    pub(super) files: BTreeMap<String, String>,
    /// Files and folders in HOME that the owner may not state.
    pub(super) closed_files: Vec<String>,
}

pub(super) fn listed(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<String> = names.into_iter().map(|it| it.as_ref().into()).collect();
    if names.is_empty() { "none".into() } else { names.join(", ") }
}

impl Case {
    pub(super) fn applies(&self, bot: &Bot) -> bool {
        let channel = self.channel.as_ref().and_then(|name| bot.channels.get(name));
        let has = |key: &str| match key {
            "persona" => !bot.persona.is_empty(),
            "skills" => bot.skills.is_some(),
            "tools" => !bot.tools.is_empty(),
            "knowledge" => bot.knowledge,
            "call_person" => bot.call_person,
            "time_zone" => !bot.time_zone.is_empty(),
            "transcription" => !bot.transcription.is_empty(),
            _ => channel.is_some_and(|it| it.stated().any(|(stated, _)| stated == key)),
        };
        let is_allowed = |name: &String| !bot.has_guests() || bot.allow.contains(name);
        self.channel.is_some() == channel.is_some()
            && self.has.as_deref().is_none_or(has)
            && !self.lacks.as_deref().is_some_and(has)
            && (self.audience.is_empty()
                || self.audience.iter().any(|it| it == bot.audience_name()))
            && self.allowed.as_ref().is_none_or(is_allowed)
            && !self.denied.as_ref().is_some_and(is_allowed)
    }
}

impl ChannelKeys {
    fn all(&self) -> impl Iterator<Item = &str> {
        self.needs.iter().chain(&self.takes).map(String::as_str).chain(["me", "invited"])
    }

    fn check(&self, runtime: &str, bot: &Bot, channel: &BotChannel) -> Result<(), Mistake> {
        if let Some((key, _)) = channel.stated().find(|(key, _)| self.all().all(|it| it != *key)) {
            let why = format!("runtime {runtime} has no such key here: use {}", listed(self.all()));
            return Err(Mistake::new(key, why));
        }
        let lacks = |key: &String| channel.stated().all(|it| it.0 != key);
        if let Some(key) =
            self.needs.iter().find(|key| lacks(key) && self.unless.get(*key).is_none_or(lacks))
        {
            return Err(Mistake::new(key, format!("is missing: state {}", listed(&self.needs))));
        }
        if !bot.has_guests() && !channel.invited.is_empty() {
            let why = "has no effect with the audience me: add `audience: invited`";
            return Err(Mistake::new("invited", why));
        }
        if bot.audience() != Audience::Everyone
            && channel.me.is_empty()
            && channel.invited.is_empty()
            && channel.groups.is_empty()
        {
            let why = "is missing, so the bot would answer nobody: state your own id at this \
                       service, or `audience: everyone`";
            return Err(Mistake::new("me", why));
        }
        Ok(())
    }
}

/// Refuses the first of the `names` that is not `known`.
fn check_known<'a>(
    names: impl IntoIterator<Item = &'a String>,
    known: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<(), String> {
    let known = Vec::from_iter(known);
    match names.into_iter().find(|name| known.iter().all(|it| it.as_ref() != *name)) {
        Some(name) => Err(format!("`{name:.60}` is unknown: choose from {}", listed(known))),
        None => Ok(()),
    }
}

impl BotTable {
    /// Returns whether a path in HOME belongs to the persona or to the skills.
    pub fn is_live_path(&self, path: &str) -> bool {
        path == self.persona || Path::new(path).starts_with(&self.skills)
    }

    /// Returns whether a running bot can take the persona, the skills and the tests of `new`.
    pub fn takes_live(&self, old: &Bot, new: &Bot) -> bool {
        // A gateway makes its own persona only when it starts.
        let loses_persona: bool = new.persona.is_empty() && !old.persona.is_empty();
        self.live.is_some()
            && !loses_persona
            && self.cases.iter().all(|case| case.applies(old) == case.applies(new))
    }

    /// Refuses a bot with a setting that would have no effect, or without a needed setting.
    pub(super) fn check(&self, runtime: &str, bot: &Bot) -> Result<(), Mistake> {
        let unknown = |key, why| Mistake::new(key, format!("in runtime {runtime}, {why}"));
        check_known(&bot.allow, &self.allow).map_err(|why| unknown("allow", why))?;
        check_known(bot.channels.keys(), self.channels.keys())
            .map_err(|it| unknown("channels", it))?;
        if bot.channels.contains_key("web") && bot.audience() != Audience::Everyone {
            return Err(Mistake::new(
                "channels.web",
                "has anonymous visitors: state `audience: everyone`",
            ));
        }
        for (name, channel) in &bot.channels {
            self.channels[name]
                .check(runtime, bot, channel)
                .and_then(|()| super::services::check(name, channel))
                .map_err(|it| Mistake::new(format!("channels.{name}.{}", it.key), it.why))?;
        }
        super::services::check_listeners(bot)
    }

    fn check_case(&self, case: &Case) -> Result<(), String> {
        check_known(&case.channel, self.channels.keys())?;
        check_known(&case.audience, ["me", "invited", "everyone"])?;
        check_known(case.allowed.iter().chain(&case.denied), &self.allow)?;
        let keys = case.channel.iter().flat_map(|name| self.channels[name].all());
        check_known(
            case.has.iter().chain(&case.lacks),
            keys.chain([
                "persona",
                "skills",
                "time_zone",
                "transcription",
                "tools",
                "knowledge",
                "call_person",
            ]),
        )?;
        case.files.keys().try_for_each(|path| check_path(path))?;
        let channel = BotChannel {
            token: "sample".into(),
            app_token: "sample".into(),
            password: "sample".into(),
            app_secret: "sample".into(),
            verify_token: "sample".into(),
            me: vec!["sample".into()],
            ..BotChannel::default()
        };
        let channels = case.channel.iter().map(|name| (name.clone(), channel.clone())).collect();
        settings::Values::default().add(case, &Bot { channels, ..Bot::default() }, SAMPLE_PLACE)
    }

    /// Refuses a table with a misspelt name, because a case that never applies protects nobody.
    pub(crate) fn check_names(&self, definition: &Definition) -> Result<(), String> {
        if definition.config.is_none() {
            return Err("bot needs config".into());
        }
        check_path(&self.persona).map_err(|why| format!("bot.persona: {why}"))?;
        check_path(&self.skills).map_err(|why| format!("bot.skills: {why}"))?;
        check_known(&self.tuning, definition.tuning.iter().flat_map(|it| it.parts.keys()))
            .map_err(|why| format!("bot.tuning: {why}"))?;
        check_known(&self.live, definition.tuning.iter().flat_map(|it| it.parts.keys()))
            .map_err(|why| format!("bot.live: {why}"))?;
        let keys = self.channels.values().flat_map(|it| it.needs.iter().chain(&it.takes));
        check_known(
            keys,
            [
                "token",
                "app_token",
                "password",
                "app_secret",
                "verify_token",
                "account",
                "server",
                "webhook",
                "number",
                "tenant",
                "origins",
                "groups",
                "title",
                "color",
                "greeting",
                "forget_after",
            ],
        )
        .map_err(|why| format!("bot.channels: {why}"))?;
        self.cases.iter().zip(1..).try_for_each(|(case, number)| {
            self.check_case(case).map_err(|why| format!("bot.cases, number {number}: {why}"))
        })
    }
}
