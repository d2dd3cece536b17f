//! `fleet.v1.ChangeService`: new definitions for fleets and agents that run.

use std::collections::BTreeSet;

use fleet_core::{
    Agent as Record, AgentSpec, ChangeFleet, ChangeState, ChangeStep, ChangedAgent, Cost, Fleet,
    Operation, RULES_OF_CHANGES, RULES_OF_JOINED_CHANGES, RULES_OF_SECRET_CHANGES, Rejection,
    SteerChange, check_change, keep_version, latest_change, scheduler::change as scheduler,
    waits_for_change,
};
use fleet_host::config_merge;
use fleet_proto::{
    convert::api as convert,
    error::{from_rejection, invalid_field},
    mask, resource,
    v1::{
        self, Agent, ChangeEffect, CreateAgentRequest, GetChangeRequest, GetChangeResponse,
        ResumeChangeRequest, ResumeChangeResponse, StopChangeRequest, StopChangeResponse,
        UndoChangeRequest, UndoChangeResponse, UpdateAgentRequest, UpdateAgentResponse,
        UpdateFleetAndAgentsRequest, UpdateFleetAndAgentsResponse, UpdateFleetRequest,
        UpdateFleetResponse, change_effect, change_service_server::ChangeService,
    },
};
use fleet_types::{AgentId, FleetName, Revision, RuntimeName};
use prost::Name;
use tonic::{Request, Response, Status};

use super::{Api, agent::check_version, files::of_agents, fleet::FleetDefaults};
use crate::{
    leader::{FleetSettings, LiveSettings},
    proposer::voter_too_old,
};

/// Options of a call that changes a fleet.
struct Options<'a> {
    request_id: &'a str,
    /// True if the fleet itself keeps its definition.
    agents_only: bool,
    validate_only: bool,
    at_once: u32,
}

/// Result of a call that changes a fleet.
#[derive(Default)]
struct Effects {
    agents: Vec<ChangeEffect>,
    fleet_fields: Vec<String>,
}

fn parse_mask(mask: Option<prost_types::FieldMask>) -> Vec<String> {
    mask.map(|mask| mask.paths).unwrap_or_default()
}

/// Reads a version of a definition; none if the caller does not care.
fn parse_etag(field: &str, etag: &str) -> Result<Option<Revision>, Status> {
    let invalid = |e| invalid_field("ETAG_INVALID", field, etag, e);
    let stated = Some(etag).filter(|etag| !etag.is_empty());
    Ok(stated.map(|etag| etag.parse::<u64>().map_err(invalid)).transpose()?.map(Revision))
}

fn bad_mask((path, why): (String, String)) -> Status {
    invalid_field("MASK_INVALID", "update_mask", &path, why)
}

/// Returns a change as an API message.
fn shown(state: &fleet_core::State, fleet: &Fleet) -> Option<v1::Change> {
    let change = fleet.change.as_ref()?;
    let (mut waiting, mut changed) = (0, 0);
    for agent in state.fleet_agents(&fleet.name) {
        if waits_for_change(fleet, agent) {
            waiting += 1;
        } else if agent.rolled >= change.since {
            changed += 1;
        }
    }
    Some(v1::Change {
        fleet: resource::fleet(&fleet.name),
        state: match change.state {
            ChangeState::Running => v1::change::State::Running,
            ChangeState::Done => v1::change::State::Done,
            ChangeState::Stopped => v1::change::State::Stopped,
        }
        .into(),
        message: change.why.clone(),
        waiting,
        starting: 0,
        changed,
        at_once: change.at_once.into(),
        begin_time: Some(convert::timestamp(change.begun)),
    })
}

impl Api {
    fn find_change(&self, name: &FleetName) -> Result<Option<v1::Change>, Status> {
        let found = self.raft.read(|state| {
            let fleet = state.fleets().get(name)?;
            let mut change = shown(state, fleet);
            if let Some(change) = &mut change {
                let starting = state.fleet_agents(name).filter(|agent| {
                    let is_new = fleet.change.as_ref().is_some_and(|it| agent.rolled >= it.since);
                    let is_up = matches!(
                        self.observed.state(state, agent),
                        v1::agent::State::Ready | v1::agent::State::Stopped
                    );
                    is_new && !waits_for_change(fleet, agent) && !is_up
                });
                change.starting = convert::count(starting.count());
                change.changed = change.changed.saturating_sub(change.starting);
            }
            Some(change)
        });
        found.ok_or_else(|| from_rejection(&Rejection::FleetUnknown(name.clone())))
    }

    /// Reads the new definitions of agents. An agent without an etag may have changed meanwhile.
    fn parse_changed(
        &self,
        fleet: &FleetName,
        defaults: &FleetDefaults,
        agents: Vec<Agent>,
    ) -> Result<Vec<ChangedAgent>, Status> {
        let (mut etags, mut requests) = (Vec::new(), Vec::new());
        for agent in agents {
            let id = resource::parse_agent("agents.name", &agent.name)?;
            if id.fleet != *fleet {
                let why = format!("is not in fleet {fleet}");
                return Err(invalid_field("WRONG_FLEET", "agents.name", &agent.name, why));
            }
            etags.push(parse_etag("agents.etag", &agent.etag)?);
            let agent = Agent { spec: agent.spec, ..Agent::default() };
            let agent_id = id.agent.to_string();
            requests.push(CreateAgentRequest {
                agent_id,
                agent: Some(agent),
                ..CreateAgentRequest::default()
            });
        }
        let parsed = self.parse_specs("agents", fleet, &requests, defaults)?;
        let changed = parsed.into_iter().zip(etags);
        Ok(changed.map(|((name, spec), stated)| ChangedAgent { name, stated, spec }).collect())
    }

    /// Refuses a fleet without a secret that one of its agents has in its environment.
    fn check_secrets(&self, op: &ChangeFleet) -> Result<(), Status> {
        let lost = self.raft.read(|state| {
            let is_changed = |agent: &Record| op.agents.iter().any(|it| it.name == agent.id.agent);
            let mut agents = state.fleet_agents(&op.fleet).filter(|agent| !is_changed(agent));
            agents.find_map(|agent| {
                let wanted = agent.asked.as_ref().unwrap_or(&agent.spec);
                let mut used = wanted.secret_environment.iter();
                let (variable, secret) =
                    used.find(|(_, name)| !wanted.all_secrets(&op.secrets).contains(name))?;
                Some((agent.id.clone(), variable.clone(), secret.clone()))
            })
        });
        let Some((agent, variable, secret)) = lost else { return Ok(()) };
        let why =
            format!("agent {agent} uses this secret in {variable}: remove that variable first");
        Err(invalid_field("SECRET_IN_USE", "fleet.secrets", secret.as_str(), why))
    }

    /// Refuses a configuration of a fleet that the runtime of one of its agents does not take.
    fn check_config(&self, op: &ChangeFleet) -> Result<(), Status> {
        // Many agents are alike, so check each kind once.
        let kinds: BTreeSet<(RuntimeName, String)> = self.raft.read(|state| {
            let agents = state.fleet_agents(&op.fleet);
            agents.map(|it| (it.spec.runtime.clone(), it.spec.config.clone())).collect()
        });
        for (runtime, own) in kinds {
            let invalid =
                |why: String| invalid_field("CONFIG_INVALID", "fleet.config_json", &op.config, why);
            let merged = config_merge::combine([op.config.as_str(), own.as_str()]);
            let merged = merged.map_err(|error| invalid(error.to_string()))?;
            self.runtimes.check_overlay(&runtime, &merged).map_err(invalid)?;
        }
        Ok(())
    }

    /// Changes a fleet and its agents, and returns the effects.
    async fn update(
        &self,
        mut fleet: v1::Fleet,
        mut agents: Vec<Agent>,
        content: &impl Name,
        options: Options<'_>,
    ) -> Result<Effects, Status> {
        // Refuse before the request is read, so that this reason comes before all others.
        if self.raft.rules() < RULES_OF_CHANGES {
            return Err(voter_too_old(&[]));
        }
        let name = resource::parse_fleet("fleet.name", &fleet.name)?;
        if !options.validate_only && self.is_done(options.request_id, content).await? {
            return Ok(self.raft.read(|state| repeated(state, &name)));
        }
        let known = parse_etag("fleet.etag", &fleet.etag)?;
        let bundles = self.receive_files(&name, Some(&mut fleet), of_agents(&mut agents))?;
        let (definition, defaults) = self.creation(name.clone(), fleet)?;
        let agents = self.parse_changed(&name, &defaults, agents)?;
        let joins = self.raft.rules() >= RULES_OF_JOINED_CHANGES;
        let at_once = options.at_once;
        let mut op = ChangeFleet {
            fleet: name,
            config: definition.config,
            labels: definition.labels,
            wants: definition.wants,
            ports: definition.ports,
            priority: definition.priority,
            secrets: definition.secrets,
            shared: definition.shared,
            agents,
            at_once: u16::try_from(at_once).map_err(|_| {
                let why = "use at most 65535";
                invalid_field("LIMIT_REACHED", "at_once", &at_once.to_string(), why)
            })?,
            known: known.filter(|_| joins && !options.agents_only),
            agents_only: joins && options.agents_only,
        };
        let live = LiveSettings { runtimes: &self.runtimes, rules: self.raft.rules() };
        let effects = self.read(|state| {
            keep_versions(state, &mut op);
            effects(state, &op, live)
        });
        let effects = effects.await??;
        self.check_config(&op)?;
        self.check_secrets(&op)?;
        let operation = Operation::ChangeFleet(op);
        // A dry run never reaches the proposer.
        if !self.proposer.allows(&operation) {
            return Err(voter_too_old(&[]));
        }
        let is_empty = effects.agents.is_empty() && effects.fleet_fields.is_empty();
        if !options.validate_only && !is_empty {
            self.store_bundles(bundles).await?;
            self.change(options.request_id, content, operation).await?;
        }
        Ok(effects)
    }

    /// Stops, resumes or undoes the latest change of a fleet.
    async fn steer(
        &self,
        fleet: &str,
        request_id: &str,
        content: &impl Name,
        step: ChangeStep,
    ) -> Result<Option<v1::Change>, Status> {
        let name = resource::parse_fleet("fleet", fleet)?;
        if !self.is_done(request_id, content).await? {
            let since = self.read(|state| {
                let change = state.fleets().get(&name)?.change.as_ref();
                Some(change.map(|change| change.since))
            });
            let unknown = || from_rejection(&Rejection::FleetUnknown(name.clone()));
            let since = since.await?.ok_or_else(unknown)?;
            let since =
                since.ok_or_else(|| from_rejection(&Rejection::ChangeUnknown(name.clone())))?;
            let steer = SteerChange { fleet: name.clone(), since, step };
            self.change(request_id, content, Operation::SteerChange(steer)).await?;
        }
        self.find_change(&name)
    }
}

/// Returns whether an agent gets an earlier HOME with a new specification, and the time of that
/// HOME if it is known.
fn older_home(agent: &Record, new: &AgentSpec) -> (bool, Option<prost_types::Timestamp>) {
    let version = &new.wants.version;
    if *version >= agent.spec.wants.version {
        return (false, None);
    }
    // The HOME was saved when the agent left exactly this version.
    let is_previous = agent.before.as_ref().is_some_and(|before| before.wants.version == *version);
    let time = Some(agent.upgraded).filter(|time| is_previous && time.0 > 0);
    (true, time.map(convert::timestamp))
}

/// Returns the effects of the latest change of a fleet, for a caller that repeats the request.
fn repeated(state: &fleet_core::State, name: &FleetName) -> Effects {
    let Some(fleet) = state.fleets().get(name) else { return Effects::default() };
    let since = latest_change(fleet);
    let effect = |record: &Record| {
        let before = record.before.as_ref().filter(|_| record.rolled >= since);
        let (old, new) = match &record.asked {
            Some(asked) => (&record.spec, asked),
            None => (before.unwrap_or(&record.spec), &record.spec),
        };
        let has_new_config = record.base != fleet.config_revision
            || before.is_some() && record.base != record.base_before;
        let mut fields = scheduler::changed_fields(old, new);
        fields.extend(has_new_config.then(|| "fleet.config_json".to_owned()));
        let cost = scheduler::cost(state, record, new, has_new_config, || false);
        let (agent, cost) = (resource::agent(&record.id), self::cost(cost).into());
        (!fields.is_empty()).then(|| ChangeEffect { agent, fields, cost, ..Default::default() })
    };
    let agents = state.fleet_agents(name).filter_map(effect).collect();
    Effects { agents, fleet_fields: Vec::new() }
}

/// Returns the effects of an undo on the agents of a fleet.
fn undone(
    state: &fleet_core::State,
    name: &FleetName,
    live: LiveSettings<'_>,
) -> Vec<ChangeEffect> {
    let Some(fleet) = state.fleets().get(name) else { return Vec::new() };
    let Some(change) = &fleet.change else { return Vec::new() };
    let has_new_config = change.before.config_revision != fleet.config_revision;
    let config = fleet.old_configs.get(&change.before.config_revision).unwrap_or(&fleet.config);
    let revision = change.before.config_revision;
    let settings = FleetSettings { config, secrets: &change.before.secrets, revision };
    let changed = state.fleet_agents(name).filter(|agent| agent.rolled >= change.since);
    let effect = |agent: &Record| {
        let before = agent.before.as_ref()?;
        let mut fields = scheduler::changed_fields(&agent.spec, before);
        fields.extend(has_new_config.then(|| "fleet.config_json".to_owned()));
        let takes_live = || live.takes(state, agent, before, settings);
        let cost = scheduler::cost(state, agent, before, has_new_config, takes_live);
        let cost = self::cost(cost).into();
        let (older_home, home_time) = older_home(agent, before);
        let agent = resource::agent(&agent.id);
        (!fields.is_empty()).then_some(ChangeEffect { agent, fields, cost, older_home, home_time })
    };
    changed.filter_map(effect).collect()
}

/// Returns a cost as an API value.
fn cost(cost: Cost) -> change_effect::Cost {
    match cost {
        Cost::None | Cost::Live => change_effect::Cost::None,
        Cost::Restart => change_effect::Cost::Restart,
        Cost::Move => change_effect::Cost::Move,
    }
}

/// Gives new definitions without a version the one that their agents have.
fn keep_versions(state: &fleet_core::State, op: &mut ChangeFleet) {
    for changed in &mut op.agents {
        let id = AgentId { fleet: op.fleet.clone(), agent: changed.name.clone() };
        if let Some(agent) = state.agent(&id) {
            keep_version(state, agent, &mut changed.spec);
        }
    }
}

/// Refuses new versions of agents that no node has. Agents may keep a version that is gone.
fn check_versions(state: &fleet_core::State, op: &ChangeFleet) -> Result<(), Status> {
    // Agents that are alike need one check.
    let mut checked = BTreeSet::new();
    for ChangedAgent { name, spec, .. } in &op.agents {
        let id = AgentId { fleet: op.fleet.clone(), agent: name.clone() };
        let has = |agent: &Record| agent.spec.wants.version == spec.wants.version;
        let is_kept = state.agent(&id).is_some_and(has);
        if !is_kept && checked.insert((&spec.runtime, &spec.wants.version)) {
            check_version(state, spec)?;
        }
    }
    Ok(())
}

/// Returns the effects of a change, or the reason why it is refused.
fn effects(
    state: &fleet_core::State,
    op: &ChangeFleet,
    live: LiveSettings<'_>,
) -> Result<Effects, Status> {
    check_change(state, op).map_err(|rejection| from_rejection(&rejection))?;
    check_versions(state, op)?;
    let Some(fleet) = state.fleets().get(&op.fleet) else { return Ok(Effects::default()) };
    let fields = [
        ("config_json", fleet.config != op.config),
        ("labels", fleet.labels != op.labels),
        ("wants", fleet.wants != op.wants),
        ("ports", fleet.ports != op.ports),
        ("priority", fleet.priority != op.priority),
        ("secrets", fleet.secrets != op.secrets),
        ("files", fleet.shared.files != op.shared.files),
        ("environment", fleet.shared.environment != op.shared.environment),
    ];
    let fleet_fields = fields.into_iter().filter(|(_, differs)| *differs);
    let revision = Revision(u64::MAX);
    let settings = FleetSettings { config: &op.config, secrets: &op.secrets, revision };
    let has_new_secrets = live.rules >= RULES_OF_SECRET_CHANGES && fleet.secrets != op.secrets;
    let has_new_settings = fleet.config != op.config || has_new_secrets;
    let effect = |agent: &Record| {
        let changed = op.agents.iter().find(|changed| changed.name == agent.id.agent);
        let wanted = agent.asked.as_ref().unwrap_or(&agent.spec);
        let new = changed.map_or(wanted.as_ref(), |changed| &changed.spec);
        let new = &AgentSpec { shared: op.shared.clone(), ..new.clone() };
        let mut fields = scheduler::changed_fields(wanted, new);
        if fleet.config != op.config {
            fields.push("fleet.config_json".into());
        }
        if has_new_secrets {
            fields.push("fleet.secrets".into());
        }
        let takes_live = || live.takes(state, agent, new, settings);
        let cost = cost(scheduler::cost(state, agent, new, has_new_settings, takes_live));
        let (older_home, home_time) = older_home(agent, new);
        let agent = resource::agent(&agent.id);
        let cost = cost.into();
        (!fields.is_empty()).then_some(ChangeEffect { agent, fields, cost, older_home, home_time })
    };
    Ok(Effects {
        agents: state.fleet_agents(&op.fleet).filter_map(effect).collect(),
        fleet_fields: fleet_fields.map(|(name, _)| name.to_owned()).collect(),
    })
}

#[tonic::async_trait]
impl ChangeService for Api {
    async fn update_agent(
        &self,
        request: Request<UpdateAgentRequest>,
    ) -> Result<Response<UpdateAgentResponse>, Status> {
        let request = request.into_inner();
        let new = request.agent.clone().unwrap_or_default();
        let id: AgentId = resource::parse_agent("agent.name", &new.name)?;
        let found = self.read(|state| {
            let fleet = state.fleets().get(&id.fleet)?;
            let agent = state.agent(&id)?;
            Some((convert::fleet(state, fleet), convert::agent(state, agent)))
        });
        let unknown = || from_rejection(&Rejection::AgentUnknown(id.clone()));
        let (fleet, old) = found.await?.ok_or_else(unknown)?;
        let paths = match parse_mask(request.update_mask.clone()) {
            paths if paths.is_empty() => vec!["spec".to_owned()],
            paths => paths,
        };
        let mut merged = mask::merge("fleet.v1.Agent", &old, &new, &paths).map_err(bad_mask)?;
        if let Some(spec) = &mut merged.spec
            && !paths.iter().any(|path| path == "spec" || path == "spec.version")
        {
            // The agent keeps its version, which may not be the one that a stopped change gave it.
            spec.version.clear();
        }
        let agent = Agent { name: new.name, spec: merged.spec, etag: new.etag, ..Agent::default() };
        let options = Options {
            request_id: &request.request_id,
            agents_only: true,
            validate_only: request.validate_only,
            at_once: 0,
        };
        let effects = self.update(fleet, vec![agent], &request, options).await?;
        let effect = effects.agents.into_iter().next();
        let agent = Some(self.agent(id).await?);
        Ok(Response::new(UpdateAgentResponse { agent, effect }))
    }

    async fn update_fleet(
        &self,
        request: Request<UpdateFleetRequest>,
    ) -> Result<Response<UpdateFleetResponse>, Status> {
        let request = request.into_inner();
        let new = request.fleet.clone().unwrap_or_default();
        let name = resource::parse_fleet("fleet.name", &new.name)?;
        let old = self.fleet(name.clone()).await?;
        let paths = parse_mask(request.update_mask.clone());
        let mut merged = mask::merge("fleet.v1.Fleet", &old, &new, &paths).map_err(bad_mask)?;
        (merged.name, merged.etag) = (new.name, new.etag);
        let options = Options {
            request_id: &request.request_id,
            agents_only: false,
            validate_only: request.validate_only,
            at_once: request.at_once,
        };
        let effects = self.update(merged, Vec::new(), &request, options).await?.agents;
        let fleet = Some(self.fleet(name).await?);
        Ok(Response::new(UpdateFleetResponse { fleet, effects }))
    }

    async fn update_fleet_and_agents(
        &self,
        request: Request<UpdateFleetAndAgentsRequest>,
    ) -> Result<Response<UpdateFleetAndAgentsResponse>, Status> {
        let request = request.into_inner();
        let (fleet, agents) = (request.fleet.clone().unwrap_or_default(), request.agents.clone());
        let options = Options {
            request_id: &request.request_id,
            agents_only: false,
            validate_only: request.validate_only,
            at_once: request.at_once,
        };
        let effects = self.update(fleet, agents, &request, options).await?;
        let (effects, fleet_fields) = (effects.agents, effects.fleet_fields);
        Ok(Response::new(UpdateFleetAndAgentsResponse { effects, fleet_fields }))
    }

    async fn get_change(
        &self,
        request: Request<GetChangeRequest>,
    ) -> Result<Response<GetChangeResponse>, Status> {
        let name = resource::parse_fleet("fleet", &request.into_inner().fleet)?;
        self.linearize().await?;
        Ok(Response::new(GetChangeResponse { change: self.find_change(&name)? }))
    }

    async fn stop_change(
        &self,
        request: Request<StopChangeRequest>,
    ) -> Result<Response<StopChangeResponse>, Status> {
        let r = request.into_inner();
        let step = ChangeStep::Stop {
            why: "an operator stopped it".into(),
            put_back: None,
            goes_on: true,
        };
        let change = self.steer(&r.fleet, &r.request_id, &r, step).await?;
        Ok(Response::new(StopChangeResponse { change }))
    }

    async fn resume_change(
        &self,
        request: Request<ResumeChangeRequest>,
    ) -> Result<Response<ResumeChangeResponse>, Status> {
        let r = request.into_inner();
        let change = self.steer(&r.fleet, &r.request_id, &r, ChangeStep::Resume).await?;
        Ok(Response::new(ResumeChangeResponse { change }))
    }

    async fn undo_change(
        &self,
        request: Request<UndoChangeRequest>,
    ) -> Result<Response<UndoChangeResponse>, Status> {
        let r = request.into_inner();
        let name = resource::parse_fleet("fleet", &r.fleet)?;
        let effects = match self.is_done(&r.request_id, &r).await? {
            true => Vec::new(),
            false => {
                let live = LiveSettings { runtimes: &self.runtimes, rules: self.raft.rules() };
                self.read(|state| undone(state, &name, live)).await?
            }
        };
        let change = self.steer(&r.fleet, &r.request_id, &r, ChangeStep::Undo).await?;
        Ok(Response::new(UndoChangeResponse { change, effects }))
    }
}
