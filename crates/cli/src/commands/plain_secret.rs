//! Finds secrets that a configuration has in plain text, and moves them into the cluster's secrets.
//!
//! A runtime's definition names the keys that take a reference instead of the value.

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use fleet_client::Client;
use fleet_proto::v1::{
    Agent, AgentSpec, Fleet, Runtime, SecretReferences, SetSecretRequest,
    UpdateFleetAndAgentsRequest, change_service_client::ChangeServiceClient,
    secret_service_client::SecretServiceClient,
};
use serde_json::{Map, Value};

use crate::{
    args::Global,
    client::{call, request_id},
    commands::{
        change::{
            effect,
            follow::{Follow, Followed, until_done},
            forget_ignored_environment,
        },
        runtimes,
        secret::{display, parse, voters},
    },
    lookup::{get_agent, get_fleet, list_agents, list_secrets},
};

/// Length of the shortest value that counts as a secret, in bytes. A shorter one, such as `none`,
/// stands for no secret.
const VALUE_BYTES_MIN: usize = 8;
/// Built-in runtimes without a configuration file, whose agents never see a reference.
const WITHOUT_CONFIG: [&str; 2] = ["exec", "command"];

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

/// Returns the form of references that the runtimes of all `agents` take; none if they have no
/// common form. Without agents, the first runtime decides.
fn common_form<'a>(runtimes: &'a [Runtime], agents: &[&Agent]) -> Option<&'a SecretReferences> {
    let is_used = |runtime: &&Runtime| -> bool {
        agents.iter().any(|it| it.spec.as_ref().is_some_and(|it| it.runtime == runtime.name))
    };
    let mut used =
        runtimes.iter().filter(is_used).filter(|it| !WITHOUT_CONFIG.contains(&it.name.as_str()));
    let first: &Runtime = if agents.is_empty() { runtimes.first()? } else { used.next()? };
    let form: &SecretReferences = first.secret_references.as_ref()?;
    let is_same = |other: &SecretReferences| other.template_json == form.template_json;
    used.all(|it| it.secret_references.as_ref().is_some_and(is_same)).then_some(form)
}

/// Adds the dotted keys below `path` that have a secret in plain text.
fn search(path: &str, value: &Value, keys: &[String], found: &mut Vec<String>) {
    match value {
        Value::Object(entries) => {
            for (key, value) in entries {
                search(&format!("{path}.{key}"), value, keys, found);
            }
        }
        Value::String(text) => {
            let name = path.rsplit('.').next().unwrap_or_default();
            let is_plain = text.len() >= VALUE_BYTES_MIN && !text.starts_with("${");
            if is_plain && keys.iter().any(|key| key == name) {
                found.push(path.to_owned());
            }
        }
        _ => {}
    }
}

/// Returns the dotted keys of a configuration that have a secret in plain text.
fn plain_keys(config_json: &str, form: Option<&SecretReferences>) -> Vec<String> {
    let Some(SecretReferences { parts, keys, .. }) = form else { return Vec::new() };
    let config: Map<String, Value> = serde_json::from_str(config_json).unwrap_or_default();
    let mut found = Vec::new();
    for (part, value) in config.iter().filter(|(part, _)| parts.is_empty() || parts.contains(part))
    {
        search(part, value, keys, &mut found);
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
    runtimes: &[Runtime],
    fleet: &str,
    config: &str,
    agents: impl Iterator<Item = (&'a str, &'a Agent)>,
) {
    // The default runtime's names of keys also find the secrets of runtimes without references.
    let usual: Option<&SecretReferences> = common_form(runtimes, &[]);
    let warn = |config: &str, readers: &[&Agent], option: &str| {
        let form: Option<&SecretReferences> = common_form(runtimes, readers);
        for key in plain_keys(config, form.or(usual)) {
            let name: String = proposed_name(&key);
            let advice: String = match form {
                Some(_) => format!("`fleet-cluster secret move {fleet}/{name} {key}{option}`"),
                None => format!("use `fleet-cluster secret set {fleet}/{name}` and --secret-env"),
            };
            eprintln!(
                "plain secret {fleet}: {key}: everybody who reads the configuration sees the \
                 value; {advice}"
            );
        }
    };
    let (ids, agents): (Vec<&str>, Vec<&Agent>) = agents.unzip();
    warn(config, &agents, "");
    for (id, agent) in ids.into_iter().zip(agents) {
        let config = agent.spec.as_ref().map_or("", |spec| &spec.config_json);
        warn(config, &[agent], &format!(" --agent {id}"));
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
fn with_reference(config_json: &str, key: &str, reference: &Value) -> Result<(String, String)> {
    let mut config: Value = serde_json::from_str(config_json).unwrap_or_default();
    let Some(value) = replace(&mut config, key, reference.clone()) else {
        bail!("the configuration has no text at {key}");
    };
    ensure!(!value.is_empty(), "the value at {key} is empty");
    Ok((config.to_string(), value))
}

/// Returns the agent as a request has it, with the reference in its own configuration.
fn changed_agent(
    mut agent: Agent,
    key: &str,
    secret: &str,
    reference: &Value,
) -> Result<(Agent, String)> {
    forget_ignored_environment(&mut agent);
    let spec = agent.spec.unwrap_or_default();
    let (config_json, value) = with_reference(&spec.config_json, key, reference)?;
    // Only this agent had the value, so its neighbours do not get the secret.
    let secrets = [spec.secrets, vec![secret.to_owned()]].concat();
    let spec = Some(AgentSpec { config_json, secrets, ..spec });
    Ok((Agent { name: agent.name, etag: agent.etag, spec, ..Agent::default() }, value))
}

/// Returns the reference to the secret `name` that all `agents` understand.
fn reference_for(runtimes: &[Runtime], agents: &[Agent], name: &str) -> Result<Value> {
    let agents: Vec<&Agent> = agents.iter().collect();
    let form: &SecretReferences = common_form(runtimes, &agents).context(
        "the runtimes of these agents have no common form for references to secrets: store the \
         value with `secret set`, and give it to each agent with --secret-env",
    )?;
    Ok(form.template_json.replace("{name}", name).parse()?)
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
    let mut readers: Vec<Agent> = match &agent {
        Some(agent) => {
            let agent: String = format!("fleets/{fleet_id}/agents/{agent}");
            vec![get_agent(client, &agent).await?.agent.unwrap_or_default()]
        }
        None => list_agents(client, Some(fleet_id)).await?.agents,
    };
    let reference: Value = reference_for(&runtimes::list(client).await?, &readers, name)?;
    let (agents, value) = match agent.and(readers.pop()) {
        Some(agent) => {
            let (agent, value) = changed_agent(agent, &key, name, &reference)?;
            (vec![agent], value)
        }
        None => {
            let (config, value) = with_reference(&fleet.config_json, &key, &reference)?;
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
         {reference}\n\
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

    fn plain_keys(config: &str) -> Vec<String> {
        super::plain_keys(config, common_form(&[runtimes::default_runtime().unwrap()], &[]))
    }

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
        let other = Runtime { name: "other".into(), ..Runtime::default() };
        let all = [runtimes::default_runtime().unwrap(), other];
        let agents = all.clone().map(|it| Agent {
            spec: Some(AgentSpec { runtime: it.name, ..AgentSpec::default() }),
            ..Agent::default()
        });
        assert!(reference_for(&all, &agents, "openai").is_err(), "one agent would lose its key");
        let reference = reference_for(&all, &agents[..1], "openai").unwrap();
        let (config, value) = with_reference(CONFIG, key, &reference).unwrap();
        assert_eq!(value, "sk-12345678");
        assert!(
            !config.contains("sk-12345678") && config.contains(r#""id":"/openai""#),
            "{config}"
        );
        assert_eq!(plain_keys(&config), ["channels.telegram.botToken"]);
        let missing =
            with_reference(CONFIG, "models.providers.gone.apiKey", &reference).unwrap_err();
        assert!(missing.to_string().contains("no text at models.providers.gone.apiKey"));
    }
}
