//! The command `setup`: leads from installed packages to a bot that answers.
//!
//! The steps are: create the cluster (`cluster.rs`), ask and check (`interview.rs`, `login.rs`),
//! write the manifest (`manifest.rs`), store the secrets, `apply`, and choose a target
//! (`backups.rs`). A repeated run skips the steps that are done, so the manifest is the command's
//! only state. Without `--replace`, a run only creates.

mod backups;
mod cluster;
mod http;
mod interview;
mod login;
mod manifest;
mod provider;
mod services;
mod telegram;
mod terminal;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use fleet_client::Client;
use fleet_proto::{
    resource,
    v1::{
        SetSecretRequest, agent::DesiredState, manifest_step::Kind,
        secret_service_client::SecretServiceClient,
    },
};
use fleet_types::AgentId;

use self::{login::Way, manifest::Written};
use crate::{
    args::{Global, seconds},
    client::{call, request_id},
    commands::{
        manifest::{
            apply::{Apply, apply},
            plan::quiet_plan,
        },
        secret,
    },
    exit::{self, Refused},
    lookup::{find_fleet, list_agents, list_secrets, parse_agent},
};

/// Arguments of `setup`.
#[derive(Parser)]
pub struct Setup {
    /// Name of the bot, in a fleet of its own
    #[arg(value_name = "FLEET/AGENT", default_value = "my/bot")]
    bot: String,
    /// The gateway [default: nanobot if it is installed, or else openclaw]
    #[arg(long, value_name = "NAME")]
    runtime: Option<String>,
    /// The manifest [default: FLEET.yaml]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Ask again, and overwrite the manifest, the bot and its secrets; the bot's HOME stays
    #[arg(long)]
    replace: bool,
    /// Address of this machine in a new cluster [default: its address on the default route]
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// Longest time for each wait, like 90s or 5m
    #[arg(long, default_value = "10m", value_parser = seconds, value_name = "TIME")]
    timeout: u64,
    /// Name of the model's provider, or the base URL of a server with OpenAI's API
    ///
    /// Providers: openai, anthropic, gemini, openrouter, mistral, groq, deepseek. Servers on this
    /// machine: ollama, llama.cpp, lmstudio, vllm. NAME=URL gives one of them another address.
    #[arg(long, value_name = "NAME|URL")]
    provider: Option<String>,
    /// File with the provider's API key; - for standard input
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// The provider's name for the model [default: its only model]
    #[arg(long, value_name = "NAME")]
    model: Option<String>,
    /// The bot's instructions, or @FILE
    #[arg(long, value_name = "TEXT")]
    persona: Option<String>,
    /// Chat service; the manifest takes further ones [default: telegram, if you give a token]
    #[arg(long)]
    channel: Option<Channel>,
    /// File with the bot's token from the chat service; - for standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// File with Slack's app-level token, for Socket Mode
    #[arg(long, value_name = "FILE")]
    app_token_file: Option<PathBuf>,
    /// Accept that Socket Mode loses the messages that arrive while the bot is away
    #[arg(long)]
    may_lose_messages: bool,
    /// File with the secret that signs webhooks: Slack's signing secret, or Meta's app secret
    #[arg(long, value_name = "FILE")]
    app_secret_file: Option<PathBuf>,
    /// File with a word that you invent, and with which Meta verifies the webhook
    #[arg(long, value_name = "FILE")]
    verify_token_file: Option<PathBuf>,
    /// Meta's id of the bot's phone number
    #[arg(long, value_name = "ID")]
    account: Option<String>,
    /// Another server with the API of Slack or Meta, for a bot with webhooks
    #[arg(long, value_name = "URL")]
    channel_server: Option<String>,
    /// People who may write to the bot: everyone, me, or your id at the chat service
    ///
    /// With `me` on Telegram, the command prints a link, and learns your id when you open the link.
    /// On Discord, `me` is the application's owner. Slack needs your member ID, and WhatsApp your
    /// number.
    #[arg(long, value_name = "WHO")]
    audience: Option<String>,
    /// Address of your own Bot API server
    #[arg(long, env = "FLEET_CLUSTER_TELEGRAM_SERVER", value_name = "URL")]
    telegram_server: Option<String>,
    /// Time zone of the bot, like Europe/Madrid [default: that of this machine]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Workspace for a key of Anthropic that belongs to none
    #[arg(long, value_name = "ID")]
    workspace: Option<String>,
    /// Target of the backups, `none` or `later` [default: ask on a lone node]
    #[arg(long, value_name = "LOCATION")]
    backup: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Channel {
    Telegram,
    Slack,
    Discord,
    #[value(name = "whatsapp_cloud", alias = "whatsapp-cloud")]
    WhatsappCloud,
    Web,
    None,
}

impl Channel {
    /// Returns the channel's key in a manifest.
    fn name(self) -> String {
        self.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
    }

    /// Describes the owner's id at the service.
    fn own_id(self) -> &'static str {
        match self {
            Self::Slack => "your member ID from your profile in Slack, like U012AB3CD",
            Self::Discord => "your numeric Discord id",
            Self::WhatsappCloud => "your number with its country code, like +15550100",
            Self::Telegram | Self::Web | Self::None => "your numeric Telegram id",
        }
    }
}

/// Secrets that are not stored yet: each name with its value.
type Secrets = Vec<(String, String)>;

fn refusal(text: String) -> anyhow::Error {
    Refused { text, exit: exit::REFUSED }.into()
}

/// Returns the names of a fleet's secrets that have a value.
async fn stored_secrets(client: &Client, id: &AgentId) -> Result<Vec<String>> {
    let all = list_secrets(client, Some(id.fleet.as_str())).await?.secrets;
    let stored = all.iter().filter(|secret| secret.version > 0);
    Ok(stored.map(|secret| crate::output::last(&secret.name).to_owned()).collect())
}

/// Refuses a fleet that is in use. Returns the runtime of the bot that `--replace` replaces.
async fn claim_fleet(client: &Client, args: &Setup, id: &AgentId) -> Result<Option<String>> {
    let fleet = id.fleet.as_str();
    let exists = find_fleet(client, fleet).await?.is_some();
    let agents = if exists { list_agents(client, Some(fleet)).await?.agents } else { Vec::new() };
    let way_out = "name a new fleet, as in `fleet-cluster setup other/bot`";
    if agents.iter().any(|agent| agent.name != resource::agent(id)) {
        return Err(refusal(format!("fleet {fleet} has other agents than {id}: {way_out}")));
    }
    if !args.replace && (exists || !stored_secrets(client, id).await?.is_empty()) {
        return Err(refusal(format!(
            "fleet {fleet} or its secrets exist already: {way_out}, or overwrite them \
             with --replace"
        )));
    }
    Ok(agents.first().and_then(|agent| Some(agent.spec.as_ref()?.runtime.clone())))
}

/// Refuses a manifest that would change anything, because the cluster may have the newer edits.
async fn check_only_creates(client: &Client, applying: &Apply, path: &Path) -> Result<()> {
    let harmless =
        [Kind::CreateFleet, Kind::CreateAgent, Kind::AddFile, Kind::WaitFor, Kind::NotStated];
    let plan = quiet_plan(client, &applying.manifest).await?;
    let Some(step) = plan.iter().find(|it| !harmless.contains(&it.kind)) else { return Ok(()) };
    let path = path.display();
    Err(refusal(format!(
        "{} differs from {path}: `fleet-cluster plan {path}` shows how, and `apply` makes the \
         change",
        step.name
    )))
}

async fn store(global: &Global, client: &Client, id: &AgentId, secrets: Secrets) -> Result<()> {
    let voters = secret::voters(global, client).await?;
    for (name, value) in secrets {
        let name = resource::secret(&id.fleet, &name.parse()?);
        let request = SetSecretRequest {
            name,
            value,
            request_id: request_id(),
            // The interview has tried the key, and the route may still lead to an earlier provider.
            allow_refused_key: true,
            ..Default::default()
        };
        call!(voters, SecretServiceClient::set_secret, request).await?;
    }
    Ok(())
}

/// Returns the user's next steps. Fails if the chat service cannot call the bot.
async fn next_steps(client: &Client, id: &AgentId, written: &Written) -> Result<String> {
    Ok(match written.way() {
        Some(way @ (Way::SlackWebhooks | Way::Cloud)) => {
            way.last_steps(id, Some(&cluster::working_domain(client, id).await?))
        }
        Some(way) => way.last_steps(id, None),
        None if written.channel() == Channel::Web => {
            format!("open its chat: fleet-cluster agent web-chat {id}")
        }
        None => format!("try it: fleet-cluster agent send {id} Hello"),
    })
}

/// Carries out `setup`.
pub async fn run(global: &Global, mut args: Setup) -> Result<ExitCode> {
    ensure!(args.bot.contains('/'), "a bot needs a fleet and a name: write {:.40}/bot", args.bot);
    let (id, _) = parse_agent(&args.bot)?;
    let path = args.file.clone().unwrap_or_else(|| format!("{}.yaml", id.fleet).into());
    ensure!(path != Path::new("-") && !path.is_dir(), "--file needs the name of a file");
    let shown = path.display();
    let mut applying = Apply::try_parse_from(["apply", &format!("--file={shown}")])?;
    applying.follow.timeout = args.timeout;
    interview::read_options(&mut args)?;

    let client;
    let secrets = if path.exists() && !args.replace {
        let written = Written::read(&path, &id)?;
        written.check_options(&args)?;
        eprintln!("going on with {shown}; --replace asks all questions again");
        client = cluster::connect(global, &args).await?;
        check_only_creates(&client, &applying, &path).await?;
        let stored = stored_secrets(&client, &id).await?;
        Box::pin(interview::missing_secrets(&args, &written, &stored)).await?
    } else {
        interview::check_complete(&args)?;
        manifest::draft(&path)?;
        client = cluster::connect(global, &args).await?;
        let present = claim_fleet(&client, &args, &id).await?;
        let runtime =
            cluster::runtime(&client, args.runtime.as_deref(), present.as_deref()).await?;
        let domain = cluster::domain(&client, args.channel).await?;
        let way = Way::choose(&args, &runtime, domain.as_deref())?;
        if way == Some(Way::SlackSocket) && !args.may_lose_messages {
            login::ask_for_loss()?;
        }
        let steps = way.map(|it| it.first_steps(&id, domain.as_deref())).transpose()?;
        let asking = interview::ask_all(&args, &runtime, way.zip(steps), present.is_some());
        let answers = Box::pin(asking).await?;
        // Somebody may have taken the name during the questions.
        claim_fleet(&client, &args, &id).await?;
        manifest::write(&path, &manifest::text(&id, &runtime, &answers)?, args.replace)?;
        eprintln!("wrote {shown}, which has no secrets");
        answers.secrets()
    };
    store(global, &client, &id, secrets).await?;
    Box::pin(apply(global, applying)).await.map(drop).inspect_err(|_| {
        eprintln!("{shown} and the secrets are saved: mend the error, and repeat this command");
    })?;
    let agents = list_agents(&client, Some(id.fleet.as_str())).await?.agents;
    if agents
        .iter()
        .any(|it| it.name == resource::agent(&id) && it.desired_state() == DesiredState::Stopped)
    {
        return Err(refusal(format!("{id} is stopped: run `fleet-cluster agent start {id}`")));
    }
    let steps = next_steps(&client, &id, &Written::read(&path, &id)?).await?;
    Box::pin(backups::choose(global, &client, args.backup.as_deref())).await?;
    eprintln!("{id} is set up. To change it, edit {shown} and run `fleet-cluster apply {shown}`");
    eprintln!("{steps}");
    Ok(ExitCode::SUCCESS)
}
