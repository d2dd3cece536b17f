//! The six questions. Each answer comes from an option or the terminal, and is checked at once.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use fleet_control::time_zones::{own_zone, zone_name};
use fleet_proto::v1::{ModelTrial, model_trial::State};
use fleet_text::Text;
use fleet_types::limits::{PERSONA_BYTES_MAX, SECRET_BYTES_MAX};
use http::StatusCode;

use super::{
    Channel, Secrets, Setup,
    http::base_url,
    login::{self, Way},
    manifest::{Answers, Audience, Chat, Model, Written},
    provider::{self, Listed, Models, Provider},
    services::is_number,
    telegram::Account,
    terminal::{self, Question},
};
use crate::args::read_text;

const PROVIDER: Question<'_> =
    Question { text: "Provider (a name, or a URL)", option: "--provider", is_secret: false };
const KEY: Question<'_> =
    Question { text: "API key (hidden)", option: "--key-file", is_secret: true };
const MODEL: Question<'_> =
    Question { text: "Model (? lists them)", option: "--model", is_secret: false };
const PERSONA: Question<'_> =
    Question { text: "Persona (one line, or @FILE)", option: "--persona", is_secret: false };
const TOKEN: Question<'_> = Question {
    text: "Telegram token from @BotFather (hidden; Enter if you have none)",
    option: "--token-file",
    is_secret: true,
};
pub const AUDIENCE: Question<'_> =
    Question { text: "Who may write (me, or everyone)", option: "--audience", is_secret: false };
const WEB_CHAT: Question = Question {
    text: "Web chat for everyone who has its link (yes, or no)",
    option: "--channel",
    ..AUDIENCE
};
/// The gateway that has a web chat, and takes the webhooks of Slack and Meta.
pub const WEB_RUNTIME: &str = "nanobot";

/// The instructions and tools for the audience `me` fill most of a smaller context.
const SMALL_CONTEXT_TOKENS: u64 = 16_000;
/// They take about 6,200 tokens in nanobot, and the answer needs an eighth of the context.
const OWNER_CONTEXT_TOKENS_MIN: u64 = 7_000;

/// Checks the options that need no server, and reads the persona's file.
pub fn read_options(args: &mut Setup) -> Result<()> {
    args.provider.as_deref().map(Provider::parse).transpose().context(PROVIDER.option)?;
    let channel = args.channel.unwrap_or(Channel::Telegram);
    let stated = args.audience.as_deref().map(|it| audience(channel, it));
    stated.transpose().context(AUDIENCE.option)?;
    args.persona = args.persona.as_deref().map(persona).transpose().context(PERSONA.option)?;
    if let Some(stated) = &mut args.time_zone {
        *stated = zone_name(stated).with_context(|| {
            format!("--time-zone {stated:.60} is unknown: write one such as Europe/Madrid")
        })?;
    }
    let server = args.telegram_server.as_deref().map(base_url);
    args.telegram_server = server.transpose().context("--telegram-server")?;
    let server = args.channel_server.as_deref().map(base_url);
    args.channel_server = server.transpose().context("--channel-server")?;
    login::check_options(args)?;
    if args.token_file.is_some() || args.audience.is_some() {
        ensure!(
            args.channel != Some(Channel::Web),
            "--token-file and --audience belong to chat services: a web chat is open to everyone"
        );
        ensure!(
            args.channel.replace(channel) != Some(Channel::None),
            "--token-file and --audience need a channel: leave out `--channel none`"
        );
    }
    let files = [
        (KEY.option, &args.key_file),
        (TOKEN.option, &args.token_file),
        ("--app-token-file", &args.app_token_file),
        ("--app-secret-file", &args.app_secret_file),
        ("--verify-token-file", &args.verify_token_file),
    ];
    for (at, (option, file)) in files.iter().enumerate() {
        if let Some((earlier, _)) = files[..at].iter().find(|it| file.is_some() && it.1 == *file) {
            bail!("{earlier} and {option} need different files");
        }
    }
    Ok(())
}

/// Names all options that a run without a terminal lacks, before the run changes anything.
pub fn check_complete(args: &Setup) -> Result<()> {
    let has_token = !matches!(args.channel, None | Some(Channel::Web | Channel::None));
    let options = [
        (PROVIDER.option, args.provider.is_none()),
        (PERSONA.option, args.persona.is_none()),
        ("--token-file or `--channel none`", args.channel.is_none()),
        (TOKEN.option, has_token && args.token_file.is_none()),
        (AUDIENCE.option, has_token && args.audience.is_none()),
    ];
    let options = options.into_iter().chain(login::needed_options(args));
    let lacking: Vec<&str> = options.filter(|it| it.1).map(|it| it.0).collect();
    ensure!(lacking.is_empty() || terminal::is_present(), terminal::lacking(&lacking.join(", ")));
    Ok(())
}

fn persona(answer: &str) -> Result<String> {
    let text = match answer.strip_prefix('@') {
        Some(file) => read_text(Path::new(file))?,
        None => answer.to_owned(),
    };
    ensure!(!text.trim().is_empty(), "say who the bot is, like: You help my guests.");
    ensure!(text.len() <= PERSONA_BYTES_MAX, "a persona has at most {PERSONA_BYTES_MAX} bytes");
    ensure!(
        !text.contains(|it: char| it.is_control() && !it.is_ascii_whitespace()),
        "the persona has a control character, as from an arrow key: write it again"
    );
    Ok(text)
}

/// Reads an audience; none for an owner whose id is not known yet.
pub(super) fn audience(channel: Channel, answer: &str) -> Result<Option<Audience>> {
    let is_id = match channel {
        Channel::Slack => {
            let is_plain = |it: u8| it.is_ascii_uppercase() || it.is_ascii_digit();
            answer.starts_with(['U', 'W']) && answer.len() <= 20 && answer.bytes().all(is_plain)
        }
        Channel::WhatsappCloud => answer.strip_prefix('+').is_some_and(is_number),
        // A phone number is no id.
        _ => answer.parse::<u64>().is_ok() && !answer.starts_with(['+', '0']),
    };
    let finds_owner = !matches!(channel, Channel::Slack | Channel::WhatsappCloud);
    let me = if finds_owner { "me, " } else { "" };
    match answer.to_lowercase().as_str() {
        "everyone" => Ok(Some(Audience::Everyone)),
        "me" if finds_owner => Ok(None),
        _ if is_id => Ok(Some(Audience::Me(answer.into()))),
        _ => bail!("write {me}everyone, or {}", channel.own_id()),
    }
}

pub fn read_secret(file: Option<&Path>) -> Result<Option<String>> {
    let Some(file) = file else { return Ok(None) };
    let text = Text::read(file, SECRET_BYTES_MAX)?.text;
    ensure!(!text.trim().is_empty(), "{} is empty", file.display());
    Ok(Some(text.trim().to_owned()))
}

/// Returns the provider, and whether it seems to need a key.
async fn ask_provider(args: &Setup) -> Result<(Provider, bool)> {
    if args.provider.is_none() {
        eprintln!("providers: {}", fleet_proto::providers::names());
    }
    let check = async |answer: &str| {
        let provider = Provider { workspace: args.workspace.clone(), ..Provider::parse(answer)? };
        let status = provider.request_models("").await?.status;
        let needs_key = !provider.is_local() || status == StatusCode::UNAUTHORIZED;
        Ok((provider, needs_key))
    };
    PROVIDER.ask(args.provider.as_deref(), check).await
}

/// Returns a model that has answered, or for which the provider has refused the key.
async fn ask_model(
    provider: &Provider,
    key: &str,
    models: &Models,
    stated: Option<&str>,
) -> Result<(String, ModelTrial)> {
    let lasting = models.iter().filter(|it| it.1.shutdown_date.is_none());
    let names: Vec<&str> = lasting.map(|it| it.0.as_str()).collect();
    let only = models.keys().next().map(String::as_str).filter(|_| models.len() == 1);
    let check = async |name: &str| {
        if matches!(name, "" | "?") {
            ensure!(!names.is_empty(), "the provider lists no models: write the name of one");
            bail!("models: {}", names.join(", "));
        }
        let trial = provider.try_model(key, name, false).await;
        ensure!(matches!(trial.state(), State::Answered | State::KeyRefused), trial.message);
        Ok((name.to_owned(), trial))
    };
    MODEL.ask(stated.or(only), check).await
}

/// Asks for both, because some providers check a key only when a model is called.
async fn ask_key_and_model(
    args: &Setup,
    provider: Provider,
    needs_key: bool,
    model: Option<&str>,
) -> Result<Model> {
    let from_file = read_secret(args.key_file.as_deref()).context(KEY.option)?;
    let may_ask = from_file.is_none() && terminal::is_present();
    let mut stated = (!(may_ask && needs_key)).then(|| from_file.unwrap_or_default());
    loop {
        let check = async |key: &str| Ok((key.to_owned(), provider.models(key).await?));
        let (key, models) = KEY.ask(stated.take().as_deref(), check).await?;
        let (name, trial) = ask_model(&provider, &key, &models, model).await?;
        if trial.state() == State::Answered {
            eprintln!("  {name} answers");
            let Listed { context_tokens, images, shutdown_date } =
                provider::entry(&models, &name).cloned().unwrap_or_default();
            if let Some(date) = shutdown_date {
                eprintln!(
                    "warning: the provider shuts {name} down on {}: change the bot's model by then",
                    date.escape_debug()
                );
            }
            let context_tokens = provider.loaded_context(&key, &name).await.or(context_tokens);
            let transcriber = provider::transcriber(&models);
            let takes_tools =
                provider.try_model(&key, &name, true).await.state() == State::Answered;
            if !takes_tools {
                eprintln!("  {name} has refused a tool, so the bot will not call a person");
            }
            return Ok(Model {
                provider,
                key,
                name,
                context_tokens,
                images,
                transcriber,
                takes_tools,
            });
        }
        ensure!(may_ask, "{}: {}", KEY.option, trial.message);
        eprintln!("  {}", trial.message);
    }
}

async fn ask_token(args: &Setup, server: Option<&str>, is_needed: bool) -> Result<Option<Account>> {
    let stated = read_secret(args.token_file.as_deref()).context(TOKEN.option)?;
    let check = async |token: &str| {
        if token.is_empty() && !is_needed {
            return Ok(None);
        }
        let account = Account::open(server, token).await?;
        if !args.replace {
            account.check_unused().await?;
        }
        eprintln!("  the bot is {}", account.link);
        Ok(Some(account))
    };
    let text = if is_needed { "Telegram token from @BotFather (hidden)" } else { TOKEN.text };
    Question { text, ..TOKEN }.ask(stated.as_deref(), check).await
}

async fn ask_audience(args: &Setup, account: &Account, bot_exists: bool) -> Result<Audience> {
    let check = async |answer: &str| match audience(Channel::Telegram, answer)? {
        Some(audience) => Ok(audience),
        None if bot_exists => {
            bail!(
                "the present bot would receive your message first: state your numeric Telegram id, \
                 which is `me` in the manifest, or run `fleet-cluster agent delete` before"
            )
        }
        None => {
            let id = account.learn_owner(Duration::from_secs(args.timeout)).await?;
            Ok(Audience::Me(id.to_string()))
        }
    };
    AUDIENCE.ask(args.audience.as_deref(), check).await
}

/// Refuses a model in whose context no message of the audience `me` would fit.
fn check_owner_context(name: &str, context_tokens: Option<u64>) -> Result<()> {
    let Some(tokens @ 1..SMALL_CONTEXT_TOKENS) = context_tokens else { return Ok(()) };
    let remedy: String = format!(
        "enlarge the server's context to {SMALL_CONTEXT_TOKENS} tokens, for Ollama by \
         OLLAMA_CONTEXT_LENGTH"
    );
    ensure!(
        tokens >= OWNER_CONTEXT_TOKENS_MIN,
        "{name} reads only {tokens} tokens at once, too few for the instructions and tools of the \
         audience `me`: {remedy}, or choose another model"
    );
    eprintln!("warning: instructions and tools fill most of {name}'s {tokens} tokens: {remedy}");
    Ok(())
}

/// Asks all questions that no option answers. A `way` comes with its steps at the service.
pub async fn ask_all(
    args: &Setup,
    runtime: &str,
    way: Option<(Way, String)>,
    bot_exists: bool,
) -> Result<Answers> {
    let mut has_web_chat = args.channel == Some(Channel::Web);
    ensure!(!has_web_chat || runtime == WEB_RUNTIME, "--channel web needs --runtime {WEB_RUNTIME}");
    let (provider, needs_key) = ask_provider(args).await?;
    if provider.is_local() {
        eprintln!("  each machine that may run the bot needs a server at {}", provider.url);
    }
    let model = ask_key_and_model(args, provider, needs_key, args.model.as_deref()).await?;
    let persona = match &args.persona {
        Some(text) => text.clone(),
        None => PERSONA.ask(None, async |answer: &str| persona(answer)).await?,
    };
    let mut chat = None;
    let server = args.telegram_server.as_deref();
    if let Some((way, steps)) = way {
        if args.token_file.is_none() {
            eprintln!("{steps}");
        }
        let server = args.channel_server.as_deref();
        let (opened, owner) =
            Box::pin(way.log_in(args, runtime, server, args.account.as_deref())).await?;
        chat = Some((opened, way.ask_audience(args, owner).await?));
    } else if matches!(args.channel, None | Some(Channel::Telegram))
        && let Some(account) = ask_token(args, server, args.channel.is_some()).await?
    {
        let audience = ask_audience(args, &account, bot_exists).await?;
        let mut opened = Chat::new(Channel::Telegram, account.server.as_deref());
        opened.add_secret("token", "telegram", account.token);
        chat = Some((opened, audience));
    } else if args.channel.is_none() && runtime == WEB_RUNTIME {
        let check = async |answer: &str| match answer.to_lowercase().as_str() {
            "yes" | "y" => Ok(true),
            "no" | "n" => Ok(false),
            _ => bail!("write yes or no"),
        };
        has_web_chat = WEB_CHAT.ask(None, check).await?;
    }
    if !has_web_chat && !matches!(chat, Some((_, Audience::Everyone))) {
        check_owner_context(&model.name, model.context_tokens)?;
    }
    let time_zone = args.time_zone.clone().unwrap_or_else(own_zone);
    eprintln!("  the bot's time zone is {time_zone}; `time_zone` in the manifest changes it");
    Ok(Answers { model, persona, chat, time_zone, has_web_chat })
}

/// Asks for the secrets that a manifest names and the cluster lacks.
pub async fn missing_secrets(
    args: &Setup,
    written: &Written,
    stored: &[String],
) -> Result<Secrets> {
    let is_missing = |name: &String| {
        if stored.contains(name) {
            eprintln!("the secret {name} keeps its value; `fleet-cluster secret set` replaces it");
        }
        !stored.contains(name)
    };
    let mut secrets = Secrets::new();
    if let Some(name) = written.key_secret().filter(is_missing) {
        let provider = written.provider();
        eprintln!("the key for {} is missing", provider.url);
        let model = ask_key_and_model(args, provider, true, Some(&written.model)).await?;
        ensure!(!model.key.is_empty(), "the manifest names the secret {name}: add --key-file");
        secrets.push((name, model.key));
    }
    let server = written.setting("server");
    if let Some(way) = written.way() {
        let keys = ["token", "app_token", "app_secret", "verify_token"];
        let missing: Vec<String> =
            keys.iter().filter_map(|key| written.setting(key)).filter(is_missing).collect();
        if !missing.is_empty() {
            // The cluster gives no secret back, and the trial of one may need the others.
            let account = written.setting("account");
            let (chat, _) = Box::pin(way.log_in(
                args,
                written.runtime(),
                server.as_deref(),
                account.as_deref(),
            ))
            .await?;
            secrets.extend(chat.secrets.into_iter().filter_map(|(key, _, value)| {
                Some((written.setting(key).filter(|name| missing.contains(name))?, value))
            }));
        }
    } else if let Some(name) = written.setting("token").filter(is_missing) {
        let account = ask_token(args, server.as_deref(), true).await?;
        secrets.extend(account.map(|account| (name, account.token)));
    }
    Ok(secrets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_gets_no_bot_whose_context_holds_no_message() {
        let refusal: String = check_owner_context("m", Some(4_096)).unwrap_err().to_string();
        assert!(refusal.contains("4096") && refusal.contains("OLLAMA_CONTEXT_LENGTH"), "{refusal}");
        for tokens in [None, Some(0), Some(8_192), Some(128_000)] {
            assert!(check_owner_context("m", tokens).is_ok(), "{tokens:?}");
        }
    }
}
