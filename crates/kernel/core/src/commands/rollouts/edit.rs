//! Turns an edit into a numbered change.
//!
//! # Problem
//! A fleet may have a change that has stopped while somebody edits something else, or replaces a
//! leaked key. The stopped change must neither go on nor hold up the new edit.
//!
//! # Choice
//! Each part of a definition belongs to the change that last wrote it. An agent gets the parts of
//! one change at a time, and only while that change runs.
//!
//! An edit that writes a part of an unfinished change corrects that change. The edit then takes
//! over the other parts of that change, too, because they were meant to arrive together. It does so
//! only for the agents that it names, unless it corrects a setting of the whole fleet.
//!
//! # Guarantees
//! - An edit that changes no part is no change.
//! - A new value of a secret takes nothing else over.
//! - The undo of a correction goes back to the values from before the corrected change.
//!
//! # Example
//! Change 1 gives four agents another command, and stops. Change 2 gives one of them a label, and
//! restarts nothing. Change 3 gives one of them a third command, and restarts only that agent.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    sync::Arc,
    vec::Vec,
};

use fleet_types::{AgentName, Timestamp, limits::UNFINISHED_CHANGES_MAX};

use crate::{
    model::{Agent, AgentSpec, ChangeState, FleetSpec, Parts, Rollout, is_secret_value, may_fail},
    rejection::Rejection,
    state::{Moment, fleet_draft::FleetDraft},
};

/// New definitions for a fleet and some of its agents.
#[derive(Default)]
pub(crate) struct Edit {
    /// New definition of the fleet; none if the edit does not state one.
    pub(crate) fleet: Option<FleetSpec>,
    /// New specifications of agents.
    pub(crate) agents: BTreeMap<AgentName, AgentSpec>,
    /// Largest number of agents that may be down at the same time; 0 for a tenth of the fleet.
    pub(crate) at_once: u16,
    /// Time of trial in milliseconds; 0 for the leader's timer.
    pub(crate) trial_ms: u32,
    /// Number of the change that the edit takes back; 0 for none.
    pub(crate) undoes: u64,
    /// See [`Rollout::form_of`].
    pub(crate) form_of: Option<AgentName>,
}

/// The parts that an edit writes, and the changes from which it takes further parts over.
#[derive(Default)]
struct Reach {
    of_fleet: Vec<String>,
    of_agents: BTreeMap<AgentName, Vec<String>>,
    /// Changes that lose the parts of everything that the edit states.
    corrected: BTreeSet<u64>,
    /// Changes that lose all their parts.
    corrected_for_all: BTreeSet<u64>,
}

impl Reach {
    fn parts(&self) -> impl Iterator<Item = &String> {
        self.of_fleet.iter().chain(self.of_agents.values().flatten())
    }

    fn is_secret(&self) -> bool {
        self.parts().next().is_some() && self.parts().all(|part| is_secret_value(part))
    }

    /// Returns the changes that lose a fleet's or an agent's parts.
    fn losers(&self, is_stated: bool) -> &BTreeSet<u64> {
        if is_stated { &self.corrected } else { &self.corrected_for_all }
    }
}

/// Gives a change the written parts, and all parts of the `losers`.
fn hand_over(
    owners: &mut BTreeMap<String, u64>,
    written: &[String],
    losers: &BTreeSet<u64>,
    to: u64,
) {
    owners.values_mut().filter(|owner| losers.contains(owner)).for_each(|owner| *owner = to);
    owners.extend(written.iter().map(|part| (part.clone(), to)));
}

impl FleetDraft<'_> {
    /// Returns the number that the next change gets.
    pub(crate) fn next_number(&self) -> u64 {
        self.rollouts.list.last().map_or(0, |change| change.number) + 1
    }

    /// Carries out an edit, and returns the number of its change; none if nothing differs.
    pub(crate) fn edit(&mut self, edit: &Edit, now: Moment) -> Result<Option<u64>, Rejection> {
        let reach = self.reach(edit);
        if reach.parts().next().is_none() && !self.rollouts.is_unfinished(edit.undoes) {
            return Ok(None);
        }
        // Stopped edits must not use up the room for a new key or for an undo.
        let is_urgent = reach.is_secret() || edit.undoes > 0;
        let limit = UNFINISHED_CHANGES_MAX * if is_urgent { 2 } else { 1 };
        if self.rollouts.list.iter().filter(|it| it.is_unfinished()).count() >= limit {
            return Err(Rejection::LimitReached { what: "unfinished changes of a fleet", limit });
        }
        let joined = self.joined_change(edit, &reach);
        let number = joined.unwrap_or_else(|| self.next_number());
        let owners_before = self.unfinished_owners();
        for position in 0..self.agents.len() {
            self.edit_agent(position, edit, &reach, number, now);
        }
        self.edit_fleet(edit, &reach, number);
        self.rollouts.list.retain(|change| change.number != number);
        self.close_overtaken(&owners_before, edit.undoes, number, now.at);
        let change = self.describe(edit, &reach, number, now);
        self.rollouts.list.push(change);
        Ok(Some(number))
    }

    fn reach(&self, edit: &Edit) -> Reach {
        let of_fleet = edit.fleet.iter().flat_map(|new| self.asked().differing(new)).collect();
        let mut reach = Reach { of_fleet, ..Reach::default() };
        let corrects = |part: &String, owner: Option<&u64>| {
            let is_correction = may_fail(part) && !is_secret_value(part) && edit.undoes == 0;
            owner.copied().filter(|owner| is_correction && self.rollouts.is_unfinished(*owner))
        };
        let of_fleet = reach.of_fleet.iter();
        reach.corrected_for_all =
            of_fleet.filter_map(|part| corrects(part, self.rollouts.owners.get(part))).collect();
        reach.corrected_for_all.extend((edit.undoes > 0).then_some(edit.undoes));
        if edit.form_of.is_some() && edit.undoes == 0 {
            // An owner follows only the latest edit, so the earlier ones must share its outcome.
            let own = self.rollouts.list.iter().filter(|it| it.form_of == edit.form_of);
            let open = own.filter(|it| it.is_unfinished() && it.undoes == 0);
            reach.corrected_for_all.extend(open.map(|it| it.number));
        }
        reach.corrected.clone_from(&reach.corrected_for_all);
        for agent in &self.agents {
            let Some(new) = edit.agents.get(&agent.id.agent) else { continue };
            let mut parts = agent.wanted().differing(new);
            parts.retain(|part| part.starts_with("spec."));
            let owner = |part| agent.edits.as_ref()?.owners.get(part);
            reach.corrected.extend(parts.iter().filter_map(|part| corrects(part, owner(part))));
            if !parts.is_empty() {
                reach.of_agents.insert(agent.id.agent.clone(), parts);
            }
        }
        reach
    }

    /// Returns the latest change if new values of secrets can join it, because it consists of such
    /// values and has reached no agent yet. A file of secrets thus restarts each agent once.
    fn joined_change(&self, edit: &Edit, reach: &Reach) -> Option<u64> {
        // An owner can undo an own change, so such a change must have no secret of the operator.
        let latest = self.rollouts.list.last().filter(|_| edit.form_of.is_none())?;
        let is_open = latest.is_secret && latest.state == ChangeState::Running;
        let is_alike = reach.is_secret() && edit.undoes == 0 && latest.undoes == 0;
        let all_wait = || self.agents.iter().all(|agent| self.waits(agent, latest.number));
        (is_open && is_alike && all_wait()).then_some(latest.number)
    }

    /// Returns how many parts each unfinished change has.
    fn unfinished_owners(&self) -> BTreeMap<u64, usize> {
        let edits = self.agents.iter().filter_map(|agent| agent.edits.as_ref());
        let owners = edits.flat_map(|it| it.owners.values()).chain(self.rollouts.owners.values());
        let mut counts = BTreeMap::new();
        for owner in owners.filter(|owner| self.rollouts.is_unfinished(**owner)) {
            *counts.entry(*owner).or_default() += 1;
        }
        counts
    }

    /// Returns whether an undo of the edit brings back the value that a part has now. The value of
    /// an unfinished change is not worth that, unless the edit is itself an undo.
    fn is_worth_undo(&self, edit: &Edit, owner: u64) -> bool {
        edit.undoes > 0 || !self.rollouts.is_unfinished(owner)
    }

    fn edit_agent(
        &mut self,
        position: usize,
        edit: &Edit,
        reach: &Reach,
        number: u64,
        now: Moment,
    ) {
        let agent: &Agent = &self.agents[position];
        let new = edit.agents.get(&agent.id.agent);
        let written = reach.of_agents.get(&agent.id.agent).map_or(&[][..], Vec::as_slice);
        let mut edits = agent.edits.as_deref().cloned().unwrap_or_default();
        // An agent has kept the values of a stopped change, so its next trial falls back to them.
        edits.on_trial.retain(|part| {
            let owner = self.owner(agent, part);
            let is_stated =
                if edits.owners.contains_key(part) { new.is_some() } else { edit.fleet.is_some() };
            let is_lost = reach.losers(is_stated).contains(&owner)
                || written.contains(part)
                || reach.of_fleet.contains(part);
            !is_lost || self.rollouts.state_of(owner) == ChangeState::Running
        });
        if !written.is_empty() {
            let is_kept = |part: &str| {
                written.iter().any(|it| it == part)
                    && self.is_worth_undo(edit, self.owner(agent, part))
            };
            let undo = edits.undo.as_ref().unwrap_or(agent.wanted());
            edits.undo = Some(Arc::new(undo.with(agent.wanted(), is_kept)));
        }
        hand_over(&mut edits.owners, written, reach.losers(new.is_some()), number);
        if written.is_empty() && agent.edits.as_deref().is_none_or(|old| *old == edits) {
            return;
        }
        let agent = self.agents[position].to_mut();
        if let Some(new) = new.filter(|_| !written.is_empty()) {
            let new = AgentSpec { shared: agent.wanted().shared.clone(), ..new.clone() };
            agent.asked = (*agent.spec != new).then(|| Arc::new(new));
        }
        if edits.owners.values().any(|owner| *owner == number) {
            agent.stated = now.revision;
        }
        agent.edits = Some(edits.into());
    }

    fn edit_fleet(&mut self, edit: &Edit, reach: &Reach, number: u64) {
        if let Some(new) = &edit.fleet {
            let is_kept = |part: &str| {
                let owner = self.rollouts.owners.get(part).copied().unwrap_or(0);
                reach.of_fleet.iter().any(|it| it == part) && self.is_worth_undo(edit, owner)
            };
            let undo = self.undone().with(&self.asked(), is_kept);
            self.rollouts.undo = self.definition_of(undo);
            self.ask(new.clone());
        }
        let mut losers = reach.losers(edit.fleet.is_some()).clone();
        if edit.form_of.is_none() {
            // An owner's token stays with the owner's change, so it cannot fail the operator's.
            losers.retain(|it| self.rollouts.get(*it).is_none_or(|it| it.form_of.is_none()));
        }
        hand_over(&mut self.rollouts.owners, &reach.of_fleet, &losers, number);
    }

    /// Ends the changes that have nothing left to do after an edit has taken their parts.
    fn close_overtaken(
        &mut self,
        before: &BTreeMap<u64, usize>,
        undone: u64,
        by: u64,
        at: Timestamp,
    ) {
        let after = self.unfinished_owners();
        let lost = before.iter().filter(|(number, count)| after.get(number) != Some(count));
        for number in lost.map(|(number, _)| *number).chain([undone]) {
            let is_stopped = self.rollouts.state_of(number) == ChangeState::Stopped;
            let (state, why) = if number == undone {
                (ChangeState::Undone, format!("change {by} took it back"))
            } else if !after.contains_key(&number) {
                (ChangeState::Replaced, format!("change {by} took it over"))
            } else if is_stopped && !self.agents.iter().any(|agent| self.waits(agent, number)) {
                (ChangeState::Done, format!("change {by} took over the rest"))
            } else {
                continue;
            };
            self.close(number, state, why, at);
        }
    }

    /// Ends a change and the trials of its parts.
    pub(crate) fn close(&mut self, number: u64, state: ChangeState, why: String, at: Timestamp) {
        let Some(change) = self.rollouts.get_mut(number) else { return };
        (change.state, change.why, change.ended) = (state, why, at);
        for position in 0..self.agents.len() {
            let agent = &self.agents[position];
            let parts = agent.edits.iter().flat_map(|edits| &edits.on_trial);
            let over: Vec<String> =
                parts.filter(|part| self.owner(agent, part) == number).cloned().collect();
            if !over.is_empty()
                && let Some(edits) = &mut self.agents[position].to_mut().edits
            {
                edits.on_trial.retain(|part| !over.contains(part));
            }
        }
    }

    /// Returns the record of a new change.
    fn describe(&self, edit: &Edit, reach: &Reach, number: u64, now: Moment) -> Rollout {
        let mut parts: BTreeSet<&String> = reach.parts().collect();
        let of_fleet = self.rollouts.owners.iter();
        let of_agents = self.agents.iter().filter_map(|agent| agent.edits.as_ref());
        let owned = of_agents.flat_map(|edits| &edits.owners).chain(of_fleet);
        parts.extend(owned.filter(|(_, owner)| **owner == number).map(|(part, _)| part));
        let concerned = self.agents.iter().filter(|agent| self.concerns(agent, number));
        let has_work = |it: &Agent| self.waits(it, number) || self.trials(it).contains(&number);
        let is_running = self.agents.iter().any(|agent| has_work(agent));
        Rollout {
            number,
            since: now.revision,
            begun: now.at,
            ended: if is_running { Timestamp(0) } else { now.at },
            at_once: edit.at_once,
            trial_ms: edit.trial_ms,
            state: if is_running { ChangeState::Running } else { ChangeState::Done },
            why: String::new(),
            has_failed: false,
            // An agent that is down gets secrets without a trial, but an owner's token needs one.
            is_secret: edit.form_of.is_none()
                && !parts.is_empty()
                && parts.iter().all(|part| is_secret_value(part)),
            undoes: edit.undoes,
            form_of: edit.form_of.clone(),
            parts: parts.into_iter().take(Rollout::PARTS_NAMED_MAX).cloned().collect(),
            agents: reach.of_agents.keys().take(Rollout::AGENTS_NAMED_MAX).cloned().collect(),
            agent_count: u32::try_from(concerned.count()).unwrap_or(u32::MAX),
        }
    }
}
