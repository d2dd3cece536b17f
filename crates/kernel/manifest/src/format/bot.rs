//! The key `bot` of an agent.

use std::{collections::BTreeMap, fmt, sync::Arc};

use anyhow::{Result, anyhow, bail, ensure};
use fleet_proto::{
    convert::{bots::audience, files::reference, hosting::OwnerKey},
    same_fields,
    v1::{Bot, BotChannel, BotTest, BotTools},
};
use fleet_text::{Content, Document, Entry, Fault, Node, Text, TextError};
use fleet_types::limits::PERSONA_BYTES_MAX;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error, SeqAccess, Visitor, value::SeqAccessDeserializer},
};

use super::{
    files::{Files, Folder, GitIgnored, TextOr, looks_like_path},
    parts::{is_default, stated},
};

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct BotEntry {
    #[serde(skip_serializing_if = "is_default")]
    persona: Option<TextOr<Source>>,
    /// Has the digest as a text once the files are read.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) skills: Option<Files>,
    #[serde(skip_serializing_if = "is_default")]
    audience: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    apology: String,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    allow: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    guest_messages_per_day: Option<u32>,
    #[serde(deserialize_with = "fleet_text::amount::seconds", serialize_with = "with_unit")]
    #[serde(skip_serializing_if = "is_default")]
    forget_after: u64,
    #[serde(skip_serializing_if = "is_default")]
    time_zone: String,
    #[serde(skip_serializing_if = "is_default")]
    history_tokens: u32,
    #[serde(skip_serializing_if = "is_default")]
    transcription: String,
    #[serde(skip_serializing_if = "is_default")]
    channels: BTreeMap<String, ChannelEntry>,
    #[serde(skip_serializing_if = "is_default")]
    tools: BTreeMap<String, ToolsEntry>,
    #[serde(skip_serializing_if = "is_default")]
    knowledge: bool,
    #[serde(skip_serializing_if = "is_default")]
    embeddings: String,
    #[serde(skip_serializing_if = "is_default")]
    call_person: bool,
    #[serde(skip_serializing_if = "is_default")]
    link_guests: bool,
    #[serde(skip_serializing_if = "is_default")]
    notice: String,
    #[serde(skip_serializing_if = "is_default")]
    tests: Vec<TestEntry>,
    /// Keys whose values in the manifest apply only to a new bot.
    #[serde(deserialize_with = "owner_keys", skip_serializing)]
    leave_to_owner: Vec<OwnerKey>,
}

pub(super) fn with_unit<S: serde::Serializer>(seconds: &u64, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&fleet_text::words::duration(*seconds))
}

/// The long form of a persona.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
struct Source {
    #[serde(skip_serializing_if = "is_default")]
    from: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    text: Option<String>,
}

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
struct ChannelEntry {
    #[serde(skip_serializing_if = "is_default")]
    token: String,
    #[serde(skip_serializing_if = "is_default")]
    app_token: String,
    #[serde(skip_serializing_if = "is_default")]
    password: String,
    #[serde(skip_serializing_if = "is_default")]
    app_secret: String,
    #[serde(skip_serializing_if = "is_default")]
    verify_token: String,
    #[serde(skip_serializing_if = "is_default")]
    account: String,
    #[serde(skip_serializing_if = "is_default")]
    server: String,
    #[serde(skip_serializing_if = "is_default")]
    webhook: String,
    #[serde(skip_serializing_if = "is_default")]
    number: String,
    #[serde(skip_serializing_if = "is_default")]
    tenant: String,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    me: Vec<String>,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    invited: Vec<String>,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    groups: Vec<String>,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    origins: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    title: String,
    #[serde(skip_serializing_if = "is_default")]
    color: String,
    #[serde(skip_serializing_if = "is_default")]
    greeting: String,
    #[serde(deserialize_with = "fleet_text::amount::seconds", serialize_with = "with_unit")]
    #[serde(rename = "forget_after", skip_serializing_if = "is_default")]
    forget_after_s: u64,
}

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
struct ToolsEntry {
    route: String,
    #[serde(rename = "use", deserialize_with = "words")]
    tools: Vec<String>,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    confirm: Vec<String>,
}

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
struct TestEntry {
    message: String,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    contains: Vec<String>,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    lacks: Vec<String>,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    calls: Vec<String>,
    #[serde(deserialize_with = "words", skip_serializing_if = "is_default")]
    never_calls: Vec<String>,
}

same_fields!(ChannelEntry => BotChannel {
    token,
    app_token,
    password,
    app_secret,
    verify_token,
    account,
    server,
    webhook,
    number,
    tenant,
    me,
    invited,
    groups,
    origins,
    title,
    color,
    greeting,
    forget_after_s,
});
same_fields!(ToolsEntry => BotTools { route, tools, confirm });
same_fields!(TestEntry => BotTest { message, contains, lacks, calls, never_calls });

/// Converts each value of a map to its other form.
fn converted<A, B: From<A>>(map: BTreeMap<String, A>) -> BTreeMap<String, B> {
    map.into_iter().map(|(name, value)| (name, value.into())).collect()
}

/// Returns the entries at a path of keys, in which `*` stands for any key.
fn entries_at<'a>(node: &'a Node, path: &[&str]) -> Vec<&'a Entry> {
    let (Content::Map(entries), [first, rest @ ..]) = (&node.content, path) else {
        return Vec::new();
    };
    let found = entries.iter().filter(|it| *first == "*" || it.key == *first);
    if rest.is_empty() {
        found.collect()
    } else {
        found.flat_map(|it| entries_at(&it.value, rest)).collect()
    }
}

/// Refuses a key of a bot without a value, because such a key would silently count as absent.
pub(super) fn check_empty_keys(document: &Document) -> Result<(), TextError> {
    for bot in entries_at(&document.root, &["fleets", "*", "agents", "*", "bot"]) {
        let own = entries_at(&bot.value, &["*"]);
        let of_channels = entries_at(&bot.value, &["channels", "*", "*"]);
        if let Some(empty) =
            [bot].iter().chain(&own).chain(&of_channels).find(|it| it.value.is_null())
        {
            // YAML reads an unquoted `#` as the beginning of a comment.
            let value =
                if empty.key == "color" { "one in quotes, like \"#14609c\"" } else { "a value" };
            let why = format!("{} is empty: write {value}, or remove the key", empty.key);
            return Err(document.fault(Fault::new(why).at_line(empty.line)));
        }
    }
    Ok(())
}

struct Words;

impl<'de> Visitor<'de> for Words {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a word or a list of words")
    }

    fn visit_str<E: Error>(self, word: &str) -> Result<Self::Value, E> {
        Ok(vec![word.into()])
    }

    fn visit_u64<E: Error>(self, id: u64) -> Result<Self::Value, E> {
        Ok(vec![id.to_string()])
    }

    fn visit_i64<E: Error>(self, id: i64) -> Result<Self::Value, E> {
        Ok(vec![id.to_string()])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items))
    }
}

fn words<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    from.deserialize_any(Words)
}

fn owner_keys<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<OwnerKey>, D::Error> {
    let unknown =
        |name| format!("an owner edits no `{name:.40}`: use persona, apology or audience");
    let parse = |name: String| OwnerKey::named(&name).ok_or_else(|| Error::custom(unknown(name)));
    words(from)?.into_iter().map(parse).collect()
}

/// Reads a persona from the file `from`.
///
/// # Errors
/// When the file is missing, empty, too long or no text.
pub fn read_persona(from: &str, beside: &mut dyn Folder) -> Result<String> {
    let mut text = String::new();
    // A persona has no key `gitignored`, and is meant for the model anyway.
    beside.read_with(from, GitIgnored::Store, &mut |file| {
        ensure!(file.path.is_empty(), "{from} is a folder: name one file");
        text = Text::from_bytes(from.into(), file.content)?.text;
        Ok(())
    })?;
    ensure!(!text.trim().is_empty(), "{from} is empty: write into it who the bot is");
    ensure!(
        text.len() <= PERSONA_BYTES_MAX,
        "{from} has more than {PERSONA_BYTES_MAX} bytes: move details into skills"
    );
    Ok(text)
}

impl BotEntry {
    /// Gives a stated bot the present values of the keys that are left to its owner.
    pub(crate) fn keep_owner_keys(&self, present: Option<&Bot>, stated: Option<&mut Bot>) {
        if let Some((present, stated)) = present.zip(stated) {
            self.leave_to_owner.iter().for_each(|key| key.copy(present, stated));
        }
    }

    /// Returns the most bytes that the persona's file adds to the specification.
    pub(super) fn unread_bytes(&self) -> usize {
        if matches!(self.persona, Some(TextOr::Map(_))) { PERSONA_BYTES_MAX } else { 0 }
    }

    /// Makes the persona a plain text. `known` has the files that were read already.
    pub(super) fn resolve_persona(
        &mut self,
        beside: &mut dyn Folder,
        known: &mut BTreeMap<String, String>,
    ) -> Result<()> {
        let text = match &self.persona {
            None => return Ok(()),
            Some(TextOr::Text(text)) if looks_like_path(text) => bail!(
                "{text:?} looks like a path: write {{from: {}}} to read that file, or \
                 {{text: {text}}}",
                text.trim_start_matches('@')
            ),
            Some(TextOr::Text(text)) => text,
            Some(TextOr::Map(source)) => match (&source.from, &source.text) {
                (Some(from), None) => {
                    if !known.contains_key(from) {
                        known.insert(from.clone(), read_persona(from, beside)?);
                    }
                    &known[from]
                }
                (None, Some(text)) => text,
                _ => bail!("state exactly one of from and text"),
            },
        };
        ensure!(!text.is_empty(), "is empty: write who the bot is, or leave the key out");
        ensure!(
            text.len() <= PERSONA_BYTES_MAX,
            "has {} bytes: use at most {PERSONA_BYTES_MAX}, and move details into skills",
            text.len()
        );
        self.persona = Some(TextOr::Text(text.clone()));
        Ok(())
    }

    /// Returns the bot for a request of the API, without files that are not read yet.
    pub(super) fn bot(&self) -> Result<Bot> {
        let Self { persona, skills, apology, allow, channels, .. } = self.clone();
        ensure!(
            self.guest_messages_per_day != Some(0),
            "bot.guest_messages_per_day: 0 would answer no guest: use 1 or more, or `audience: me`"
        );
        let audience = audience(self.audience.as_deref().unwrap_or("me"));
        Ok(Bot {
            persona: if let Some(TextOr::Text(text)) = persona { text } else { String::new() },
            skills: if let Some(TextOr::Text(digest)) = skills { reference(&digest) } else { None },
            audience: audience.map_err(|why| anyhow!("bot.audience: {why}"))?.into(),
            apology,
            allow,
            guest_messages_per_day: self.guest_messages_per_day.unwrap_or_default(),
            forget_after_s: self.forget_after,
            time_zone: self.time_zone.clone(),
            history_tokens: self.history_tokens,
            transcription: self.transcription.clone(),
            embeddings: self.embeddings.clone(),
            tools: converted(self.tools.clone()),
            knowledge: self.knowledge,
            call_person: self.call_person,
            link_guests: self.link_guests,
            notice: self.notice.clone(),
            tests: self.tests.iter().cloned().map(BotTest::from).collect(),
            channels: converted(channels),
        })
    }
}

impl From<Bot> for BotEntry {
    fn from(bot: Bot) -> Self {
        let persona = |text: String| match looks_like_path(&text) {
            true => TextOr::Map(Arc::new(Source { from: None, text: Some(text) })),
            false => TextOr::Text(text),
        };
        Self {
            audience: Some(bot.audience_name().into()),
            persona: stated(bot.persona).map(persona),
            skills: bot.skills.map(|set| TextOr::Text(set.digest)),
            apology: bot.apology,
            allow: bot.allow,
            leave_to_owner: Vec::new(),
            guest_messages_per_day: stated(bot.guest_messages_per_day),
            forget_after: bot.forget_after_s,
            time_zone: bot.time_zone,
            history_tokens: bot.history_tokens,
            transcription: bot.transcription,
            embeddings: bot.embeddings,
            tools: converted(bot.tools),
            knowledge: bot.knowledge,
            call_person: bot.call_person,
            link_guests: bot.link_guests,
            notice: bot.notice,
            tests: bot.tests.into_iter().map(TestEntry::from).collect(),
            channels: converted(bot.channels),
        }
    }
}
