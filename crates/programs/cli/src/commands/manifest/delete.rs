//! The commands `delete -f` and `fleet delete --with-agents`, which delete many agents at once.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_manifest::{
    apply::wait_gone,
    plan::{prune, schedules},
};
use fleet_proto::{
    resource::shortened,
    v1::{
        Agent, DeleteFleetRequest, DeleteFleetResponse, fleet_service_client::FleetServiceClient,
    },
};
use tonic::{Code, Status};

use super::{ENDINGS, expand, load, session, waits::Printing};
use crate::{
    args::{Global, seconds},
    client::{call, client, request_id},
    commands::purge::name_remains,
    exit::Refused,
    lookup::{display_agent, find_fleet, list_agents},
    output::{number_of, some_of},
};

/// Arguments of `delete`.
#[derive(Parser)]
pub struct Delete {
    /// Manifest as `apply` reads it; may be repeated
    #[arg(short, long = "file", value_name = "FILE", required_unless_present = "more")]
    pub files: Vec<PathBuf>,
    /// File like shop.yaml or directory like ./shop, as with --file
    #[arg(value_name = "FILE", value_parser = manifest_path)]
    pub more: Vec<PathBuf>,
    /// Delete the agents if their number is this one; otherwise delete nothing
    #[arg(long, value_name = "COUNT")]
    pub with_agents: Option<usize>,
    /// Delete the agents, whatever their number is
    #[arg(long, short, conflicts_with = "with_agents")]
    pub yes: bool,
    /// Longest time to wait until the agents have stopped, like 90s or 5m
    #[arg(long, default_value = "5m", value_parser = seconds, value_name = "TIME")]
    pub timeout: u64,
}

/// Parses a word after `delete` that names a manifest. The disk has no say, because `delete shop`
/// may be meant for a fleet, and a directory `shop` may have the manifests of other fleets.
pub fn manifest_path(word: &str) -> Result<PathBuf, &'static str> {
    let has_ending = word.rsplit_once('.').is_some_and(|(_, ending)| ENDINGS.contains(&ending));
    let is_path: bool = ["./", "../", "/"].iter().any(|start| word.starts_with(start));
    if word == "-" || has_ending || is_path {
        return Ok(word.into());
    }
    Err(
        "expected a manifest like shop.yaml or ./shop; `agent delete` and `fleet delete` take names",
    )
}

/// Fails unless the user named the right number of agents.
///
/// Agents that are being deleted already do not count, so that the same command can be repeated
/// after an interruption.
fn check_count(what: &str, live: usize, expected: usize) -> Result<(), Refused> {
    if live == 0 || live == expected {
        return Ok(());
    }
    let text = format!(
        "{what} has {}, not {expected}: if you want to delete them, repeat the command with --with-agents {live}. \
         Nothing was deleted",
        number_of(live, "agent")
    );
    Err(Refused { text, exit: 5 })
}

/// Deletes agents of some fleets and returns once none of them is left.
async fn delete_agents(client: &Client, agents: &[Agent], timeout: u64) -> Result<()> {
    let names: Vec<String> = agents.iter().map(|agent| agent.name.clone()).collect();
    prune::delete_agents(client, &names).await?;
    wait_gone(&Printing::new(client, timeout, None), &names).await
}

/// Deletes a fleet that has no agents any more.
async fn delete_fleet(client: &Client, name: &str) -> Result<DeleteFleetResponse, Status> {
    let request = DeleteFleetRequest { name: format!("fleets/{name}"), request_id: request_id() };
    call!(client, FleetServiceClient::delete_fleet, request).await
}

/// Refuses a caller who could delete the agents of a fleet, but not the fleet with its bounds.
async fn check_may_delete(client: &Client, name: &str) -> Result<()> {
    if find_fleet(client, name).await?.is_some_and(|it| it.bounds.is_some() && it.agents > 0)
        && let Err(refusal) = delete_fleet(client, name).await
        && refusal.code() == Code::PermissionDenied
    {
        return Err(refusal.into());
    }
    Ok(())
}

/// Carries out `fleet delete`. A fleet with agents is deleted only if `with_agents` is their
/// number.
pub async fn fleet(
    client: &Client,
    name: &str,
    with_agents: Option<usize>,
    timeout: u64,
) -> Result<()> {
    let mut deleted = 0;
    if let Some(expected) = with_agents {
        let agents = list_agents(client, Some(name)).await?.agents;
        let live = agents.iter().filter(|agent| !agent.deleting).count();
        check_count(&format!("fleet {name}"), live, expected)?;
        check_may_delete(client, name).await?;
        delete_agents(client, &agents, timeout).await?;
        deleted = agents.len();
    }
    let remains: DeleteFleetResponse = delete_fleet(client, name).await?;
    match deleted {
        0 => eprintln!("fleet {name} deleted"),
        count => eprintln!(
            "fleet {name} deleted with {}; their HOME directories stay on disk",
            number_of(count, "agent")
        ),
    }
    name_remains(name, &remains);
    Ok(())
}

/// Agents and fleets that `delete -f` would delete.
#[derive(Default)]
struct Doomed {
    /// Agents that the manifests name.
    agents: Vec<Agent>,
    /// Resource names of the schedules that the manifests name.
    schedules: Vec<String>,
    /// Fleets that have no other agents.
    fleets: Vec<String>,
    /// Fleets that stay because they have other agents, with the number of these agents.
    kept: Vec<(String, usize)>,
}

impl Doomed {
    fn live(&self) -> usize {
        self.agents.iter().filter(|agent| !agent.deleting).count()
    }

    /// Asks the user to confirm what would be deleted.
    fn unconfirmed(&self) -> Refused {
        let names = self.agents.iter().map(|it| format!("agent {}", display_agent(&it.name)));
        let names =
            names.chain(self.schedules.iter().map(|it| format!("schedule {}", shortened(it))));
        let names = names.chain(self.fleets.iter().map(|name| format!("fleet {name}")));
        let names: Vec<String> = names.collect();
        let shown = some_of(&names);
        let confirm = match self.live() {
            0 => "--yes".into(),
            live => format!("--with-agents {live} or --yes"),
        };
        let text =
            format!("this would delete {shown}. Say {confirm} to do it. Nothing was deleted");
        Refused { text, exit: 2 }
    }
}

async fn find(client: &Client, args: &Delete) -> Result<Doomed> {
    let mut doomed = Doomed::default();
    for stated in load(&expand(args.files.iter().chain(&args.more))?)? {
        if find_fleet(client, &stated.name).await?.is_none() {
            continue;
        }
        let agents = list_agents(client, Some(&stated.name)).await?.agents;
        let is_named = |it: &Agent| {
            let name = display_agent(&it.name);
            name.split_once('/').is_some_and(|(_, id)| stated.entry.agents.contains_key(id))
        };
        let (named, others): (Vec<Agent>, Vec<Agent>) = agents.into_iter().partition(is_named);
        doomed.agents.extend(named);
        doomed.schedules.extend(schedules::existing(&session(client), &stated).await?);
        match others.len() {
            0 => doomed.fleets.push(stated.name),
            count => doomed.kept.push((stated.name, count)),
        }
    }
    Ok(doomed)
}

/// Carries out `delete -f`.
pub async fn run(global: &Global, args: Delete) -> Result<ExitCode> {
    let client = client(global)?;
    let doomed = find(&client, &args).await?;
    if doomed.agents.is_empty() && doomed.fleets.is_empty() && doomed.schedules.is_empty() {
        eprintln!("no fleet or agent of the manifest exists");
        return Ok(ExitCode::SUCCESS);
    }
    match args.with_agents {
        Some(expected) => check_count("the manifest", doomed.live(), expected)?,
        None if !args.yes => return Err(doomed.unconfirmed().into()),
        None => {}
    }
    for name in &doomed.fleets {
        check_may_delete(&client, name).await?;
    }
    schedules::delete(&session(&client), &doomed.schedules).await?;
    delete_agents(&client, &doomed.agents, args.timeout).await?;
    if !doomed.agents.is_empty() {
        let count = number_of(doomed.agents.len(), "agent");
        eprintln!("{count} deleted; their HOME directories stay on disk");
    }
    for name in &doomed.fleets {
        match delete_fleet(&client, name).await.map_err(anyhow::Error::from) {
            Ok(remains) => {
                eprintln!("fleet {name} deleted");
                name_remains(name, &remains);
            }
            // Somebody else deleted the fleet meanwhile.
            Err(error) if is_not_found(&error) => {}
            Err(error) => return Err(error),
        }
    }
    for (name, count) in &doomed.kept {
        eprintln!(
            "fleet {name} stays: it has {} that the manifest does not name",
            number_of(*count, "agent")
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn is_not_found(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| status.code() == Code::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_agents_must_be_right() {
        assert!(check_count("fleet a", 3, 3).is_ok());
        assert!(check_count("fleet a", 0, 3).is_ok(), "a repeated deletion goes on");
        for expected in [0, 2, 4] {
            let refused = check_count("fleet a", 3, expected).unwrap_err();
            assert!(refused.text.contains("has 3 agents"), "{refused}");
            assert!(refused.text.contains("--with-agents 3"), "{refused}");
            assert_eq!(refused.exit, 5);
        }
    }

    #[test]
    fn agents_to_delete_are_listed() {
        let agent = |n: usize| Agent { name: format!("fleets/f/agents/a{n}"), ..Agent::default() };
        let fleets = vec!["f".to_owned()];
        let doomed = Doomed { agents: (0..12).map(agent).collect(), fleets, ..Doomed::default() };
        let refused = doomed.unconfirmed().text;
        assert!(refused.contains("agent f/a9 and 3 more"), "{refused}");
        assert!(refused.contains("--with-agents 12 or --yes"), "{refused}");
        let doomed = Doomed { fleets: vec!["f".to_owned()], ..Doomed::default() };
        assert!(doomed.unconfirmed().text.contains("fleet f. Say --yes"));
    }
}
