//! The command `apply`: creates and changes fleets and agents, so that they are as a manifest says.
//!
//! The command first asks the cluster for a dry run of everything, and does nothing if one thing is
//! refused. It then goes from the least harmful step to the most harmful one, and ends at the first
//! failure: it changes agents, creates agents, waits until they work, and deletes agents last.

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use anyhow::Result;
use clap::Parser;
use fleet_client::Client;
use fleet_proto::v1::{
    Agent, CreateFleetsAndAgentsRequest, StartAgentRequest, StopAgentRequest, agent::DesiredState,
    agent_service_client::AgentServiceClient, change::State,
};
use fleet_types::limits::MESSAGE_BYTES_MAX;
use tonic::Status;

use super::{
    Manifest,
    diff::Compared,
    lines::{Line, placed, show},
    plan::{Rehearsal, calls, counted, rehearse_all, service},
    prune, update,
};
use crate::{
    args::{Format, Global},
    client::{call, client, request_id},
    commands::agent::{
        awaited::{Awaited, check_none_failing},
        trial::Proof,
    },
    commands::change::{
        follow::{Follow, Followed, Trial, until_done},
        words::stopped,
    },
    exit,
    lookup::display_agent,
};

/// Time for which new agents must keep their processes before others are deleted, unless the user
/// states one. A changed agent has the same time by default.
const TRIAL_BEFORE_PRUNE_S: u64 = 10;

/// Arguments of `apply`.
#[derive(Parser)]
pub struct Apply {
    /// The manifests.
    #[command(flatten)]
    pub manifest: Manifest,
    /// Largest number of agents of a fleet that may be down at the same time [default: a tenth]
    #[arg(long, value_name = "COUNT")]
    pub at_once: Option<u32>,
    /// The time of trial.
    #[command(flatten)]
    pub trial: Trial,
    /// Waiting for the result.
    #[command(flatten)]
    pub follow: Follow,
}

/// Explains why a call failed, and how much earlier calls of the same command have created.
fn interrupted(status: &Status, fleets: usize, agents: usize, missing: &str) -> exit::Refused {
    let is_there = match counted(fleets, agents).as_str() {
        "" if exit::is_unanswered(status) => format!(
            "it is unknown whether {missing} were created; apply again, which creates only what is missing"
        ),
        "" => "nothing was created; if the cluster has changed just now, apply again".into(),
        made => format!(
            "{made} of {missing} were created, because they need several calls; apply again to create \
             the rest"
        ),
    };
    let exit = exit::code_of(&anyhow::Error::from(status.clone()));
    exit::Refused { text: format!("{}\n{is_there}", update::why(status)), exit }
}

/// Creates all missing fleets and agents, and returns the agents.
async fn create(
    client: &Client,
    rehearsal: &Rehearsal,
    allow_overcommit: bool,
) -> Result<Vec<Agent>> {
    let mut created = Vec::new();
    let missing = rehearsal.missing();
    let mut there: Vec<String> =
        rehearsal.compared.iter().filter(|it| it.exists).map(|it| it.name.clone()).collect();
    let (mut fleets_made, mut agents_made) = (0, 0);
    for mut fleets in calls(&rehearsal.compared, MESSAGE_BYTES_MAX) {
        let mut new = Vec::new();
        for fleet in &mut fleets {
            if there.contains(&fleet.fleet_id) {
                fleet.fleet = None;
            } else {
                new.push(fleet.fleet_id.clone());
            }
        }
        let request =
            CreateFleetsAndAgentsRequest { fleets, request_id: request_id(), allow_overcommit };
        let answer = client.call(|channel| {
            let request = request.clone();
            async move { service(channel).create_fleets_and_agents(request).await }
        });
        let made = answer
            .await
            .map_err(|status| interrupted(&status, fleets_made, agents_made, &missing))?;
        new.iter().for_each(|name| eprintln!("fleet {name} created"));
        fleets_made += new.len();
        agents_made += made.agents.len();
        there.extend(new);
        for agent in made.agents {
            let Line { name, detail, .. } = placed(agent.clone());
            eprintln!("agent {name} created, {detail}");
            created.push(agent);
        }
    }
    Ok(created)
}

/// Changes the fleets and agents that exist. Returns the changes that bring values of the manifests
/// to agents, without those that have stopped.
async fn update_all(client: &Client, compared: &[Compared], args: &Apply) -> Result<Vec<Followed>> {
    let mut changes = Vec::new();
    for fleet in compared {
        if !fleet.update.is_empty() {
            let at_once = args.at_once.unwrap_or_default();
            changes.extend(update::carry_out(client, fleet, at_once, args.trial.seconds()).await?);
        }
        let running = fleet.update.unfinished.iter().filter(|it| it.state() == State::Running);
        changes.extend(running.map(Followed::from));
    }
    Ok(changes)
}

/// Fails if values of the manifests belong to an earlier change that stays stopped.
fn check_none_stopped(compared: &[Compared]) -> Result<()> {
    let unfinished = compared.iter().flat_map(|fleet| &fleet.update.unfinished);
    let texts: Vec<String> =
        unfinished.filter(|it| it.state() == State::Stopped).map(stopped).collect();
    if texts.is_empty() {
        return Ok(());
    }
    let text = format!("not everything in the file is in force, because {}", texts.join("\n"));
    Err(exit::Refused { text, exit: 1 }.into())
}

/// Returns whether new agents of a fleet would get values that a change has not proved yet, as when
/// `count` rises together with a new command.
fn has_unproved_agents(fleet: &Compared) -> bool {
    let update = &fleet.update;
    let program = |agent: &Agent| agent.spec.clone().map(|spec| (spec.runtime, spec.command));
    let is_changed =
        |it: &&Agent| update.effects.contains_key(&it.name) || !update.unfinished.is_empty();
    let changed: BTreeSet<_> = fleet.existing.iter().filter(is_changed).map(program).collect();
    let is_shared = !update.fleet_fields.is_empty() && !update.effects.is_empty();
    fleet.missing.iter().any(|(_, agent)| is_shared || changed.contains(&program(agent)))
}

/// Returns the agents that must work before the command succeeds, or deletes other agents.
fn awaited(compared: &[Compared], created: &[Agent], proof: Proof, prunes: bool) -> Awaited {
    let switched = compared.iter().flat_map(|fleet| &fleet.switched);
    let started = switched.filter(|(_, desired)| *desired != DesiredState::Stopped);
    let created = created.iter().filter(|it| it.desired_state() != DesiredState::Stopped);
    let new = created.map(|agent| agent.name.clone()).chain(started.map(|(name, _)| name.clone()));
    // An earlier call may have created the agents that are to replace the deleted ones.
    let pruned = compared.iter().filter(|fleet| prunes && !fleet.unstated.is_empty());
    // An interrupted or failed call may have created agents that do not work yet.
    let unstarted = compared.iter().flat_map(|fleet| &fleet.unstarted);
    let replacing = pruned.flat_map(|fleet| &fleet.existing).map(|agent| &agent.name);
    Awaited { new: new.collect(), others: replacing.chain(unstarted).cloned().collect(), proof }
}

/// Adds to an error which steps were left out because of it.
fn with_rest(error: &anyhow::Error, uncreated: &str, undeleted: &str) -> exit::Refused {
    let mut text = exit::describe(error);
    if !uncreated.is_empty() {
        text += &format!("\nnot created, because they would get the same values: {uncreated}");
    }
    if !undeleted.is_empty() {
        text += &format!(
            "\n--prune has deleted nothing; still there: {undeleted} that the file does not name"
        );
    }
    exit::Refused { text, exit: exit::code_of(error) }
}

/// Starts and stops the agents for which the manifests say so.
async fn switch(client: &Client, compared: &[Compared]) -> Result<()> {
    for (name, desired) in compared.iter().flat_map(|it| &it.switched) {
        let (agent, name, request_id) = (display_agent(name), name.clone(), request_id());
        if *desired == DesiredState::Stopped {
            let request = StopAgentRequest { name, request_id };
            call!(client, AgentServiceClient::stop_agent, request).await?;
            eprintln!("agent {agent} will stop");
        } else {
            let request = StartAgentRequest { name, request_id };
            call!(client, AgentServiceClient::start_agent, request).await?;
            eprintln!("agent {agent} will start");
        }
    }
    Ok(())
}

/// Says which agents and schedules the manifests do not name, or that `--prune` finds none.
fn report_unstated(compared: &[Compared], is_pruned: bool) {
    match (prune::count(compared), is_pruned) {
        (0, true) => eprintln!(
            "--prune finds no agent to delete. It looks only at the fleets that the file names; \
             `fleet-cluster fleet delete` deletes another fleet"
        ),
        (count @ 1.., false) => {
            let shown = prune::shown(compared);
            eprintln!("not stated: {shown}; they stay, and --prune {count} deletes them");
        }
        _ => {}
    }
}

/// Applies the manifests, and returns a line for each thing that was done.
pub(super) async fn carry_out(client: &Client, args: Apply) -> Result<Vec<Line>> {
    let manifest = &args.manifest;
    let mut rehearsal = rehearse_all(client, manifest).await?;
    if let Some(mut refusal) = rehearsal.refusal() {
        refusal.text.push_str("\nnothing was created or changed");
        let missing = rehearsal.missing();
        if !missing.is_empty() {
            refusal.text.push_str(&format!(", so these are still missing: {missing}"));
        }
        return Err(refusal.into());
    }
    let compared = &rehearsal.compared;
    let is_pruned = manifest.prune.is_some();
    let surplus = if is_pruned { prune::count(compared) } else { 0 };
    let undeleted = if is_pruned { prune::counted(compared) } else { String::new() };
    report_unstated(compared, is_pruned);
    let before_prune = (surplus > 0).then_some(TRIAL_BEFORE_PRUNE_S);
    let proof = Proof::stated(args.trial.trial.map(u64::from).or(before_prune))?;
    // Only success allows a deletion, so the command must see the result.
    let follow = Follow { no_wait: args.follow.no_wait && surplus == 0, ..args.follow };
    // The settings of a fleet come before its new agents, because these take them over.
    let changes = update_all(client, compared, &args).await?;
    switch(client, compared).await?;
    let creates_later = compared.iter().any(has_unproved_agents);
    let mut created = Vec::new();
    if !creates_later {
        created = create(client, &rehearsal, manifest.allow_overcommit).await?;
    }
    let uncreated = if creates_later { rehearsal.missing() } else { String::new() };
    let changed = until_done(client, &changes, follow).await;
    let changed = changed.and_then(|()| check_none_stopped(compared));
    changed.map_err(|error| {
        let mut refusal = with_rest(&error, &uncreated, &undeleted);
        if compared.iter().any(|fleet| !fleet.schedules.is_empty()) {
            refusal.text.push_str("\nno schedule was created or changed");
        }
        refusal
    })?;
    if creates_later {
        created = create(client, &rehearsal, manifest.allow_overcommit).await?;
    }
    for fleet in compared {
        fleet.schedules.carry_out(client).await?;
    }
    if !follow.no_wait {
        let awaited = awaited(compared, &created, proof, surplus > 0);
        let ready = awaited.wait(client, Duration::from_secs(follow.timeout)).await;
        ready.map_err(|error| with_rest(&error, "", &undeleted))?;
    }
    if surplus > 0 {
        let deleted = prune::ask(client, compared).await?;
        prune::wait(client, compared, &deleted, args.follow).await?;
    } else if changes.is_empty() && rehearsal.is_empty() {
        eprintln!("nothing would change");
        if !follow.no_wait {
            let stated = compared.iter().flat_map(|fleet| &fleet.existing);
            let names: BTreeSet<String> = stated.map(|agent| agent.name.clone()).collect();
            check_none_failing(client, names, Duration::from_secs(follow.timeout)).await?;
        }
    }
    rehearsal.agents = created.into_iter().map(placed).collect();
    Ok(rehearsal.into_lines(is_pruned))
}

/// Carries out `apply`.
pub async fn apply(global: &Global, args: Apply) -> Result<ExitCode> {
    let done = carry_out(&client(global)?, args).await?;
    // People have read the progress on standard error.
    if matches!(global.output, Format::Json | Format::Yaml) {
        show(global, &done)?;
    }
    Ok(ExitCode::SUCCESS)
}
