//! Takes the steps of one fleet, from the least harmful to the most harmful one: change agents,
//! create agents, wait until all agents serve, delete agents, and lower bounds. They end at the
//! first failure.

use std::{collections::BTreeSet, slice};

use anyhow::Result;
use fleet_client::{call, is_unanswered, lookup::display_agent, request_id, wait::duration};
use fleet_proto::v1::{
    Agent, CreateFleetsAndAgentsRequest, GetChangeRequest, RestartAgentRequest,
    ResumeChangeRequest, StartAgentRequest, StopAgentRequest, WaitForAgentsRequest,
    agent::DesiredState, agent_service_client::AgentServiceClient, change::State,
    change_effect::Cost, change_service_client::ChangeServiceClient, manifest_step::Kind,
};
use fleet_types::limits::{AGENTS_PER_PLAN_MAX, MESSAGE_BYTES_MAX};
use tonic::{Code, Status};

use super::{Begun, CHANGE_FAILED, Rollout, Waits, wait_gone};
use crate::{
    format::Contents,
    plan::{
        Line, bounds, calls, counted,
        diff::{Compared, compare},
        lines::placed,
        prune, service, update,
    },
    refusal::{Refusal, why},
    session::Session,
    words::change::stopped,
};

/// Time for which agents must keep their processes before others are deleted, or after an exit,
/// unless the user states one. A changed agent has the same time by default.
const STRICT_TRIAL_S: u64 = 10;

/// The proof that a wait asks of agents. Each includes the earlier ones.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Demand {
    Process,
    Service,
    /// The model of a bot answers a paid call.
    Model,
}

/// The progress of one fleet.
pub(super) struct Work<'a> {
    pub(super) fleet: &'a Compared,
    /// Numbers of the running changes that bring values of the manifest to agents.
    pub(super) changes: BTreeSet<u64>,
    /// The kinds of steps that are complete.
    pub(super) taken: Vec<Kind>,
    pub(super) created: Vec<Agent>,
    pub(super) failure: Option<Refusal>,
}

impl<'a> Work<'a> {
    pub(super) fn new(fleet: &'a Compared) -> Self {
        Self {
            fleet,
            changes: BTreeSet::new(),
            taken: Vec::new(),
            created: Vec::new(),
            failure: None,
        }
    }

    pub(super) fn begun(&self) -> Vec<Begun> {
        self.changes
            .iter()
            .map(|number| Begun { fleet: self.fleet.name.clone(), number: *number })
            .collect()
    }

    /// Returns the resource names of the agents that should run.
    fn running(&self) -> Vec<String> {
        let created = self.created.iter().filter(|it| it.desired_state() != DesiredState::Stopped);
        let started = self.fleet.switched.iter().filter(|it| it.1 != DesiredState::Stopped);
        created
            .map(|it| &it.name)
            .chain(&self.fleet.running)
            .chain(started.map(|it| &it.0))
            .cloned()
            .collect()
    }

    /// Returns whether agents or schedules are still to be deleted.
    pub(super) fn awaits_prune(&self) -> bool {
        self.fleet.options.prune.is_some()
            && prune::count(slice::from_ref(self.fleet)) > 0
            && !self.taken.contains(&Kind::DeleteAgent)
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

/// Returns whether new agents of a fleet would get values that a change has not proved yet, as when
/// `count` rises together with a new command.
pub(super) fn has_unproved_agents(fleet: &Compared) -> bool {
    let update = &fleet.update;
    let program = |agent: &Agent| agent.spec.clone().map(|spec| (spec.runtime, spec.command));
    let is_changed =
        |it: &&Agent| update.effects.contains_key(&it.name) || !update.unfinished.is_empty();
    let changed: BTreeSet<_> = fleet.existing.iter().filter(is_changed).map(program).collect();
    let is_shared = !update.fleet_fields.is_empty() && !update.effects.is_empty();
    fleet.missing.iter().any(|(_, agent)| is_shared || changed.contains(&program(agent)))
}

/// Says which steps a failed change leaves out.
fn left_out_by_change(fleet: &Compared) -> String {
    let mut text = String::new();
    if has_unproved_agents(fleet) {
        let missing = counted(0, fleet.missing.len());
        text += &format!("\nnot created, because they would get the same values: {missing}");
    }
    if !fleet.schedules.is_empty() {
        text += &format!("\nno schedule was created or changed in fleet {}", fleet.name);
    }
    text
}

fn about_change(failure: Refusal, number: u64, state: State) -> Refusal {
    failure.with("change", number.to_string()).with("change_state", state.as_str_name().into())
}

/// The parts of a run that all fleets share.
pub(super) struct Steps<'a> {
    pub(super) session: &'a Session<'a>,
    pub(super) waits: &'a dyn Waits,
    pub(super) rollout: &'a Rollout,
    /// The manifests, sorted by name.
    pub(super) stated: &'a [Contents],
}

impl Steps<'_> {
    /// Changes, starts and stops what exists.
    pub(super) async fn update(&self, work: &mut Work<'_>) -> Result<(), Refusal> {
        let Self { session, rollout, .. } = self;
        let fleet = work.fleet;
        if !fleet.update.is_empty() {
            let trial = rollout.trial_seconds.unwrap_or_default();
            work.changes.extend(update::carry_out(session, fleet, rollout.at_once, trial).await?);
            work.taken.extend([Kind::UpdateFleet, Kind::UpdateAgent]);
        }
        for (name, desired) in &fleet.switched {
            let agent = display_agent(name);
            if *desired == DesiredState::Stopped {
                let request = StopAgentRequest { name: name.clone(), request_id: request_id() };
                call!(session.client, AgentServiceClient::stop_agent, request).await?;
                session.progress(format!("agent {agent} will stop"));
            } else {
                let request = StartAgentRequest { name: name.clone(), request_id: request_id() };
                call!(session.client, AgentServiceClient::start_agent, request).await?;
                session.progress(format!("agent {agent} will start"));
            }
        }
        work.taken.extend([Kind::StartAgent, Kind::StopAgent]);
        for name in &fleet.retried {
            let request = RestartAgentRequest {
                name: name.clone(),
                request_id: request_id(),
                wait_for_idle: false,
            };
            call!(session.client, AgentServiceClient::restart_agent, request).await?;
            session.progress(format!("agent {} will start again", display_agent(name)));
        }
        work.taken.push(Kind::RestartAgent);
        for change in &fleet.update.unfinished {
            let number = change.number;
            let is_resumed = change.state() == State::Stopped && fleet.options.retry;
            if is_resumed {
                let request = ResumeChangeRequest {
                    fleet: change.fleet.clone(),
                    number,
                    request_id: request_id(),
                    interrupt_now: false,
                };
                call!(session.client, ChangeServiceClient::resume_change, request).await?;
                session.progress(format!("change {number} of fleet {} is resumed", fleet.name));
            }
            work.changes.extend((is_resumed || change.state() == State::Running).then_some(number));
        }
        work.taken.push(Kind::ResumeChange);
        Ok(())
    }

    /// Creates missing fleets and agents in as few calls as possible. `works` is sorted by name.
    pub(super) async fn create(&self, works: &mut [&mut Work<'_>]) -> Result<(), Refusal> {
        let session = self.session;
        let all: Vec<&Compared> = works.iter().map(|it| it.fleet).collect();
        let allow_overcommit = all.iter().any(|it| it.options.allow_overcommit);
        let missing = counted(
            all.iter().filter(|it| !it.exists).count(),
            all.iter().map(|it| it.missing.len()).sum(),
        );
        let position = |name: &str| all.partition_point(|it| it.name.as_str() < name);
        let mut fleets_made = 0;
        let mut agents_made = 0;
        for mut fleets in calls(&all, MESSAGE_BYTES_MAX) {
            for planned in &mut fleets {
                let work = &works[position(&planned.fleet_id)];
                planned
                    .fleet
                    .take_if(|_| work.fleet.exists || work.taken.contains(&Kind::CreateFleet));
            }
            let client = session.client.for_agents(crate::plan::count_agents(&fleets));
            let request =
                CreateFleetsAndAgentsRequest { fleets, request_id: request_id(), allow_overcommit };
            let answer = client.call(|channel| {
                let request = request.clone();
                async move { service(channel).create_fleets_and_agents(request).await }
            });
            let made = answer
                .await
                .map_err(|status| interrupted(&status, fleets_made, agents_made, &missing))?;
            for planned in request.fleets.iter().filter(|it| it.fleet.is_some()) {
                session.progress(format!("fleet {} created", planned.fleet_id));
                works[position(&planned.fleet_id)].taken.push(Kind::CreateFleet);
                fleets_made += 1;
            }
            agents_made += made.agents.len();
            for agent in made.agents {
                let Line { name, detail, .. } = placed(agent.clone());
                session.progress(format!("agent {name} created, {detail}"));
                works[position(name.split('/').next().unwrap_or_default())].created.push(agent);
            }
        }
        Ok(())
    }

    /// Fails unless the changes with values of the manifest have succeeded, or still can.
    async fn await_changes(&self, work: &Work<'_>, must_wait: bool) -> Result<(), Refusal> {
        let awaited = if must_wait { work.begun() } else { Vec::new() };
        for change in awaited {
            let number = change.number;
            let request = GetChangeRequest { fleet: format!("fleets/{}", change.fleet), number };
            let Err(failure) = self.waits.change(change).await else { continue };
            let client = self.session.client.without_patience();
            let found = call!(client, ChangeServiceClient::get_change, request).await;
            let state = found.unwrap_or_default().change.unwrap_or_default().state();
            return Err(about_change(failure, number, state));
        }
        let unfinished = work.fleet.update.unfinished.iter();
        let left: Vec<_> = unfinished
            .filter(|it| it.state() == State::Stopped && !work.changes.contains(&it.number))
            .collect();
        let Some(first) = left.first() else { return Ok(()) };
        let texts: Vec<String> = left.iter().copied().map(stopped).collect();
        let text = format!("not everything in the file is in force, because {}", texts.join("\n"));
        Err(about_change(
            Refusal::new(Code::FailedPrecondition, CHANGE_FAILED, text),
            first.number,
            State::Stopped,
        ))
    }

    /// Waits until agents serve. The time that they have served so far counts towards the trial,
    /// except for those that the run has `started`.
    async fn await_service(
        &self,
        names: &[String],
        started: &BTreeSet<&String>,
        trial_seconds: Option<u64>,
        demand: Demand,
    ) -> Result<(), Refusal> {
        for names in names.chunks(AGENTS_PER_PLAN_MAX) {
            let request = WaitForAgentsRequest {
                names: names.to_vec(),
                earlier_names: names.iter().filter(|it| !started.contains(it)).cloned().collect(),
                trial: trial_seconds.and_then(duration),
                end_when_stalled: true,
                ignore_logins: demand < Demand::Model,
                must_serve: demand >= Demand::Service,
                ..Default::default()
            };
            self.waits.agents(request).await?;
        }
        Ok(())
    }

    /// Judges all agents that should run, whether or not the run has touched them.
    async fn await_agents(&self, work: &Work<'_>, prunes: bool) -> Result<(), Refusal> {
        let fleet = work.fleet;
        let trial = self.rollout.trial_seconds.map(u64::from).or(prunes.then_some(STRICT_TRIAL_S));
        let started: BTreeSet<&String> = fleet
            .switched
            .iter()
            .filter(|it| it.1 != DesiredState::Stopped)
            .map(|it| &it.0)
            .collect();
        // An agent without a probe looks ready between its exits.
        if trial.is_none() {
            let untried: Vec<String> = fleet
                .down
                .iter()
                .filter(|it| fleet.update.effects.get(*it).is_none_or(|it| it.cost() == Cost::None))
                .cloned()
                .collect();
            self.await_service(&untried, &started, Some(STRICT_TRIAL_S), Demand::Process).await?;
        }
        self.await_service(&work.running(), &started, trial, Demand::Model).await
    }

    /// Fails if a fleet has changed or has ceased to serve during the waits.
    pub(super) async fn confirm(&self, work: &Work<'_>) -> Result<(), Refusal> {
        let Compared { name, options, .. } = work.fleet;
        if self.stated.len() > 1 {
            let trial = self
                .rollout
                .trial_seconds
                .map(u64::from)
                .or(work.awaits_prune().then_some(STRICT_TRIAL_S));
            self.await_service(&work.running(), &BTreeSet::new(), trial, Demand::Service).await?;
        }
        let _turn = self.waits.turn().await;
        let session = self.session.anew(&drop);
        let stated = &self.stated[self.stated.partition_point(|it| it.stated.name < *name)];
        let mut now = Box::pin(compare(&session, stated, *options)).await?;
        // Another apply of the same manifest may have set the final bounds already.
        let are_put_off: bool = work.fleet.final_bounds.is_some()
            && work.awaits_prune()
            && now.present_bounds != now.fleet.bounds;
        if let Some(meanwhile) = work.fleet.fleet.bounds.clone().filter(|_| are_put_off) {
            bounds::put_off(&mut now, meanwhile);
        }
        let has_all =
            now.missing.is_empty() && now.refused().next().is_none() && now.switched.is_empty();
        if has_all && update::rehearse(&session, &now).await?.is_empty() {
            return Ok(());
        }
        let text = format!(
            "somebody has changed fleet {name} during this apply, so the file is not in force: \
             `fleet-cluster plan` shows the difference [EDITED_MEANWHILE]"
        );
        Err(Refusal::new(Code::Aborted, "EDITED_MEANWHILE", text))
    }

    /// Takes the steps between the first writes and the deletions. `prunes` says whether the run is
    /// to delete anything.
    pub(super) async fn settle(&self, work: &mut Work<'_>, prunes: bool) -> Result<(), Refusal> {
        let fleet = work.fleet;
        // Only success allows a deletion or smaller bounds, so such a run must see the result.
        let must_wait = !self.rollout.no_wait || prunes || fleet.final_bounds.is_some();
        self.await_changes(work, must_wait)
            .await
            .map_err(|it| Refusal { text: it.text + &left_out_by_change(fleet), ..it })?;
        if has_unproved_agents(fleet) {
            self.create(&mut [work]).await?;
        }
        fleet.schedules.carry_out(self.session).await?;
        work.taken.extend([
            Kind::CreateSchedule,
            Kind::UpdateSchedule,
            Kind::PauseSchedule,
            Kind::ResumeSchedule,
        ]);
        if must_wait {
            self.await_agents(work, prunes).await?;
        }
        if work.awaits_prune() && fleet.has_stopped_by_hand && work.running().is_empty() {
            self.session.note(format!(
                "warning: --prune leaves fleet {} only agents that somebody has stopped: start \
                 them, or state `stopped: true`",
                fleet.name
            ));
        }
        if !work.awaits_prune() {
            bounds::set_final(self.session, fleet).await?;
        } else if self.rollout.prune_each_fleet {
            self.confirm(work).await?;
            self.prune(work).await?;
        }
        Ok(())
    }

    /// Deletes what the manifest does not name, if the caller has asked for that.
    pub(super) async fn prune(&self, work: &mut Work<'_>) -> Result<(), Refusal> {
        if !work.awaits_prune() {
            return Ok(());
        }
        let deleted = prune::ask(self.session, work.fleet).await?;
        work.taken.extend([Kind::DeleteAgent, Kind::DeleteSchedule]);
        if !self.rollout.no_wait || work.fleet.final_bounds.is_some() {
            wait_gone(self.waits, &deleted).await?;
        }
        Ok(bounds::set_final(self.session, work.fleet).await?)
    }
}
