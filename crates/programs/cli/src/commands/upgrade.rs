//! Gives all agents of a fleet another version of their runtime, for `fleet update --version`.

use std::collections::BTreeSet;

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::v1::{
    Agent, Fleet, UpdateFleetAndAgentsRequest, change_service_client::ChangeServiceClient,
};

use crate::{
    args::Global,
    client::{call, request_id},
    commands::change::{
        effect,
        follow::{Follow, Followed, awaited, until_done},
        forget_ignored_environment,
    },
    exit::Refused,
    lookup::list_agents,
    output::{last, print},
};

/// Options of a change of a fleet.
pub struct Options {
    /// Largest number of agents that may be down at the same time; 0 for the default.
    pub at_once: u32,
    /// Time of trial in seconds; 0 for the default.
    pub trial_seconds: u32,
    /// Says whether the command only shows the effects.
    pub dry_run: bool,
}

/// Returns the agents whose runtime has versions, with another version.
fn with_version(fleet: &str, agents: Vec<Agent>, version: &str) -> Result<Vec<Agent>, Refused> {
    let refused = |text: String| Refused { text, exit: 1 };
    let (mut runtimes, mut changed) = (BTreeSet::new(), Vec::new());
    for mut agent in agents.into_iter().filter(|agent| !agent.deleting) {
        forget_ignored_environment(&mut agent);
        let mut spec = agent.spec.unwrap_or_default();
        if spec.version.is_empty() {
            continue;
        }
        runtimes.insert(spec.runtime.clone());
        version.clone_into(&mut spec.version);
        let (name, etag) = (agent.name, agent.etag);
        changed.push(Agent { name, etag, spec: Some(spec), ..Agent::default() });
    }
    if changed.is_empty() {
        let text = format!("no agent of fleet {fleet} runs a runtime that has versions");
        return Err(refused(text));
    }
    if runtimes.len() > 1 {
        let runtimes = runtimes.into_iter().collect::<Vec<_>>().join(" and ");
        let text = format!(
            "the agents of fleet {fleet} run {runtimes}, which have versions of their own: use `agent \
             update --version` for each agent"
        );
        return Err(refused(text));
    }
    Ok(changed)
}

/// Changes a fleet, and gives all its agents a version of their runtime.
pub async fn upgrade(
    global: &Global,
    client: &Client,
    fleet: Fleet,
    version: &str,
    options: Options,
    follow: Follow,
) -> Result<()> {
    let name = last(&fleet.name).to_owned();
    let agents = list_agents(client, Some(&name)).await?.agents;
    let request = UpdateFleetAndAgentsRequest {
        api_version: fleet_proto::later_fields::API_VERSION,
        agents: with_version(&name, agents, version)?,
        fleet: Some(fleet),
        request_id: request_id(),
        validate_only: options.dry_run,
        at_once: options.at_once,
        trial_seconds: options.trial_seconds,
        fleet_mask: None,
        ..UpdateFleetAndAgentsRequest::default()
    };
    let answer = call!(client, ChangeServiceClient::update_fleet_and_agents, request).await?;
    crate::output::warn(&answer.warnings);
    let lines = effect::lines(&answer.effects).into_iter();
    let lines = lines.chain(effect::replaced_homes(&answer.effects));
    let stated = ["spec.version".to_owned()];
    let mut changes = awaited(&answer.unfinished, &stated, answer.effects.is_empty());
    let text = match lines.collect::<Vec<_>>().join("\n") {
        _ if !changes.is_empty() => format!("version {version} is asked for already"),
        lines if lines.is_empty() => format!("all agents of fleet {name} have version {version}"),
        lines => lines,
    };
    print(global.output, "UpdateFleetAndAgentsResponse", &answer, |_| text)?;
    if options.dry_run {
        return Ok(());
    }
    if !answer.effects.is_empty() {
        changes.push(Followed::new(&name, answer.change_number));
    }
    until_done(client, &changes, follow).await
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::AgentSpec;

    use super::*;

    fn agent(runtime: &str, version: &str) -> Agent {
        let (runtime, version) = (runtime.into(), version.into());
        Agent {
            spec: Some(AgentSpec { runtime, version, ..Default::default() }),
            ..Default::default()
        }
    }

    #[test]
    fn only_agents_whose_runtime_has_versions_change() {
        let agents = vec![agent("openclaw", "1"), agent("exec", ""), agent("openclaw", "2")];
        let changed = with_version("shop", agents, "3").unwrap();
        let versions = changed.iter().map(|agent| agent.spec.as_ref().unwrap().version.as_str());
        assert_eq!(versions.collect::<Vec<_>>(), ["3", "3"]);
        let refused = |agents| with_version("shop", agents, "3").unwrap_err().to_string();
        assert!(refused(vec![agent("exec", "")]).contains("no agent of fleet shop"));
        let mixed = refused(vec![agent("openclaw", "1"), agent("hermes", "1")]);
        assert!(mixed.contains("hermes and openclaw"), "{mixed}");
    }
}
