//! Moves secrets that a configuration has in plain text into the cluster's secrets.
//!
//! A runtime's definition names the keys that take a reference instead of the value.

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use fleet_client::Client;
use fleet_manifest::words::secrets::common_form;
use fleet_proto::v1::{
    Agent, AgentSpec, Fleet, Runtime, SecretReferences, SetSecretRequest,
    UpdateFleetAndAgentsRequest, change_service_client::ChangeServiceClient,
    secret_service_client::SecretServiceClient,
};
use serde_json::Value;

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
        api_version: fleet_proto::later_fields::API_VERSION,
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
    use fleet_manifest::words::secrets::{self, proposed_name};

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
        secrets::plain_keys(config, common_form(&[crate::mock::default_runtime()], &[]))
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
        let all = [crate::mock::default_runtime(), other];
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
