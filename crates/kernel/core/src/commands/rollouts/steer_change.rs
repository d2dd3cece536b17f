//! Stops, resumes, ends or undoes a change of a fleet.

use alloc::{format, string::String, sync::Arc};

use fleet_types::{AgentId, FleetName, Revision, SecretName, Timestamp};

use crate::{
    commands::{
        Apply, Context, Outcome, Rehearsed, agents::evict_agents, replay::single_change,
        rollouts::edit::Edit,
    },
    model::{Agent, AgentSpec, Cause, ChangeState, EventKind, Fleet, Parts, Rollout},
    rejection::Rejection,
    state::{
        Moment, State,
        fleet_draft::{EARLIER_CHANGE, FleetDraft},
    },
};

/// Step of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeStep {
    /// The change stops.
    Stop {
        /// Reason, in words.
        why: String,
        /// Agent that gets its previous definition back, because it did not become ready.
        put_back: Option<AgentId>,
        /// True if that agent needs no restart, because it never took the new definition.
        goes_on: bool,
    },
    /// The change goes on.
    Resume,
    /// All agents have their new definitions.
    End,
    /// The fleet and its agents get their previous definitions back.
    Undo,
}

/// Stops, resumes, ends or undoes the change of a fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteerChange {
    /// The fleet.
    pub fleet: FleetName,
    /// Revision at which the change began. Identifies the change if `number` is 0.
    pub since: Revision,
    /// Number of the change; 0 for the single change of earlier rules.
    pub number: u64,
    /// True if the leader stops the change, and not an operator.
    pub has_failed: bool,
    /// The step.
    pub step: ChangeStep,
}

impl SteerChange {
    /// Returns an operator's command for a change of a fleet, in a form that the rules of the fleet
    /// know.
    pub fn of(fleet: &Fleet, change: &Rollout, step: ChangeStep) -> Self {
        let number = if fleet.rollouts.is_some() { change.number } else { 0 };
        Self { fleet: fleet.name.clone(), since: change.since, number, has_failed: false, step }
    }

    /// Returns the result of an undo of the change without changing the state.
    ///
    /// # Errors
    /// Returns the [`Rejection`] that the undo would end in.
    pub fn rehearse_undo<'a>(&self, state: &'a State) -> Result<Rehearsed<'a>, Rejection> {
        let (mut draft, change) = self.find(state)?;
        let number = draft.undo(state, &change, Moment::REHEARSAL)?;
        Ok(Rehearsed { draft, number: Some(number) })
    }

    fn find<'a>(&self, state: &'a State) -> Result<(FleetDraft<'a>, Rollout), Rejection> {
        let draft = state.draft(state.require_fleet(&self.fleet)?);
        let change = draft.rollouts.get(self.number.max(EARLIER_CHANGE));
        let change = change.filter(|change| self.number > 0 || change.since == self.since).cloned();
        Ok((draft, change.ok_or_else(|| Rejection::ChangeUnknown(self.fleet.clone()))?))
    }
}

impl Apply for SteerChange {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if single_change::applies(state, &self.fleet, context) {
            return single_change::steer_change(self, state, context);
        }
        let now = context.now();
        let (mut draft, change) = self.find(state)?;
        let mut event = None;
        match &self.step {
            ChangeStep::Undo => drop(draft.undo(state, &change, now)?),
            _ if !change.is_unfinished() => return Ok(Outcome::Done(now.revision)),
            ChangeStep::Stop { why, put_back, goes_on } => {
                let put_back = put_back.as_ref().map(|agent| (agent, *goes_on));
                event = draft.stop(&change, why, self.has_failed, put_back, now);
            }
            ChangeStep::Resume => draft.resume(&change, now),
            ChangeStep::End => draft.end(&change, now.at),
        }
        let drafted = draft.finish();
        state.store(drafted, now);
        if let Some((id, what)) = event {
            if matches!(what, EventKind::ChangeStopped { .. }) && !has_version(state, &id) {
                // The agent moved to this node for its new version.
                let former = state.agent(&id).and_then(|it| it.former).map(|(node, _)| node);
                evict_agents::evict(state, &id, former, Cause::Operator, now);
            }
            state.record_event(now, None, Some(id), what);
        }
        Ok(Outcome::Done(now.revision))
    }
}

impl FleetDraft<'_> {
    /// Stops a change, and returns the event for that.
    fn stop(
        &mut self,
        change: &Rollout,
        why: &str,
        has_failed: bool,
        put_back: Option<(&AgentId, bool)>,
        now: Moment,
    ) -> Option<(AgentId, EventKind)> {
        let number = change.number;
        let was_running = change.state == ChangeState::Running;
        if let Some(change) = self.rollouts.get_mut(number).filter(|_| was_running) {
            (change.state, change.why) = (ChangeState::Stopped, why.into());
            (change.has_failed, change.ended) = (has_failed, now.at);
        }
        if let Some((id, goes_on)) = put_back
            && self.put_back(id, number, goes_on, now)
        {
            return Some((id.clone(), EventKind::ChangeStopped { why: why.into() }));
        }
        let waiting = || self.agents.iter().find(|agent| self.waits(agent, number));
        let concerned = || self.agents.iter().find(|agent| self.concerns(agent, number));
        let named = put_back.map(|(id, _)| id);
        let agent = named.or_else(|| waiting().or_else(concerned).map(|agent| &agent.id))?;
        was_running.then(|| (agent.clone(), EventKind::ChangeHeld { number, why: why.into() }))
    }

    /// Takes the parts of a change from an agent again, and restarts the agent unless it `goes_on`.
    /// Returns false if the agent had nothing to give back.
    fn put_back(&mut self, id: &AgentId, number: u64, goes_on: bool, now: Moment) -> bool {
        let Some(position) = self.position(id) else { return false };
        let present = self.in_force(&self.agents[position]);
        let previous = self.without_change(&self.agents[position], number);
        let mut parts = present.spec.differing(&previous.spec);
        parts.extend(present.settings.differing(&previous.settings));
        if parts.is_empty() {
            return false;
        }
        self.give(position, previous, now);
        let agent = self.agents[position].to_mut();
        agent.restarts += u64::from(!goes_on);
        let edits = agent.edits.get_or_insert_default();
        edits.on_trial.retain(|part| !parts.contains(part));
        edits.tried = now.revision;
        true
    }

    /// Lets a stopped change go on. Its agents begin their trials again, because an exit during the
    /// pause may have had a cause that is repaired.
    fn resume(&mut self, change: &Rollout, now: Moment) {
        let stopped = self.rollouts.get_mut(change.number);
        let Some(stopped) = stopped.filter(|it| it.state == ChangeState::Stopped) else { return };
        (stopped.state, stopped.why) = (ChangeState::Running, String::new());
        (stopped.has_failed, stopped.ended) = (false, Timestamp(0));
        for position in 0..self.agents.len() {
            if self.trials(&self.agents[position]).contains(&change.number) {
                let agent = self.agents[position].to_mut();
                (agent.rolled, agent.revision) = (now.revision, now.revision);
                agent.edits.get_or_insert_default().tried = now.revision;
            }
        }
    }

    /// Ends a change, unless an agent waits for it or an operator has just stopped it.
    fn end(&mut self, change: &Rollout, at: Timestamp) {
        let number = change.number;
        if !self.owns_anything(number) {
            self.close(number, ChangeState::Done, "its agents were deleted".into(), at);
            return;
        }
        let is_held = change.state == ChangeState::Stopped && !change.has_failed;
        if !is_held && !self.agents.iter().any(|agent| self.waits(agent, number)) {
            let why = match change.why.as_str() {
                "" => String::new(),
                why => format!("no agent waits any more; it had stopped: {why}"),
            };
            self.close(number, ChangeState::Done, why, at);
        }
    }

    /// Begins the change that takes another change back, and returns the new change's number.
    pub(in crate::commands) fn undo(
        &mut self,
        state: &State,
        change: &Rollout,
        now: Moment,
    ) -> Result<u64, Rejection> {
        let number = change.number;
        let asked = self.asked();
        let is_chosen = |part: &str| self.rollouts.owners.get(part) == Some(&number);
        let fleet = asked.with(&self.undone(), is_chosen);
        let mut edit = Edit { at_once: change.at_once, undoes: number, ..Edit::default() };
        edit.form_of.clone_from(&change.form_of);
        let lacks_value = |name: &SecretName| state.secret(&self.fleet.name, name).is_none();
        let mut added =
            fleet.settings.secrets.iter().filter(|it| !asked.settings.secrets.contains(it));
        let mut missing = added.find(|name| lacks_value(name)).cloned();
        for agent in &self.agents {
            let Some(undo) = undo_spec(agent) else { continue };
            let spec = agent.wanted().with(undo, |part| self.owner(agent, part) == number);
            if spec != **agent.wanted() {
                let had = asked.settings.secrets_of(agent.wanted());
                let mut gets = fleet.settings.secrets_of(&spec).into_keys();
                missing = missing.or(gets.find(|it| !had.contains_key(it) && lacks_value(it)));
                edit.agents.insert(agent.id.agent.clone(), spec);
            }
        }
        let name = self.fleet.name.clone();
        if let Some(missing) = missing {
            return Err(Rejection::UndoLacksSecret { fleet: name, name: missing });
        }
        edit.fleet = Some(fleet);
        let undo: Option<u64> = self.edit(&edit, now)?;
        crate::commands::hosting::bounds::check_edited(state, self)?;
        undo.ok_or(Rejection::NothingToUndo { fleet: name, number })
    }
}

fn undo_spec(agent: &Agent) -> Option<&Arc<AgentSpec>> {
    agent.edits.as_ref()?.undo.as_ref()
}

/// Returns whether the node of an agent has the version of the runtime that the agent runs.
pub(crate) fn has_version(state: &State, id: &AgentId) -> bool {
    let has = || {
        let agent = state.agent(id)?;
        let node = state.nodes().get(&agent.placement.as_ref()?.node)?;
        let exact = agent.spec.wants.version.as_ref()?;
        let mut versions = node.report.as_ref()?.versions(&agent.spec.runtime);
        Some(versions.any(|version| version == exact.as_str()))
    };
    has().unwrap_or(true)
}
