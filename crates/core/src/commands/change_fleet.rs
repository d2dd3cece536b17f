//! Changes the definitions of a fleet and of its agents.
//!
//! The command only states the new definitions. The leader gives them to the agents one after the
//! other, with [`RollAgents`](crate::RollAgents). Until then each agent keeps its specification and
//! the configuration of its fleet with which it runs.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use fleet_types::{
    AgentId, AgentName, FleetName, Labels, Revision, SecretName, Timestamp,
    limits::{AGENTS_PER_PLAN_MAX, CONFIG_BYTES_MAX},
};

use crate::{
    commands::{Apply, Context, Outcome, create_agents, create_fleet},
    model::{
        Agent, AgentSpec, Change, ChangeState, FieldCost, Fleet, FleetDefinition, Lifecycle,
        Shared, Wants,
    },
    rejection::Rejection,
    rules::{RULES_OF_CHANGES, RULES_OF_JOINED_CHANGES, RULES_OF_SECRET_CHANGES, needed_if},
    state::State,
};

/// A new definition of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedAgent {
    /// Name within the fleet.
    pub name: AgentName,
    /// Revision of the definition that the caller knows; none for any.
    pub stated: Option<Revision>,
    /// The new specification.
    pub spec: AgentSpec,
}

/// Changes a fleet and its agents: all of them or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeFleet {
    /// The fleet.
    pub fleet: FleetName,
    /// New configuration: a JSON object, or empty.
    pub config: String,
    /// New labels.
    pub labels: Labels,
    /// New placement wishes for agents that do not state their own.
    pub wants: Wants,
    /// New block size for agents that do not state one.
    pub ports: u16,
    /// New priority for agents that do not state one.
    pub priority: i32,
    /// Secrets that the agents get, sorted by name.
    pub secrets: Vec<SecretName>,
    /// Files and variables that the fleet gives all its agents.
    pub shared: Shared,
    /// New definitions of agents. All other agents keep theirs.
    pub agents: Vec<ChangedAgent>,
    /// Largest number of agents that may be down at the same time; 0 for a tenth of the fleet.
    pub at_once: u16,
    /// Revision of the fleet's latest change that the caller knows; none for any.
    pub known: Option<Revision>,
    /// True if the fleet itself keeps its definition, whatever the fields above say.
    pub agents_only: bool,
}

/// Returns the revision at which the latest change of a fleet began; 0 if there was none.
pub fn latest_change(fleet: &Fleet) -> Revision {
    fleet.change.as_ref().map_or(Revision(0), |change| change.since)
}

/// Returns the specification that the owner of an agent wants.
pub(crate) fn wanted(agent: &Agent) -> &Arc<AgentSpec> {
    agent.asked.as_ref().unwrap_or(&agent.spec)
}

/// Adds a version to a new specification that states none.
///
/// While a change runs, the specification gets the version that the agent will have after the
/// change. Otherwise, the specification gets the version that the agent runs, because the other
/// version may be the reason why the change has stopped.
pub fn keep_version(state: &State, agent: &Agent, spec: &mut AgentSpec) {
    if spec.wants.version.is_none() {
        let change = state.fleets().get(&agent.id.fleet).and_then(|fleet| fleet.change.as_ref());
        let is_running = change.is_some_and(|change| change.state == ChangeState::Running);
        let present = if is_running { wanted(agent) } else { &agent.spec };
        spec.wants.version.clone_from(&present.wants.version);
    }
}

/// Returns the definition of a fleet.
pub(crate) fn definition(fleet: &Fleet) -> FleetDefinition {
    FleetDefinition {
        config_revision: fleet.config_revision,
        labels: fleet.labels.clone(),
        wants: fleet.wants.clone(),
        ports: fleet.ports,
        priority: fleet.priority,
        secrets: fleet.secrets.clone(),
        shared: fleet.shared.clone(),
    }
}

/// Returns the first reason why a change is refused.
pub(crate) fn check(state: &State, op: &ChangeFleet) -> Result<(), Rejection> {
    let Some(fleet) = state.fleets().get(&op.fleet) else {
        return Err(Rejection::FleetUnknown(op.fleet.clone()));
    };
    if op.known.is_some_and(|known| known != latest_change(fleet)) {
        return Err(Rejection::FleetChanged(op.fleet.clone()));
    }
    if op.config.len() > CONFIG_BYTES_MAX {
        return Err(Rejection::LimitReached { what: "bytes of config", limit: CONFIG_BYTES_MAX });
    }
    if op.agents.len() > AGENTS_PER_PLAN_MAX {
        return Err(Rejection::LimitReached { what: "agents a call", limit: AGENTS_PER_PLAN_MAX });
    }
    create_fleet::check_secrets(&op.secrets)?;
    create_agents::check_wants(&op.wants)?;
    for ChangedAgent { name, stated, spec } in &op.agents {
        let id = AgentId { fleet: op.fleet.clone(), agent: name.clone() };
        let agent = state.require_agent(&id)?;
        if agent.lifecycle == Lifecycle::Deleting {
            return Err(Rejection::AgentDeleting(id));
        }
        if stated.is_some_and(|stated| stated != agent.stated) {
            return Err(Rejection::DefinitionChanged(id));
        }
        let fixed = agent.spec.differences(spec).find(|(_, cost)| *cost == FieldCost::Fixed);
        if let Some((field, _)) = fixed {
            return Err(Rejection::FieldFixed { agent: id, field });
        }
        let mut spec = spec.clone();
        keep_version(state, agent, &mut spec);
        create_agents::check_wants(&spec.wants)?;
    }
    Ok(())
}

/// Gives the settings of a fleet a new revision, which its agents get one after the other.
pub(crate) fn renew_settings(rules: u32, fleet: &mut Fleet, revision: Revision, config: &str) {
    let old = core::mem::replace(&mut fleet.config, config.into());
    fleet.old_configs.insert(fleet.config_revision, old);
    if rules >= RULES_OF_SECRET_CHANGES {
        fleet.old_secrets.insert(fleet.config_revision, fleet.secrets.clone());
    }
    fleet.config_revision = revision;
}

/// Begins a change of a fleet whose definition was `before`.
///
/// A change that has not reached all agents becomes a part of the new one. Otherwise nobody would
/// put back an agent that is failing with the earlier definition.
pub(crate) fn begin(
    rules: u32,
    state: &mut State,
    fleet: &mut Fleet,
    revision: Revision,
    at: Timestamp,
    at_once: u16,
    before: FleetDefinition,
) {
    let unfinished = fleet
        .change
        .take()
        .filter(|change| rules >= RULES_OF_JOINED_CHANGES && change.state != ChangeState::Done);
    let before = unfinished.map_or(before, |unfinished| {
        let is_reached =
            |agent: &&Agent| agent.rolled >= unfinished.since && agent.before.is_some();
        let reached: Vec<Agent> =
            state.fleet_agents(&fleet.name).filter(is_reached).cloned().collect();
        for agent in reached {
            state.put_agent(Agent { rolled: revision, ..agent });
        }
        unfinished.before
    });
    fleet.change = Some(Box::new(Change {
        since: revision,
        begun: at,
        at_once,
        state: ChangeState::Running,
        why: String::new(),
        before,
    }));
    fleet.revision = revision;
}

impl Apply for ChangeFleet {
    fn min_rules(&self) -> u32 {
        let is_joined = self.known.is_some() || self.agents_only;
        let of_fleet = [needed_if(is_joined, RULES_OF_JOINED_CHANGES), self.wants.min_rules()];
        let of_agents = self.agents.iter().map(|agent| agent.spec.min_rules());
        of_agents.chain(of_fleet).chain([self.shared.min_rules()]).fold(RULES_OF_CHANGES, u32::max)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { rules, revision, at } = context;
        check(state, self)?;
        let Some(mut fleet) = state.fleets().get(&self.fleet).cloned() else {
            return Err(Rejection::FleetUnknown(self.fleet.clone()));
        };
        let before = definition(&fleet);
        if !self.agents_only {
            let has_new_secrets = rules >= RULES_OF_SECRET_CHANGES && fleet.secrets != self.secrets;
            if fleet.config != self.config || has_new_secrets {
                renew_settings(rules, &mut fleet, revision, &self.config);
            }
            fleet.labels = self.labels.clone();
            fleet.wants = self.wants.clone();
            (fleet.ports, fleet.priority) = (self.ports, self.priority);
            fleet.secrets = self.secrets.clone();
            fleet.shared = self.shared.clone();
        }
        for ChangedAgent { name, spec, .. } in &self.agents {
            let id = AgentId { fleet: self.fleet.clone(), agent: name.clone() };
            let Some(mut agent) = state.agent(&id).cloned() else { continue };
            let mut spec = AgentSpec { shared: fleet.shared.clone(), ..spec.clone() };
            keep_version(state, &agent, &mut spec);
            if **wanted(&agent) == spec {
                continue;
            }
            agent.asked = (*agent.spec != spec).then(|| Arc::new(spec));
            agent.stated = revision;
            state.put_agent(agent);
        }
        state.share_with_agents(&fleet, revision);
        begin(rules, state, &mut fleet, revision, at, self.at_once, before);
        state.put_fleet(fleet);
        Ok(Outcome::Done(revision))
    }
}
