//! A fleet with its agents, as a copy that can be changed without changing the state.
//!
//! Commands change a draft and then store it. A dry run changes a draft in the same way and drops
//! it, so that a dry run cannot differ from the real call.
//!
//! Rules before version 9 know one change for each fleet. A draft shows that change as number 1, so
//! that all readers need only the numbered form.

use alloc::{
    borrow::Cow,
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    string::String,
    sync::Arc,
    vec::Vec,
};

use fleet_types::{FleetName, Revision, SecretName, Timestamp, limits::FINISHED_CHANGES_MAX};

use crate::{
    model::{
        Agent, AgentSpec, Change, ChangeState, Edits, Fleet, FleetDefinition, FleetSpec, Lifecycle,
        Parts, Rollout, Rollouts, Settings, may_fail, secret_of, secret_value_part,
    },
    rejection::Rejection,
    state::{Moment, State},
};

/// Number that the single change of earlier rules gets.
pub(crate) const EARLIER_CHANGE: u64 = 1;

impl Moment {
    /// Stands for the time of a command in a dry run.
    pub(crate) const REHEARSAL: Self = Self { at: Timestamp(0), revision: Revision(u64::MAX) };
}

/// Everything that decides how an agent runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    /// The agent's own specification.
    pub spec: Arc<AgentSpec>,
    /// The settings from its fleet.
    pub settings: Settings,
}

/// A fleet with its changes and its agents.
#[derive(Clone)]
pub struct FleetDraft<'a> {
    /// The fleet, without its changes.
    pub fleet: Fleet,
    /// The changes of the fleet.
    pub rollouts: Rollouts,
    /// The agents that are not being deleted, sorted by name. Changed agents are owned.
    pub agents: Vec<Cow<'a, Agent>>,
}

/// The records that a draft has changed.
pub(crate) struct Drafted {
    fleet: Fleet,
    agents: Vec<Agent>,
}

impl State {
    /// Returns the changes of a fleet.
    pub fn rollouts<'a>(&self, fleet: &'a Fleet) -> Cow<'a, Rollouts> {
        if let Some(rollouts) = &fleet.rollouts {
            return Cow::Borrowed(rollouts);
        }
        let keys = fleet.old_configs.keys().copied().chain([fleet.config_revision]);
        let mut rollouts = Rollouts {
            list: Vec::new(),
            owners: BTreeMap::new(),
            undo: fleet.change.as_ref().map_or_else(|| fleet.definition(), |it| it.before.clone()),
            settings: keys.map(|key| (key, self.settings(fleet, key).into_owned())).collect(),
        };
        if let Some(change) = &fleet.change {
            let asked = fleet_spec(&rollouts, &fleet.definition());
            let mut parts = fleet_spec(&rollouts, &change.before).differing(&asked);
            parts.extend(rollouts.settings.values().flat_map(|it| it.differing(&asked.settings)));
            rollouts.owners = parts.into_iter().map(|part| (part, EARLIER_CHANGE)).collect();
            rollouts.list.push(numbered(change, rollouts.owners.keys().cloned().collect()));
        }
        Cow::Owned(rollouts)
    }

    /// Returns whether `is_wanted` returns true for a change of a fleet.
    pub fn has_change(&self, fleet: &Fleet, is_wanted: impl Fn(&Rollout) -> bool) -> bool {
        match (&fleet.rollouts, &fleet.change) {
            (Some(rollouts), _) => rollouts.list.iter().any(is_wanted),
            (None, Some(change)) => is_wanted(&numbered(change, Vec::new())),
            (None, None) => false,
        }
    }

    /// Returns a fleet, or the refusal for a command that names an unknown fleet.
    pub(crate) fn require_fleet(&self, name: &FleetName) -> Result<&Fleet, Rejection> {
        self.fleets().get(name).ok_or_else(|| Rejection::FleetUnknown(name.clone()))
    }

    /// Returns a draft of a fleet with all its agents.
    pub fn draft(&self, fleet: &Fleet) -> FleetDraft<'_> {
        let rollouts = self.rollouts(fleet).into_owned();
        let live = self.fleet_agents(&fleet.name).filter(|it| it.lifecycle == Lifecycle::Live);
        let agents = live.map(|agent| with_edits(fleet, &rollouts, agent)).collect();
        let fleet = Fleet {
            old_configs: BTreeMap::new(),
            old_secrets: BTreeMap::new(),
            change: None,
            rollouts: None,
            ..fleet.clone()
        };
        FleetDraft { fleet, rollouts, agents }
    }

    /// Returns the parts that an agent does not have yet, each with its change.
    pub fn pending_parts(&self, fleet: &Fleet, agent: &Agent) -> Vec<(String, u64, ChangeState)> {
        if !agent.may_be_behind(fleet) {
            return Vec::new();
        }
        let rollouts = self.rollouts(fleet);
        let agent = with_edits(fleet, &rollouts, agent);
        let pending = pending(fleet, &rollouts, &agent).into_iter();
        let pending = pending.filter(|(part, _)| reaches(fleet, &rollouts, &agent, part));
        pending.map(|(part, number)| (part, number, rollouts.state_of(number))).collect()
    }

    /// Returns the definition that the owner of a fleet asks for.
    pub fn fleet_spec(&self, fleet: &Fleet) -> FleetSpec {
        fleet_spec(&self.rollouts(fleet), &fleet.definition())
    }

    /// Returns the definition of a fleet without the changes for which `is_left_out` returns true.
    pub fn fleet_without(&self, fleet: &Fleet, is_left_out: fn(&Rollout) -> bool) -> FleetSpec {
        let rollouts = self.rollouts(fleet);
        let undo = fleet_spec(&rollouts, &rollouts.undo);
        let change = |part: &str| rollouts.get(*rollouts.owners.get(part)?);
        let asked = fleet_spec(&rollouts, &fleet.definition());
        asked.with(&undo, |part| change(part).is_some_and(is_left_out))
    }

    /// Stores the records that a draft has changed.
    pub(crate) fn store(&mut self, Drafted { mut fleet, agents }: Drafted, now: Moment) {
        for mut agent in agents {
            let Some(stored) = self.agent(&agent.id) else { continue };
            if *stored == agent {
                continue;
            }
            // Only `respecify` keeps the index in step with a specification.
            let new = core::mem::replace(&mut agent.spec, stored.spec.clone());
            let changed = (new != agent.spec).then(|| agent.id.clone());
            self.put_agent(agent);
            if let Some(id) = changed {
                self.respecify(&id, new, now);
            }
        }
        fleet.revision = now.revision;
        self.put_fleet(fleet);
    }
}

/// Returns the single change of earlier rules in the numbered form.
fn numbered(change: &Change, parts: Vec<String>) -> Rollout {
    Rollout {
        number: EARLIER_CHANGE,
        since: change.since,
        begun: change.begun,
        ended: Timestamp(0),
        at_once: change.at_once,
        trial_ms: 0,
        state: change.state,
        why: change.why.clone(),
        has_failed: false,
        is_secret: false,
        undoes: 0,
        parts,
        agents: Vec::new(),
        agent_count: 0,
        form_of: None,
    }
}

/// Returns an agent with its share in the single change of earlier rules, if its fleet has such a
/// change.
fn with_edits<'a>(fleet: &Fleet, rollouts: &Rollouts, agent: &'a Agent) -> Cow<'a, Agent> {
    let Some(change) = &fleet.change else { return Cow::Borrowed(agent) };
    let before = agent.before.as_ref().filter(|_| agent.rolled >= change.since);
    let got = before.map(|before| before.differing(&agent.spec)).unwrap_or_default();
    let owned = agent.spec.differing(agent.wanted()).into_iter().chain(got.iter().cloned());
    let mut edits = Edits {
        owners: owned.map(|part| (part, EARLIER_CHANGE)).collect(),
        undo: Some(before.unwrap_or(&agent.spec).clone()),
        on_trial: BTreeSet::new(),
        tried: agent.rolled,
        owner_digests: Vec::new(),
    };
    if let Some(before) = before.filter(|_| change.state != ChangeState::Done) {
        if before.concerns_process(&agent.spec) {
            edits.on_trial.extend(got);
        }
        let [old, new] = [agent.base_before, agent.base].map(|key| rollouts.settings.get(&key));
        edits.on_trial.extend(old.zip(new).into_iter().flat_map(|(old, new)| old.differing(new)));
    }
    Cow::Owned(Agent { edits: Some(Box::new(edits)), ..agent.clone() })
}

fn fleet_spec(rollouts: &Rollouts, definition: &FleetDefinition) -> FleetSpec {
    FleetSpec {
        settings: rollouts.settings.get(&definition.config_revision).cloned().unwrap_or_default(),
        shared: definition.shared.clone(),
        labels: definition.labels.clone(),
        wants: definition.wants.clone(),
        ports: definition.ports,
        priority: definition.priority,
        models: definition.models.clone(),
    }
}

fn owner(rollouts: &Rollouts, agent: &Agent, part: &str) -> u64 {
    let of_agent = agent.edits.as_ref().and_then(|edits| edits.owners.get(part));
    of_agent.or_else(|| rollouts.owners.get(part)).copied().unwrap_or(0)
}

/// Returns false if a part is the value of a secret that an agent neither has nor may get.
fn reaches(fleet: &Fleet, rollouts: &Rollouts, agent: &Agent, part: &str) -> bool {
    let Some(name) = secret_of(part) else { return true };
    let before = agent.before.as_ref().map(|spec| (agent.base_before, spec));
    let definitions = [(fleet.config_revision, agent.wanted()), (agent.base, &agent.spec)];
    definitions.into_iter().chain(before).any(|(key, spec)| {
        rollouts.settings.get(&key).is_some_and(|it| it.value_for(spec, &name).is_some())
    })
}

fn pending(fleet: &Fleet, rollouts: &Rollouts, agent: &Agent) -> Vec<(String, u64)> {
    let mut parts = agent.asked.as_ref().map(|it| agent.spec.differing(it)).unwrap_or_default();
    if agent.base != fleet.config_revision
        && let Some(old) = rollouts.settings.get(&agent.base)
        && let Some(new) = rollouts.settings.get(&fleet.config_revision)
    {
        parts.extend(old.differing(new));
    }
    let with_owner = |part: String| {
        let number = owner(rollouts, agent, &part);
        (part, number)
    };
    parts.into_iter().map(with_owner).collect()
}

impl FleetDraft<'_> {
    /// Returns the definition that the owner of the fleet asks for.
    pub fn asked(&self) -> FleetSpec {
        fleet_spec(&self.rollouts, &self.fleet.definition())
    }

    /// Returns the values that an undo gives the parts of the fleet.
    pub(crate) fn undone(&self) -> FleetSpec {
        fleet_spec(&self.rollouts, &self.rollouts.undo)
    }

    /// Returns the number of the change that last wrote a part of an agent or of the fleet; 0 for
    /// none.
    pub fn owner(&self, agent: &Agent, part: &str) -> u64 {
        owner(&self.rollouts, agent, part)
    }

    /// Returns the parts that an agent does not have yet, each with the number of its change.
    pub fn pending(&self, agent: &Agent) -> Vec<(String, u64)> {
        pending(&self.fleet, &self.rollouts, agent)
    }

    /// Returns whether an agent lacks a part of a change.
    pub fn waits(&self, agent: &Agent, number: u64) -> bool {
        self.pending(agent).iter().any(|(_, owner)| *owner == number)
    }

    /// Returns the numbers of the changes that an agent is trying.
    pub fn trials(&self, agent: &Agent) -> BTreeSet<u64> {
        let parts = agent.edits.iter().flat_map(|edits| &edits.on_trial);
        parts.map(|part| self.owner(agent, part)).collect()
    }

    /// Returns false if a part is the value of a secret that an agent neither has nor may get.
    pub(crate) fn reaches(&self, agent: &Agent, part: &str) -> bool {
        reaches(&self.fleet, &self.rollouts, agent, part)
    }

    /// Returns the changes that have a part of an agent, or a part of the fleet that reaches the
    /// agent.
    pub fn changes_of(&self, agent: &Agent) -> BTreeSet<u64> {
        let of_fleet = self.rollouts.owners.iter();
        let of_fleet = of_fleet.filter(|(part, _)| may_fail(part) && self.reaches(agent, part));
        let owners = agent.edits.iter().flat_map(|edits| &edits.owners).chain(of_fleet);
        owners.map(|(_, number)| *number).collect()
    }

    /// Returns whether a change is among the changes of an agent.
    pub(crate) fn concerns(&self, agent: &Agent, number: u64) -> bool {
        self.changes_of(agent).contains(&number)
    }

    /// Returns whether any part still belongs to a change.
    pub fn owns_anything(&self, number: u64) -> bool {
        let edits = self.agents.iter().filter_map(|agent| agent.edits.as_ref());
        let of_agents = edits.flat_map(|edits| edits.owners.values());
        self.rollouts.owners.values().chain(of_agents).any(|owner| *owner == number)
    }

    fn settings(&self, key: Revision) -> Settings {
        let settings = &self.rollouts.settings;
        let known = settings.get(&key).or_else(|| settings.get(&self.fleet.config_revision));
        known.cloned().unwrap_or_default()
    }

    /// Returns the definition that an agent runs with.
    pub fn in_force(&self, agent: &Agent) -> Definition {
        Definition { spec: agent.spec.clone(), settings: self.settings(agent.base) }
    }

    /// Returns the definition that an agent has once it gets the parts of one change.
    pub fn with_change(&self, agent: &Agent, number: u64) -> Definition {
        let is_chosen = |part: &str| self.owner(agent, part) == number;
        let asked = self.settings(self.fleet.config_revision);
        let present = self.settings(agent.base);
        let spec = Arc::new(agent.spec.with(agent.wanted(), is_chosen));
        let settings = present.with(&asked, is_chosen);
        // An agent that gets a further secret begins with the value that is on its way. Otherwise
        // that value would cost a restart that no dry run has announced.
        let added = settings.secrets_of(&spec).into_keys();
        let added = added.filter(|name| present.value_for(&agent.spec, name).is_none());
        let mut values: Vec<String> = added.map(|name| secret_value_part(&name)).collect();
        values.retain(|it| self.rollouts.state_of(self.owner(agent, it)) == ChangeState::Running);
        Definition {
            spec,
            settings: settings.with(&asked, |part| values.iter().any(|it| it == part)),
        }
    }

    /// Returns the definition that an agent had before its present trials.
    pub(crate) fn before_trials(&self, agent: &Agent) -> Definition {
        let is_on_trial = |part: &str| agent.edits.iter().any(|it| it.on_trial.contains(part));
        let before = agent.before.as_ref().unwrap_or(&agent.spec);
        Definition {
            spec: Arc::new(agent.spec.with(before, is_on_trial)),
            settings: self
                .settings(agent.base)
                .with(&self.settings(agent.base_before), is_on_trial),
        }
    }

    /// Returns the definition that an agent gets back when its trial of one change fails.
    pub fn without_change(&self, agent: &Agent, number: u64) -> Definition {
        let is_chosen = |part: &str| self.owner(agent, part) == number;
        let before = self.before_trials(agent);
        Definition {
            spec: Arc::new(agent.spec.with(&before.spec, is_chosen)),
            settings: self.settings(agent.base).with(&before.settings, is_chosen),
        }
    }

    /// Returns whether an agent has a secret, is to get the secret, or may get it back after a
    /// failed trial.
    pub fn is_secret_used(&self, name: &SecretName) -> bool {
        let asked = self.settings(self.fleet.config_revision);
        let has = |it: Definition| it.settings.secrets_of(&it.spec).contains_key(name);
        let uses = |agent: &Agent| {
            asked.secrets_of(agent.wanted()).contains_key(name)
                || has(self.in_force(agent))
                || has(self.before_trials(agent))
        };
        asked.secrets.contains(name) || self.agents.iter().any(|agent| uses(agent))
    }

    /// Returns the key of some settings, and adds the settings if they are new.
    pub(crate) fn key_of(&mut self, settings: Settings) -> Revision {
        let all = &mut self.rollouts.settings;
        if all.get(&self.fleet.config_revision) == Some(&settings) {
            return self.fleet.config_revision;
        }
        if let Some((key, _)) = all.iter().find(|(_, known)| **known == settings) {
            return *key;
        }
        let key = all.last_key_value().map_or(Revision(0), |(key, _)| Revision(key.0 + 1));
        all.insert(key, settings);
        key
    }

    /// Returns a definition of the fleet in its stored form.
    pub(crate) fn definition_of(&mut self, spec: FleetSpec) -> FleetDefinition {
        let FleetSpec { settings, shared, labels, wants, ports, priority, models } = spec;
        let secrets = settings.secrets.clone();
        let config_revision = self.key_of(settings);
        FleetDefinition { config_revision, labels, wants, ports, priority, secrets, shared, models }
    }

    /// Makes a definition the one that the owner of the fleet asks for.
    pub(crate) fn ask(&mut self, spec: FleetSpec) {
        let FleetSpec { settings, shared, labels, wants, ports, priority, models } = spec;
        self.fleet.config.clone_from(&settings.config);
        self.fleet.secrets.clone_from(&settings.secrets);
        self.fleet.config_revision = self.key_of(settings);
        for agent in self.agents.iter_mut().filter(|agent| agent.wanted().shared != shared) {
            let asked = AgentSpec { shared: shared.clone(), ..AgentSpec::clone(agent.wanted()) };
            let asked = (asked != *agent.spec).then(|| Arc::new(asked));
            agent.to_mut().asked = asked;
        }
        self.fleet.shared = shared;
        self.fleet.models = models;
        (self.fleet.labels, self.fleet.wants) = (labels, wants);
        (self.fleet.ports, self.fleet.priority) = (ports, priority);
    }

    /// Gives a secret that no agent uses another value, or none, in all settings.
    pub(crate) fn set_unused_secret(&mut self, name: &SecretName, version: Option<u64>) {
        for settings in self.rollouts.settings.values_mut() {
            match version {
                Some(version) => settings.secret_values.insert(name.clone(), version),
                None => settings.secret_values.remove(name),
            };
        }
        self.rollouts.owners.remove(&secret_value_part(name));
    }

    /// Forgets old changes and unused settings, and returns the changed records.
    pub(crate) fn finish(self) -> Drafted {
        let asked = self.fleet.config_revision;
        self.finish_keeping(asked)
    }

    /// Does the same as `finish`, and keeps the settings with this key for new agents.
    pub(crate) fn finish_keeping(mut self, key: Revision) -> Drafted {
        let finished = self.rollouts.list.iter().filter(|it| !it.is_unfinished()).count();
        let mut surplus = finished.saturating_sub(FINISHED_CHANGES_MAX);
        self.rollouts.list.retain(|change| {
            let is_forgotten = surplus > 0 && !change.is_unfinished();
            surplus -= usize::from(is_forgotten);
            !is_forgotten
        });
        let known: BTreeSet<u64> = self.rollouts.list.iter().map(|it| it.number).collect();
        self.rollouts.owners.retain(|_, number| known.contains(number));
        let mut used = BTreeSet::from([key, self.fleet.config_revision]);
        used.insert(self.rollouts.undo.config_revision);
        let mut agents = Vec::new();
        for agent in self.agents {
            used.insert(agent.base);
            if agent.edits.as_ref().is_some_and(|edits| !edits.on_trial.is_empty()) {
                used.insert(agent.base_before);
            }
            if let Cow::Owned(mut agent) = agent {
                forget_old_edits(&mut agent, &known);
                agents.push(agent);
            }
        }
        self.rollouts.settings.retain(|key, _| used.contains(key));
        Drafted { fleet: Fleet { rollouts: Some(Box::new(self.rollouts)), ..self.fleet }, agents }
    }
}

/// Drops the earlier definitions of an agent that no undo and no failed trial can bring back.
fn forget_old_edits(agent: &mut Agent, known: &BTreeSet<u64>) {
    let Some(edits) = &mut agent.edits else { return };
    edits.owners.retain(|_, number| known.contains(number));
    if edits.owners.is_empty() {
        edits.undo = None;
    }
    if edits.on_trial.is_empty() {
        agent.before = None;
        if edits.owners.is_empty() && edits.owner_digests.is_empty() {
            agent.edits = None;
        }
    }
}
