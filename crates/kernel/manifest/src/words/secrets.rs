//! Warns of secrets that have no value yet, and of secrets that a configuration has in plain text.

use anyhow::Result;
use fleet_client::{Client, lookup::list_secrets};
use fleet_proto::{
    resource::shortened,
    v1::{self, Agent, Runtime, SecretReferences},
};
use serde_json::{Map, Value};
use tonic::Code;

use crate::session::Note;

/// Length of the shortest value that counts as a secret, in bytes. A shorter one, such as `none`,
/// stands for no secret.
const VALUE_BYTES_MIN: usize = 8;

/// Built-in runtimes without a configuration file, whose agents never see a reference.
const WITHOUT_CONFIG: [&str; 2] = ["exec", "command"];

/// Returns the form of references that the runtimes of all `agents` take; none if they have no
/// common form. Without agents, the first runtime decides.
pub fn common_form<'a>(runtimes: &'a [Runtime], agents: &[&Agent]) -> Option<&'a SecretReferences> {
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
pub fn plain_keys(config_json: &str, form: Option<&SecretReferences>) -> Vec<String> {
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
pub fn proposed_name(key: &str) -> String {
    let parts: Vec<&str> = key.split('.').collect();
    let last = parts[parts.len().saturating_sub(2)..].join("-").to_lowercase();
    last.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect()
}

/// Names the secrets that a fleet and its agents have in plain text, with the command that moves
/// each of them.
pub fn name_plain<'a>(
    note: Note<'_>,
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
            note(format!(
                "plain secret {fleet}: {key}: everybody who reads the configuration sees the \
                 value; {advice}"
            ));
        }
    };
    let (ids, agents): (Vec<&str>, Vec<&Agent>) = agents.unzip();
    warn(config, &agents, "");
    for (id, agent) in ids.into_iter().zip(agents) {
        let config = agent.spec.as_ref().map_or("", |spec| &spec.config_json);
        warn(config, &[agent], &format!(" --agent {id}"));
    }
}

/// Returns the secrets that a fleet names for its agents and for its routes.
pub fn named_secrets(fleet: &v1::Fleet) -> Vec<String> {
    let keys = fleet.models.values().flat_map(fleet_proto::convert::route_options::secrets_of);
    // An invalid name may be a pasted key, which must not be printed.
    let keys = keys.filter(|name| name.parse::<fleet_types::SecretName>().is_ok());
    fleet.secrets.iter().chain(keys).cloned().collect()
}

/// Names the secrets that a fleet or its agents are to have and that have no value yet, with the
/// command that stores one.
pub async fn name_missing(
    client: &Client,
    note: Note<'_>,
    fleet: &str,
    names: &[String],
) -> Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let known = match list_secrets(client, Some(fleet)).await {
        Ok(known) => known.secrets,
        // The dry run reports an invalid name, together with all other faults.
        Err(status) if status.code() == Code::InvalidArgument => return Ok(()),
        Err(status) => return Err(status.into()),
    };
    let known = known.iter().filter(|secret| secret.version > 0);
    let known: Vec<String> = known.map(|secret| shortened(&secret.name)).collect();
    let wanted = names.iter().map(|name| format!("{fleet}/{name}"));
    for missing in wanted.filter(|name| !known.contains(name)) {
        note(format!("missing secret {missing}: `fleet-cluster secret set {missing} < FILE`"));
    }
    Ok(())
}
