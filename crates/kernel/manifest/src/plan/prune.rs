//! The option `--prune`, which deletes agents and schedules that the manifests do not name.

use std::collections::BTreeSet;

use anyhow::Result;
use fleet_client::{Client, call, lookup::display_agent, request_id};
use fleet_proto::{
    resource::shortened,
    v1::{BatchDeleteAgentsRequest, agent_service_client::AgentServiceClient},
};
use fleet_text::words::{number_of, some_of};
use fleet_types::limits::AGENTS_PER_CALL_MAX;
use tonic::{Code, Status};

use super::{diff::Compared, schedules};
use crate::{refusal::Refusal, session::Session};

/// Returns the number of agents and schedules that exist in the fleets and that the manifests do
/// not name.
pub(crate) fn count(compared: &[Compared]) -> usize {
    compared.iter().map(|it| it.unstated.len() + it.schedules.unstated.len()).sum()
}

/// Returns that number in words, like `2 agents and 1 schedule`.
pub(crate) fn counted(compared: &[Compared]) -> String {
    let counts = [(names(compared).len(), "agent"), (schedules_of(compared).count(), "schedule")];
    let known = counts.into_iter().filter(|(count, _)| *count > 0);
    known.map(|(count, thing)| number_of(count, thing)).collect::<Vec<_>>().join(" and ")
}

/// Returns the first names of those agents and schedules.
pub(crate) fn shown(compared: &[Compared]) -> String {
    let agents = compared.iter().flat_map(|it| &it.unstated).map(|name| display_agent(name));
    let schedules = schedules_of(compared).map(|name| format!("schedule {}", shortened(name)));
    some_of(&agents.chain(schedules).collect::<Vec<_>>())
}

fn schedules_of(compared: &[Compared]) -> impl Iterator<Item = &String> {
    compared.iter().flat_map(|it| &it.schedules.unstated)
}

/// Returns the resource names of those agents and schedules.
pub(crate) fn all(compared: &[Compared]) -> BTreeSet<String> {
    names(compared).into_iter().chain(schedules_of(compared).cloned()).collect()
}

fn names(compared: &[Compared]) -> Vec<String> {
    compared.iter().flat_map(|it| it.unstated.iter().cloned()).collect()
}

/// Fails unless the user named the right number of agents.
///
/// Without any such agent every number is right, so that the same command can be repeated.
pub(crate) fn check(compared: &[Compared], expected: Option<usize>) -> Result<(), Refusal> {
    let there = count(compared);
    if there == 0 || expected.is_none_or(|expected| expected == there) {
        return Ok(());
    }

    let text = format!(
        "these fleets have {} that the file does not name: {}. If you want to delete \
         them, repeat the command with --prune {there}. Nothing was changed or deleted",
        counted(compared),
        shown(compared)
    );
    Err(Refusal::new(Code::FailedPrecondition, "PRUNE_COUNT_WRONG", text)
        .with("prune", there.to_string()))
}

/// Asks the cluster to delete the schedules and agents that the manifests do not name. Returns the
/// names of the agents.
pub(crate) async fn ask(session: &Session<'_>, fleet: &Compared) -> Result<Vec<String>> {
    schedules::delete(session, &fleet.schedules.unstated).await?;
    // Somebody may have given a name to a new agent during the waits.
    let planned: BTreeSet<u32> =
        fleet.unstated.iter().map(|name| fleet.versions[&display_agent(name)].0).collect();
    let present = session.list_agents(&fleet.name).await?.into_iter();
    let names: Vec<String> = present
        .filter(|it| planned.contains(&it.uid) && fleet.unstated.binary_search(&it.name).is_ok())
        .map(|it| it.name)
        .collect();
    delete(session.client, &names, true).await?;
    for name in &names {
        session.progress(format!(
            "agent {} is being deleted; its HOME stays on the disk{}",
            display_agent(name),
            fleet.at_stake.of(name)
        ));
    }
    Ok(names)
}

/// Asks the cluster to delete agents, which then stop.
pub async fn delete_agents(client: &Client, names: &[String]) -> Result<(), Status> {
    delete(client, names, false).await
}

async fn delete(client: &Client, names: &[String], finish_tasks: bool) -> Result<(), Status> {
    for names in names.chunks(AGENTS_PER_CALL_MAX) {
        let request = BatchDeleteAgentsRequest {
            names: names.to_vec(),
            request_id: request_id(),
            finish_tasks,
        };
        call!(client, AgentServiceClient::batch_delete_agents, request).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_agents_must_be_right() {
        let unstated = |names: &[&str]| Compared {
            unstated: names.iter().map(|it| format!("fleets/f/agents/{it}")).collect(),
            ..Compared::default()
        };
        let fleets = [unstated(&["a", "b"]), unstated(&["c"])];
        assert!(check(&fleets, None).is_ok() && check(&fleets, Some(3)).is_ok());
        assert!(check(&[unstated(&[])], Some(3)).is_ok(), "a repeated command goes on");
        for wrong in [0, 2, 4] {
            let refused = check(&fleets, Some(wrong)).unwrap_err();
            assert!(refused.text.contains("f/a, f/b, f/c"), "{refused}");
            assert!(refused.text.contains("--prune 3"), "{refused}");
            assert_eq!(refused.code, Code::FailedPrecondition);
        }
    }
}
