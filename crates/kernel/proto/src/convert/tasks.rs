//! Conversions of tasks and schedules between plain values and the public API.

use std::{collections::BTreeSet, time::Duration};

use fleet_core::{
    State, TaskCounts,
    model::{Schedule, Task, TaskReason, TaskState},
};
use fleet_types::{
    FleetName, TaskId,
    limits::{CALLERS_MAX, DESCRIPTION_BYTES_MAX},
};
use tonic::Status;

use super::api::timestamp;
use crate::{
    error::invalid_field,
    resource,
    v1::{self, task::Reason},
};

/// Delay from which on a time of a schedule counts as late, in milliseconds.
const LATE_MS: u64 = 60_000;

/// Parses the callers of a fleet.
pub(super) fn parse_callers(callers: &[String]) -> Result<Vec<FleetName>, Status> {
    if callers.len() > CALLERS_MAX {
        let why = format!("a fleet has at most {CALLERS_MAX} callers");
        let count = callers.len().to_string();
        return Err(invalid_field("LIMIT_REACHED", "fleet.callers", &count, why));
    }
    let parse = |name: &String| {
        name.parse().map_err(|error| invalid_field("INVALID_NAME", "fleet.callers", name, error))
    };
    let callers: BTreeSet<FleetName> = callers.iter().map(parse).collect::<Result<_, _>>()?;
    Ok(callers.into_iter().collect())
}

/// Parses the description of an agent. Line breaks become spaces, because YAML folds long texts.
pub(super) fn parse_description(text: &str) -> Result<String, Status> {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.len() > DESCRIPTION_BYTES_MAX {
        let why = format!("has {} bytes: write at most {DESCRIPTION_BYTES_MAX}", line.len());
        return Err(invalid_field("TOO_LONG", "agent.spec.description", text, why));
    }
    Ok(line)
}

/// Returns the state of a task as an API value.
pub fn task_state(state: TaskState) -> v1::task::State {
    match state {
        TaskState::Waiting => v1::task::State::Waiting,
        TaskState::Running => v1::task::State::Running,
        TaskState::Succeeded => v1::task::State::Succeeded,
        TaskState::Failed => v1::task::State::Failed,
        TaskState::Cancelled => v1::task::State::Cancelled,
    }
}

/// Returns a reason as an API value and in words.
pub fn task_reason(reason: TaskReason) -> (Reason, &'static str) {
    use TaskReason as R;
    match reason {
        R::AgentFailed => (Reason::AgentFailed, "the agent reported an error"),
        R::AgentEnded => (Reason::AgentEnded, "the agent's process ended"),
        R::NodeLost => (Reason::NodeLost, "the agent's node was lost"),
        R::TimedOut => (Reason::TimedOut, "the attempt took too long"),
        R::Interrupted => (Reason::Interrupted, "the agent was moved, stopped or restarted"),
        R::DeadlinePassed => (Reason::DeadlinePassed, "the deadline has passed"),
        R::PredecessorFailed => (Reason::PredecessorFailed, "an earlier task has not succeeded"),
        R::Cancelled => (Reason::Cancelled, "somebody cancelled the task"),
        R::ParentFailed => (Reason::ParentFailed, "the delegating task has not succeeded"),
        R::AgentDeleted => (Reason::AgentDeleted, "the agent was deleted"),
        R::FilesMissing => (Reason::FilesMissing, "its inputs or an earlier result are missing"),
        R::Declined => (Reason::Declined, "somebody declined the task"),
        R::GuestGone => (Reason::GuestGone, "the guest was blocked or erased"),
        R::ToolFailed => (Reason::ToolFailed, "the tool reported an error"),
        R::OutcomeUnknown => {
            (Reason::OutcomeUnknown, "the tool may have acted: look at its server")
        }
        R::Recovered => (Reason::Recovered, "the cluster was recovered; the task may have run"),
    }
}

/// Returns the resource name of a task that the state knows.
pub fn name_of(state: &State, id: TaskId) -> Option<String> {
    state.task(id).map(|task| resource::task(&task.agent.fleet, id))
}

/// Returns a task as an API message, without its texts and its predecessors.
pub fn task(state: &State, task: &Task) -> v1::Task {
    let fleet = &task.agent.fleet;
    let (reason, words) = task.reason.map(task_reason).unwrap_or_default();
    let node = task.attempt.and_then(|attempt| state.nodes().get(&attempt.node));
    v1::Task {
        name: resource::task(fleet, task.id),
        agent: resource::agent(&task.agent),
        state: task_state(task.state).into(),
        reason: if task.is_held() { Reason::NeedsApproval } else { reason }.into(),
        approver: task.approval.as_ref().map(|it| it.by.clone()).unwrap_or_default(),
        approve_time: task.approval.as_ref().map(|it| timestamp(it.at)),
        tool: if task.is_call() { task.terms.title.to_string() } else { String::new() },
        state_message: words.into(),
        submitter: task.terms.submitter_name().into(),
        title: task.terms.title.to_string(),
        usage: task.usage.as_deref().copied().map(Into::into),
        result_cut: task.is_cut,
        result_inexact: false,
        result_size_bytes: task.result.as_ref().map_or(0, |it| it.result_bytes),
        result_file_count: task.count_result_files(),
        input_file_count: task.terms.inputs.as_ref().map_or(0, |it| it.files),
        result_expire_time: task.result.as_ref().map(|_| timestamp(task.result_expiry())),
        copied: task.is_copied,
        attempts: task.attempts,
        attempts_max: task.terms.failures_max,
        node_display_name: node.map(|node| node.name.to_string()).unwrap_or_default(),
        batch: task.id.batch().map(|batch| resource::task(fleet, batch)).unwrap_or_default(),
        parent_task: task.parent().and_then(|id| name_of(state, id)).unwrap_or_default(),
        session: task.terms.session.clone(),
        group: task.group().map(|group| group.pattern().into()).unwrap_or_default(),
        priority: task.terms.priority,
        told: super::tell::state(task).0.into(),
        tell_failure: super::tell::state(task).1.into(),
        create_time: Some(timestamp(task.created)),
        start_time: task.attempt.map(|attempt| timestamp(attempt.started)),
        end_time: (!task.is_open()).then(|| timestamp(task.ended)),
        deadline_time: Some(timestamp(task.deadline)),
        ..v1::Task::default()
    }
}

/// Returns the numbers of a fleet's tasks as an API message.
pub fn task_counts(counts: &TaskCounts) -> v1::TaskCounts {
    let of = |state| counts.get(&state).copied().unwrap_or(0);
    v1::TaskCounts {
        waiting: of(TaskState::Waiting),
        running: of(TaskState::Running),
        succeeded: of(TaskState::Succeeded),
        failed: of(TaskState::Failed),
        cancelled: of(TaskState::Cancelled),
    }
}

/// Returns a schedule as an API message, without its prompt.
pub fn schedule(schedule: &Schedule) -> v1::Schedule {
    let terms = &schedule.terms;
    let fleet = &terms.recipient.fleet;
    let of_task: fleet_core::model::TaskTerms = terms.of_task(&schedule.name);
    v1::Schedule {
        name: resource::schedule(fleet, &schedule.name),
        recipient: terms.recipient.pattern().into(),
        cron: terms.cron.clone(),
        zone: terms.zone.clone(),
        text: String::new(),
        session: terms.session.clone(),
        allow_overlap: terms.allows_overlap,
        tell: terms.tell.as_deref().map(super::tell::show),
        catch_up: Duration::from_millis(terms.catch_up_ms).try_into().ok(),
        attempts_max: of_task.failures_max,
        attempts_stated: terms.failures_max.is_some(),
        attempt_timeout: Duration::from_millis(of_task.attempt_ms).try_into().ok(),
        warnings: Vec::new(),
        paused: schedule.next.is_none(),
        next_time: schedule.next.map(timestamp),
        last_time: schedule.last.map(|(due, _)| timestamp(due)),
        last_task: schedule.last_task.map(|id| resource::task(fleet, id)).unwrap_or_default(),
        skip_reason: schedule.skip_reason.clone(),
        late: schedule.skip_reason.is_empty()
            && schedule.last.is_some_and(|(due, fired)| due.plus_ms(LATE_MS) < fired),
        text_hidden: true,
    }
}
