//! The parts of the cluster's status that concern tasks, schedules and stored webhooks.

pub mod webhooks;

use std::collections::BTreeMap;

use fleet_api::{
    status::{about, problem},
    takes_messages,
};
use fleet_control::auth::caller::Caller;
use fleet_core::{
    Agent, Desired, State,
    model::{Schedule, ScheduleKey, Streak, Task, TaskState, Told},
};
use fleet_definition::Runtimes;
use fleet_proto::{
    convert::{api::timestamp, tasks as convert, tell},
    problems::reasons,
    resource,
    v1::{self, Problem},
};
use fleet_runtime::clock;
use fleet_types::{FleetName, Group, TaskId, Timestamp};

/// Number of tasks in the status.
const NEWEST: usize = 20;
/// Number of the newest tasks among which a grant with fleets finds its own.
const SEARCHED_MAX: usize = 5_000;
/// Most schedules in the status.
const SCHEDULES_MAX: usize = 50;
/// Time for which the status names a schedule's skipped time or failed task, in milliseconds.
const SCHEDULE_SHOWN_MS: u64 = 24 * 3_600 * 1_000;
/// Time for which the status counts a failed task, in milliseconds.
const FAILED_SHOWN_MS: u64 = 3_600 * 1_000;
/// Time for which the status names a call that needs its owner after its end, in milliseconds. The
/// cluster gives up telling a guest only after 23 hours.
const CALL_SHOWN_MS: u64 = 48 * 3_600 * 1_000;
/// Time after which a task has waited too long for its turn, in milliseconds.
const LONG_WAIT_MS: u64 = 3_600 * 1_000;
/// The same for an approved call of a tool, for which a guest waits.
const CALL_WAIT_MS: u64 = 300 * 1_000;
/// Number of the oldest waiting tasks that the status examines in each queue.
const EXAMINED_MAX: usize = 8;
/// Age of a result from which its delay is a problem, and up to which its failure is one.
const UNDELIVERED_MS: std::ops::Range<u64> = 60_000..2 * 3_600_000;

/// Fills the fields of a status about the tasks and the schedules that a caller sees.
pub fn add_tasks(state: &State, caller: &Caller, status: &mut v1::ClusterStatus) {
    status.task_counts = counts(state, caller);
    status.newest_tasks = newest(state, caller);
    status.next_schedules = next_schedules(state, caller);
}

fn counts(state: &State, caller: &Caller) -> BTreeMap<String, v1::TaskCounts> {
    let seen = state.task_counts().iter().filter(|(fleet, _)| caller.sees(fleet));
    seen.map(|(fleet, counts)| (fleet.to_string(), convert::task_counts(counts))).collect()
}

fn newest(state: &State, caller: &Caller) -> Vec<v1::Task> {
    let tasks = state.tasks_before(u64::MAX).take(SEARCHED_MAX);
    let seen = tasks.filter(|task| caller.sees(&task.agent.fleet));
    seen.take(NEWEST).map(|task| convert::task(state, task)).collect()
}

fn next_schedules(state: &State, caller: &Caller) -> Vec<v1::Schedule> {
    let seen = state.schedules().iter().filter(|((fleet, _), _)| caller.sees(fleet));
    let mut schedules: Vec<_> = seen.map(|(_, schedule)| schedule).collect();
    schedules.sort_by_key(|schedule| (schedule.next.is_none(), schedule.next));
    schedules.into_iter().take(SCHEDULES_MAX).map(|it| convert::schedule(it)).collect()
}

/// Describes an agent whose attempts keep failing, without the words of the agent.
fn of_failing_tasks(state: &State, agent: &Agent, now: Timestamp) -> Option<Problem> {
    let Streak { failures, task, reason, .. } = state.failing(agent, now)?;
    let Agent { id, .. } = agent;
    let fleet: &FleetName = &id.fleet;
    let why: &str = convert::task_reason(reason).1;
    let message: String = format!(
        "the last {failures} attempts of agent {id} have failed, so its queue pauses between \
         attempts: {why}"
    );
    let action: String = format!(
        "`fleet-cluster task get {fleet}/{task}` has the error; a success or `fleet-cluster agent \
         restart {id}` ends the pause; if a change is the cause, `fleet-cluster change undo \
         {fleet}` takes it back"
    );
    Some(about(resource::agent(id), problem(reasons::TASKS_FAILING, message, &action)))
}

fn cause_of(task: &Task) -> &'static str {
    task.reason.map_or("", |reason| convert::task_reason(reason).1)
}

/// Describes the tasks of a fleet that have recently failed for good.
fn of_failed_tasks(state: &State, fleet: &FleetName, now: Timestamp) -> Option<Problem> {
    let since: Timestamp = Timestamp(now.0.saturating_sub(FAILED_SHOWN_MS));
    // A call in doubt may have been done, so it has a problem of its own.
    let is_failure = |id: &TaskId| state.task(*id).is_some_and(|it| !it.is_in_doubt());
    let mut failed = state.failed_tasks(fleet, since);
    let latest: &Task = state.task(failed.rfind(is_failure)?)?;
    let name: String = format!("{fleet}/{}", latest.id);
    let others: String = match failed.filter(is_failure).count() {
        0 => String::new(),
        count => format!(", after {count} more within the last hour"),
    };
    let message: String = format!("task {name} has failed for good{others}: {}", cause_of(latest));
    let action: String = if latest.is_call() {
        format!("`fleet-cluster task get {name}` shows the call; the problem ends after an hour")
    } else {
        format!(
            "`fleet-cluster task get {name}` has the error, and `fleet-cluster task retry {fleet}` \
             runs all failed tasks of the fleet again; otherwise the problem ends after an hour"
        )
    };
    let found: Problem =
        about(resource::fleet(fleet), problem(reasons::TASKS_FAILED, message, &action));
    Some(Problem { last_time: Some(timestamp(latest.ended)), ..found })
}

/// Describes the calls of tools whose outcomes the owner must look up, or pass on to their guests.
fn of_calls<'a>(calls: impl Iterator<Item = &'a Task>, now: Timestamp) -> Vec<Problem> {
    let mut by_kind: BTreeMap<(&FleetName, bool), Vec<&Task>> = BTreeMap::new();
    for task in calls.filter(|it| now < it.ended.plus_ms(CALL_SHOWN_MS)) {
        let is_untold: bool = matches!(task.told.as_deref(), Some(Told::Failed(_)));
        for (applies, is_doubt) in [(task.is_in_doubt(), true), (is_untold, false)] {
            if applies {
                by_kind.entry((&task.agent.fleet, is_doubt)).or_default().push(task);
            }
        }
    }
    let describe = |((fleet, is_doubt), tasks): ((&FleetName, bool), Vec<&Task>)| {
        let latest: &Task = tasks.iter().copied().max_by_key(|it| it.ended)?;
        let call: String =
            format!("the call {fleet}/{} of the tool {}", latest.id, latest.terms.title);
        let (reason, mut message, deed): (&str, String, &str) = if is_doubt {
            let message: String = format!("nobody knows whether {call} was done");
            (
                reasons::APPROVAL_IN_DOUBT,
                message,
                "look in the shop's own records before you repeat it",
            )
        } else {
            let why: &str = tell::state(latest).1;
            let message: String =
                format!("the guest may not have heard how {call} has ended: {why}");
            (
                reasons::APPROVAL_UNTOLD,
                message,
                "tell the guest with `fleet-cluster conversation say`",
            )
        };
        if tasks.len() > 1 {
            message = format!("{message}; earlier such calls: {}", tasks.len() - 1);
        }
        let action: String = format!(
            "`fleet-cluster task get {fleet}/{}` shows guest and arguments; {deed}; the problem ends \
             after two days",
            latest.id
        );
        let found: Problem = about(resource::fleet(fleet), problem(reason, message, &action));
        Some(Problem { last_time: Some(timestamp(latest.ended)), ..found })
    };
    by_kind.into_iter().filter_map(describe).collect()
}

/// Says how a task has waited for too long, if it has.
fn long_wait(state: &State, task: &Task, now: Timestamp) -> Option<&'static str> {
    // A retry renews the deadline, and not the time of the submission.
    let renewed: Timestamp = Timestamp(task.deadline.0.saturating_sub(task.terms.lifetime_ms));
    let queued: Timestamp = task.created.max(renewed);
    if queued.plus_ms(task.terms.lifetime_ms / 2) <= now {
        return Some("still waits after half of the time until its deadline");
    }
    if task.is_call() && queued.plus_ms(CALL_WAIT_MS) <= now {
        return Some("is approved, but the server of its tool does not answer");
    }
    let is_long_ago = |time: Timestamp| time.plus_ms(LONG_WAIT_MS) <= now;
    let is_long: bool = is_long_ago(queued.max(task.not_before))
        && state.obstacle_of(task, now).is_none()
        && task.terms.after.iter().filter_map(|id| state.task(*id)).all(|it| is_long_ago(it.ended));
    is_long.then_some("has waited for its turn for over an hour")
}

/// Describes a queue whose tasks wait for too long. `standstill` says why no task can begin.
fn of_queue<'a>(
    state: &State,
    owner: std::fmt::Arguments<'_>,
    tasks: impl Iterator<Item = &'a Task>,
    standstill: Option<&str>,
    now: Timestamp,
) -> Option<Problem> {
    let (task, why): (&Task, &str) = tasks
        .filter(|task| task.state == TaskState::Waiting && !task.is_held())
        .take(EXAMINED_MAX)
        .find_map(|task| Some((task, standstill.or_else(|| long_wait(state, task, now))?)))?;
    let name: String = format!("{}/{}", task.agent.fleet, task.id);
    let ways_out: &str = match task.is_call() {
        true => "start its bot, or repair the server of its tool",
        false => "start its agent, give the work to more agents, or cancel the task",
    };
    let action: String =
        format!("`fleet-cluster task get {name}` says why the task waits; {ways_out}");
    Some(problem(reasons::TASKS_WAITING, format!("task {name} of {owner} {why}"), &action))
}

fn of_agent_queue(state: &State, agent: &Agent, now: Timestamp) -> Option<Problem> {
    let Agent { id, desired, .. } = agent;
    let standstill: Option<&str> =
        (*desired != Desired::Running).then_some("waits for an agent that is stopped");
    of_queue(state, format_args!("agent {id}"), state.open_tasks(id), standstill, now)
        .map(|found| about(resource::agent(id), found))
}

/// Returns the members of a group that can get tasks.
fn recipients<'a>(
    state: &'a State,
    runtimes: &'a Runtimes,
    group: &'a Group,
) -> impl Iterator<Item = &'a Agent> {
    state.members_of(group).filter(|it| takes_messages(runtimes, it))
}

/// Describes the queue of a group. The subject is the fleet, because a group is no resource.
fn of_group_queue(
    state: &State,
    runtimes: &Runtimes,
    group: &Group,
    now: Timestamp,
) -> Option<Problem> {
    let standstill: Option<&str> = recipients(state, runtimes, group)
        .all(|member| member.desired != Desired::Running)
        .then_some("waits because no member runs");
    of_queue(state, format_args!("group {group}"), state.group_tasks(group), standstill, now)
        .map(|found| about(resource::fleet(&group.fleet), found))
}

/// Returns why the latest time of a schedule has no task, and the advice.
fn skipped_time(state: &State, schedule: &Schedule, now: Timestamp) -> Option<(String, String)> {
    let (_, skipped_at) = schedule.last.filter(|_| !schedule.skip_reason.is_empty())?;
    let (fleet, name): ScheduleKey = schedule.key();
    let previous: Option<&Task> = schedule.last_task.and_then(|id| state.task(id));
    let why: String = match (schedule.skip_reason.as_str(), previous) {
        (Schedule::OVERLAP, Some(task)) if task.is_open() => {
            let task: String = format!("{fleet}/{}", task.id);
            let action: String = format!(
                "`fleet-cluster task get {task}` shows the task; cancel it, or give the schedule \
                 a shorter attempt timeout or fewer times"
            );
            return Some((format!("skips its times while its task {task} is open"), action));
        }
        _ if skipped_at.plus_ms(SCHEDULE_SHOWN_MS) <= now => return None,
        (Schedule::OVERLAP, _) => "has skipped its latest time, because its task was open".into(),
        (Schedule::MISSED, _) => "has missed its latest time".into(),
        (reason, _) => format!("had its latest task refused with {reason}"),
    };
    let action: String = format!(
        "`fleet-cluster schedule run {fleet}/{name}` submits the task now, or explains a refusal; \
         the problem ends when a time fires, or after a day"
    );
    Some((why, action))
}

/// Describes a schedule that lacks its agent, or whose latest time has no task.
fn of_schedule(
    state: &State,
    runtimes: &Runtimes,
    schedule: &Schedule,
    now: Timestamp,
) -> Option<Problem> {
    let Schedule { name, terms, .. } = schedule;
    let fleet: &FleetName = &terms.recipient.fleet;
    let (why, action): (String, String) = match recipients(state, runtimes, &terms.recipient).next()
    {
        Some(_) => skipped_time(state, schedule, now)?,
        None => (
            format!("has no agent {} that takes tasks", terms.recipient),
            format!(
                "create the agent, name another agent in the schedule, or run `fleet-cluster \
                 schedule pause {fleet}/{name}`"
            ),
        ),
    };
    let message: String = format!("schedule {fleet}/{name} {why}");
    Some(about(
        resource::schedule(fleet, name),
        problem(reasons::SCHEDULE_FAILING, message, &action),
    ))
}

/// Describes a schedule whose latest task has failed, so that a night's failure shows by day.
fn of_scheduled_task(state: &State, schedule: &Schedule, now: Timestamp) -> Option<Problem> {
    let task: &Task = state.task(schedule.last_task?).filter(|task| {
        task.state == TaskState::Failed && task.ended.plus_ms(SCHEDULE_SHOWN_MS) > now
    })?;
    let (fleet, name): ScheduleKey = schedule.key();
    let Task { id, .. } = task;
    let message: String =
        format!("the latest task of schedule {fleet}/{name} has failed: {}", cause_of(task));
    let action: String = format!(
        "`fleet-cluster task get {fleet}/{id}` has the error, and `fleet-cluster task retry \
         {fleet}/{id}` runs the task again"
    );
    Some(about(
        resource::schedule(&fleet, &name),
        problem(reasons::SCHEDULE_TASK_FAILED, message, &action),
    ))
}

/// Returns the problems with the tasks and the schedules that a caller sees.
pub fn problems(state: &State, runtimes: &Runtimes, caller: &Caller) -> Vec<Problem> {
    let now: Timestamp = clock::cluster_now();
    // The tasks of a deleted fleet stay until they expire.
    let is_shown = |fleet: &FleetName| caller.sees(fleet) && state.fleets().contains_key(fleet);
    let mut found: Vec<Problem> = state
        .groups_with_tasks()
        .filter(|group| is_shown(&group.fleet))
        .filter_map(|group| of_group_queue(state, runtimes, group, now))
        .collect();
    // Reason and subject identify a problem, so one group stands for its fleet.
    found.dedup_by(|a, b| a.subject == b.subject);
    for fleet in state.task_counts().keys().filter(|fleet| is_shown(fleet)) {
        for agent in state.fleet_agents(fleet) {
            found.extend(of_failing_tasks(state, agent, now));
            found.extend(of_agent_queue(state, agent, now));
        }
        found.extend(of_failed_tasks(state, fleet, now));
    }
    found.extend(of_calls(state.calls().filter(|it| is_shown(&it.agent.fleet)), now));
    for ((fleet, _), schedule) in state.schedules() {
        if schedule.next.is_some() && is_shown(fleet) {
            found.extend(of_schedule(state, runtimes, schedule, now));
            found.extend(of_scheduled_task(state, schedule, now));
        }
    }
    found
}

/// Names the latest result of each fleet that has not reached the place in its `tell`.
pub fn undelivered_results(state: &State, caller: &Caller) -> Vec<Problem> {
    let now = clock::cluster_now();
    let mut latest = BTreeMap::new();
    // A call whose guest has missed the outcome for good has a problem of its own.
    let undelivered = state.undelivered_tasks().filter(|it| !it.is_call() || it.is_untold());
    for task in undelivered.filter(|it| caller.sees(&it.agent.fleet)) {
        let age_ms = now.0.saturating_sub(task.ended.0);
        if age_ms < UNDELIVERED_MS.end && (age_ms >= UNDELIVERED_MS.start || !task.is_untold()) {
            latest.insert(&task.agent.fleet, task);
        }
    }
    let problems = latest.into_iter().map(|(fleet, task)| {
        let why = if task.is_untold() { "the cluster keeps trying" } else { tell::state(task).1 };
        let message =
            format!("the result of task {fleet}/{} has not reached its place: {why}", task.id);
        let action =
            "`fleet-cluster task get` shows the result and the place; this ends after 2 hours";
        about(resource::fleet(fleet), problem(reasons::RESULT_UNDELIVERED, message, action))
    });
    problems.collect()
}
