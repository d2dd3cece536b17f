//! The command `agent edit-bot`.

use std::path::Path;

use anyhow::{Result, bail};
use clap::{ArgGroup, Parser};
use fleet_client::Client;
use fleet_manifest::format::read_persona;
use fleet_proto::{
    convert::bots::audience,
    v1::{
        self, BotForm, bot::Audience, change::State, hosting_service_client::HostingServiceClient,
    },
};

use crate::{
    args::{Global, Wait},
    client::{call, request_id, wait_for},
    commands::{manifest::disk::Directory, secret_value},
    lookup::parse_agent,
    output::{self, print, short},
};

/// Arguments of `agent edit-bot`.
#[derive(Parser)]
#[command(group(ArgGroup::new("of_channel").multiple(true).requires("channel")))]
pub struct EditBot {
    /// Name of the bot, like cafe/bot
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// Instructions that say who the bot is; '' for those of the runtime
    #[arg(long, value_name = "TEXT")]
    persona: Option<String>,
    /// File with the persona
    #[arg(long, value_name = "FILE", conflicts_with = "persona")]
    persona_file: Option<String>,
    /// Text that a person reads when the bot cannot answer; '' for the default
    #[arg(long, value_name = "TEXT")]
    apology: Option<String>,
    /// People whom the bot answers: invited or everyone
    #[arg(long, value_parser = audience)]
    audience: Option<Audience>,
    /// Take the latest edit back
    #[arg(long, conflicts_with_all = ["persona", "persona_file", "apology", "audience"])]
    #[arg(conflicts_with_all = ["channel", "of_channel"])]
    undo: bool,
    /// Channel that the next options concern, like telegram
    #[arg(long, value_name = "NAME", requires = "of_channel")]
    channel: Option<String>,
    /// Read a new value of this credential from standard input
    #[arg(long, group = "of_channel", value_parser = ["token", "app_token", "password"])]
    credential: Option<String>,
    /// Id of a guest to invite; may be repeated
    #[arg(long, group = "of_channel", value_name = "ID", value_delimiter = ',')]
    invite: Vec<String>,
    /// Id of a guest who is invited no longer; may be repeated
    #[arg(long, group = "of_channel", value_name = "ID", value_delimiter = ',')]
    uninvite: Vec<String>,
    /// Waiting for the result.
    #[command(flatten)]
    wait: Wait,
}

impl EditBot {
    /// Returns the stated values, without the name of the bot.
    fn edit(&self) -> Result<v1::EditBotRequest> {
        let read = |file: &String| read_persona(file, &mut Directory(Path::new("")));
        let mut channel = v1::ChannelEdit {
            invite: self.invite.clone(),
            uninvite: self.uninvite.clone(),
            ..Default::default()
        };
        if let Some(key) = &self.credential {
            channel
                .credentials
                .insert(key.clone(), secret_value::read(&format!("the {key}"), false)?);
        }
        Ok(v1::EditBotRequest {
            persona: self.persona_file.as_ref().map(read).transpose()?.or(self.persona.clone()),
            apology: self.apology.clone(),
            audience: self.audience.unwrap_or_default().into(),
            channels: self.channel.clone().map(|name| (name, channel)).into_iter().collect(),
            ..Default::default()
        })
    }
}

fn sheet(form: &BotForm) -> String {
    let mut facts = vec![
        ("persona", form.persona.clone()),
        ("apology", form.apology.clone()),
        ("audience", short(form.audience().as_str_name())),
    ];
    for (name, channel) in &form.channels {
        let credential = |(key, is_stored): (&String, &bool)| {
            format!("{key} {}", if *is_stored { "stored" } else { "missing" })
        };
        let guests = channel.invited.iter().map(|id| format!("{id} invited"));
        let parts: Vec<String> = channel.credentials.iter().map(credential).chain(guests).collect();
        facts.push((name, parts.join(", ")));
    }
    if form.change_number > 0 {
        let state = short(form.change_state().as_str_name());
        facts.push((if form.undone { "undo" } else { "edit" }, state));
        facts.push(("reason", form.change_message.clone()));
    }
    output::sheet(&facts)
}

async fn get(client: &Client, name: &str) -> Result<BotForm> {
    let request = v1::GetBotFormRequest { name: name.into() };
    Ok(call!(client, HostingServiceClient::get_bot_form, request).await?.form.unwrap_or_default())
}

/// Waits for the end of a change. It polls the form, because an owner may not read changes.
async fn follow(client: &Client, name: &str, number: u64, seconds: u64) -> Result<BotForm> {
    let look = || async {
        let form = get(client, name).await?;
        match form.change_state() {
            _ if form.change_number != number => bail!("somebody has edited the bot again"),
            State::Running => Ok(Err("the bot is trying the edit".to_owned())),
            State::Done | State::Unspecified => Ok(Ok(form)),
            _ => bail!(
                "the edit has failed: {}; correct a wrong value, or use --undo. If a node or a \
                 chat service has failed, repeat the command when it works again",
                form.change_message
            ),
        }
    };
    wait_for(seconds, "the edit is not in force", look).await
}

/// Edits a bot or undoes an edit, and shows the settings.
pub async fn run(global: &Global, client: &Client, args: EditBot) -> Result<()> {
    let (_, name) = parse_agent(&args.agent)?;
    let edit = args.edit()?;
    let changed = if args.undo {
        let request = v1::UndoBotEditRequest {
            name: name.clone(),
            change_number: 0,
            request_id: request_id(),
        };
        call!(client, HostingServiceClient::undo_bot_edit, request).await?.form
    } else if edit == v1::EditBotRequest::default() {
        None
    } else {
        let request = v1::EditBotRequest { name: name.clone(), request_id: request_id(), ..edit };
        let answer = call!(client, HostingServiceClient::edit_bot, request).await?;
        // Values that the bot has already may still be on trial.
        answer.form.filter(|it| !answer.unchanged || it.change_state() == State::Running)
    };
    let form = match changed.filter(|_| !args.wait.no_wait) {
        Some(form) => follow(client, &name, form.change_number, args.wait.timeout).await?,
        None => get(client, &name).await?,
    };
    print(global.output, "BotForm", &form, |_| sheet(&form))
}
