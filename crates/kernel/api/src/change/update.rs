//! Checks an edit of a fleet and its agents, tells its effects, and commits it.

use std::collections::BTreeSet;

use fleet_control::auth::links;
use fleet_core::{
    Agent as Record, ChangeFleet, ChangedAgent, Operation, State,
    commands::Rehearsed,
    commands::check_end_state,
    model::{Bundle, Parts, RESTART_PART, field_of, is_secret_value},
    scheduler::change::effects,
};
use fleet_definition::config_merge;
use fleet_proto::{
    convert::change as convert,
    error::{from_rejection, invalid_field, status},
    resource,
    v1::{self, Agent, ChangeEffect, CreateAgentRequest},
};
use fleet_types::{AgentId, FleetName, Revision, RuntimeName, limits::TRIAL_SECONDS_MAX};
use prost::Name;
use tonic::{Code, Status};

use super::{
    omissions::{Guarded, Stated},
    sets::check_none_carried,
    view::number_at,
};
use crate::{
    Api,
    agent::{check_variable_count, check_version},
    audit,
    files::of_agents,
    fleet::{FleetDefaults, check_allowed},
    models,
};

/// Options of a call that changes a fleet.
#[derive(Default)]
pub(super) struct Options<'a> {
    pub(super) request_id: &'a str,
    /// True if the fleet itself keeps its definition.
    pub(super) agents_only: bool,
    /// True if all running agents are to be restarted.
    pub(super) restart: bool,
    pub(super) guarded: Guarded,
    pub(super) validate_only: bool,
    /// The agents that will be deleted, if the call only checks the bounds in the end state.
    pub(super) end_state_without: Option<&'a [String]>,
    pub(super) at_once: u32,
    pub(super) trial_seconds: u32,
}

/// Result of a call that changes a fleet.
#[derive(Default)]
pub(super) struct Updated {
    pub(super) effects: Vec<ChangeEffect>,
    pub(super) fleet_fields: Vec<String>,
    /// Number of the new change; 0 for none.
    pub(super) number: u64,
    /// Earlier changes that still have parts of the stated definitions.
    pub(super) unfinished: Vec<v1::Change>,
    /// Missing parts of the tuning, and mistakes in keys and files, in words.
    pub(super) warnings: Vec<String>,
    /// The amounts that the fleet needs on the way to the end state, if the call checks that state.
    pub(super) peak: Option<v1::FleetBounds>,
}

/// Reads a version of a definition; none if the caller does not care.
fn parse_etag(field: &str, etag: &str) -> Result<Option<Revision>, Status> {
    let invalid = |e| invalid_field("ETAG_INVALID", field, etag, e);
    let stated = Some(etag).filter(|etag| !etag.is_empty());
    Ok(stated.map(|etag| etag.parse::<u64>().map_err(invalid)).transpose()?.map(Revision))
}

/// Reads a time of trial, and returns it in milliseconds.
pub(crate) fn parse_trial(seconds: u32) -> Result<u32, Status> {
    if seconds > TRIAL_SECONDS_MAX {
        let why = format!("use at most {TRIAL_SECONDS_MAX} seconds, which is a day");
        return Err(invalid_field("LIMIT_REACHED", "trial_seconds", &seconds.to_string(), why));
    }
    Ok(seconds * 1_000)
}

/// Reads the largest number of agents that may be down at the same time.
pub(crate) fn parse_at_once(at_once: u32) -> Result<u16, Status> {
    let why = "use at most 65535";
    u16::try_from(at_once)
        .map_err(|_| invalid_field("LIMIT_REACHED", "at_once", &at_once.to_string(), why))
}

/// Refuses an edit that would restart an agent for a secret without a value.
fn check_secret_values(state: &State, rehearsed: &Rehearsed<'_>) -> Result<(), Status> {
    let Some((agent, name)) = rehearsed.missing_secret(state) else { return Ok(()) };
    let secret = format!("{}/{name}", agent.fleet);
    let why = format!(
        "agent {agent} would restart for the secret {secret}, which has no value: first run \
         `fleet-cluster secret set {secret}`"
    );
    Err(status(Code::FailedPrecondition, "SECRET_MISSING", why, &[("subject", &secret)]))
}

/// Refuses variables of a fleet that are too many for an agent that the command does not name.
fn check_variables(
    state: &State,
    op: &ChangeFleet,
    of_fleet: &BTreeSet<String>,
) -> Result<(), Status> {
    let fleet = state.fleets().get(&op.fleet);
    if op.agents_only || fleet.is_some_and(|it| it.shared.environment == op.shared.environment) {
        return Ok(());
    }
    let named: BTreeSet<_> = op.agents.iter().map(|it| &it.name).collect();
    for agent in state.fleet_agents(&op.fleet).filter(|it| !named.contains(&it.id.agent)) {
        check_variable_count(of_fleet, agent.wanted()).map_err(|why| {
            let why = format!("agent {} {why}", agent.id);
            invalid_field("LIMIT_REACHED", "fleet.environment", "", why)
        })?;
    }
    Ok(())
}

/// Refuses new versions of agents that no node has. Agents may keep a version that is gone.
fn check_versions(state: &State, op: &ChangeFleet) -> Result<(), Status> {
    // Agents that are alike need one check.
    let mut checked = BTreeSet::new();
    for ChangedAgent { name, spec, .. } in &op.agents {
        let id = AgentId { fleet: op.fleet.clone(), agent: name.clone() };
        let version = &spec.wants.version;
        let has = |agent: &Record| agent.spec.wants.version == *version;
        let is_kept = version.is_none() || state.agent(&id).is_some_and(has);
        if !is_kept && checked.insert((&spec.runtime, version)) {
            check_version(state, spec)?;
        }
    }
    Ok(())
}

/// Returns the unfinished changes, other than the new one, that have parts of the definitions that
/// a command states.
fn earlier_changes(op: &ChangeFleet, rehearsed: &Rehearsed<'_>) -> BTreeSet<u64> {
    let draft = &rehearsed.draft;
    let of_fleet = draft.rollouts.owners.iter();
    let of_fleet = of_fleet.filter(|(part, _)| !op.agents_only && !is_secret_value(part));
    let of_fleet = of_fleet.filter(|(part, _)| *part != RESTART_PART);
    let mut numbers: BTreeSet<u64> = of_fleet.map(|(_, number)| *number).collect();
    for ChangedAgent { name, spec, .. } in &op.agents {
        let found = draft.agents.binary_search_by(|agent| agent.id.agent.cmp(name));
        let edits = found.ok().and_then(|position| draft.agents[position].edits.as_ref());
        let is_stated = |part: &str| part != "spec.version" || spec.wants.version.is_some();
        let owners = edits.iter().flat_map(|edits| &edits.owners);
        numbers.extend(owners.filter(|(part, _)| is_stated(part)).map(|(_, number)| *number));
    }
    numbers.retain(|it| draft.rollouts.is_unfinished(*it) && Some(*it) != rehearsed.number);
    numbers
}

impl Api {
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
            let mut agent = Agent { spec: agent.spec, ..Agent::default() };
            let present = self.raft.read(|state| state.agent(&id).map(|it| it.wanted().clone()));
            if let Some((new, present)) = agent.spec.as_mut().zip(present) {
                self.continue_spec(new, &present, defaults);
            }
            let agent_id = id.agent.to_string();
            requests.push(CreateAgentRequest {
                agent_id,
                agent: Some(Box::new(agent)),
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
                let wanted = agent.wanted();
                let mut used = wanted.secret_environment.iter();
                let (variable, secret) =
                    used.find(|(_, name)| !wanted.all_secrets(&op.secrets).contains(name))?;
                Some((agent.id.clone(), variable.clone(), secret.clone()))
            })
        });
        let Some((agent, variable, secret)) = lost else { return Ok(()) };
        let why = format!(
            "agent {agent} uses the secret {secret} in {variable}: remove that variable first"
        );
        let details = [("field", "fleet.secrets"), ("value", secret.as_str())];
        Err(status(
            Code::FailedPrecondition,
            "SECRET_IN_USE",
            format!("fleet.secrets: {why}"),
            &details,
        ))
    }

    /// Refuses a configuration of a fleet that the runtime of one of its agents does not take.
    fn check_config(&self, op: &ChangeFleet, fleet: &FleetDefaults) -> Result<(), Status> {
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
        // The agents of the request were checked with their new definitions.
        let others = self.raft.read(|state| {
            let changed: BTreeSet<_> = op.agents.iter().map(|it| &it.name).collect();
            let agents = state.fleet_agents(&op.fleet).filter(|it| !changed.contains(&it.id.agent));
            let mut specs: Vec<_> = agents.map(|it| (&it.id, it.wanted())).collect();
            specs.dedup_by_key(|(_, spec)| *spec);
            specs.into_iter().map(|(id, spec)| (id.clone(), spec.clone())).collect::<Vec<_>>()
        });
        let mut others = others.iter().filter(|_| !op.agents_only);
        others.try_for_each(|(id, spec)| {
            self.check_bot(spec, fleet)?;
            self.check_sharing(Some(id), &op.config, spec)?;
            self.check_losses(Some(id), &op.config, spec)?;
            self.check_serving(&op.config, spec, &op.secrets, &fleet.variables)
        })
    }

    /// Returns the result of a command without carrying it out, and whether the command changes
    /// anything. `stated` has the bundles of the command that are not stored yet.
    fn rehearse(
        &self,
        state: &State,
        op: &ChangeFleet,
        stated: &[Bundle],
    ) -> Result<(Updated, bool), Status> {
        let rehearsed = op.rehearse(state).map_err(|rejection| from_rejection(&rejection))?;
        check_versions(state, op)?;
        check_secret_values(state, &rehearsed)?;
        let before = state.fleets().get(&op.fleet).map(|fleet| state.fleet_spec(fleet));
        let parts = before.unwrap_or_default().differing(&rehearsed.draft.asked());
        let mut fleet_fields: Vec<String> =
            parts.iter().map(|part| field_of(part).trim_start_matches("fleet.").into()).collect();
        fleet_fields.dedup();
        let effects = effects(state, &rehearsed, stated, &self.host_view(state));
        let earlier = earlier_changes(op, &rehearsed);
        let mut updated = Updated {
            effects: effects.into_iter().map(convert::effect).collect(),
            fleet_fields,
            number: 0,
            warnings: Vec::new(),
            peak: None,
            unfinished: self
                .show_changes(state, &rehearsed.draft, |it| earlier.contains(&it.number)),
        };
        if !op.agents_only {
            updated.unfinished.extend(self.unconfirmed_changes(state, &op.fleet));
        }
        Ok((updated, rehearsed.number.is_some()))
    }

    /// Checks the state after a command, after the creation of its new agents, and after the
    /// deletion of the `pruned` ones. Returns the result that the command has once there is room.
    fn rehearse_end_state(
        &self,
        state: &State,
        op: ChangeFleet,
        stated: &[Bundle],
        pruned: &[String],
    ) -> Result<Updated, Status> {
        let peak = check_end_state(state, &op, pruned).map_err(|it| from_rejection(&it))?;
        let mut roomy: ChangeFleet = op.clone();
        roomy.models.bounds = None;
        let id = |it: &ChangedAgent| AgentId { fleet: op.fleet.clone(), agent: it.name.clone() };
        roomy.agents.retain(|it| state.agent(&id(it)).is_some());
        let (mut updated, _) = self.rehearse(state, &roomy, stated)?;
        let present = state.fleets().get(&op.fleet).and_then(|it| it.bounds());
        updated.fleet_fields.retain(|it| it != "bounds");
        updated
            .fleet_fields
            .extend((present != op.models.bounds.as_ref()).then(|| "bounds".into()));
        let operation = Operation::ChangeFleet(op);
        check_allowed(state, &operation).map_err(|it| from_rejection(&it))?;
        self.proposer.check_readable(&operation)?;
        Ok(Updated { peak: Some(fleet_proto::convert::bounds::show(&peak)), ..updated })
    }

    /// Returns the result for a caller that repeats a request which took effect at `revision`.
    ///
    /// Agents that have the change already are listed without a cost.
    fn repeated(&self, state: &State, name: &FleetName, revision: Revision) -> Updated {
        let Some(fleet) = state.fleets().get(name) else { return Updated::default() };
        let number = number_at(state, name, revision);
        let rehearsed = Rehearsed { draft: state.draft(fleet), number: Some(number) };
        let effects = effects(state, &rehearsed, &[], &self.host_view(state));
        let effects = effects.into_iter().map(convert::effect).collect();
        let rollouts = state.rollouts(fleet);
        let parts = rollouts.get(number).into_iter().flat_map(|it| &it.parts);
        let mut fleet_fields: Vec<String> =
            parts.filter_map(|it| Some(field_of(it).strip_prefix("fleet.")?.into())).collect();
        fleet_fields.dedup();
        Updated { effects, fleet_fields, number, ..Updated::default() }
    }

    /// Changes a fleet and its agents.
    pub(super) async fn update(
        &self,
        mut fleet: v1::Fleet,
        mut agents: Vec<Agent>,
        content: &impl Name,
        options: Options<'_>,
    ) -> Result<Updated, Status> {
        let name = resource::parse_fleet("fleet.name", &fleet.name)?;
        if !options.validate_only
            && let Some(revision) = self.store.done_at(options.request_id, content).await?
        {
            return Ok(self.raft.read(|state| self.repeated(state, &name, revision)));
        }
        let known = parse_etag("fleet.etag", &fleet.etag)?;
        let bundles = self.receive_files(&name, Some(&mut fleet), of_agents(&mut agents))?;
        let stated = Stated::copy(options.guarded, &fleet, &agents);
        let (definition, defaults) = self.creation(name.clone(), fleet)?;
        let agents = self.parse_changed(&name, &defaults, agents)?;
        let op = ChangeFleet {
            fleet: name.clone(),
            config: definition.config,
            labels: definition.labels,
            wants: definition.wants,
            ports: definition.ports,
            priority: definition.priority,
            secrets: definition.secrets,
            shared: definition.shared,
            models: definition.models,
            agents,
            at_once: parse_at_once(options.at_once)?,
            known: known.filter(|_| !options.agents_only),
            agents_only: options.agents_only,
            trial_ms: parse_trial(options.trial_seconds)?,
            restart: options.restart,
        };
        if let Some(pruned) = options.end_state_without {
            return self
                .store
                .read(|state| self.rehearse_end_state(state, op, &bundles, pruned))
                .await?;
        }
        let (mut updated, is_change) =
            self.store.read(|state| self.rehearse(state, &op, &bundles)).await??;
        if let Some(stated) = &stated {
            self.raft.read(|state| stated.check(state, &op))?;
        }
        self.raft.read(|state| check_variables(state, &op, &defaults.variables))?;
        self.raft.read(|state| check_none_carried(state, &op, &bundles))?;
        self.check_config(&op, &defaults)?;
        self.check_secrets(&op)?;
        self.raft.read(|state| models::check_change(state, &op))?;
        let id = |it: &ChangedAgent| AgentId { fleet: name.clone(), agent: it.name.clone() };
        let named = op.agents.iter().map(|it| (id(it), &it.spec, &defaults));
        updated.warnings = self.raft.read(|state| self.tuning_warnings(state, named));
        updated.warnings.extend(self.review_change(&op, &defaults, &bundles).await?);
        audit::name_changes(&name, &updated.fleet_fields, &updated.effects);
        if !op.agents_only {
            self.raft.read(|state| links::check_changed(state, &name, &op.models))?;
        }
        let operation = Operation::ChangeFleet(op);
        // A dry run never reaches the proposer.
        self.raft.read(|it| check_allowed(it, &operation)).map_err(|it| from_rejection(&it))?;
        if is_change {
            self.proposer.check_readable(&operation)?;
        }
        if is_change && !options.validate_only {
            self.store_bundles(bundles).await?;
            updated.number =
                self.commit_change(&name, options.request_id, content, operation).await?;
        }
        Ok(updated)
    }
}
