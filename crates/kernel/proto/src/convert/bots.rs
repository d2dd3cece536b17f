//! Converts the settings of bots, and checks all that does not depend on the runtime.

use std::collections::BTreeMap;

use fleet_core::model::{Audience, Bot, BotChannel};
use fleet_types::{
    SecretName,
    letters::steers_terminal,
    limits::{
        APOLOGY_BYTES_MAX, BOT_ENTRIES_MAX, BOT_WORD_BYTES_MAX, GUEST_MESSAGES_MAX, INVITED_MAX,
        PERSONA_BYTES_MAX,
    },
};
use tonic::Status;

use super::{bot_tools, files};
use crate::{error::invalid_field, v1};

const DEFAULT_APOLOGY: &str = "Sorry, I cannot answer right now. Please try again later.";
const DEFAULT_GUEST_MESSAGES: u32 = 100;
const TITLE_BYTES_MAX: usize = 100;
/// The abilities with which the model can carry words from one conversation into another.
const CROSSING_ABILITIES: [&str; 4] = ["files", "memory", "sessions", "shell"];
/// From an hour to a hundred years. The minimum catches a number of days without its unit.
const FORGET_AFTER_S: std::ops::RangeInclusive<u64> = 3_600..=100 * 365 * 86_400;

/// The minimum catches a number of messages.
const HISTORY_TOKENS: std::ops::RangeInclusive<u32> = 500..=10_000_000;

impl v1::Bot {
    /// Returns whether people beside the owner may write to the bot.
    pub fn has_guests(&self) -> bool {
        matches!(self.audience(), v1::bot::Audience::Invited | v1::bot::Audience::Everyone)
    }

    /// Returns whether each conversation has a sandbox.
    pub fn has_sandbox(&self) -> bool {
        self.allow.iter().any(|it| it.trim() == "sandbox")
    }

    /// Returns the ids of the group chats, for each channel that names some.
    pub fn groups(&self) -> BTreeMap<&str, &[String]> {
        let all = self.channels.iter().map(|(name, it)| (name.as_str(), it.groups.as_slice()));
        all.filter(|(_, ids)| !ids.is_empty()).collect()
    }

    /// Returns the audience as manifests write it.
    pub fn audience_name(&self) -> &'static str {
        match self.audience() {
            v1::bot::Audience::Unspecified | v1::bot::Audience::Me => "me",
            v1::bot::Audience::Invited => "invited",
            v1::bot::Audience::Everyone => "everyone",
        }
    }

    /// Returns the seconds after which the key of the channel `web` erases a chat; 0 for never.
    pub fn web_chat_age_s(&self) -> u64 {
        self.channels.get("web").map_or(0, |it| it.forget_after_s)
    }

    /// Returns the stated apology, or else the default.
    pub fn apology_in_force(&self) -> &str {
        if self.apology.is_empty() { DEFAULT_APOLOGY } else { &self.apology }
    }

    /// Returns the stated limit for the messages of a guest, or else the default.
    pub fn guest_limit_in_force(&self) -> u32 {
        match self.guest_messages_per_day {
            0 => DEFAULT_GUEST_MESSAGES,
            stated => stated,
        }
    }
}

impl v1::BotChannel {
    /// Returns the stated keys that name secrets, each with the name.
    pub fn secrets(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let all = [
            ("token", &self.token),
            ("app_token", &self.app_token),
            ("password", &self.password),
            ("app_secret", &self.app_secret),
            ("verify_token", &self.verify_token),
        ];
        all.into_iter().filter(|(_, name)| !name.is_empty())
    }

    /// Returns each stated key with its value. A key with a list appears once for each id.
    pub fn stated(&self) -> impl Iterator<Item = (&'static str, String)> {
        let age = (self.forget_after_s > 0).then(|| format!("{}s", self.forget_after_s));
        self.secrets()
            .chain([("account", &self.account), ("server", &self.server)])
            .chain([("webhook", &self.webhook), ("number", &self.number), ("tenant", &self.tenant)])
            .chain(self.me.iter().map(|id| ("me", id)))
            .chain(self.invited.iter().map(|id| ("invited", id)))
            .chain(self.groups.iter().map(|id| ("groups", id)))
            .chain(self.origins.iter().map(|it| ("origins", it)))
            .chain(self.look())
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, value)| (key, value.clone()))
            .chain(age.map(|it| ("forget_after", it)))
    }

    /// Returns the keys that a visitor of the web chat sees, each with its value.
    pub fn look(&self) -> [(&'static str, &String); 3] {
        [("title", &self.title), ("color", &self.color), ("greeting", &self.greeting)]
    }
}

impl v1::AgentSpec {
    /// Returns the secrets that the agent gets beside those of its fleet. A name may repeat.
    ///
    /// Leaves out a channel's value that is no name, because that value may be a pasted token.
    pub fn own_secrets(&self) -> impl Iterator<Item = &String> {
        let channels = self.bot.iter().flat_map(|bot| bot.channels.values());
        let names = channels.flat_map(v1::BotChannel::secrets).map(|(_, name)| name);
        self.secrets.iter().chain(names.filter(|name| secret_name(name).is_some()))
    }

    /// Returns whether the agent is a bot with a web chat.
    pub fn has_web_chat(&self) -> bool {
        self.bot.as_ref().is_some_and(|it| it.channels.contains_key("web"))
    }

    /// Returns the skills of the agent's bot.
    pub fn skills(&self) -> Option<&v1::FileSet> {
        self.bot.as_ref()?.skills.as_ref()
    }
}

/// Reads the name of an audience.
///
/// # Errors
/// Returns the possible names in words.
pub fn audience(name: &str) -> Result<v1::bot::Audience, String> {
    match name.trim().to_lowercase().as_str() {
        "me" => Ok(v1::bot::Audience::Me),
        "invited" => Ok(v1::bot::Audience::Invited),
        "everyone" => Ok(v1::bot::Audience::Everyone),
        _ => Err(format!("there is no audience `{name:.40}`: use me, invited or everyone")),
    }
}

pub(super) fn secret_text(name: Option<&SecretName>) -> String {
    name.map(ToString::to_string).unwrap_or_default()
}

/// Returns an audience as a value of the API.
pub fn show_audience(audience: Audience) -> v1::bot::Audience {
    match audience {
        Audience::Me => v1::bot::Audience::Me,
        Audience::Invited => v1::bot::Audience::Invited,
        Audience::Everyone => v1::bot::Audience::Everyone,
    }
}

/// Returns the settings of a bot as an API message.
pub fn bot(bot: &Bot) -> v1::Bot {
    let channel = |it: &BotChannel| v1::BotChannel {
        token: secret_text(it.token.as_ref()),
        app_token: secret_text(it.app_token.as_ref()),
        password: secret_text(it.password.as_ref()),
        account: it.account.clone(),
        server: it.server.clone(),
        me: it.me.clone(),
        invited: it.invited.clone(),
        app_secret: secret_text(it.app_secret.as_ref()),
        verify_token: secret_text(it.verify_token.as_ref()),
        origins: it.origins.clone(),
        title: it.title.clone(),
        color: it.color.clone(),
        greeting: it.greeting.clone(),
        forget_after_s: it.forget_after_s,
        webhook: it.webhook.clone(),
        number: it.number.clone(),
        tenant: it.tenant.clone(),
        groups: it.groups.clone(),
    };
    v1::Bot {
        persona: bot.persona.clone(),
        skills: files::reference(&bot.skills),
        audience: show_audience(bot.audience).into(),
        apology: bot.apology.clone(),
        allow: bot.allow.clone(),
        time_zone: bot.time_zone.clone(),
        history_tokens: bot.history_tokens,
        transcription: bot.transcription.clone(),
        embeddings: bot.embeddings.clone(),
        tools: bot.tools.iter().map(bot_tools::server).collect(),
        knowledge: bot.knowledge,
        call_person: bot.call_person,
        link_guests: bot.link_guests,
        notice: bot.notice.clone(),
        tests: bot.tests.iter().cloned().map(bot_tools::test).collect(),
        guest_messages_per_day: bot.guest_messages_per_day,
        forget_after_s: bot.forget_after_s,
        channels: bot.channels.iter().map(|(name, it)| (name.clone(), channel(it))).collect(),
    }
}

/// Refuses the dotted `key` of a bot. An empty key stands for the whole bot.
pub fn invalid(key: &str, why: impl std::fmt::Display) -> Status {
    invalid_field("BOT_INVALID", format!("agent.spec.bot.{key}").trim_end_matches('.'), "", why)
}

pub(super) fn check_count(key: &str, count: usize, most: usize, unit: &str) -> Result<(), Status> {
    if count > most {
        return Err(invalid(key, format!("has {count} {unit}: use at most {most}")));
    }
    Ok(())
}

pub(super) fn parse_text(key: &str, text: String, bytes_max: usize) -> Result<String, Status> {
    check_count(key, text.len(), bytes_max, "bytes")?;
    if let Some(letter) = text.chars().find(|it| it.is_control() && !it.is_ascii_whitespace()) {
        return Err(invalid(key, format!("has the control character {letter:?}: remove it")));
    }
    if !text.is_empty() && text.trim().is_empty() {
        return Err(invalid(key, "has only white space: write a text, or leave the key out"));
    }
    Ok(text)
}

/// Reads a value for a gateway's configuration, where `*` and `${NAME}` would have a meaning.
pub(super) fn parse_word(key: &str, text: &str) -> Result<String, Status> {
    let word = text.trim();
    check_count(key, word.len(), BOT_WORD_BYTES_MAX, "bytes")?;
    let is_refused =
        |it: &char| it.is_whitespace() || steers_terminal(*it) || "*${},;".contains(*it);
    let advice = match word.chars().find(is_refused) {
        None => return Ok(word.into()),
        Some('*') => "is a pattern: name each person, or use `audience: everyone`".into(),
        Some(letter) => format!("has {letter:?}: write one plain word, and several ids as a list"),
    };
    Err(invalid(key, format!("{word:?} {advice}")))
}

pub(super) fn parse_words(key: &str, texts: &[String], most: usize) -> Result<Vec<String>, Status> {
    check_count(key, texts.len(), most, "entries")?;
    let mut words: Vec<_> = texts.iter().map(|it| parse_word(key, it)).collect::<Result<_, _>>()?;
    if words.iter().any(String::is_empty) {
        return Err(invalid(key, "has an empty entry: fill it in, or remove it"));
    }
    words.sort();
    words.dedup();
    Ok(words)
}

fn secret_name(text: &str) -> Option<SecretName> {
    // Slack's tokens can have the form of a name.
    text.parse().ok().filter(|_| !text.starts_with("xoxb-") && !text.starts_with("xapp-"))
}

fn parse_secret(key: &str, text: &str) -> Result<Option<SecretName>, Status> {
    // The refusal leaves the text out, because it may be the token itself.
    let why = "is no name of a secret: store the value with `fleet-cluster secret set FLEET/NAME`, \
               and write only NAME here";
    (!text.is_empty()).then(|| secret_name(text).ok_or_else(|| invalid(key, why))).transpose()
}

/// Returns whether a text is the origin of a site, which is safe in a header.
pub fn is_origin(text: &str) -> bool {
    let host = text.strip_prefix("https://").or(text.strip_prefix("http://")).unwrap_or_default();
    !host.is_empty() && host.chars().all(|it| it.is_ascii_alphanumeric() || ".-:".contains(it))
}

fn parse_origins(key: &str, texts: &[String]) -> Result<Vec<String>, Status> {
    let all = Vec::from_iter(texts.iter().map(|it| it.trim().trim_end_matches('/').to_lowercase()));
    if let Some(wrong) = all.iter().find(|it| !is_origin(it)) {
        return Err(invalid(
            key,
            format!("\"{wrong:.80}\" is no origin: write one like https://shop.example"),
        ));
    }
    parse_words(key, &all, BOT_ENTRIES_MAX)
}

fn parse_groups(key: &str, texts: &[String]) -> Result<Vec<String>, Status> {
    if texts.iter().any(|it| it.contains('*')) {
        return Err(invalid(key, "has a pattern: name each group by its id"));
    }
    parse_words(key, texts, INVITED_MAX)
}

fn parse_title(key: &str, text: &str) -> Result<String, Status> {
    if text.trim().contains(['\n', '\r']) {
        return Err(invalid(key, "has several lines: write one, and the rest as `greeting`"));
    }
    Ok(parse_text(key, text.into(), TITLE_BYTES_MAX)?.trim().into())
}

fn parse_color(key: &str, text: &str) -> Result<String, Status> {
    let is_color = |it: &str| it.len() == 6 && it.bytes().all(|it| it.is_ascii_hexdigit());
    if text.is_empty() || text.strip_prefix('#').is_some_and(is_color) {
        return Ok(text.to_lowercase());
    }
    Err(invalid(key, format!("\"{text:.40}\" is no colour: write one like \"#14609c\"")))
}

fn parse_age(key: &str, seconds: u64) -> Result<u64, Status> {
    if seconds == 0 || FORGET_AFTER_S.contains(&seconds) {
        return Ok(seconds);
    }
    Err(invalid(key, format!("is {seconds} s: use a time from 1 hour to 100 years, like 30d")))
}

fn parse_channel(name: &str, channel: &v1::BotChannel) -> Result<(String, BotChannel), Status> {
    parse_word("channels", name)?;
    let key = |last: &str| format!("channels.{name}.{last}");
    let server = channel.server.trim_end_matches(|it: char| it == '/' || it.is_whitespace());
    let webhook = channel.webhook.trim_end_matches(|it: char| it == '/' || it.is_whitespace());
    let parsed = BotChannel {
        token: parse_secret(&key("token"), &channel.token)?,
        app_token: parse_secret(&key("app_token"), &channel.app_token)?,
        password: parse_secret(&key("password"), &channel.password)?,
        app_secret: parse_secret(&key("app_secret"), &channel.app_secret)?,
        verify_token: parse_secret(&key("verify_token"), &channel.verify_token)?,
        origins: parse_origins(&key("origins"), &channel.origins)?,
        title: parse_title(&key("title"), &channel.title)?,
        color: parse_color(&key("color"), &channel.color)?,
        greeting: parse_text(&key("greeting"), channel.greeting.clone(), APOLOGY_BYTES_MAX)?,
        forget_after_s: parse_age(&key("forget_after_s"), channel.forget_after_s)?,
        account: parse_word(&key("account"), &channel.account)?,
        server: parse_word(&key("server"), server)?,
        webhook: parse_word(&key("webhook"), webhook)?,
        number: parse_word(&key("number"), &channel.number)?,
        tenant: parse_word(&key("tenant"), &channel.tenant)?,
        me: parse_words(&key("me"), &channel.me, BOT_ENTRIES_MAX)?,
        invited: parse_words(&key("invited"), &channel.invited, INVITED_MAX)?,
        groups: parse_groups(&key("groups"), &channel.groups)?,
    };
    Ok((name.into(), parsed))
}

fn check_links(bot: &v1::Bot) -> Result<(), Status> {
    let why: &str = if !bot.link_guests {
        return Ok(());
    } else if !bot.has_guests() {
        "needs guests: set `audience` to invited or everyone, or remove the key"
    } else if bot.allow.iter().any(|it| it.trim() == "shell") {
        "would let a guest with a shell forge links: remove shell from `allow`"
    } else {
        return Ok(());
    };
    Err(invalid("link_guests", why))
}

/// Refuses a sandbox beside the whole shell, because the owner would rely on the sandbox.
fn check_sandbox(bot: &v1::Bot) -> Result<(), Status> {
    let why: &str = if !bot.has_sandbox() {
        return Ok(());
    } else if !bot.has_guests() {
        "has sandbox, but the audience me has the whole shell: set `audience` to invited or \
         everyone, or remove sandbox"
    } else if bot.allow.iter().any(|it| it.trim() == "shell") {
        "has sandbox and shell, which reaches every sandbox: remove shell"
    } else {
        return Ok(());
    };
    Err(invalid("allow", why))
}

/// Refuses groups in a bot that could show them something from a private chat.
fn check_groups(bot: &v1::Bot) -> Result<(), Status> {
    let Some(channel) = bot.groups().keys().next().copied() else { return Ok(()) };
    let crossing = bot.allow.iter().map(|it| it.trim()).find(|it| CROSSING_ABILITIES.contains(it));
    let why: &str = if !bot.has_guests() {
        "would give each member the owner's abilities: set `audience` to invited or everyone"
    } else if let Some(ability) = crossing {
        &format!("could read private chats through {ability}: remove {ability} from `allow`")
    } else {
        return Ok(());
    };
    Err(invalid(&format!("channels.{channel}.groups"), why))
}

/// Reads the settings of a bot.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field.
pub fn parse(bot: v1::Bot) -> Result<Bot, Status> {
    let audience = match v1::bot::Audience::try_from(bot.audience) {
        Ok(v1::bot::Audience::Unspecified | v1::bot::Audience::Me) => Audience::Me,
        Ok(v1::bot::Audience::Invited) => Audience::Invited,
        Ok(v1::bot::Audience::Everyone) => Audience::Everyone,
        Err(error) => {
            return Err(invalid("audience", format!("{error}: use ME, INVITED or EVERYONE")));
        }
    };
    let messages = bot.guest_messages_per_day as usize;
    check_count("guest_messages_per_day", messages, GUEST_MESSAGES_MAX as usize, "messages")?;
    let forget_after_s = parse_age("forget_after_s", bot.forget_after_s)?;
    let history_tokens = bot.history_tokens;
    if history_tokens != 0 && !HISTORY_TOKENS.contains(&history_tokens) {
        let why = format!("is {history_tokens}: use 500 to 10,000,000 tokens, like 6000");
        return Err(invalid("history_tokens", why));
    }
    check_count("channels", bot.channels.len(), BOT_ENTRIES_MAX, "entries")?;
    check_links(&bot)?;
    check_sandbox(&bot)?;
    check_groups(&bot)?;
    let channels = bot.channels.iter().map(|(name, channel)| parse_channel(name, channel));
    Ok(Bot {
        tools: bot_tools::parse_servers(&bot)?,
        tests: bot_tools::parse_tests(&bot)?,
        knowledge: bot.knowledge,
        call_person: bot.call_person,
        link_guests: bot.link_guests,
        notice: parse_text("notice", bot.notice, APOLOGY_BYTES_MAX)?,
        persona: parse_text("persona", bot.persona, PERSONA_BYTES_MAX)?,
        skills: files::digest_of(bot.skills.as_ref()).into(),
        audience,
        apology: parse_text("apology", bot.apology, APOLOGY_BYTES_MAX)?,
        allow: parse_words("allow", &bot.allow, BOT_ENTRIES_MAX)?,
        guest_messages_per_day: bot.guest_messages_per_day,
        forget_after_s,
        time_zone: parse_word("time_zone", &bot.time_zone)?,
        history_tokens,
        transcription: parse_word("transcription", &bot.transcription)?,
        embeddings: parse_word("embeddings", &bot.embeddings)?,
        channels: channels.collect::<Result<_, _>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_loses_its_final_slash_before_a_space_too() {
        let channel = v1::BotChannel { server: "https://a.test/ ".into(), ..Default::default() };
        assert_eq!(parse_channel("matrix", &channel).unwrap().1.server, "https://a.test");
    }
}
