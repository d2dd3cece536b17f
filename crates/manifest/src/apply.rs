//! Creates and changes fleets and agents, so that they are as a manifest says.
//!
//! Nothing happens if the dry run has found a fault. The steps then go from the least harmful to
//! the most harmful one, and end at the first failure: change agents, create agents, wait until
//! they work, and delete agents last. Each run compares first, so a repeat does what is left.

use std::collections::BTreeSet;

use anyhow::Result;
use fleet_client::{call, is_unanswered, lookup::display_agent, request_id, wait::duration};
use fleet_proto::v1::{
    Agent, CreateFleetsAndAgentsRequest, StartAgentRequest, StopAgentRequest, WaitForAgentsRequest,
    agent::DesiredState, agent_service_client::AgentServiceClient, change::State,
    wait_for_agents_request::Goal,
};
use fleet_types::limits::{AGENTS_PER_PLAN_MAX, MESSAGE_BYTES_MAX};
use tonic::{Code, Status};

use crate::{
    plan::{
        Line, Rehearsal, calls, counted, diff::Compared, lines::placed, prune, service, update,
    },
    refusal::{Refusal, why},
    session::Session,
    words::change::stopped,
};

/// Time for which new agents must keep their processes before others are deleted, unless the user
/// states one. A changed agent has the same time by default.
const TRIAL_BEFORE_PRUNE_S: u64 = 10;

/// Reason of the refusal for values that belong to a stopped change.
pub const CHANGE_FAILED: &str = "CHANGE_FAILED";

/// The options of `apply` beside those of its dry run.
#[derive(Clone, Copy)]
pub struct Rollout {
    /// Most agents of a fleet that a change takes down at the same time; 0 for the default.
    pub at_once: u32,
    /// Time for which a new or changed agent must stay ready, in seconds.
    pub trial_seconds: Option<u32>,
    /// True if only a deletion waits for the steps before it.
    pub no_wait: bool,
}

/// A change that brings values of the manifests to agents.
pub struct Begun {
    /// Name of the fleet.
    pub fleet: String,
    /// Number of the change.
    pub number: u64,
}

/// Asks `WaitService` for its verdicts. The implementor sets the timeout, and shows the progress.
pub trait Waits {
    /// Waits until changes have succeeded.
    fn changes(&self, changes: &[Begun]) -> impl Future<Output = Result<()>>;
    /// Tells the user that changes go on without a wait.
    fn leave(&self, changes: &[Begun]);
    /// Waits until agents have reached a goal.
    fn agents(&self, request: WaitForAgentsRequest) -> impl Future<Output = Result<()>>;
}

/// The failure of `apply`.
pub struct Unfinished {
    /// The step that failed.
    pub cause: anyhow::Error,
    /// The steps that were left out because of it, each after a line break.
    pub left_out: String,
}

impl From<anyhow::Error> for Unfinished {
    fn from(cause: anyhow::Error) -> Self {
        Self { cause, left_out: String::new() }
    }
}

/// Explains why a call failed, and how much earlier calls of the same command have created.
fn interrupted(status: &Status, fleets: usize, agents: usize, missing: &str) -> Refusal {
    let is_there = match counted(fleets, agents).as_str() {
        "" if is_unanswered(status) => format!(
            "it is unknown whether {missing} were created; apply again, which creates only what \
             is missing"
        ),
        "" => "nothing was created; if the cluster has changed just now, apply again".into(),
        made => format!(
            "{made} of {missing} were created, because they need several calls; apply again to \
             create the rest"
        ),
    };
    Refusal::after(status, format!("{}\n{is_there}", why(status)))
}

/// Creates all missing fleets and agents, and returns the agents.
async fn create(session: &Session<'_>, rehearsal: &Rehearsal) -> Result<Vec<Agent>> {
    let allow_overcommit = rehearsal.options.allow_overcommit;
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
        let answer = session.client.call(|channel| {
            let request = request.clone();
            async move { service(channel).create_fleets_and_agents(request).await }
        });
        let made = answer
            .await
            .map_err(|status| interrupted(&status, fleets_made, agents_made, &missing))?;
        new.iter().for_each(|name| session.progress(format!("fleet {name} created")));
        fleets_made += new.len();
        agents_made += made.agents.len();
        there.extend(new);
        for agent in made.agents {
            let Line { name, detail, .. } = placed(agent.clone());
            session.progress(format!("agent {name} created, {detail}"));
            created.push(agent);
        }
    }
    Ok(created)
}

/// Changes the fleets and agents that exist. Returns the changes that bring values of the manifests
/// to agents, without those that have stopped.
async fn update_all(
    session: &Session<'_>,
    compared: &[Compared],
    rollout: Rollout,
) -> Result<Vec<Begun>> {
    let mut changes = Vec::new();
    for fleet in compared {
        let begun = |number: u64| Begun { fleet: fleet.name.clone(), number };
        if !fleet.update.is_empty() {
            let trial = rollout.trial_seconds.unwrap_or_default();
            let numbers = update::carry_out(session, fleet, rollout.at_once, trial).await?;
            changes.extend(numbers.into_iter().map(begun));
        }
        let running = fleet.update.unfinished.iter().filter(|it| it.state() == State::Running);
        changes.extend(running.map(|it| begun(it.number)));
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
    Err(Refusal::new(Code::FailedPrecondition, CHANGE_FAILED, text).into())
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

/// Starts and stops the agents for which the manifests say so.
async fn switch(session: &Session<'_>, compared: &[Compared]) -> Result<()> {
    for (name, desired) in compared.iter().flat_map(|it| &it.switched) {
        let (agent, name, request_id) = (display_agent(name), name.clone(), request_id());
        if *desired == DesiredState::Stopped {
            let request = StopAgentRequest { name, request_id };
            call!(session.client, AgentServiceClient::stop_agent, request).await?;
            session.progress(format!("agent {agent} will stop"));
        } else {
            let request = StartAgentRequest { name, request_id };
            call!(session.client, AgentServiceClient::start_agent, request).await?;
            session.progress(format!("agent {agent} will start"));
        }
    }
    Ok(())
}

/// Says which agents and schedules the manifests do not name, or that `--prune` finds none.
fn report_unstated(session: &Session<'_>, compared: &[Compared], is_pruned: bool) {
    match (prune::count(compared), is_pruned) {
        (0, true) => session.progress(
            "--prune finds no agent to delete. It looks only at the fleets that the file names; \
             `fleet-cluster fleet delete` deletes another fleet"
                .into(),
        ),
        (count @ 1.., false) => {
            let shown = prune::shown(compared);
            session.progress(format!(
                "not stated: {shown}; they stay, and --prune {count} deletes them"
            ));
        }
        _ => {}
    }
}

/// Waits until agents work. Those of `earlier` need no trial if they have run for long.
async fn wait_ready(
    waits: &impl Waits,
    new: BTreeSet<&String>,
    earlier: BTreeSet<&String>,
    trial_seconds: Option<u64>,
) -> Result<()> {
    let all: Vec<String> = new.union(&earlier).copied().cloned().collect();
    for names in all.chunks(AGENTS_PER_PLAN_MAX) {
        let request = WaitForAgentsRequest {
            names: names.to_vec(),
            earlier_names: names.iter().filter(|name| !new.contains(name)).cloned().collect(),
            trial: trial_seconds.and_then(duration),
            // Only an earlier agent may be stopped on purpose.
            skip_stopped: names.iter().any(|name| !new.contains(name)),
            end_when_stalled: true,
            ..Default::default()
        };
        waits.agents(request).await?;
    }
    Ok(())
}

/// Waits until deleted agents are gone.
pub async fn wait_gone(waits: &impl Waits, names: &[String]) -> Result<()> {
    for names in names.chunks(AGENTS_PER_PLAN_MAX) {
        let goal = Goal::Deleted.into();
        waits
            .agents(WaitForAgentsRequest { names: names.to_vec(), goal, ..Default::default() })
            .await?;
    }
    Ok(())
}

/// Returns the agents that this run has created or started.
fn started<'a>(compared: &'a [Compared], created: &'a [Agent]) -> BTreeSet<&'a String> {
    let switched = compared.iter().flat_map(|fleet| &fleet.switched);
    let started = switched.filter(|(_, desired)| *desired != DesiredState::Stopped);
    let created = created.iter().filter(|it| it.desired_state() != DesiredState::Stopped);
    created.map(|agent| &agent.name).chain(started.map(|(name, _)| name)).collect()
}

/// Returns the further agents that must work before this run succeeds, or deletes other agents.
fn earlier(compared: &[Compared], prunes: bool) -> BTreeSet<&String> {
    // An earlier call may have created the agents that are to replace the deleted ones.
    let pruned = compared.iter().filter(|fleet| prunes && !fleet.unstated.is_empty());
    let replacing = pruned.flat_map(|fleet| &fleet.existing).map(|agent| &agent.name);
    // An interrupted or failed call may have created agents that do not work yet.
    let unstarted = compared.iter().flat_map(|fleet| &fleet.unstarted);
    // A bot is done only while its model answers and its channels are connected.
    let is_bot = |agent: &&Agent| agent.spec.as_ref().is_some_and(|spec| spec.bot.is_some());
    let bots = compared.iter().flat_map(|fleet| &fleet.existing).filter(is_bot);
    replacing.chain(unstarted).chain(bots.map(|agent| &agent.name)).collect()
}

/// Fails if a stated agent keeps ending, or does not become ready. Otherwise a repeated `apply`
/// would succeed where the first one has failed.
async fn check_none_failing(waits: &impl Waits, compared: &[Compared]) -> Result<()> {
    // A stated trial fails at once for an agent that is down.
    let down = compared.iter().flat_map(|fleet| &fleet.down).collect();
    wait_ready(waits, down, BTreeSet::new(), Some(TRIAL_BEFORE_PRUNE_S)).await?;
    let doubtful = compared.iter().flat_map(|fleet| &fleet.doubtful).collect();
    wait_ready(waits, BTreeSet::new(), doubtful, None).await
}

/// Says that nothing was deleted, if something was to be.
fn undeleted(rehearsal: &Rehearsal) -> String {
    if rehearsal.options.prune.is_none() || rehearsal.unstated_count() == 0 {
        return String::new();
    }
    let counted = prune::counted(&rehearsal.compared);
    format!("\n--prune has deleted nothing; still there: {counted} that the file does not name")
}

/// Says which steps a failed change leaves out.
fn left_out_by_change(rehearsal: &Rehearsal, creates_later: bool) -> String {
    let mut text = String::new();
    if creates_later {
        let missing = rehearsal.missing();
        text += &format!("\nnot created, because they would get the same values: {missing}");
    }
    text += &undeleted(rehearsal);
    if rehearsal.compared.iter().any(|fleet| !fleet.schedules.is_empty()) {
        text += "\nno schedule was created or changed";
    }
    text
}

/// Fails if the dry run has found a fault.
fn check_no_fault(rehearsal: &Rehearsal) -> Result<()> {
    let Some(mut refusal) = rehearsal.refusal() else { return Ok(()) };
    refusal.text.push_str("\nnothing was created or changed");
    let missing = rehearsal.missing();
    if !missing.is_empty() {
        refusal.text.push_str(&format!(", so these are still missing: {missing}"));
    }
    Err(refusal.into())
}

/// Applies the manifests of a dry run, and returns a line for each thing that was done.
///
/// # Errors
/// When the dry run has found a fault, or a step fails.
pub async fn carry_out(
    session: &Session<'_>,
    mut rehearsal: Rehearsal,
    rollout: Rollout,
    waits: &impl Waits,
) -> Result<Vec<Line>, Unfinished> {
    check_no_fault(&rehearsal)?;
    // Free the planned agents, because the waits may take hours.
    rehearsal.agents = Vec::new();
    let compared = &rehearsal.compared;
    report_unstated(session, compared, rehearsal.options.prune.is_some());
    let prunes = rehearsal.options.prune.is_some() && rehearsal.unstated_count() > 0;
    // Only success allows a deletion, so a run that deletes must see the result.
    let must_wait = !rollout.no_wait || prunes;
    // The settings of a fleet come before its new agents, because these take them over.
    let changes = update_all(session, compared, rollout).await?;
    switch(session, compared).await?;
    let creates_later = compared.iter().any(has_unproved_agents);
    let mut created = Vec::new();
    if !creates_later {
        created = create(session, &rehearsal).await?;
    }
    let unchanged =
        |cause| Unfinished { cause, left_out: left_out_by_change(&rehearsal, creates_later) };
    if must_wait {
        waits.changes(&changes).await.map_err(unchanged)?;
    } else if !changes.is_empty() {
        waits.leave(&changes);
    }
    check_none_stopped(compared).map_err(unchanged)?;
    if creates_later {
        created = create(session, &rehearsal).await?;
    }
    for fleet in compared {
        fleet.schedules.carry_out(session).await?;
    }
    if must_wait {
        let trial = rollout.trial_seconds.map(u64::from).or(prunes.then_some(TRIAL_BEFORE_PRUNE_S));
        wait_ready(waits, started(compared, &created), earlier(compared, prunes), trial)
            .await
            .map_err(|cause| Unfinished { cause, left_out: undeleted(&rehearsal) })?;
    }
    if prunes {
        let deleted = prune::ask(session, compared).await?;
        if !rollout.no_wait {
            wait_gone(waits, &deleted).await?;
        }
    } else if changes.is_empty() && rehearsal.is_empty() {
        session.progress("nothing would change".into());
        if must_wait {
            check_none_failing(waits, compared).await?;
        }
    }
    rehearsal.agents = created.into_iter().map(placed).collect();
    Ok(rehearsal.into_lines())
}
