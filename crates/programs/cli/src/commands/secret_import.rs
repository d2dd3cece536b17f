//! The command `secret import`, which stores the variables of a `.env` file as secrets.

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use fleet_client::Client;
use fleet_proto::v1::{
    ListSecretsResponse, SetSecretRequest, secret_service_client::SecretServiceClient,
};
use fleet_text::{Text, dotenv};
use fleet_types::limits::{FLEET_SECRETS_BYTES_MAX, SECRET_BYTES_MAX, TEXT_BYTES_MAX};

use super::{
    change::follow::{Follow, Followed, Trial, until_done},
    secret::{SET_MAX, display, is_on_its_way, parse, voters},
    secret_value::described,
};
use crate::{
    args::Global,
    client::{call, request_id},
    output::{columns, last, print},
};

/// Arguments of `secret import`.
#[derive(Parser)]
pub struct ImportSecrets {
    /// Fleet of the secrets; it need not exist yet
    fleet: String,
    /// File with lines like OPENAI_API_KEY=sk-1; - for standard input
    file: PathBuf,
    /// Store only this variable; may be repeated
    #[arg(long, value_name = "VARIABLE")]
    only: Vec<String>,
    /// Replace the key of a route even if its provider does not accept the new key
    #[arg(long)]
    allow_refused_key: bool,
    /// Largest number of agents that may be down at the same time [default: a tenth of the fleet]
    #[arg(long, value_name = "COUNT")]
    at_once: Option<u32>,
    /// The time of trial.
    #[command(flatten)]
    trial: Trial,
    /// Waiting for the agents.
    #[command(flatten)]
    follow: Follow,
}

/// Returns the variables to store with their values, by the resource names of their secrets.
fn read(args: &ImportSecrets) -> Result<BTreeMap<String, (String, String)>> {
    let text = Text::read(&args.file, TEXT_BYTES_MAX)?;
    let mut variables = dotenv::variables(&text)?;
    if let Some(absent) = args.only.iter().find(|only| variables.iter().all(|it| it.0 != **only)) {
        bail!("{} has no variable {absent}", text.name);
    }
    variables.retain(|(variable, _)| args.only.is_empty() || args.only.contains(variable));
    let mut secrets = BTreeMap::new();
    for (variable, value) in variables {
        if value.is_empty() {
            eprintln!("{variable} is left out, because its value is empty");
            continue;
        }
        let bytes = value.len();
        ensure!(
            bytes <= SECRET_BYTES_MAX,
            "{variable} has {bytes} bytes; at most {SECRET_BYTES_MAX} are possible"
        );
        let name = variable.to_lowercase().replace(['_', '.'], "-");
        let name = parse(&format!("{}/{}", args.fleet, name.trim_matches('-')));
        let name = name.with_context(|| format!("{variable} needs another name"))?;
        if let Some((other, _)) = secrets.insert(name, (variable.clone(), value)) {
            bail!("{other} and {variable} would be the same secret: rename one of them");
        }
    }
    ensure!(!secrets.is_empty(), "{} has no variable with a value", text.name);
    let bytes: usize = secrets.values().map(|(_, value)| value.len()).sum();
    ensure!(
        bytes <= FLEET_SECRETS_BYTES_MAX,
        "the values have {bytes} bytes, and a fleet has at most {FLEET_SECRETS_BYTES_MAX}: choose some with --only"
    );
    Ok(secrets)
}

/// Stores the variables of a file as secrets, and waits until the agents have them.
pub async fn run(global: &Global, client: &Client, args: ImportSecrets) -> Result<()> {
    let secrets = read(&args).context("nothing was stored")?;
    let voters = voters(global, client).await?.with_attempt(SET_MAX);
    let mut stored = ListSecretsResponse::default();
    let mut rows = Vec::new();
    let mut uses = Vec::new();
    let mut tried = Ok(());
    let (at_once, trial_seconds) = (args.at_once.unwrap_or_default(), args.trial.seconds());
    for (name, (variable, value)) in secrets {
        let row = vec![display(&name), variable.clone(), described(&value)];
        uses.push(format!("{variable}: {}", last(&name)));
        let request = SetSecretRequest {
            name,
            value,
            request_id: request_id(),
            trial_seconds,
            at_once,
            allow_refused_key: args.allow_refused_key,
        };
        let answer = call!(voters, SecretServiceClient::set_secret, request).await;
        let answer = answer.inspect_err(|_| {
            eprintln!(
                "{} secrets were stored before {variable}; import the file again",
                rows.len()
            );
        })?;
        tried = tried.and(super::secret::report_trials(&answer));
        stored.secrets.extend(answer.secret);
        rows.push(row);
    }
    print(global.output, "ListSecretsResponse", &stored, |_| {
        columns(&["SECRET", "VARIABLE", "VALUE"], rows)
    })?;
    if stored.secrets.iter().any(|secret| secret.agents == 0) {
        let names: Vec<&str> = stored.secrets.iter().map(|secret| last(&secret.name)).collect();
        eprintln!(
            "To give an agent these variables, write below it in a manifest:\n  secrets: [{}]\n  \
             secret_environment: {{{}}}",
            names.join(", "),
            uses.join(", ")
        );
    }
    let on_their_way = stored.secrets.iter().filter(|secret| is_on_its_way(secret));
    let mut numbers: Vec<u64> = on_their_way.map(|secret| secret.change_number).collect();
    numbers.dedup();
    let changes: Vec<Followed> =
        numbers.into_iter().map(|it| Followed::new(&args.fleet, it)).collect();
    until_done(client, &changes, args.follow).await.and(tried)
}
