//! The parts of the cluster's status that concern tasks and schedules.

use std::collections::BTreeMap;

use fleet_control::auth::caller::Caller;
use fleet_core::{
    Agent, Desired, State,
    model::{Schedule, Task, TaskState},
};
use fleet_proto::{
    convert::tasks as convert,
    resource,
    v1::{self, Problem},
};
use fleet_runtime::clock;
use fleet_types::{FleetName, Timestamp};

use crate::status::problems::problem;

/// Number of tasks in the status.
const NEWEST: usize = 20;
/// Number of the newest tasks among which a grant with fleets finds its own.
const SEARCHED_MAX: usize = 5_000;
/// Most schedules in the status.
const SCHEDULES_MAX: usize = 50;
/// Time for which the status names a time that a schedule has missed, in milliseconds.
const MISSED_SHOWN_MS: u64 = 24 * 3_600 * 1_000;

pub(crate) fn counts(state: &State, caller: &Caller) -> BTreeMap<String, v1::TaskCounts> {
    let seen = state.task_counts().iter().filter(|(fleet, _)| caller.sees(fleet));
    seen.map(|(fleet, counts)| (fleet.to_string(), convert::task_counts(counts))).collect()
}

pub(crate) fn newest(state: &State, caller: &Caller) -> Vec<v1::Task> {
    let tasks = state.tasks_before(u64::MAX).take(SEARCHED_MAX);
    let seen = tasks.filter(|task| caller.sees(&task.agent.fleet));
    seen.take(NEWEST).map(|task| convert::task(state, task)).collect()
}

pub(crate) fn next_schedules(state: &State, caller: &Caller) -> Vec<v1::Schedule> {
    let seen = state.schedules().iter().filter(|((fleet, _), _)| caller.sees(fleet));
    let mut schedules: Vec<_> = seen.map(|(_, schedule)| schedule).collect();
    schedules.sort_by_key(|schedule| (schedule.next.is_none(), schedule.next));
    schedules.into_iter().take(SCHEDULES_MAX).map(|it| convert::schedule(it)).collect()
}

/// Describes an agent whose attempts keep failing, without the words of the agent.
fn of_failing_tasks(state: &State, agent: &Agent, now: Timestamp) -> Option<Problem> {
    let Task { id, agent, agent_failures, reason, .. } = state.failing_task(agent, now)?;
    let fleet: &FleetName = &agent.fleet;
    let why = reason.map_or("", |reason| convert::task_reason(reason).1);
    let message = format!("the last {agent_failures} attempts of agent {agent} have failed: {why}");
    let subject = resource::agent(agent);
    let action = format!(
        "`fleet-cluster task get {fleet}/{id}` has the error; if a change is the cause, \
         `fleet-cluster change undo {fleet}` takes it back"
    );
    Some(Problem { subject, ..problem("TASKS_FAILING", message, &action) })
}

/// Returns the oldest waiting task of an agent if the task may miss its deadline, and the reason.
fn endangered_task<'a>(
    state: &'a State,
    agent: &Agent,
    now: Timestamp,
) -> Option<(&'a Task, &'static str)> {
    let task = state.open_tasks(&agent.id).find(|task| task.state == TaskState::Waiting)?;
    if agent.desired != Desired::Running {
        return Some((task, "waits for an agent that is stopped"));
    }
    // A retry renews the deadline, and not the time of the submission.
    let is_old = task.created.plus_ms(task.terms.lifetime_ms / 2) <= now
        && now.plus_ms(task.terms.lifetime_ms / 2) >= task.deadline;
    is_old.then_some((task, "still waits after half of the time until its deadline"))
}

/// Describes an agent whose tasks may miss their deadline.
fn of_waiting_tasks(state: &State, agent: &Agent, now: Timestamp) -> Option<Problem> {
    let (Task { id, agent, .. }, why) = endangered_task(state, agent, now)?;
    let fleet: &FleetName = &agent.fleet;
    let message = format!("task {fleet}/{id} of agent {agent} {why}");
    let action = format!(
        "`fleet-cluster task get {fleet}/{id}` says why the task waits; start its agent, give the \
         work to more agents, or cancel the task"
    );
    Some(Problem { subject: resource::agent(agent), ..problem("TASKS_WAITING", message, &action) })
}

/// Describes a schedule whose latest time has no task, unless the previous task was still open.
fn of_schedule(schedule: &Schedule) -> Option<Problem> {
    let (fleet, name) = schedule.key();
    let (_, skipped_at) = schedule.last.filter(|_| schedule.next.is_some())?;
    let is_recent = skipped_at.plus_ms(MISSED_SHOWN_MS) > clock::now();
    let run = format!("`fleet-cluster schedule run {fleet}/{name}`");
    let (message, action) = if schedule.was_refused() {
        let message = format!(
            "the latest task of schedule {fleet}/{name} for {} was refused with {}",
            schedule.terms.recipient, schedule.skip_reason
        );
        (message, format!("{run} explains the refusal; mend its cause, or pause the schedule"))
    } else if schedule.skip_reason == Schedule::MISSED && is_recent {
        let message = format!("schedule {fleet}/{name} has missed its latest time");
        (
            message,
            format!(
                "{run} submits the task now; the problem ends at the next time, or after a day"
            ),
        )
    } else {
        return None;
    };
    let subject = resource::schedule(&fleet, &name);
    Some(Problem { subject, ..problem("SCHEDULE_FAILING", message, &action) })
}

/// Returns the problems with the tasks and the schedules that a caller sees.
pub(crate) fn problems(state: &State, caller: &Caller) -> Vec<Problem> {
    let fleets = state.task_counts().keys().filter(|fleet| caller.sees(fleet));
    let now: Timestamp = clock::now();
    let agents = fleets.flat_map(|fleet| state.fleet_agents(fleet));
    let of_tasks =
        agents.flat_map(|it| [of_failing_tasks(state, it, now), of_waiting_tasks(state, it, now)]);
    let schedules = state.schedules().iter().filter(|((fleet, _), _)| caller.sees(fleet));
    let of_schedules = schedules.filter_map(|(_, it)| of_schedule(it));
    of_tasks.flatten().chain(of_schedules).collect()
}
