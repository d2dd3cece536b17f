//! Changes the definitions of a fleet and of its agents.
//!
//! The command only states the new definitions. The leader gives them to the agents one after the
//! other, with [`RollAgents`](crate::RollAgents). Until then each agent keeps its specification and
//! the configuration of its fleet with which it runs. `edit.rs` decides how the command
//! affects unfinished changes.

use alloc::{string::String, vec::Vec};

use fleet_types::{
    AgentId, AgentName, FleetName, Labels, Revision, SecretName,
    limits::{AGENTS_PER_PLAN_MAX, CONFIG_BYTES_MAX},
};

use crate::{
    commands::{
        Apply, Context, Outcome,
        agents::{create_agents, create_fleet},
        replay::single_change,
        rollouts::edit::Edit,
    },
    model::{
        Agent, AgentSpec, ChangeState, Desired, FieldCost, Fleet, FleetSpec, Lifecycle, Models,
        Settings, Shared, Wants,
    },
    rejection::Rejection,
    state::{Moment, State, fleet_draft::FleetDraft},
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
    /// Time for which a changed agent must stay ready, in milliseconds; 0 for the leader's timer.
    pub trial_ms: u32,
    /// True if all running agents are to be restarted.
    pub restart: bool,
    /// Model routes and the budget of the fleet.
    pub models: Models,
}

/// Returns the revision at which the latest change of a fleet began; 0 if there was none.
pub fn latest_change(fleet: &Fleet) -> Revision {
    let numbered = fleet.rollouts.as_ref().and_then(|it| it.list.last()).map(|it| it.since);
    numbered.or(fleet.change.as_ref().map(|change| change.since)).unwrap_or(Revision(0))
}

/// Gives a new specification that states no version the one that is asked for already.
///
/// If the single change of earlier rules has stopped, the specification gets the version that the
/// agent runs, because those rules let the stopped change go on.
pub fn keep_version(state: &State, agent: &Agent, spec: &mut AgentSpec) {
    if spec.wants.version.is_none() {
        let change = state.fleets().get(&agent.id.fleet).and_then(|fleet| fleet.change.as_ref());
        let has_stopped = change.is_some_and(|change| change.state != ChangeState::Running);
        let present = if has_stopped { &agent.spec } else { agent.wanted() };
        spec.wants.version.clone_from(&present.wants.version);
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
        if let Some((part, _)) = fixed {
            let field: &str = part.trim_start_matches("spec.");
            return Err(Rejection::FieldFixed { agent: id, field });
        }
        let mut spec = spec.clone();
        keep_version(state, agent, &mut spec);
        create_agents::check_wants(&spec.wants)?;
    }
    Ok(())
}

/// A fleet as a command would leave it.
pub struct Rehearsed<'a> {
    /// The fleet and its agents after the command.
    pub draft: FleetDraft<'a>,
    /// Number of the new change; none if the command changes nothing.
    pub number: Option<u64>,
}

impl Rehearsed<'_> {
    /// Returns a running agent that the command would restart for a secret without a value, with
    /// the name of that secret.
    pub fn missing_secret(&self, state: &State) -> Option<(AgentId, SecretName)> {
        let fleet = state.fleets().get(&self.draft.fleet.name)?;
        let mut running = self.draft.agents.iter().filter(|it| it.desired == Desired::Running);
        running.find_map(|agent| {
            let (old, new) = (state.agent(&agent.id)?.wanted(), agent.wanted());
            let own = new.own_secrets().filter(|name| old.own_secrets().all(|it| it != *name));
            let variables = new.secret_environment.iter();
            let variables = variables.filter(|pair| !old.secret_environment.contains(pair));
            let mut added = own.chain(variables.map(|(_, name)| name));
            Some((agent.id.clone(), added.find(|name| !state.has_value(fleet, name))?.clone()))
        })
    }
}

impl ChangeFleet {
    /// Returns the result of this command without changing the state.
    ///
    /// # Errors
    /// Returns the [`Rejection`] that the command would end in.
    pub fn rehearse<'a>(&self, state: &'a State) -> Result<Rehearsed<'a>, Rejection> {
        self.draft(state, Moment::REHEARSAL)
    }

    fn draft<'a>(&self, state: &'a State, now: Moment) -> Result<Rehearsed<'a>, Rejection> {
        check(state, self)?;
        let mut draft = state.draft(state.require_fleet(&self.fleet)?);
        let mut fleet = draft.asked();
        if !self.agents_only {
            let config = self.config.clone();
            fleet = FleetSpec {
                settings: Settings { config, secrets: self.secrets.clone(), ..fleet.settings },
                shared: self.shared.clone(),
                models: self.models.clone(),
                labels: self.labels.clone(),
                wants: self.wants.clone(),
                ports: self.ports,
                priority: self.priority,
            };
        }
        if self.restart {
            fleet.settings.restart = draft.next_number();
        }
        let with_version = |ChangedAgent { name, spec, .. }: &ChangedAgent| {
            let agent = state.agent(&AgentId { fleet: self.fleet.clone(), agent: name.clone() })?;
            let mut spec = spec.clone();
            keep_version(state, agent, &mut spec);
            Some((name.clone(), spec))
        };
        let edit = Edit {
            fleet: (self.restart || !self.agents_only).then_some(fleet),
            agents: self.agents.iter().filter_map(with_version).collect(),
            at_once: self.at_once,
            trial_ms: self.trial_ms,
            undoes: 0,
            form_of: None,
        };
        let number = draft.edit(&edit, now)?;
        crate::commands::hosting::bounds::check_edited(state, &draft)?;
        Ok(Rehearsed { draft, number })
    }
}

impl Apply for ChangeFleet {
    fn min_rules(&self) -> u32 {
        let of_fleet: u32 = self.models.min_rules().max(self.wants.home.min_rules());
        self.agents.iter().map(|it| it.spec.min_rules()).fold(of_fleet, u32::max)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if single_change::applies(state, &self.fleet, context) {
            check(state, self)?;
            return single_change::change_fleet(self, state, context);
        }
        let Rehearsed { draft, number } = self.draft(state, context.now())?;
        if number.is_some() {
            let drafted = draft.finish();
            state.store(drafted, context.now());
        }
        Ok(Outcome::Done(context.revision))
    }
}
