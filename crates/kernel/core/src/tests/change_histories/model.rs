//! An operator's notebook: what was asked for, and what each dry run has announced.
//!
//! The notebook knows nothing of owners or trials. It compares its notes with the processes.

use std::collections::{BTreeMap, BTreeSet};

use fleet_types::AgentId;

use super::hosts::{Processes, SHARED_VARIABLE, Values, noticed};
use crate::{
    model::{RESTART_PART, field_of},
    scheduler::change::Effect,
    *,
};

#[derive(Default)]
pub(super) struct Notebook {
    /// Values that the operator has asked for, for the fleet.
    pub(super) of_fleet: Values,
    /// The same for each agent.
    pub(super) of_agents: BTreeMap<AgentId, Values>,
    /// Fields that each change may still alter in each agent.
    fields: BTreeMap<(u64, AgentId), BTreeSet<String>>,
    /// The changes that may still restart an agent, once each.
    restarts: BTreeSet<(u64, AgentId)>,
    /// Values and number of restarts of each process at the last look.
    seen: BTreeMap<AgentId, (Values, u64)>,
    /// Every value that each agent has had.
    had: BTreeSet<(AgentId, String, u64)>,
    /// Number of announced restarts that have happened.
    pub(super) restarts_seen: usize,
}

fn differing<'a>(old: &'a Values, new: &'a Values) -> BTreeSet<&'a String> {
    old.keys().chain(new.keys()).filter(|part| old.get(*part) != new.get(*part)).collect()
}

impl Notebook {
    /// Returns the values that an agent is to have.
    pub(super) fn asked(&self, id: &AgentId) -> Values {
        let mut values = self.of_fleet.clone();
        values.retain(|part, _| match part.strip_prefix("fleet.secret_values.") {
            Some(name) => self.of_fleet.contains_key(&format!("fleet.secrets.{name}")),
            None => true,
        });
        values.extend(self.of_agents[id].clone());
        values
    }

    /// Notes a dry run.
    pub(super) fn announce(&mut self, number: u64, effects: Vec<Effect>) {
        for Effect { agent, fields, cost, .. } in effects {
            if cost == Cost::Restart {
                self.restarts.insert((number, agent.clone()));
            }
            self.fields.entry((number, agent)).or_default().extend(fields);
        }
    }

    /// Allows a change to bring an agent what the views show as missing. An operator expects this
    /// after resuming the change, or after creating or starting the agent.
    pub(super) fn allow_pending(&mut self, state: &State, is_meant: impl Fn(u64, &Agent) -> bool) {
        let fleet = state.fleets().values().next().unwrap();
        for agent in state.agents().values() {
            let pending = state.pending_parts(fleet, agent).into_iter();
            for (part, number, _) in pending.filter(|(_, number, _)| is_meant(*number, agent)) {
                let (fields, cost) = (vec![field_of(&part).to_owned()], Cost::Restart);
                let agent = agent.id.clone();
                self.announce(
                    number,
                    vec![Effect { agent, fields, cost, older_home: false, home_time: None }],
                );
            }
        }
    }

    /// Checks what has happened to the processes since the last look.
    ///
    /// `causes` are the running changes that the leader gave to agents, and `failed` is an agent
    /// that was put back.
    pub(super) fn look(
        &mut self,
        processes: &Processes,
        causes: &BTreeMap<AgentId, u64>,
        failed: Option<&AgentId>,
    ) {
        for (id, process) in &processes.all {
            let Some((old, restarts)) = self.seen.get(id) else { continue };
            let parts = differing(old, &process.values);
            let is_restarted = process.restarts != *restarts;
            if failed == Some(id) {
                for part in parts.into_iter().filter(|it| process.values.contains_key(*it)) {
                    let value = (id.clone(), part.clone(), process.values[part]);
                    let is_key = part.starts_with("fleet.secret_values");
                    assert!(self.had.contains(&value) || is_key, "{value:?} is no previous value");
                }
                continue;
            }
            if parts.is_empty() && !is_restarted {
                continue;
            }
            let explains = |number: &&u64| {
                let key = (**number, id.clone());
                let Some(fields) = self.fields.get(&key) else { return false };
                // The value of a secret comes and goes with its name.
                let is_named = |part: &&String| {
                    fields.contains(field_of(part))
                        || *part == SHARED_VARIABLE && fields.contains("fleet.environment")
                        || part.starts_with("fleet.secret_values")
                            && fields.contains("fleet.secrets")
                };
                parts.iter().all(is_named) && (!is_restarted || self.restarts.contains(&key))
            };
            let number = causes.get(id).filter(explains);
            let number = *number.unwrap_or_else(|| {
                panic!("no dry run announced {parts:?} for {id}; restarted: {is_restarted}")
            });
            if is_restarted {
                // Only the server finds out that a new value of a secret equals the previous one.
                let is_meant = |field: &String| field == RESTART_PART || field.contains("secret");
                let is_meant = self.fields[&(number, id.clone())].iter().any(is_meant);
                assert!(is_meant || !parts.is_empty(), "{id} was restarted for nothing");
                self.restarts.remove(&(number, id.clone()));
                self.restarts_seen += 1;
            }
        }
        self.seen.clear();
        for (id, process) in &processes.all {
            self.seen.insert(id.clone(), (process.values.clone(), process.restarts));
            self.had
                .extend(process.values.iter().map(|(part, it)| (id.clone(), part.clone(), *it)));
        }
    }

    /// Notes values that an agent had while it was stopped.
    pub(super) fn note_values(&mut self, id: &AgentId, values: Values) {
        // A failed trial can uncover a value of the fleet.
        let of_fleet = values.get("fleet.environment").map(|it| (SHARED_VARIABLE.into(), *it));
        let all = noticed(values).into_iter().chain(of_fleet);
        self.had.extend(all.map(|(part, value)| (id.clone(), part, value)));
    }

    /// Checks that the views show what is asked for, what the processes have, and the difference.
    pub(super) fn check_views(&self, state: &State, processes: &Processes) {
        let fleet = state.fleets().values().next().unwrap();
        for agent in state.agents().values().filter(|agent| agent.lifecycle == Lifecycle::Live) {
            let id = &agent.id;
            let asked = self.asked(id);
            let shown = super::hosts::values(state, agent.wanted(), fleet.config_revision);
            assert_eq!(shown, asked, "asked for {id}");
            let in_force = super::hosts::values(state, &agent.spec, agent.base);
            if let Some(process) = processes.all.get(id) {
                assert_eq!(noticed(in_force.clone()), process.values, "in force for {id}");
            }
            let pending = state.pending_parts(fleet, agent);
            for part in differing(&in_force, &asked) {
                let name = part.replace("secret_values", "secrets");
                assert!(
                    pending.iter().any(|it| it.0 == *part || it.0 == name),
                    "{id} lacks {part}"
                );
            }
            for (part, number, state) in pending {
                let is_open = matches!(state, ChangeState::Running | ChangeState::Stopped);
                assert!(is_open, "{id} lacks {part} of change {number}, which is {state:?}");
            }
        }
    }
}
