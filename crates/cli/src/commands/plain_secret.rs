//! Finds secrets that a configuration has in plain text, and moves them into the cluster's secrets.
//!
//! OpenClaw takes a reference instead of the value in the keys that this file knows.

use anyhow::{Result, bail, ensure};
use clap::Parser;
use fleet_client::Client;
use fleet_proto::v1::{
    Agent, AgentSpec, Fleet, SetSecretRequest, UpdateFleetAndAgentsRequest,
    change_service_client::ChangeServiceClient, secret_service_client::SecretServiceClient,
};
use serde_json::{Map, Value, json};

use crate::{
    args::Global,
    client::{call, request_id},
    commands::{
        change::{
            effect,
            follow::{Follow, Followed, until_done},
            forget_ignored_environment,
        },
        secret::{display, parse, voters},
    },
    lookup::{get_agent, get_fleet, list_secrets},
};

/// Parts of an OpenClaw configuration in which references can stand for values.
const PARTS: [&str; 9] =
    ["agents", "channels", "cron", "memory", "models", "plugins", "talk", "tools", "tts"];
/// Names of the keys there whose values are secret.
const KEYS: [&str; 19] = [
    "accessToken",
    "apiKey",
    "apiPassword",
    "appPassword",
    "appSecret",
    "appToken",
    "authToken",
    "botSecret",
    "botToken",
    "clientSecret",
    "encryptKey",
    "password",
    "privateKey",
    "signingSecret",
    "token",
    "userToken",
    "verificationToken",
    "webhookSecret",
    "webhookToken",
];
/// Length of the shortest value that counts as a secret, in bytes. A shorter one, such as `none`,
/// stands for no secret.
const VALUE_BYTES_MIN: usize = 8;

/// Arguments of `secret move`.
#[derive(Parser)]
pub struct MoveSecret {
    /// The new secret
    #[arg(value_name = "FLEET/NAME")]
    secret: String,
    /// The key that has the value now, like models.providers.mine.apiKey
    #[arg(value_name = "KEY")]
    key: String,
    /// Agent of the fleet with that key in its own configuration; otherwise the fleet has it
    #[arg(long, value_name = "AGENT")]
    agent: Option<String>,
    /// Waiting for the agents.
    #[command(flatten)]
    follow: Follow,
}

/// Adds the dotted keys below `path` that have a secret in plain text.
fn search(path: &str, value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(entries) => {
            for (key, value) in entries {
                search(&format!("{path}.{key}"), value, found);
            }
        }
        Value::String(text) => {
            let name = path.rsplit('.').next().unwrap_or_default();
            let is_plain = text.len() >= VALUE_BYTES_MIN && !text.starts_with("${");
            if is_plain && KEYS.contains(&name) {
                found.push(path.to_owned());
            }
        }
        _ => {}
    }
}

/// Returns the dotted keys of an OpenClaw configuration that have a secret in plain text.
fn plain_keys(config_json: &str) -> Vec<String> {
    let config: Map<String, Value> = serde_json::from_str(config_json).unwrap_or_default();
    let mut found = Vec::new();
    for (part, value) in config.iter().filter(|(part, _)| PARTS.contains(&part.as_str())) {
        search(part, value, &mut found);
    }
    found
}

/// Returns a name for the secret behind a key, such as `mine-apikey`.
fn proposed_name(key: &str) -> String {
    let parts: Vec<&str> = key.split('.').collect();
    let last = parts[parts.len().saturating_sub(2)..].join("-").to_lowercase();
    last.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect()
}

/// Names the secrets that a fleet and its agents have in plain text, with the command that moves
/// each of them.
pub fn name_plain<'a>(
    fleet: &str,
    config: &str,
    agents: impl Iterator<Item = (&'a str, &'a Agent)>,
) {
    let line = |key: &String, agent: &str| {
        let name = proposed_name(key);
        eprintln!(
            "plain secret {fleet}: {key}: everybody who reads the configuration sees the value; \
             `fleet-cluster secret move {fleet}/{name} {key}{agent}`"
        );
    };
    plain_keys(config).iter().for_each(|key| line(key, ""));
    for (id, agent) in agents {
        let config = agent.spec.as_ref().map_or("", |spec| &spec.config_json);
        plain_keys(config).iter().for_each(|key| line(key, &format!(" --agent {id}")));
    }
}

/// Replaces the value at a dotted key by `new`, and returns the value.
fn replace(config: &mut Value, key: &str, new: Value) -> Option<String> {
    let place = key.split('.').try_fold(config, |value, part| value.get_mut(part))?;
    let old = place.as_str()?.to_owned();
    *place = new;
    Some(old)
}

/// Returns the configuration with a reference in place of the value at `key`, and the value.
fn with_reference(config_json: &str, key: &str, name: &str) -> Result<(String, String)> {
    let mut config: Value = serde_json::from_str(config_json).unwrap_or_default();
    let reference = json!({"source": "file", "provider": "fleet", "id": format!("/{name}")});
    let Some(value) = replace(&mut config, key, reference) else {
        bail!("the configuration has no text at {key}");
    };
    ensure!(!value.is_empty(), "the value at {key} is empty");
    Ok((config.to_string(), value))
}

/// Returns the agent as a request has it, with the reference in its own configuration.
async fn changed_agent(
    client: &Client,
    name: &str,
    key: &str,
    secret: &str,
) -> Result<(Agent, String)> {
    let mut agent = get_agent(client, name).await?.agent.unwrap_or_default();
    forget_ignored_environment(&mut agent);
    let spec = agent.spec.unwrap_or_default();
    let (config_json, value) = with_reference(&spec.config_json, key, secret)?;
    // Only this agent had the value, so its neighbours do not get the secret.
    let secrets = [spec.secrets, vec![secret.to_owned()]].concat();
    let spec = Some(AgentSpec { config_json, secrets, ..spec });
    Ok((Agent { name: agent.name, etag: agent.etag, spec, ..Agent::default() }, value))
}

/// Moves the value of a key from a configuration into a new secret.
pub async fn run(global: &Global, client: &Client, args: MoveSecret) -> Result<()> {
    let MoveSecret { secret, key, agent, follow } = args;
    let resource = parse(&secret)?;
    let (fleet_id, name) = secret.split_once('/').unwrap_or_default();
    let known = list_secrets(client, Some(fleet_id)).await?.secrets;
    if known.iter().any(|known| known.set_time.is_some() && display(&known.name) == secret) {
        bail!("secret {secret} exists already: choose another name");
    }
    let mut fleet: Fleet = get_fleet(client, fleet_id).await?.fleet.unwrap_or_default();
    let (agents, value) = match &agent {
        Some(agent) => {
            let agent = format!("fleets/{fleet_id}/agents/{agent}");
            let (agent, value) = changed_agent(client, &agent, &key, name).await?;
            (vec![agent], value)
        }
        None => {
            let (config, value) = with_reference(&fleet.config_json, &key, name)?;
            fleet.config_json = config;
            fleet.secrets.push(name.to_owned());
            (Vec::new(), value)
        }
    };
    let voters = voters(global, client).await?;
    let set =
        SetSecretRequest { name: resource, value, request_id: request_id(), ..Default::default() };
    call!(voters, SecretServiceClient::set_secret, set).await?;
    let request = UpdateFleetAndAgentsRequest {
        fleet: Some(fleet),
        agents,
        request_id: request_id(),
        ..UpdateFleetAndAgentsRequest::default()
    };
    let answer = call!(client, ChangeServiceClient::update_fleet_and_agents, request).await?;
    effect::lines(&answer.effects).iter().for_each(|line| eprintln!("{line}"));
    println!(
        "{key} refers to secret {secret} now. Add {name} to `secrets` in your manifest, and write the reference there:\n  \
         {{source: file, provider: fleet, id: /{name}}}\n\
         The old value stays in logs, snapshots and \
         HOMEs: replace it at its provider, and store the new one with `fleet-cluster secret set \
         {secret}`"
    );
    until_done(client, &[Followed::new(fleet_id, answer.change_number)], follow).await
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = r#"{
        "models": {"providers": {
            "mine": {"apiKey": "sk-12345678", "baseUrl": "https://models.example.com"},
            "local": {"apiKey": "none"},
            "other": {"apiKey": "${OTHER_KEY_OF_MINE}"},
            "safe": {"apiKey": {"source": "file", "provider": "fleet", "id": "/safe"}}
        }},
        "channels": {"telegram": {"botToken": "123456:abcdef"}},
        "hooks": {"token": "takes no reference"}
    }"#;

    #[test]
    fn plain_values_are_found_where_references_can_stand() {
        let keys = ["channels.telegram.botToken", "models.providers.mine.apiKey"];
        assert_eq!(plain_keys(CONFIG), keys);
        assert_eq!(keys.map(proposed_name), ["telegram-bottoken", "mine-apikey"]);
        assert!(plain_keys("").is_empty());
    }

    #[test]
    fn a_reference_takes_the_place_of_a_value() {
        let key = "models.providers.mine.apiKey";
        let (config, value) = with_reference(CONFIG, key, "openai").unwrap();
        assert_eq!(value, "sk-12345678");
        assert!(
            !config.contains("sk-12345678") && config.contains(r#""id":"/openai""#),
            "{config}"
        );
        assert_eq!(plain_keys(&config), ["channels.telegram.botToken"]);
        let missing = with_reference(CONFIG, "models.providers.gone.apiKey", "x").unwrap_err();
        assert!(missing.to_string().contains("no text at models.providers.gone.apiKey"));
    }
}
