//! The six questions. Each answer comes from an option or the terminal, and is checked at once.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use fleet_control::leader::tasks::cron::{own_zone, zone_name};
use fleet_proto::v1::{ModelTrial, model_trial::State};
use fleet_text::Text;
use fleet_types::limits::{PERSONA_BYTES_MAX, SECRET_BYTES_MAX};
use http::StatusCode;

use super::{
    Channel, Secrets, Setup,
    http::base_url,
    manifest::{Answers, Audience, Model, Written},
    provider::{self, Listed, Models, Provider},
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
const AUDIENCE: Question<'_> =
    Question { text: "Who may write (me, or everyone)", option: "--audience", is_secret: false };
const WEB_CHAT: Question = Question {
    text: "Web chat for everyone who has its link (yes, or no)",
    option: "--channel",
    ..AUDIENCE
};
/// The gateway that has a web chat.
const WEB_RUNTIME: &str = "nanobot";

/// The instructions and tools for the audience `me` fill most of a smaller context.
const SMALL_CONTEXT_TOKENS: u64 = 16_000;

/// Checks the options that need no server, and reads the persona's file.
pub fn read_options(args: &mut Setup) -> Result<()> {
    args.provider.as_deref().map(Provider::parse).transpose().context(PROVIDER.option)?;
    args.audience.as_deref().map(audience).transpose().context(AUDIENCE.option)?;
    args.persona = args.persona.as_deref().map(persona).transpose().context(PERSONA.option)?;
    if let Some(stated) = &mut args.time_zone {
        *stated = zone_name(stated).with_context(|| {
            format!("--time-zone {stated:.60} is unknown: write one such as Europe/Madrid")
        })?;
    }
    let server = args.telegram_server.as_deref().map(base_url);
    args.telegram_server = server.transpose().context("--telegram-server")?;
    if args.token_file.is_some() || args.audience.is_some() {
        ensure!(
            args.channel != Some(Channel::Web),
            "--token-file and --audience belong to Telegram: a web chat is open to everyone"
        );
        ensure!(
            args.channel.replace(Channel::Telegram) != Some(Channel::None),
            "--token-file and --audience need a channel: leave out `--channel none`"
        );
    }
    ensure!(
        args.key_file.is_none() || args.key_file != args.token_file,
        "--key-file and --token-file need different files"
    );
    Ok(())
}

/// Names all options that a run without a terminal lacks, before the run changes anything.
pub fn check_complete(args: &Setup) -> Result<()> {
    let has_telegram = args.channel == Some(Channel::Telegram);
    let options = [
        (PROVIDER.option, args.provider.is_none()),
        (PERSONA.option, args.persona.is_none()),
        ("--token-file or `--channel none`", args.channel.is_none()),
        (TOKEN.option, has_telegram && args.token_file.is_none()),
        (AUDIENCE.option, has_telegram && args.audience.is_none()),
    ];
    let lacking: Vec<&str> = options.iter().filter(|it| it.1).map(|it| it.0).collect();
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
pub fn audience(answer: &str) -> Result<Option<Audience>> {
    match (answer.to_lowercase().as_str(), answer.parse()) {
        ("everyone", _) => Ok(Some(Audience::Everyone)),
        ("me", _) => Ok(None),
        // A phone number is no id.
        (_, Ok(id)) if !answer.starts_with(['+', '0']) => Ok(Some(Audience::Me(id))),
        _ => bail!("write me, everyone, or your numeric Telegram id"),
    }
}

fn read_secret(file: Option<&Path>) -> Result<Option<String>> {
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
            if let Some(tokens) = context_tokens.filter(|it| (1..SMALL_CONTEXT_TOKENS).contains(it))
            {
                eprintln!(
                    "warning: {name} reads only {tokens} tokens at once, and the audience `me` \
                     needs more: enlarge the server's context, for Ollama by OLLAMA_CONTEXT_LENGTH"
                );
            }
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
    let check = async |answer: &str| match audience(answer)? {
        Some(audience) => Ok(audience),
        None if bot_exists => {
            bail!(
                "the present bot would receive your message first: state your numeric Telegram id, \
                 which is `me` in the manifest, or run `fleet-cluster agent delete` before"
            )
        }
        None => Ok(Audience::Me(account.learn_owner(Duration::from_secs(args.timeout)).await?)),
    };
    AUDIENCE.ask(args.audience.as_deref(), check).await
}

/// Asks all questions that no option answers.
pub async fn ask_all(args: &Setup, runtime: &str, bot_exists: bool) -> Result<Answers> {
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
    let mut telegram = None;
    let server = args.telegram_server.as_deref();
    if matches!(args.channel, None | Some(Channel::Telegram))
        && let Some(account) = ask_token(args, server, args.channel.is_some()).await?
    {
        let audience = ask_audience(args, &account, bot_exists).await?;
        telegram = Some((account, audience));
    } else if args.channel.is_none() && runtime == WEB_RUNTIME {
        let check = async |answer: &str| match answer.to_lowercase().as_str() {
            "yes" | "y" => Ok(true),
            "no" | "n" => Ok(false),
            _ => bail!("write yes or no"),
        };
        has_web_chat = WEB_CHAT.ask(None, check).await?;
    }
    let time_zone = args.time_zone.clone().unwrap_or_else(own_zone);
    eprintln!("  the bot's time zone is {time_zone}; `time_zone` in the manifest changes it");
    Ok(Answers { model, persona, telegram, time_zone, has_web_chat })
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
    if let Some(name) = written.telegram("token").filter(is_missing) {
        let account = ask_token(args, written.telegram("server").as_deref(), true).await?;
        secrets.extend(account.map(|account| (name, account.token)));
    }
    Ok(secrets)
}
