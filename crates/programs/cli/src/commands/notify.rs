//! The `notify` commands.

use std::{process::ExitCode, time::Duration};

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand, ValueEnum};
use fleet_client::Client;
use fleet_proto::v1::{
    CreateNotifierRequest, DeleteNotifierRequest, ListNotifiersRequest, Notifier, NotifierTarget,
    TestNotifierRequest, notifier, notifier_service_client::NotifierServiceClient,
};

use super::secret_value;
use crate::{
    args::Global,
    client::{call, client, request_id},
    output::{age, columns, last, print, short},
};

/// Longest time for a call that sends a message. The leader waits 10 s for the target.
const SENDING_MAX: Duration = Duration::from_secs(20);

/// The `notify` commands.
#[derive(Subcommand)]
pub enum Notify {
    /// Add a notifier, after its target has accepted a test message
    ///
    /// The command reads the target's address from standard input, because the address is a secret.
    /// For Telegram, it reads the token of the bot.
    ///
    /// Example: `fleet-cluster notify add telegram --chat -100123 < token.txt`
    #[command(alias = "create")]
    Add(Add),
    /// List the notifiers, and whether their latest messages arrived
    #[command(alias = "ls")]
    List,
    /// Send a test message
    Test {
        /// Name of the notifier
        name: String,
    },
    /// Delete a notifier
    #[command(aliases = ["rm", "remove"])]
    Delete {
        /// Name of the notifier
        name: String,
    },
}

/// Arguments of `notify add`.
#[derive(Parser)]
pub struct Add {
    /// The kind of the target
    #[arg(value_enum, ignore_case = true)]
    kind: Kind,
    /// Name of the notifier [default: KIND, FLEET-KIND, or PREFIXlifecycle]
    #[arg(long)]
    name: Option<String>,
    /// Tell the target only of the problems of this fleet, as for its owner
    #[arg(long)]
    fleet: Option<String>,
    /// Id of the chat of Telegram, like -100123
    #[arg(long, allow_hyphen_values = true, required_if_eq("kind", "telegram"))]
    chat: Option<String>,
    /// Address of the Bot API of Telegram
    #[arg(long, default_value = "https://api.telegram.org", value_name = "URL")]
    api: String,
    /// Sign the requests to a webhook, and print the new key
    #[arg(long)]
    sign: bool,
    /// Tell a webhook when fleets are ready, suspended, resumed and purged, and of no problems
    #[arg(long, conflicts_with = "fleet")]
    lifecycle: bool,
    /// Limit --lifecycle to the fleets whose names begin like this, such as shop-
    #[arg(long, requires = "lifecycle", value_name = "PREFIX")]
    fleet_prefix: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    /// A chat with a bot of Telegram
    Telegram,
    /// A webhook of Discord
    Discord,
    /// An incoming webhook of Slack
    Slack,
    /// Any server that takes JSON
    Webhook,
    /// A service that raises an alarm when the cluster stops calling it once a minute
    Heartbeat,
}

fn target(args: &Add) -> Result<NotifierTarget> {
    let kind = match args.kind {
        Kind::Telegram => notifier::Kind::Telegram,
        Kind::Discord => notifier::Kind::Discord,
        Kind::Slack => notifier::Kind::Slack,
        Kind::Webhook => notifier::Kind::Webhook,
        Kind::Heartbeat => notifier::Kind::Heartbeat,
    };
    let is_telegram = kind == notifier::Kind::Telegram;
    let secret =
        secret_value::read(if is_telegram { "the bot's token" } else { "the address" }, false)?;
    let mut url = secret.trim().to_owned();
    if is_telegram {
        let is_token = url.contains(':')
            && url.chars().all(|it| it.is_ascii_alphanumeric() || ":_-".contains(it));
        ensure!(is_token, "standard input has no token of a bot, which looks like 123456:ABC-def");
        url = format!("{}/bot{url}/sendMessage", args.api.trim_end_matches('/'));
    }
    let signing_key = args.sign.then(|| const_hex::encode(rand::random::<[u8; 32]>()));
    Ok(NotifierTarget {
        kind: kind.into(),
        url,
        chat: args.chat.clone().unwrap_or_default(),
        signing_key: signing_key.unwrap_or_default(),
    })
}

async fn add(client: &Client, args: Add) -> Result<()> {
    let target = target(&args)?;
    let signing_key = target.signing_key.clone();
    let mut usual_name = short(target.kind().as_str_name());
    if let Some(fleet) = &args.fleet {
        usual_name = format!("{fleet}-{usual_name}");
    }
    let fleet_prefix: String = args.fleet_prefix.unwrap_or_default();
    if args.lifecycle {
        fleet_manifest::older_leader::require_for(client, "--lifecycle").await?;
        usual_name = format!("{fleet_prefix}lifecycle");
    }
    let name = args.name.unwrap_or(usual_name);
    let request = CreateNotifierRequest {
        notifier_id: name.clone(),
        target: Some(target),
        lifecycle: args.lifecycle.then_some(notifier::Lifecycle { fleet_prefix }),
        fleet: args.fleet.map(|fleet| format!("fleets/{fleet}")).unwrap_or_default(),
        request_id: request_id(),
    };
    call!(client, NotifierServiceClient::create_notifier, request).await?;
    eprintln!("notifier {name} is added, and its target has accepted a test message");
    if !signing_key.is_empty() {
        eprintln!("the key of its signatures cannot be shown again:");
        println!("{signing_key}");
    }
    Ok(())
}

fn table(notifiers: &[Notifier]) -> String {
    let rows = notifiers.iter().map(|it| {
        let mut kind = short(it.kind().as_str_name());
        if !it.fleet.is_empty() {
            kind = format!("{kind} for fleet {}", last(&it.fleet));
        }
        if let Some(lifecycle) = &it.lifecycle {
            kind = format!("{kind} for the lifecycle of {}*", lifecycle.fleet_prefix);
        }
        vec![last(&it.name).to_owned(), kind, age(it.success_time.as_ref()), it.failure.clone()]
    });
    columns(&["NOTIFIER", "KIND", "LAST SENT", "FAILURE"], rows)
}

/// Carries out a `notify` command.
pub async fn run(global: &Global, command: Notify) -> Result<ExitCode> {
    let client = client(global)?;
    // Find a node that answers first, because the long calls would wait long for a dead node.
    let request = ListNotifiersRequest {};
    let all = call!(client, NotifierServiceClient::list_notifiers, request).await?;
    let client = client.with_attempt(SENDING_MAX);
    match command {
        Notify::Add(args) => add(&client, args).await?,
        Notify::List => {
            print(global.output, "ListNotifiersResponse", &all, |_| table(&all.notifiers))?
        }
        Notify::Test { name } => {
            let request = TestNotifierRequest { name: format!("notifiers/{name}") };
            call!(client, NotifierServiceClient::test_notifier, request).await?;
            eprintln!("the target of notifier {name} has accepted a test message");
        }
        Notify::Delete { name } => {
            let request = DeleteNotifierRequest {
                name: format!("notifiers/{name}"),
                request_id: request_id(),
            };
            call!(client, NotifierServiceClient::delete_notifier, request).await?;
            eprintln!("notifier {name} is deleted");
        }
    }
    Ok(ExitCode::SUCCESS)
}
