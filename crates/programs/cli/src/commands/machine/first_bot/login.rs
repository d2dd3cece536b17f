//! Guides through the apps of Slack, Discord and WhatsApp's Cloud API, and asks for their tokens.
//!
//! `services.rs` tries each token.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use fleet_text::{Text, yaml};
use fleet_types::AgentId;
use serde_json::{Value, json};

use super::{
    Channel, Setup,
    interview::{AUDIENCE, WEB_RUNTIME, audience, read_secret},
    manifest::{Audience, Chat},
    refusal, services,
    terminal::Question,
};

const SLACK_APP: &str = include_str!("../../../../../../../examples/slack/manifest.yaml");

const fn hidden(text: &'static str, option: &'static str) -> Question<'static> {
    Question { text, option, is_secret: true }
}

const BOT_TOKEN: Question = hidden("Bot token (hidden)", "--token-file");
const APP_TOKEN: Question = hidden("App-level token (hidden)", "--app-token-file");
const SIGNING_SECRET: Question = hidden("Signing secret (hidden)", "--app-secret-file");
const ACCESS_TOKEN: Question = hidden("Access token (hidden)", "--token-file");
const APP_SECRET: Question = hidden("App secret (hidden)", "--app-secret-file");
const VERIFY_TOKEN: Question =
    hidden("Verify token (hidden; a word that you invent)", "--verify-token-file");
const ACCOUNT: Question =
    Question { text: "Phone number ID (not the number)", option: "--account", is_secret: false };
const LOSS: Question = Question {
    text: "Go on with the socket, and accept that loss (yes or no)",
    option: "--may-lose-messages",
    is_secret: false,
};

/// The way on which a service's messages reach the bot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Way {
    SlackSocket,
    SlackWebhooks,
    Discord,
    Cloud,
}

/// Refuses an option that belongs to another channel, because it would have no effect.
pub fn check_options(args: &Setup) -> Result<()> {
    let is_slack = args.channel == Some(Channel::Slack);
    let is_cloud = args.channel == Some(Channel::WhatsappCloud);
    let is_called = is_cloud || is_slack && args.app_token_file.is_none();
    let called = "whatsapp_cloud, or to slack without --app-token-file";
    for (option, is_stated, fits, channel) in [
        (APP_TOKEN.option, args.app_token_file.is_some(), is_slack, "slack"),
        (LOSS.option, args.may_lose_messages, is_slack, "slack"),
        (APP_SECRET.option, args.app_secret_file.is_some(), is_called, called),
        ("--channel-server", args.channel_server.is_some(), is_called, called),
        (VERIFY_TOKEN.option, args.verify_token_file.is_some(), is_cloud, "whatsapp_cloud"),
        (ACCOUNT.option, args.account.is_some(), is_cloud, "whatsapp_cloud"),
    ] {
        ensure!(fits || !is_stated, "{option} belongs to --channel {channel}");
    }
    Ok(())
}

/// Returns the further options of the channels, each with whether the run lacks it.
pub fn needed_options(args: &Setup) -> [(&'static str, bool); 4] {
    let is_slack = args.channel == Some(Channel::Slack);
    let is_cloud = args.channel == Some(Channel::WhatsappCloud);
    let lacks_secret = args.app_secret_file.is_none();
    [
        (
            "--app-token-file or --app-secret-file",
            is_slack && lacks_secret && args.app_token_file.is_none(),
        ),
        (APP_SECRET.option, is_cloud && lacks_secret),
        (ACCOUNT.option, is_cloud && args.account.is_none()),
        (VERIFY_TOKEN.option, is_cloud && args.verify_token_file.is_none()),
    ]
}

/// Refuses Slack's socket, unless the user accepts its loss of messages.
pub fn ask_for_loss() -> Result<()> {
    eprintln!("Slack's socket drops the messages that arrive while the bot is away.");
    let way_out = "webhooks lose no message: run `fleet-cluster domain set NAME`, and repeat this \
                   command without --app-token-file";
    ensure!(matches!(LOSS.read()?.to_lowercase().as_str(), "y" | "yes"), refusal(way_out.into()));
    Ok(())
}

/// Returns the URL that a service calls. Only the ways with webhooks have a domain.
fn webhook(domain: Option<&str>, id: &AgentId, channel: Channel) -> Option<String> {
    Some(format!("https://{}/a/{id}/{}", domain?, channel.name()))
}

/// Returns the manifest of a Slack app, as one line of JSON. Without a URL, the app has a socket.
fn slack_app(id: &AgentId, url: Option<String>) -> Result<Value> {
    let example = Text { name: "the app for Slack".into(), text: SLACK_APP.into() };
    let mut app: Value = yaml::documents(&example)?.remove(0).root.into_json();
    // Slack allows 35 characters.
    let name = format!("{:.35}", id.agent.as_str());
    app["display_information"]["name"] = name.as_str().into();
    app["features"]["bot_user"]["display_name"] = name.into();
    app["settings"]["socket_mode_enabled"] = url.is_none().into();
    let events = &mut app["settings"]["event_subscriptions"];
    *events = json!({"bot_events": events["bot_events"]});
    if let Some(url) = url {
        events["request_url"] = url.into();
    }
    Ok(app)
}

impl Way {
    /// Returns the way for `--channel`; none for Telegram and the web chat. Slack gets webhooks
    /// where those are possible, because its socket loses messages while the bot is away.
    pub fn choose(args: &Setup, runtime: &str, domain: Option<&str>) -> Result<Option<Self>> {
        let wants_calls = args.app_secret_file.is_some() || args.channel_server.is_some();
        let (way, what) = match args.channel {
            Some(Channel::Discord) => return Ok(Some(Self::Discord)),
            Some(Channel::WhatsappCloud) => (Self::Cloud, "--channel whatsapp_cloud"),
            Some(Channel::Slack) => {
                if args.app_token_file.is_some() || !(domain.is_some() || wants_calls) {
                    return Ok(Some(Self::SlackSocket));
                }
                (Self::SlackWebhooks, "Slack without --app-token-file")
            }
            _ => return Ok(None),
        };
        ensure!(
            way != Self::Cloud || runtime == WEB_RUNTIME,
            "{what} needs --runtime {WEB_RUNTIME}"
        );
        if domain.is_none() {
            return Err(refusal(format!(
                "{what} needs a domain, because the service calls the cluster: run \
                 `fleet-cluster domain set NAME`, and repeat this command"
            )));
        }
        Ok(Some(way))
    }

    fn channel(self) -> Channel {
        match self {
            Self::SlackSocket | Self::SlackWebhooks => Channel::Slack,
            Self::Discord => Channel::Discord,
            Self::Cloud => Channel::WhatsappCloud,
        }
    }

    /// Returns the steps at the service that lead to the tokens.
    pub fn first_steps(self, id: &AgentId, domain: Option<&str>) -> Result<String> {
        let slack = |url: Option<String>, last: &str| {
            Ok(format!(
                "1. At https://api.slack.com/apps, create an app from this manifest:\n{}\n\
                 2. Under Install App, install it, and copy the Bot User OAuth Token.\n\
                 3. Under Basic Information, {last}",
                slack_app(id, url)?
            ))
        };
        match self {
            Self::SlackWebhooks => {
                slack(webhook(domain, id, Channel::Slack), "copy the Signing Secret.")
            }
            Self::SlackSocket => {
                slack(None, "generate an App-Level Token with the scope connections:write.")
            }
            Self::Discord => {
                Ok("1. At https://discord.com/developers/applications, create an application.\n\
                 2. Under Bot, switch Message Content Intent on, and save.\n\
                 3. On the same page, press Reset Token, and copy the token."
                    .into())
            }
            Self::Cloud => {
                Ok("1. At https://developers.facebook.com, create an app with WhatsApp, and add \
                 your number.\n\
                 2. In the business settings, add a payment method, and create a system user's \
                 token with whatsapp_business_messaging and whatsapp_business_management. The \
                 token on the app's setup page expires within a day.\n\
                 3. Copy the app secret from App settings > Basic, and the phone number ID from \
                 WhatsApp > API Setup."
                    .into())
            }
        }
    }

    /// Returns the steps that the service allows only once the bot runs.
    pub fn last_steps(self, id: &AgentId, domain: Option<&str>) -> String {
        let url: String = webhook(domain, id, self.channel()).unwrap_or_default();
        match self {
            Self::SlackSocket => "write to the app in Slack, in its tab Messages".into(),
            Self::Discord => "write to the bot in Discord, once you share a server with it".into(),
            Self::SlackWebhooks => format!(
                "No message arrives until you finish at Slack:\n\
                 1. Under Event Subscriptions, let Slack verify {url}\n   \
                 That fails if the signing secret is wrong.\n\
                 2. Switch Delayed Events on, and write to the app."
            ),
            Self::Cloud => format!(
                "No message arrives until you finish at Meta:\n\
                 1. In the app's webhooks, enter {url} and your verify token, and subscribe to \
                 `messages`.\n\
                 2. Subscribe the app to your WhatsApp Business account, whose ID is ACCOUNT:\n   \
                 echo \"Authorization: Bearer $(cat TOKEN-FILE)\" | curl -X POST -H @- \
                 {}/{}/ACCOUNT/subscribed_apps\n\
                 3. Write to the number.",
                services::META,
                services::GRAPH_VERSION
            ),
        }
    }

    /// Asks for the tokens, and tries each. Also returns the owner's id, if the service names it.
    pub async fn log_in(
        self,
        args: &Setup,
        runtime: &str,
        server: Option<&str>,
        account: Option<&str>,
    ) -> Result<(Chat, Option<String>)> {
        let mut chat = Chat::new(self.channel(), server);
        let token_file = args.token_file.as_deref();
        let mut owner = None;
        match self {
            Self::Discord => {
                let check = async |token: &str| services::discord(token).await;
                let (token, found) = ask_secret(&BOT_TOKEN, token_file, check).await?;
                chat.add_secret("token", "discord", token);
                owner = found;
            }
            Self::SlackSocket | Self::SlackWebhooks => {
                let check = async |token: &str| services::slack_bot(server, token, runtime).await;
                let (token, ()) = ask_secret(&BOT_TOKEN, token_file, check).await?;
                chat.add_secret("token", "slack-token", token);
                if self == Self::SlackSocket {
                    let check = async |token: &str| services::slack_socket(token).await;
                    let file = args.app_token_file.as_deref();
                    let (token, ()) = ask_secret(&APP_TOKEN, file, check).await?;
                    chat.add_secret("app_token", "slack-app", token);
                } else {
                    let check = async |secret: &str| services::slack_secret(secret);
                    let file = args.app_secret_file.as_deref();
                    let (secret, ()) = ask_secret(&SIGNING_SECRET, file, check).await?;
                    chat.add_secret("app_secret", "slack-secret", secret);
                }
            }
            Self::Cloud => log_in_at_meta(args, server, account, &mut chat).await?,
        }
        Ok((chat, owner))
    }

    /// Asks who may write. `owner` is the id that `me` stands for.
    pub async fn ask_audience(self, args: &Setup, owner: Option<String>) -> Result<Audience> {
        let channel = self.channel();
        let check = async |answer: &str| match (audience(channel, answer)?, &owner) {
            (Some(audience), _) => Ok(audience),
            (None, Some(id)) => {
                eprintln!("  the application's owner has the id {id}");
                Ok(Audience::Me(id.clone()))
            }
            (None, None) => bail!("the service does not name you: write {}", channel.own_id()),
        };
        let text = match self {
            Self::Discord => AUDIENCE.text,
            Self::Cloud => "Who may write (your number, or everyone)",
            Self::SlackSocket | Self::SlackWebhooks => {
                "Who may write (your member ID, or everyone)"
            }
        };
        Question { text, ..AUDIENCE }.ask(args.audience.as_deref(), check).await
    }
}

/// Returns a secret from a file or the terminal, with the result of its check.
async fn ask_secret<T>(
    question: &Question<'_>,
    file: Option<&Path>,
    check: impl AsyncFn(&str) -> Result<T>,
) -> Result<(String, T)> {
    let stated = read_secret(file).context(question.option.to_owned())?;
    let check = async |secret: &str| {
        ensure!(
            !secret.is_empty() && secret.bytes().all(|it| it.is_ascii_graphic()),
            "this must be one word of ASCII characters, without spaces: enter it again"
        );
        Ok((secret.to_owned(), check(secret).await?))
    };
    question.ask(stated.as_deref(), check).await
}

async fn log_in_at_meta(
    args: &Setup,
    server: Option<&str>,
    account: Option<&str>,
    chat: &mut Chat,
) -> Result<()> {
    let check = async |token: &str| services::meta_token(server, token).await;
    let (token, ()) = ask_secret(&ACCESS_TOKEN, args.token_file.as_deref(), check).await?;
    let check = async |secret: &str| services::meta_secret(server, &token, secret).await;
    let (secret, proof) = ask_secret(&APP_SECRET, args.app_secret_file.as_deref(), check).await?;
    let check = async |id: &str| services::meta_number(server, &token, &proof, id).await;
    chat.settings["account"] = ACCOUNT.ask(account, check).await?.into();
    let file = args.verify_token_file.as_deref();
    let (word, ()) = ask_secret(&VERIFY_TOKEN, file, async |_: &str| Ok(())).await?;
    chat.add_secret("token", "meta-token", token);
    chat.add_secret("app_secret", "meta-secret", secret);
    chat.add_secret("verify_token", "meta-verify", word);
    Ok(())
}
