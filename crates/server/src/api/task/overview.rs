//! The parts of the cluster's status that concern tasks and schedules.

use std::collections::BTreeMap;

use fleet_core::{State, model::Task};
use fleet_proto::{
    convert::tasks as convert,
    resource,
    v1::{self, Problem},
};
use fleet_runtime::clock;
use fleet_types::FleetName;

use crate::{api::problems::problem, auth::caller::Caller};

/// Number of tasks in the status.
const NEWEST: usize = 20;
/// Number of the newest tasks among which a grant with fleets finds its own.
const SEARCHED_MAX: usize = 5_000;
/// Most schedules in the status, and most problems about schedules.
const SCHEDULES_MAX: usize = 50;

pub(in crate::api) fn counts(state: &State, caller: &Caller) -> BTreeMap<String, v1::TaskCounts> {
    let seen = state.task_counts().iter().filter(|(fleet, _)| caller.sees(fleet));
    seen.map(|(fleet, counts)| (fleet.to_string(), convert::task_counts(counts))).collect()
}

pub(in crate::api) fn newest(state: &State, caller: &Caller) -> Vec<v1::Task> {
    let tasks = state.tasks_before(u64::MAX).take(SEARCHED_MAX);
    let seen = tasks.filter(|task| caller.sees(&task.agent.fleet));
    seen.take(NEWEST).map(|task| convert::task(state, task)).collect()
}

pub(in crate::api) fn next_schedules(state: &State, caller: &Caller) -> Vec<v1::Schedule> {
    let seen = state.schedules().iter().filter(|((fleet, _), _)| caller.sees(fleet));
    let mut schedules: Vec<_> = seen.map(|(_, schedule)| schedule).collect();
    schedules.sort_by_key(|schedule| (schedule.next.is_none(), schedule.next));
    schedules.into_iter().take(SCHEDULES_MAX).map(|it| convert::schedule(it)).collect()
}

/// Describes the agents of a fleet whose attempts keep failing, without the words of the agents.
fn of_fleet(state: &State, fleet: &FleetName) -> Option<Problem> {
    let now = clock::now();
    let failing = state.fleet_agents(fleet).filter_map(|agent| state.failing_task(agent, now));
    let failing: Vec<&Task> = failing.collect();
    let Task { id, agent, agent_failures, reason, .. } = failing.first()?;
    let why = reason.map_or("", |reason| convert::task_reason(reason).1);
    let mut message =
        format!("the last {agent_failures} attempts of agent {agent} have failed: {why}");
    let mut subject = resource::agent(agent);
    if failing.len() > 1 {
        message.push_str(&format!("; the tasks of {} agents of its fleet fail", failing.len()));
        subject = resource::fleet(fleet);
    }
    let action = format!(
        "`fleet-cluster task get {fleet}/{id}` has the error; if a change is the cause, \
         `fleet-cluster change undo {fleet}` takes it back"
    );
    Some(Problem { subject, ..problem("TASKS_FAILING", message, &action) })
}

/// Returns the problems with the tasks and the schedules that a caller sees.
pub(in crate::api) fn problems(state: &State, caller: &Caller) -> Vec<Problem> {
    let fleets = state.task_counts().keys().filter(|fleet| caller.sees(fleet));
    let failing = state.schedules().iter().filter(|((fleet, _), schedule)| {
        caller.sees(fleet) && schedule.next.is_some() && schedule.was_refused()
    });
    let of_schedules = failing.take(SCHEDULES_MAX).map(|((fleet, name), schedule)| {
        let message = format!(
            "the latest task of schedule {fleet}/{name} for {} was refused with {}",
            schedule.terms.recipient, schedule.skip_reason
        );
        let action = format!(
            "`fleet-cluster schedule run {fleet}/{name}` explains the refusal; mend its cause, or \
             pause the schedule"
        );
        let subject = resource::schedule(fleet, name);
        Problem { subject, ..problem("SCHEDULE_FAILING", message, &action) }
    });
    fleets.filter_map(|fleet| of_fleet(state, fleet)).chain(of_schedules).collect()
}
