//! The option `--prune`, which deletes agents and schedules that the manifests do not name.

use std::{collections::BTreeSet, time::Duration};

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::resource::shortened;

use super::{delete, diff::Compared, schedules};
use crate::{
    commands::change::follow::Follow,
    exit::Refused,
    lookup::display_agent,
    output::{number_of, some_of},
};

/// Returns the number of agents and schedules that exist in the fleets and that the manifests do
/// not name.
pub(super) fn count(compared: &[Compared]) -> usize {
    compared.iter().map(|it| it.unstated.len() + it.schedules.unstated.len()).sum()
}

/// Returns that number in words, like `2 agents and 1 schedule`.
pub(super) fn counted(compared: &[Compared]) -> String {
    let counts = [(names(compared).len(), "agent"), (schedules_of(compared).count(), "schedule")];
    let known = counts.into_iter().filter(|(count, _)| *count > 0);
    known.map(|(count, thing)| number_of(count, thing)).collect::<Vec<_>>().join(" and ")
}

/// Returns the first names of those agents and schedules.
pub(super) fn shown(compared: &[Compared]) -> String {
    let agents = compared.iter().flat_map(|it| &it.unstated).map(|name| display_agent(name));
    let schedules = schedules_of(compared).map(|name| format!("schedule {}", shortened(name)));
    some_of(&agents.chain(schedules).collect::<Vec<_>>())
}

fn schedules_of(compared: &[Compared]) -> impl Iterator<Item = &String> {
    compared.iter().flat_map(|it| &it.schedules.unstated)
}

fn names(compared: &[Compared]) -> Vec<String> {
    compared.iter().flat_map(|it| it.unstated.iter().cloned()).collect()
}

/// Fails unless the user named the right number of agents.
///
/// Without any such agent every number is right, so that the same command can be repeated.
pub(super) fn check(compared: &[Compared], expected: Option<usize>) -> Result<(), Refused> {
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
    Err(Refused { text, exit: 5 })
}

/// Asks the cluster to delete the schedules and agents that the manifests do not name. Returns the
/// names of the agents.
pub(super) async fn ask(client: &Client, compared: &[Compared]) -> Result<Vec<String>> {
    schedules::delete(client, schedules_of(compared)).await?;
    let names = names(compared);
    delete::ask(client, &names).await?;
    for name in &names {
        eprintln!("agent {} is being deleted; its HOME stays on the disk", display_agent(name));
    }
    Ok(names)
}

/// Waits until deleted agents are gone.
pub(super) async fn wait(
    client: &Client,
    compared: &[Compared],
    names: &[String],
    follow: Follow,
) -> Result<()> {
    if names.is_empty() || follow.no_wait {
        return Ok(());
    }
    let fleets: BTreeSet<&str> = compared.iter().map(|it| it.name.as_str()).collect();
    delete::wait_gone(client, &fleets, names, Duration::from_secs(follow.timeout)).await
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
            assert_eq!(refused.exit, 5);
        }
    }
}
