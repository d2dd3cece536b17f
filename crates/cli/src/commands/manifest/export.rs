//! The command `export`: writes the existing fleets and agents as a manifest.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
};

use anyhow::Result;
use clap::Parser;
use fleet_proto::v1::{Agent, Fleet, PendingField};

use super::file::{File, FleetEntry};
use crate::{
    args::{Format, Global},
    client::client,
    commands::change::words::field,
    exit::{REFUSED, Refused},
    lookup::{display_agent, get_fleet, list_agents, list_fleets},
    output::{last, some_of, yaml},
};

/// Arguments of `export`.
#[derive(Parser)]
pub struct Export {
    /// Export only this fleet; may be repeated
    #[arg(long = "fleet", value_name = "FLEET")]
    pub fleets: Vec<String>,
    /// The same without --fleet
    #[arg(value_name = "FLEET")]
    pub more: Vec<String>,
    /// Write the definitions that the agents run with, without the changes that they do not have
    ///
    /// The default is the definitions that are asked for.
    #[arg(long)]
    pub in_force: bool,
}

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
fn warn_of_mixed(agents: &[Agent]) {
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
                eprintln!(
                    "not exact: {} of an unfinished change is in force only for {}",
                    field(part),
                    some_of(&ahead)
                );
            }
        }
    }
}

/// Returns whether a manifest has a field. It has neither the values of secrets nor restarts.
fn is_exported(pending: &PendingField) -> bool {
    !pending.field.starts_with("fleet.secret_values") && pending.field != "fleet.restart"
}

/// Names the values in an export that agents do not have.
fn warn_of_pending(agents: &[Agent]) {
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
        eprintln!(
            "not in force: {} for {}, because change {number} of fleet {fleet} {state}; \
             `export --in-force` writes what the agents have",
            field(part),
            some_of(&agents)
        );
    }
}

/// Carries out `export`.
pub async fn run(global: &Global, export: Export) -> Result<ExitCode> {
    let client = client(global)?;
    let names: Vec<String> = export.fleets.into_iter().chain(export.more).collect();
    let mut fleets: Vec<Fleet> = Vec::new();
    for name in &names {
        fleets.extend(get_fleet(&client, name).await?.fleet);
    }
    let mut agents = Vec::new();
    if names.is_empty() {
        fleets = list_fleets(&client).await?.fleets;
        agents = list_agents(&client, None).await?.agents;
    }
    for name in &names {
        agents.extend(list_agents(&client, Some(name)).await?.agents);
    }
    if fleets.iter().any(|fleet| fleet.values_hidden) {
        let text = "an export needs the role deployer, because it has commands, configurations and the values of variables [NOT_ALLOWED]";
        return Err(Refused { text: text.into(), exit: REFUSED }.into());
    }
    if export.in_force {
        warn_of_mixed(&agents);
        keep_in_force(&mut fleets, &mut agents);
    } else {
        warn_of_pending(&agents);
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
        super::sets::export(&client, name, fleet).await?;
    }
    super::schedules::export(&client, &mut fleets).await?;
    let file = File { fleets };
    match global.output {
        Format::Json => println!("{:#}", serde_json::json!(file)),
        Format::Yaml | Format::Table | Format::Wide | Format::Csv => {
            print!("{}", yaml::to_string(&file)?)
        }
    }
    Ok(ExitCode::SUCCESS)
}
