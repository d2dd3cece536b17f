//! The options for the settings of a bot, and their lines in `agent get`.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Parser;
use fleet_manifest::format::{Folder as _, looks_like_path, read_persona};
use fleet_proto::{
    convert::{
        bots::audience,
        compressed_files,
        files::{check_total, file_set},
    },
    v1::{AgentSpec, Bot, File, FileSet, bot::Audience},
};
use fleet_types::{letters::steers_terminal, limits::GUEST_MESSAGES_MAX};

use crate::{
    args::pair,
    commands::{change::Mask, manifest::disk::Directory},
    exit::Refused,
    output,
};

/// Longest part of a text that `agent get` shows, in characters.
const SHOWN_CHARS_MAX: usize = 70;

/// Options that make an agent a bot.
#[derive(Default, Parser, PartialEq)]
pub struct BotOptions {
    /// Instructions that say who the bot is; '' for those of the runtime
    #[arg(long, value_name = "TEXT")]
    persona: Option<String>,
    /// File with the persona
    #[arg(long, value_name = "FILE", conflicts_with = "persona")]
    persona_file: Option<String>,
    /// Skill, from a folder with a SKILL.md; may be repeated, and replaces all previous skills
    #[arg(long = "skill", value_parser = pair, value_name = "NAME=FOLDER")]
    skills: Vec<(String, String)>,
    /// Chat service, like telegram,token=SECRET,me=4711; may be repeated
    ///
    /// The keys token, app_token, password, app_secret and verify_token name secrets. The others
    /// are account, server, webhook, number, tenant, title, color, greeting, forget_after, origins,
    /// groups, me and invited. Repeat the last four for several values. No value has a comma. Other
    /// keys keep their values.
    #[arg(long = "channel", value_name = "NAME[,KEY=VALUE]...")]
    channels: Vec<String>,
    /// People whom the bot answers: me, invited or everyone [default: me]
    #[arg(long, value_parser = audience)]
    audience: Option<Audience>,
    /// Text that a person reads when the bot cannot answer; '' for the default
    #[arg(long, value_name = "TEXT")]
    apology: Option<String>,
    /// Ability that is open to guests, like web or shell; may be repeated
    #[arg(long, value_name = "ABILITY", value_delimiter = ',')]
    allow: Vec<String>,
    /// Most messages of one guest that the bot answers on one day [default: 100]
    #[arg(long, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(GUEST_MESSAGES_MAX)))]
    guest_messages_per_day: Option<u32>,
    /// Erase each conversation this long after its last message, like 30d; 0 for never
    #[arg(long, value_name = "DURATION", value_parser = crate::args::seconds)]
    forget_after: Option<u64>,
    /// Time zone of the bot, like Europe/Madrid; '' for that of the node
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Most tokens of earlier turns that the model gets with a message; 0 for no limit
    #[arg(long, value_name = "COUNT")]
    history_tokens: Option<u32>,
    /// Model that turns voice notes into text; '' for none
    #[arg(long, value_name = "ROUTE/MODEL")]
    transcription: Option<String>,
    /// Let the bot search the files of `knowledge add`
    #[arg(long, value_name = "BOOL")]
    knowledge: Option<bool>,
    /// Model with which that search also finds other words; '' for none
    #[arg(long, value_name = "ROUTE/MODEL")]
    embeddings: Option<String>,
    /// Let the bot call its owner into a conversation
    #[arg(long, value_name = "BOOL")]
    call_person: Option<bool>,
    /// Let guests link their chats on several channels by a code
    #[arg(long, value_name = "BOOL")]
    link_guests: Option<bool>,
    /// Text that each guest reads before the first answer; '' for none
    #[arg(long, value_name = "TEXT")]
    notice: Option<String>,
}

/// Options that take settings from a bot.
#[derive(Default, Parser, PartialEq)]
pub struct BotRemovals {
    /// Disconnect the bot from this chat service; may be repeated
    #[arg(long, value_name = "NAME")]
    remove_channel: Vec<String>,
    /// Close this ability to guests; may be repeated
    #[arg(long, value_name = "ABILITY", value_delimiter = ',')]
    remove_allow: Vec<String>,
    /// Remove all skills of the bot
    #[arg(long)]
    remove_skills: bool,
    /// Remove all settings of the bot, with its channels
    #[arg(long)]
    remove_bot: bool,
}

fn read_skills(stated: &[(String, String)]) -> Result<Option<FileSet>> {
    let mut files = Vec::new();
    let mut bytes = 0;
    for (name, folder) in stated {
        Directory(Path::new("")).read(folder, &mut |file| {
            ensure!(!file.path.is_empty(), "{folder} is a file: name the folder with SKILL.md");
            bytes += file.content.len();
            let path = format!("{name}/{}", file.path);
            files.push(File {
                path,
                content: file.content,
                once: false,
                executable: file.executable,
            });
            check_total(files.len(), bytes).map_err(|why| anyhow!(why))
        })?;
    }
    let mut set: Option<FileSet> = file_set(files).map_err(|why| anyhow!(why))?;
    if let Some(set) = set.as_mut().filter(|_| compressed_files::is_needed(bytes)) {
        let files: Vec<File> = std::mem::take(&mut set.files);
        set.compressed = compressed_files::compress(files).map_err(|why| anyhow!(why))?;
    }
    Ok(set)
}

/// Writes one `--channel` into a bot. Errors quote no value, because it may be a pasted token.
fn write_channel(text: &str, bot: &mut Bot) -> Result<()> {
    const FORM: &str = "write a name and keys, like telegram,token=SECRET,me=4711";
    let mut words = text.split(',').map(str::trim);
    let name =
        words.next().filter(|it| !it.is_empty() && !it.contains(['=', ':'])).context(FORM)?;
    let channel = bot.channels.entry(name.into()).or_default();
    let mut seen = BTreeSet::new();
    for word in words {
        let (key, value) = word.split_once('=').context(FORM)?;
        let key = key.replace('-', "_");
        let is_first = seen.insert(key.clone());
        let field = match key.as_str() {
            "token" => &mut channel.token,
            "app_token" => &mut channel.app_token,
            "password" => &mut channel.password,
            "app_secret" => &mut channel.app_secret,
            "verify_token" => &mut channel.verify_token,
            "account" => &mut channel.account,
            "server" => &mut channel.server,
            "webhook" => &mut channel.webhook,
            "number" => &mut channel.number,
            "tenant" => &mut channel.tenant,
            "title" => &mut channel.title,
            "color" => &mut channel.color,
            "greeting" => &mut channel.greeting,
            "forget_after" if is_first => {
                let age = crate::args::seconds(value).ok();
                channel.forget_after_s = age.context("forget_after is no time: write 30d, or 0")?;
                continue;
            }
            "forget_after" => bail!("{key} is there twice: state it once"),
            "me" | "invited" | "groups" | "origins" => {
                let ids = match key.as_str() {
                    "me" => &mut channel.me,
                    "invited" => &mut channel.invited,
                    "groups" => &mut channel.groups,
                    _ => &mut channel.origins,
                };
                if is_first {
                    ids.clear();
                }
                ids.extend((!value.is_empty()).then(|| value.into()));
                continue;
            }
            _ => bail!(
                "{key} is no key: use token, app_token, password, app_secret, verify_token, \
                 account, server, webhook, number, tenant, title, color, greeting, forget_after, \
                 origins, groups, me or invited"
            ),
        };
        ensure!(is_first, "{key} is there twice: state it once");
        *field = value.into();
    }
    Ok(())
}

impl BotOptions {
    fn edit(self, mut bot: Bot) -> Result<Bot> {
        if let Some(text) = self.persona {
            ensure!(
                !looks_like_path(&text),
                "--persona {text} looks like a path: use --persona-file"
            );
            bot.persona = text;
        }
        if let Some(file) = &self.persona_file {
            bot.persona =
                read_persona(file, &mut Directory(Path::new(""))).context("--persona-file")?;
        }
        for text in &self.channels {
            write_channel(text, &mut bot).context("--channel")?;
        }
        bot.skills = read_skills(&self.skills).context("--skill")?.or(bot.skills);
        bot.audience = self.audience.map_or(bot.audience, i32::from);
        bot.apology = self.apology.unwrap_or(bot.apology);
        bot.allow.extend(self.allow);
        bot.knowledge = self.knowledge.unwrap_or(bot.knowledge);
        bot.embeddings = self.embeddings.unwrap_or(bot.embeddings);
        bot.call_person = self.call_person.unwrap_or(bot.call_person);
        bot.link_guests = self.link_guests.unwrap_or(bot.link_guests);
        bot.notice = self.notice.unwrap_or(bot.notice);
        bot.time_zone = self.time_zone.unwrap_or(bot.time_zone);
        bot.history_tokens = self.history_tokens.unwrap_or(bot.history_tokens);
        bot.transcription = self.transcription.unwrap_or(bot.transcription);
        bot.forget_after_s = self.forget_after.unwrap_or(bot.forget_after_s);
        bot.guest_messages_per_day =
            self.guest_messages_per_day.unwrap_or(bot.guest_messages_per_day);
        Ok(bot)
    }

    /// Writes what the options state into a specification.
    pub fn write(self, spec: &mut AgentSpec, mask: &mut Mask) -> Result<(), Refused> {
        if self != Self::default() {
            let bot = self.edit(spec.bot.take().unwrap_or_default());
            let bot = bot.map_err(|error| Refused { text: format!("{error:#}"), exit: 2 })?;
            mask.set("bot", &mut spec.bot, Some(Some(bot)));
        }
        Ok(())
    }
}

impl BotRemovals {
    /// Removes what the options name from a specification.
    pub fn write(self, spec: &mut AgentSpec, mask: &mut Mask) {
        if self == Self::default() {
            return;
        }
        let mut bot = spec.bot.take().filter(|_| !self.remove_bot);
        if let Some(bot) = &mut bot {
            bot.channels.retain(|name, _| !self.remove_channel.contains(name));
            bot.allow.retain(|name| !self.remove_allow.contains(name));
            bot.skills.take_if(|_| self.remove_skills);
        }
        mask.set("bot", &mut spec.bot, Some(bot));
    }
}

fn beginning(text: &str) -> String {
    let line = text.trim().replace(steers_terminal, " ");
    if line.chars().count() <= SHOWN_CHARS_MAX {
        return line;
    }
    format!("{line:.SHOWN_CHARS_MAX$}... ({} bytes)", text.len())
}

/// Describes a bot, with one line for each setting.
pub fn lines(bot: &Bot) -> String {
    let guests = bot.guest_limit_in_force().to_string();
    let mut facts = vec![
        ("audience", bot.audience_name().to_owned()),
        ("guest_messages_per_day", if bot.has_guests() { guests } else { String::new() }),
        ("allow", bot.allow.join(", ")),
        ("persona", beginning(&bot.persona)),
        ("skills", output::files(bot.skills.as_ref())),
        ("apology", beginning(bot.apology_in_force())),
        ("time_zone", bot.time_zone.clone()),
        ("transcription", bot.transcription.clone()),
        ("embeddings", bot.embeddings.clone()),
        ("notice", beginning(&bot.notice)),
        ("tools", Vec::from_iter(bot.node_tools()).join(", ")),
    ];
    facts.extend(bot.tests.iter().map(|it| ("test", beginning(&it.message))));
    if bot.link_guests {
        facts.push(("link_guests", "true".into()));
    }
    if bot.history_tokens > 0 {
        facts.push(("history_tokens", bot.history_tokens.to_string()));
    }
    if bot.forget_after_s > 0 {
        facts.push(("forget_after", output::duration(bot.forget_after_s)));
    }
    for (name, channel) in &bot.channels {
        let keys = channel.stated().map(|(key, value)| match key {
            "forget_after" => format!("{key}={}", output::duration(channel.forget_after_s)),
            "title" | "greeting" => format!("{key}={}", beginning(&value)),
            _ => format!("{key}={value}"),
        });
        facts.push(("channel", Vec::from_iter([name.clone()].into_iter().chain(keys)).join(",")));
    }
    facts.retain(|(_, value)| !value.is_empty());
    facts.iter().map(|(key, value)| format!("\n  {key}: {value}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_skill_has_a_way_out_without_a_manifest() {
        let top = tempfile::tempdir().unwrap();
        std::fs::write(top.path().join(".gitignore"), "built/").unwrap();
        let read = |name: &str| {
            let folder = top.path().join(name);
            std::fs::create_dir(&folder).unwrap();
            std::fs::write(folder.join("SKILL.md"), "Bake cakes.").unwrap();
            read_skills(&[("cakes".into(), folder.display().to_string())])
        };
        let refusal: String = read("built").unwrap_err().to_string();
        assert!(refusal.contains("name a copy that Git does not ignore"), "{refusal}");
        assert_eq!(read("copy").unwrap().unwrap().files[0].path, "cakes/SKILL.md");
    }

    #[test]
    fn a_channel_keeps_the_keys_that_an_update_leaves_out() {
        let mut bot = Bot::default();
        write_channel("telegram,token=bot,me=1,invited=2", &mut bot).unwrap();
        write_channel("telegram, invited=3, invited=4, me=", &mut bot).unwrap();
        assert!(lines(&bot).ends_with("channel: telegram,token=bot,invited=3,invited=4"));
        write_channel("web,title=Cedar Café,forget-after=30d", &mut bot).unwrap();
        assert!(lines(&bot).ends_with("channel: web,title=Cedar Café,forget_after=30d"));
        for wrong in ["telegram=1:AAb", "telegram,1:AAb", "telegram,key=1:AAb", "a,token=b,token=c"]
        {
            assert!(!write_channel(wrong, &mut bot).unwrap_err().to_string().contains("AAb"));
        }
    }
}
