//! The `secret` commands.

use std::{
    io::{Write, stdin, stdout},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Result, bail};
use clap::Subcommand;
use fleet_client::Client;
use fleet_proto::{
    resource,
    v1::{
        self, DeleteSecretRequest, ReplaceSealingKeyRequest, ReplaceSealingKeyResponse, Role,
        SetSecretRequest, model_trial::State as Verdict,
        secret_service_client::SecretServiceClient,
    },
};
use fleet_types::{FleetName, SecretName};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::{
    args::Global,
    client::{call, client, client_to, request_id},
    commands::{
        change::follow::{Follow, Followed, Trial, until_done},
        plain_secret::{self, MoveSecret},
        secret_import::{self, ImportSecrets},
        secret_value,
    },
    lookup::{list_nodes, list_secrets},
    output::{age, columns, number_of, print},
};

/// Longest time for one attempt to replace the key.
const REPLACE_MAX: Duration = Duration::from_secs(600);
/// Longest time for one attempt to store a value. The leader may try a route's key for 200 s, and
/// each repeat of the call would begin that trial anew.
pub const SET_MAX: Duration = Duration::from_secs(230);

/// The `secret` commands.
#[derive(Subcommand)]
pub enum Secret {
    /// Store the value of a secret, such as an API key, or replace it
    ///
    /// One agent of the fleet gets a new value first. When this agent is well, the others follow.
    ///
    /// The value comes from standard input, so that it is in no list of processes and in no history
    /// of a shell. From a terminal, the command asks for the value. A single line loses its line
    /// break, and a value of several lines stays as it is.
    ///
    /// Example: `fleet-cluster secret set shop/openai < key.txt`
    Set {
        /// The secret; its fleet need not exist yet
        #[arg(value_name = "FLEET/NAME")]
        secret: String,
        /// Keep every byte, also a byte order mark and the line break after a single line
        #[arg(long)]
        exact: bool,
        /// Replace the key of a route even if its provider does not accept the new key
        #[arg(long)]
        allow_refused_key: bool,
        /// Largest number of agents that may be down at the same time [default: a tenth of the
        /// fleet]
        #[arg(long, value_name = "COUNT")]
        at_once: Option<u32>,
        /// The time of trial.
        #[command(flatten)]
        trial: Trial,
        /// Waiting for the agents.
        #[command(flatten)]
        follow: Follow,
    },
    /// Store each variable of a .env file as a secret
    ///
    /// `OPENAI_API_KEY` becomes the secret `openai-api-key`.
    ///
    /// Example: `fleet-cluster secret import shop .env`
    Import(ImportSecrets),
    /// Take a value that a configuration has in plain text over into a secret
    ///
    /// The configuration then refers to the secret, as OpenClaw understands it. `plan` names such
    /// values.
    ///
    /// Example: `fleet-cluster secret move shop/openai models.providers.mine.apiKey`
    Move(MoveSecret),
    /// List secrets without their values, and those that are named and have no value
    #[command(alias = "ls")]
    List {
        /// List only the secrets of this fleet
        fleet: Option<String>,
        /// The fleet as an option, because other commands take it so.
        #[arg(long = "fleet", value_name = "FLEET", hide = true, conflicts_with = "fleet")]
        named: Option<String>,
    },
    /// Delete a secret that no fleet or agent names
    #[command(aliases = ["rm", "remove", "del"])]
    Delete {
        /// The secret
        #[arg(value_name = "FLEET/NAME")]
        secret: String,
    },
    /// Encrypt all secrets with a new key, and print the new recovery code
    ///
    /// The key also encrypts the texts of tasks and schedules, stored webhooks, the targets of
    /// notifiers and the credentials for backups. Every voter must be up. No agent restarts.
    ///
    /// Earlier backups keep their recovery code, and the target for backups keeps its password.
    /// After a theft, run `backup off` first.
    ReplaceKey,
}

/// Returns the resource name of a secret like `shop/openai`.
pub fn parse(secret: &str) -> Result<String> {
    let Some((fleet, name)) = secret.split_once('/') else {
        bail!("{secret:?} is not the name of a secret: write FLEET/NAME, like shop/openai");
    };
    let (fleet, name): (FleetName, SecretName) = (fleet.parse()?, name.parse()?);
    Ok(resource::secret(&fleet, &name))
}

/// Returns the short form of a secret's resource name, like `shop/openai`.
pub fn display(name: &str) -> String {
    name.trim_start_matches("fleets/").replace("/secrets/", "/")
}

/// Reads a line from the terminal and does not show what is typed.
pub fn ask(question: &str) -> Result<String> {
    let usual = tcgetattr(stdin())?;
    let mut silent = usual.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    tcsetattr(stdin(), OptionalActions::Flush, &silent)?;
    // Ask only now, so that nothing of the answer can be shown.
    print!("{question}");
    stdout().flush()?;
    let mut line = String::new();
    let read = stdin().read_line(&mut line);
    // Drop further lines of a pasted text, because the shell would execute them.
    tcsetattr(stdin(), OptionalActions::Flush, &usual)?;
    println!();
    read?;
    Ok(line)
}

/// Returns a connection to the voters only.
///
/// TLS ends at the node that receives a call, and a worker must not see the value of a secret.
pub async fn voters(global: &Global, client: &Client) -> Result<Client> {
    let nodes = list_nodes(client).await?.nodes.into_iter();
    let voters = nodes.filter(|node| node.role() == Role::Voter);
    client_to(global, voters.map(|node| node.api_address).collect())
}

/// Returns whether a change is bringing the value of a secret to agents.
pub fn is_on_its_way(secret: &v1::Secret) -> bool {
    secret.change_number > 0
}

/// Returns which values the agents have, like `2` or `2 (1 agent), 1 (3 agents)`.
fn in_force(secret: &v1::Secret) -> String {
    let value = |version: &u64| if *version == 0 { "none".into() } else { version.to_string() };
    let with_count = |(version, agents): (&u64, &u32)| {
        format!("{} ({})", value(version), number_of(*agents as usize, "agent"))
    };
    let mut text = match secret.agents_by_version.first_key_value() {
        None => "-".into(),
        Some((version, _)) if secret.agents_by_version.len() == 1 => value(version),
        Some(_) => {
            secret.agents_by_version.iter().rev().map(with_count).collect::<Vec<_>>().join(", ")
        }
    };
    if secret.change_number > 0 {
        let state = if secret.change_stopped { "has stopped" } else { "runs" };
        text += &format!("; change {} {state}", secret.change_number);
    }
    text
}

/// Returns what a value means for the agents.
fn stored(stored: &v1::Secret, is_unchanged: bool) -> String {
    let (name, version) = (display(&stored.name), stored.version);
    if is_unchanged {
        return format!("{name} is unchanged: this is its value number {version}");
    }
    if !stored.routes.is_empty() {
        let routes = stored.routes.join(", ");
        return format!(
            "{name} has value number {version} now, which route {routes} uses within seconds"
        );
    }
    if stored.agents > 0 && !is_on_its_way(stored) {
        return format!("{name} has value number {version} again, which its agents have already");
    }
    if stored.agents == 0 {
        return format!(
            "{name} is stored. Agents get it once they or their fleet name it: `--secret`, or \
             `secrets` in a manifest"
        );
    }
    let agents = match stored.agents {
        1 => "1 agent gets it".to_owned(),
        agents => format!("{agents} agents get it, one of them first"),
    };
    format!("{name} has value number {version} now, and {agents}")
}

/// Prints the results of the trial calls with a new key. Fails if bots no longer answer.
pub fn report_trials(answer: &v1::SetSecretResponse) -> Result<()> {
    for (route, trial) in &answer.route_trials {
        let why = &trial.message;
        match trial.state() {
            Verdict::Answered => eprintln!("route {route}: the provider has answered a test call"),
            Verdict::KeyRefused => eprintln!("warning: route {route}: {why}"),
            _ => eprintln!("note: route {route}: the key is not confirmed: {why}"),
        }
    }
    if let Some(secret) = answer.secret.as_ref().filter(|_| answer.breaks_bots) {
        bail!(
            "the value is stored, and bots cannot answer with it: run `fleet-cluster secret set \
             {}` with a working key",
            display(&secret.name)
        );
    }
    Ok(())
}

fn table(secrets: &[v1::Secret]) -> String {
    let rows = secrets.iter().map(|secret| {
        vec![
            display(&secret.name),
            if secret.version == 0 { "missing".into() } else { secret.version.to_string() },
            age(secret.set_time.as_ref()),
            secret.agents.to_string(),
            if secret.routes.is_empty() {
                in_force(secret)
            } else {
                format!("for route {}", secret.routes.join(", "))
            },
        ]
    });
    columns(&["SECRET", "VERSION", "AGE", "AGENTS", "IN FORCE"], rows)
}

/// Names the secrets that have no value yet, with the command that stores one.
pub async fn name_missing(client: &Client, fleet: &str, names: &[String]) -> Result<()> {
    fleet_manifest::words::secrets::name_missing(client, &crate::output::note, fleet, names).await
}

async fn replace_key(global: &Global, client: &Client) -> Result<()> {
    let voters: Client = voters(global, client).await?.with_attempt(REPLACE_MAX);
    let request: ReplaceSealingKeyRequest = ReplaceSealingKeyRequest { request_id: request_id() };
    let answer: ReplaceSealingKeyResponse =
        call!(voters, SecretServiceClient::replace_sealing_key, request).await?;
    eprintln!(
        "a new key encrypts {}. Keep the new recovery code APART from these machines, and the \
         previous code for earlier backups",
        number_of(answer.values as usize, "value")
    );
    if answer.unreadable_values > 0 {
        let values: String = number_of(answer.unreadable_values as usize, "value");
        eprintln!("warning: no key decrypts {values}; set the secrets and the targets again");
    }
    if !answer.backup_location.is_empty() {
        eprintln!(
            "warning: the backups at {} keep their password, and will have the new key. For a new \
             password, run `fleet-cluster backup to` with a new location",
            answer.backup_location
        );
    }
    print(global.output, "ReplaceSealingKeyResponse", &answer, |_| {
        let mut text: String = format!("recovery code: {}", answer.recovery_code);
        if !answer.backup_password.is_empty() {
            text += &format!("\npassword of the backups, unchanged: {}", answer.backup_password);
        }
        text
    })
}

/// Carries out a `secret` command.
pub async fn run(global: &Global, command: Secret) -> Result<ExitCode> {
    let client = client(global)?;
    match command {
        Secret::Set { secret, exact, allow_refused_key, at_once, trial, follow } => {
            let name = parse(&secret)?;
            let (value, request_id) = (secret_value::read(&secret, exact)?, request_id());
            let voters = voters(global, &client).await?.with_attempt(SET_MAX);
            let (at_once, trial_seconds) = (at_once.unwrap_or_default(), trial.seconds());
            let request = SetSecretRequest {
                name,
                value,
                request_id,
                trial_seconds,
                at_once,
                allow_refused_key,
            };
            let answer = call!(voters, SecretServiceClient::set_secret, request).await?;
            let shown = answer.secret.clone().unwrap_or_default();
            print(global.output, "SetSecretResponse", &answer, |_| {
                stored(&shown, answer.unchanged)
            })?;
            report_trials(&answer)?;
            if is_on_its_way(&shown) {
                let fleet = secret.split('/').next().unwrap_or_default();
                until_done(&client, &[Followed::new(fleet, shown.change_number)], follow).await?;
            }
        }
        Secret::Import(args) => secret_import::run(global, &client, args).await?,
        Secret::Move(args) => plain_secret::run(global, &client, args).await?,
        Secret::ReplaceKey => replace_key(global, &client).await?,
        Secret::List { fleet, named } => {
            let all = list_secrets(&client, fleet.or(named).as_deref()).await?;
            print(global.output, "ListSecretsResponse", &all, |_| table(&all.secrets))?;
        }
        Secret::Delete { secret } => {
            let (name, request_id) = (parse(&secret)?, request_id());
            let request = DeleteSecretRequest { name, request_id };
            call!(client, SecretServiceClient::delete_secret, request).await?;
            eprintln!("secret {secret} is deleted");
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_have_the_names_of_their_fleets() {
        let name = parse("shop/openai").unwrap();
        assert_eq!(
            (name.as_str(), display(&name).as_str()),
            ("fleets/shop/secrets/openai", "shop/openai")
        );
        assert!(parse("openai").unwrap_err().to_string().contains("FLEET/NAME"));
        assert!(parse("shop/OPENAI").is_err());
    }
}
