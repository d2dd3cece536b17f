//! Stored forms of tasks, schedules and stored webhooks, and of their commands.

use fleet_core::{
    commands::{
        AdvanceCall, CancelTasks, CountWebhooks, DecideTasks, DeleteSchedule, EndAttempt,
        EndTelling, FireSchedule, PauseSchedule, RemoveWebhook, RetryTasks, SetSchedule,
        StartAttempt, SteerWebhooks, StoreWebhook, SubmitTasks, SweepTasks, WithdrawCalls,
    },
    model::{
        Approval, Attempt, Delegation, Question, Schedule, ScheduleKey, ScheduleTerms, Streak,
        Task, TaskArchive, TaskTerms, TaskText, Tell, TextKey, TokenCounts, Told, Webhook,
        WebhookCounts, WebhookFailures,
    },
};
use fleet_types::{FleetName, TaskId, Timestamp};

use super::{
    Malformed, Result,
    pair::{Stored, get, ignore, put_default},
};
use crate::{storage as wire, v1};

pair!(Task => wire::TaskRecord {
    id,
    serial,
    agent,
    terms,
    delegation,
    descendants,
    is_cascading,
    told,
    state,
    reason,
    cancel_reason,
    attempt,
    attempts,
    failures,
    excused,
    agent_failures,
    is_copied,
    is_cut,
    created => created_ms,
    not_before => not_before_ms,
    deadline => deadline_ms,
    ended => ended_ms,
    result,
    usage,
    (approval) => (approver, approved_ms) by (put_approval, get_approval),
});

fn put_approval(approval: &Option<Box<Approval>>) -> (String, u64) {
    approval.as_ref().map(|it| (it.by.clone(), it.at.0)).unwrap_or_default()
}

fn get_approval(by: String, at_ms: u64) -> Result<Option<Box<Approval>>> {
    Ok((!by.is_empty()).then(|| Box::new(Approval { by, at: Timestamp(at_ms) })))
}

pair!(TaskTerms => wire::TaskTerms {
    submitter,
    group,
    is_released,
    priority,
    inputs,
    clean_workspace,
    keep_ms,
    title,
    fingerprint,
    session,
    after,
    even_if_failed,
    at_once,
    failures_max,
    states_default_failures,
    tell,
    needs_approval,
    call_for,
    attempt_ms,
    lifetime_ms,
    (question) => (question_attempt, question_call) by (put_question, get_question),
});
required!(TaskTerms => wire::TaskTerms, "terms of a task");

fn put_question(question: &Option<Question>) -> (u32, u64) {
    question.map_or((0, 0), |Question { attempt, call }| (attempt, call))
}

fn get_question(attempt: u32, call: u64) -> Result<Option<Question>> {
    Ok((attempt > 0).then_some(Question { attempt, call }))
}

pair!(Delegation => wire::TaskDelegation { caller, parent, root, depth });
pair!(Attempt => wire::TaskAttempt {
    node => node_id,
    epoch,
    generation,
    pid,
    restarts,
    revision,
    started => started_ms,
    is_probe,
    is_unconfirmed,
});
pair!(Streak => wire::FailureStreak {
    failures,
    failed_tasks,
    task,
    reason,
    at => at_ms,
    revision,
    restarts,
});
pair!(TokenCounts => wire::TaskUsage {
    input,
    cached_input,
    output,
    estimated,
    calls,
    calls_without_figures,
    failed_calls,
    cache_write,
    estimated_output,
    cost,
    priced_calls,
});

pair!(TaskArchive => wire::TaskArchive { key, size, result_bytes, files, digest });

/// Returns the stored form of an archive's description.
pub fn put_archive(archive: &TaskArchive) -> wire::TaskArchive {
    archive.put()
}

/// Reads the description of an archive.
///
/// # Errors
/// When the digest has another length.
pub fn get_archive(archive: &wire::TaskArchive) -> Result<TaskArchive> {
    get(archive.clone())
}

impl Stored<wire::Tell> for Tell {
    fn put(&self) -> wire::Tell {
        let v1::Tell { conversation, bot, notifier } = crate::convert::tell::show(self);
        wire::Tell { conversation, bot, notifier }
    }

    fn get(wire::Tell { conversation, bot, notifier }: wire::Tell) -> Result<Self> {
        if conversation.is_empty() {
            return Ok(Self::Notifier(get(notifier)?));
        }
        Ok(Self::Conversation { bot: get(bot)?, id: conversation })
    }
}

impl Stored<wire::Told> for Told {
    fn put(&self) -> wire::Told {
        let failure = if let Self::Failed(why) = self { why.clone() } else { String::new() };
        wire::Told { is_sent: *self == Self::Sent, failure }
    }

    fn get(stored: wire::Told) -> Result<Self> {
        Ok(match (stored.is_sent, stored.failure.is_empty()) {
            (true, _) => Self::Sent,
            (false, true) => Self::Nothing,
            (false, false) => Self::Failed(stored.failure),
        })
    }
}

optional!(Told => wire::Told, Told::Nothing);

pair!(TaskText => wire::TaskTextRecord {
    fleet,
    sealed,
    released => released_ms,
    (key) => (task, is_result) by (put_text_key, get_text_key),
});

fn put_text_key(key: &TextKey) -> (u64, bool) {
    match key {
        TextKey::Prompt(task) => (task.0, false),
        TextKey::Result(task) => (task.0, true),
    }
}

fn get_text_key(task: u64, is_result: bool) -> Result<TextKey> {
    Ok(if is_result { TextKey::Result(TaskId(task)) } else { TextKey::Prompt(TaskId(task)) })
}

pair!(SubmitTasks => wire::SubmitTasks { id, fleet, agents, terms, sealed, idle_callers, caller });
pair!(StartAttempt => wire::StartAttempt { task, generation, pid, member, is_probe });
pair!(EndAttempt => wire::EndAttempt {
    task,
    revision,
    end,
    usage,
    sealed,
    result,
    is_copied,
    is_cut,
});
pair!(EndTelling => wire::EndTelling { task, told });
pair!(CancelTasks => wire::TaskRef { fleet, id });
pair!(RetryTasks => wire::TaskRef { fleet, id });
pair!(SweepTasks => wire::SweepTasks {});

pair!(AdvanceCall => wire::AdvanceCall { task, step, sealed });
pair!(WithdrawCalls => wire::WithdrawCalls { guests, is_erasure });
pair!(DecideTasks => wire::DecideTasks {
    approver,
    (fleet, id) => (tasks) by (put_task_ref, get_task_ref),
});

fn put_task_ref(fleet: &FleetName, id: &TaskId) -> Option<wire::TaskRef> {
    Some(wire::TaskRef { fleet: fleet.put(), id: id.0 })
}

fn get_task_ref(stored: Option<wire::TaskRef>) -> Result<(FleetName, TaskId)> {
    let wire::TaskRef { fleet, id } = stored.ok_or(Malformed::Field("tasks"))?;
    Ok((get(fleet)?, TaskId(id)))
}

pair!(Schedule => wire::ScheduleRecord {
    name,
    terms,
    next => next_ms,
    last_task,
    skip_reason,
    revision,
    (last) => (last_due_ms, last_fired_ms) by (put_last_run, get_last_run),
});

fn put_last_run(last: &Option<(Timestamp, Timestamp)>) -> (u64, u64) {
    last.map_or((0, 0), |(due, fired)| (due.0, fired.0))
}

fn get_last_run(due_ms: u64, fired_ms: u64) -> Result<Option<(Timestamp, Timestamp)>> {
    Ok((due_ms > 0).then_some((Timestamp(due_ms), Timestamp(fired_ms))))
}

pair!(ScheduleTerms => wire::ScheduleTerms {
    recipient as "recipient",
    cron,
    zone,
    sealed,
    session,
    allows_overlap,
    tell,
    catch_up_ms,
    failures_max,
    attempt_ms,
});
required!(ScheduleTerms => wire::ScheduleTerms, "terms of a schedule");

tuple!(ScheduleKey => wire::ScheduleRef { fleet, name });
required!(ScheduleKey => wire::ScheduleRef, "schedule");

pair!(SetSchedule => wire::SetSchedule { name, terms, next => next_ms, must_be_new });
pair!(PauseSchedule => wire::PauseSchedule { schedule, next => next_ms });
pair!(FireSchedule => wire::FireSchedule {
    schedule,
    revision,
    due => due_ms,
    next => next_ms,
    submit,
});
transparent!(DeleteSchedule { schedule } => wire::ScheduleRef);

pair!(Webhook => wire::WebhookRecord {
    agent,
    serial,
    sealed,
    stored => stored_ms,
    sender,
    stage,
    why,
    replayed => replayed_ms,
});

// The record holds the agent beside its counts, so `records.rs` converts that field.
pair!(WebhookCounts => wire::WebhookCountsRecord {
    delivered,
    dropped,
    expired,
    refused,
    failed,
    in_a_row,
    last_failure,
    failed_at => failed_ms,
    last_loss,
    lost_at => lost_ms,
    () => (agent) by (put_default, ignore),
});

pair!(StoreWebhook => wire::StoreWebhook { agent, sealed, sender });
pair!(RemoveWebhook => wire::RemoveWebhook { agent, serial, fate, why });
pair!(SteerWebhooks => wire::SteerWebhooks { agent, serials, step, why });
pair!(CountWebhooks => wire::CountWebhooks { agents });
pair!(WebhookFailures => wire::WebhookFailures { refused, failed, since_success, why });

/// Encodes the failures of webhooks for the leader.
pub fn put_failures(count: &CountWebhooks) -> wire::CountWebhooks {
    count.put()
}

/// Decodes the failures of webhooks.
///
/// # Errors
/// If the name of an agent is not valid.
pub fn get_failures(count: wire::CountWebhooks) -> Result<CountWebhooks> {
    get(count)
}
