//! The command `export`: writes the existing fleets and agents as a manifest.

use std::{collections::BTreeMap, process::ExitCode};

use anyhow::Result;
use clap::Parser;
use fleet_proto::v1::Fleet;

use super::file::{File, FleetEntry};
use crate::{
    args::{Format, Global},
    client::client,
    lookup::{display_agent, get_fleet, list_agents, list_fleets},
    output::{last, yaml},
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
    let file = File { fleets };
    match global.output {
        Format::Json => println!("{:#}", serde_json::json!(file)),
        Format::Yaml | Format::Table | Format::Wide => print!("{}", yaml::to_string(&file)?),
    }
    Ok(ExitCode::SUCCESS)
}
