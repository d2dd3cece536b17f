//! Writes the answers as a manifest, and reads them back for a repeated run.

use std::{
    io::Write,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use fleet_text::{Text, yaml, yaml_writer};
use fleet_types::{AgentId, limits::MANIFEST_BYTES_MAX};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{
    Channel, Secrets, Setup, interview,
    login::Way,
    provider::{Provider, WORKSPACE_HEADER},
    refusal,
};

/// Budget of a bot for everyone, because the limit for each guest does not limit their number.
const TOKENS_PER_DAY: &str = "2M";
/// Each anonymous visitor would otherwise leave a chat for ever.
const WEB_CHAT_AGE: &str = "30d";
/// Longest answer of a model whose context is known, in tokens.
const OUTPUT_TOKENS_MAX: u64 = 8_192;
/// Groq's free plan counts the limit of an answer against its 8,000 tokens a minute.
const GROQ_OUTPUT_TOKENS_MAX: u64 = 2_048;

/// About 60 short turns.
const GUEST_HISTORY_TOKENS: u64 = 6_000;

/// The results of tools make an owner's turns long.
const OWNER_HISTORY_TOKENS: u64 = 60_000;

/// Shorter keys are placeholders for local servers, such as `ollama`, and may occur in any text.
const REAL_SECRET_BYTES_MIN: usize = 12;

/// People who may write to the bot.
pub enum Audience {
    /// The person with this id at the chat service.
    Me(String),
    Everyone,
}

/// A channel whose tokens work.
pub struct Chat {
    channel: Channel,
    /// The channel's keys in the manifest.
    pub settings: Value,
    /// Each secret's key in the channel, its name, and its value.
    pub secrets: Vec<(&'static str, &'static str, String)>,
}

impl Chat {
    pub(super) fn new(channel: Channel, server: Option<&str>) -> Self {
        let settings = server.map_or_else(|| json!({}), |it| json!({"server": it}));
        Self { channel, settings, secrets: Vec::new() }
    }

    pub fn add_secret(&mut self, key: &'static str, name: &'static str, value: String) {
        self.settings[key] = name.into();
        self.secrets.push((key, name, value));
    }
}

/// A model that has answered.
pub struct Model {
    pub provider: Provider,
    /// Empty if the provider needs no key.
    pub key: String,
    pub name: String,
    pub context_tokens: Option<u64>,
    /// Whether the model sees photos; none if its provider does not say.
    pub images: Option<bool>,
    /// The provider's model for voice notes.
    pub transcriber: Option<&'static str>,
    pub takes_tools: bool,
}

/// The checked answers.
pub struct Answers {
    pub model: Model,
    pub persona: String,
    pub time_zone: String,
    pub has_web_chat: bool,
    pub chat: Option<(Chat, Audience)>,
}

impl Answers {
    /// Returns the secrets that the manifest names.
    pub fn secrets(&self) -> Secrets {
        let Model { provider, key, .. } = &self.model;
        let key = (!key.is_empty()).then(|| (provider.secret_name(), key.clone()));
        let tokens = self.chat.iter().flat_map(|(chat, _)| &chat.secrets);
        let tokens = tokens.map(|(_, name, value)| ((*name).to_owned(), value.clone()));
        key.into_iter().chain(tokens).collect()
    }
}

/// Returns the manifest. Fails if a secret was pasted into another answer.
pub fn text(id: &AgentId, runtime: &str, answers: &Answers) -> Result<String> {
    let Model { provider, key, name, context_tokens, images, transcriber, takes_tools } =
        &answers.model;
    let mut route = json!({"api": provider.api, "url": provider.url});
    if !key.is_empty() {
        route["secret"] = provider.secret_name().into();
    }
    if !provider.name.is_empty() {
        route["provider"] = provider.name.as_str().into();
    }
    if provider.workspace.is_some() {
        route["headers"] = json!(provider.route_headers());
    }
    let mut agent = json!({"runtime": runtime, "model": format!("main/{name}")});
    agent["bot"] = json!({"persona": answers.persona, "audience": "me"});
    agent["bot"]["time_zone"] = answers.time_zone.as_str().into();
    let has_guests = answers.has_web_chat || matches!(answers.chat, Some((_, Audience::Everyone)));
    let history = if has_guests { GUEST_HISTORY_TOKENS } else { OWNER_HISTORY_TOKENS };
    let room = context_tokens.filter(|it| *it >= 1_000).map_or(history, |it| it / 2);
    agent["bot"]["history_tokens"] = history.min(room).into();
    if has_guests && *takes_tools {
        agent["bot"]["call_person"] = true.into();
    }
    if let Some(model) = transcriber {
        agent["bot"]["transcription"] = format!("main/{model}").into();
    }
    if let Some(context) = context_tokens.filter(|tokens| *tokens > 0) {
        let most = if provider.name == "groq" { GROQ_OUTPUT_TOKENS_MAX } else { OUTPUT_TOKENS_MAX };
        let output = most.min(context / 8);
        agent["config"]["fleet-cluster"]["model"] =
            json!({"context_tokens": context, "output_tokens": output});
    }
    // `thinking` is left to the runtime's file, because it also depends on what a gateway knows.
    if let Some(images) = images {
        agent["config"]["fleet-cluster"]["model"]["images"] = (*images).into();
    }
    if let Some((chat, audience)) = &answers.chat {
        if chat.settings["server"].is_string() {
            // A server of one's own usually has a private address.
            agent["network"] = "all".into();
        }
        if chat.settings["app_token"].is_string() {
            // The user has accepted the loss of Slack's socket.
            agent["config"]["fleet-cluster"]["may_lose_messages"] = json!(["slack"]);
        }
        let mut channel = chat.settings.clone();
        if let Audience::Me(id) = audience {
            channel["me"] = id.as_str().into();
        }
        agent["bot"]["channels"][chat.channel.name()] = channel;
    }
    if answers.has_web_chat {
        agent["bot"]["channels"]["web"] = json!({"forget_after": WEB_CHAT_AGE});
    }
    if has_guests {
        agent["bot"]["audience"] = "everyone".into();
        agent["tokens_per_day"] = TOKENS_PER_DAY.into();
    }
    let fleet = json!({"models": {"main": route}, "agents": {id.agent.as_str(): agent}});
    let text = yaml_writer::to_string(&json!({"fleets": {id.fleet.as_str(): fleet}}))?;
    for (name, value) in answers.secrets() {
        ensure!(
            value.len() < REAL_SECRET_BYTES_MIN || !text.contains(&value),
            "another answer contains the secret {name}, so nothing was written: answer without it"
        );
    }
    Ok(format!("# `secret` and `token` name secrets that the cluster stores.\n{text}"))
}

/// Returns a temporary file beside the manifest, which shows that the folder takes files.
pub fn draft(path: &Path) -> Result<NamedTempFile> {
    NamedTempFile::new_in(path.parent().unwrap_or(path)).with_context(|| {
        format!("{} cannot be written; --file names another place", path.display())
    })
}

/// Writes the whole manifest or nothing.
pub fn write(path: &Path, text: &str, replaces: bool) -> Result<()> {
    let mut file = draft(path)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    let written = if replaces { file.persist(path) } else { file.persist_noclobber(path) };
    written.map(drop).map_err(|it| it.error).with_context(|| format!("writing {}", path.display()))
}

/// The bot in an existing manifest.
pub struct Written {
    path: PathBuf,
    agent: Value,
    route: Value,
    /// The provider's name for the model.
    pub model: String,
}

impl Written {
    /// Reads a manifest. Refuses a file that lacks the bot.
    pub fn read(path: &Path, id: &AgentId) -> Result<Self> {
        let documents = yaml::documents(&Text::read(path, MANIFEST_BYTES_MAX)?)?;
        let found = documents.into_iter().find_map(|document| {
            let root = document.root.into_json();
            let fleet = &root["fleets"][id.fleet.as_str()];
            let agent = &fleet["agents"][id.agent.as_str()];
            agent.get("bot")?;
            let (route, model) = agent["model"].as_str()?.split_once('/')?;
            let route = fleet["models"][route].clone();
            Some(Self { path: path.into(), agent: agent.clone(), route, model: model.into() })
        });
        found.ok_or_else(|| {
            let path = path.display();
            refusal(format!("{path} exists, and has no bot {id}: name another fleet or --file"))
        })
    }

    pub fn provider(&self) -> Provider {
        let text = |key: &str| self.route[key].as_str().unwrap_or_default().to_owned();
        let workspace = self.route["headers"][WORKSPACE_HEADER].as_str().map(Into::into);
        Provider { api: text("api"), url: text("url"), name: text("provider"), workspace }
    }

    pub fn runtime(&self) -> &str {
        self.agent["runtime"].as_str().unwrap_or("openclaw")
    }

    pub fn key_secret(&self) -> Option<String> {
        self.route["secret"].as_str().map(Into::into)
    }

    /// Returns a setting of the channel.
    pub fn setting(&self, key: &str) -> Option<String> {
        let value = &self.agent["bot"]["channels"][self.channel().name()][key];
        value.as_str().map(Into::into).or_else(|| value.as_u64().map(|it| it.to_string()))
    }

    /// Returns the first channel of the bot among those that this command sets up.
    pub(super) fn channel(&self) -> Channel {
        use Channel::{Discord, Slack, Telegram, Web, WhatsappCloud};
        let is_stated = |it: &Channel| self.agent["bot"]["channels"].get(it.name()).is_some();
        let stated = [Telegram, Web, Slack, Discord, WhatsappCloud].into_iter().find(is_stated);
        stated.unwrap_or(Channel::None)
    }

    pub fn way(&self) -> Option<Way> {
        match self.channel() {
            Channel::Slack if self.setting("app_secret").is_some() => Some(Way::SlackWebhooks),
            Channel::Slack => Some(Way::SlackSocket),
            Channel::Discord => Some(Way::Discord),
            Channel::WhatsappCloud => Some(Way::Cloud),
            Channel::Telegram | Channel::Web | Channel::None => None,
        }
    }

    fn has_audience(&self, answer: &str) -> bool {
        let stated = self.agent["bot"]["audience"].as_str().unwrap_or("me");
        match interview::audience(self.channel(), answer) {
            Ok(Some(Audience::Me(id))) => stated == "me" && self.setting("me") == Some(id),
            _ => answer.eq_ignore_ascii_case(stated),
        }
    }

    /// Refuses an option that the manifest contradicts, because one of the two would be lost.
    pub fn check_options(&self, args: &Setup) -> Result<()> {
        let provider = args.provider.as_deref().map(Provider::parse).transpose()?;
        let has_telegram = self.channel() == Channel::Telegram;
        let server = args.telegram_server.clone().filter(|_| has_telegram);
        let has = |key: &str, value: &String| self.setting(key).as_ref() == Some(value);
        let names = |key: &str| self.setting(key).is_some();
        let agreements = [
            ("--runtime", args.runtime.as_ref().map(|it| self.agent["runtime"] == *it)),
            (
                "--provider",
                provider.map(|it| self.route["api"] == it.api && self.route["url"] == it.url),
            ),
            (
                "--workspace",
                args.workspace.as_ref().map(|it| self.route["headers"][WORKSPACE_HEADER] == *it),
            ),
            (
                "--time-zone",
                args.time_zone.as_ref().map(|it| self.agent["bot"]["time_zone"] == *it),
            ),
            ("--key-file", args.key_file.as_ref().map(|_| self.key_secret().is_some())),
            ("--model", args.model.as_ref().map(|it| self.model == *it)),
            ("--persona", args.persona.as_ref().map(|it| self.agent["bot"]["persona"] == *it)),
            ("--channel", args.channel.map(|it| it == self.channel())),
            ("--audience", args.audience.as_ref().map(|it| self.has_audience(it))),
            ("--telegram-server", server.map(|it| self.setting("server") == Some(it))),
            ("--channel-server", args.channel_server.as_ref().map(|it| has("server", it))),
            ("--account", args.account.as_ref().map(|it| has("account", it))),
            ("--app-token-file", args.app_token_file.as_ref().map(|_| names("app_token"))),
            ("--app-secret-file", args.app_secret_file.as_ref().map(|_| names("app_secret"))),
        ];
        match agreements.iter().find(|(_, agrees)| *agrees == Some(false)) {
            None => Ok(()),
            Some((option, _)) => Err(refusal(format!(
                "{} exists, and differs from {option}: leave the option out, or overwrite the file \
                 and the bot with --replace",
                self.path.display()
            ))),
        }
    }
}
