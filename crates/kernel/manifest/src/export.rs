//! Writes the existing fleets and agents as a manifest.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use fleet_client::lookup::{display_agent, get_fleet};
use fleet_proto::v1::{Agent, Fleet, PendingField};
use fleet_text::{
    words::{last, some_of},
    yaml_writer,
};
use tonic::Code;

use crate::{
    format::{File, FleetEntry},
    plan::{schedules, sets},
    refusal::Refusal,
    session::Session,
    words::change::field,
};

/// Replaces the definitions that are asked for by those in force.
fn keep_in_force(fleets: &mut [Fleet], agents: &mut [Agent]) {
    for fleet in fleets {
        if let Some(in_force) = fleet.in_force.take() {
            *fleet = *in_force;
        }
    }
    for agent in agents {
        agent.spec = agent.spec_in_force.take().or(agent.spec.take());
    }
}

/// Names the agents that differ from others in a setting of their fleet, because a manifest can
/// state only one value of such a setting.
fn warn_of_mixed(session: &Session<'_>, agents: &[Agent]) {
    let mut fleets: BTreeMap<&str, Vec<&Agent>> = BTreeMap::new();
    for agent in agents {
        fleets.entry(agent.name.split('/').nth(1).unwrap_or_default()).or_default().push(agent);
    }
    for agents in fleets.into_values() {
        let pending = agents.iter().flat_map(|agent| &agent.pending_fields);
        let parts: BTreeSet<&str> =
            pending.filter(|it| is_exported(it)).map(|it| &*it.field).collect();
        for part in parts.into_iter().filter(|part| part.starts_with("fleet.")) {
            let ahead =
                agents.iter().filter(|it| it.pending_fields.iter().all(|it| it.field != part));
            let ahead: Vec<String> = ahead.map(|agent| display_agent(&agent.name)).collect();
            if !ahead.is_empty() {
                session.note(format!(
                    "not exact: {} of an unfinished change is in force only for {}",
                    field(part),
                    some_of(&ahead)
                ));
            }
        }
    }
}

/// Returns whether a manifest has a field. It has neither the values of secrets nor restarts.
fn is_exported(pending: &PendingField) -> bool {
    !pending.field.starts_with("fleet.secret_values") && pending.field != "fleet.restart"
}

/// Names the values in an export that agents do not have.
fn warn_of_pending(session: &Session<'_>, agents: &[Agent]) {
    let mut lacking: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for agent in agents {
        let name = display_agent(&agent.name);
        let fleet = name.split('/').next().unwrap_or_default().to_owned();
        for pending in agent.pending_fields.iter().filter(|it| is_exported(it)) {
            let key =
                (fleet.clone(), pending.change_number, pending.change_stopped, &pending.field);
            lacking.entry(key).or_default().push(name.clone());
        }
    }
    for ((fleet, number, has_stopped, part), agents) in lacking {
        let state = if has_stopped { "has stopped" } else { "runs" };
        session.note(format!(
            "not in force: {} for {}, because change {number} of fleet {fleet} {state}; \
             `export --in-force` writes what the agents have",
            field(part),
            some_of(&agents)
        ));
    }
}

/// Returns the fleets with these names, or all fleets. With `in_force`, the definitions lack the
/// changes that the agents do not have.
///
/// # Errors
/// When a fleet is missing, or the caller may not read its values.
pub async fn read(session: &Session<'_>, names: &[String], in_force: bool) -> Result<File> {
    let mut fleets: Vec<Fleet> = Vec::new();
    for name in names {
        let answer = get_fleet(session.client, name).await?;
        session.count(&answer)?;
        fleets.extend(answer.fleet);
    }
    let mut agents = Vec::new();
    if names.is_empty() {
        fleets = session.list_fleets().await?;
        agents = session.list_agents("-").await?;
    }
    for name in names {
        agents.extend(session.list_agents(name).await?);
    }
    if fleets.iter().any(|fleet| fleet.values_hidden) {
        let text = "an export needs the role deployer, because it has commands, configurations \
                    and the values of variables [NOT_ALLOWED]";
        return Err(Refusal::new(Code::PermissionDenied, "NOT_ALLOWED", text.into()).into());
    }
    if in_force {
        warn_of_mixed(session, &agents);
        keep_in_force(&mut fleets, &mut agents);
    } else {
        warn_of_pending(session, &agents);
    }
    let mut fleets: BTreeMap<String, FleetEntry> =
        fleets.into_iter().map(|it| (last(&it.name).to_owned(), it.into())).collect();
    for agent in agents {
        let name = display_agent(&agent.name);
        // Leave out agents of a fleet that was created after the fleets were listed.
        if let Some((fleet, id)) = name.split_once('/')
            && let Some(fleet) = fleets.get_mut(fleet)
            && !agent.deleting
        {
            fleet.agents.insert(id.to_owned(), agent.into());
        }
    }
    for (name, fleet) in &mut fleets {
        sets::export(session, name, fleet).await?;
    }
    schedules::export(session, &mut fleets).await?;
    Ok(File { fleets })
}

/// Returns the text of a manifest, in YAML or in JSON.
pub fn write(file: &File, as_json: bool) -> Result<String> {
    match as_json {
        true => Ok(format!("{:#}\n", serde_json::json!(file))),
        false => Ok(yaml_writer::to_string(file)?),
    }
}
