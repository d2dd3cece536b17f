//! Examples of tasks, their texts, schedules, callers and descriptions.

use std::sync::Arc;

use fleet_core::{
    Operation as Op, Record,
    commands::{
        CancelTasks, DeleteSchedule, EndAttempt, FireSchedule, PauseSchedule, RetryTasks,
        SetSchedule, StartAttempt, SubmitTasks, SweepTasks,
    },
    model::{
        Attempt, AttemptEnd, Delegation, Question, Schedule, ScheduleTerms, Streak, Task,
        TaskArchive, TaskReason, TaskState, TaskTerms, TaskText, TextKey, TokenCounts,
    },
};
use fleet_types::{Epoch, Generation, NodeId, Revision, TaskId, Timestamp};

use super::{agent, spec};

const ID: TaskId = TaskId(0x401);

fn terms() -> TaskTerms {
    TaskTerms {
        submitter: "app".into(),
        fingerprint: 11,
        group: None,
        priority: 0,
        title: "".into(),
        question: None,
        session: "main".into(),
        after: vec![TaskId(0x800)],
        even_if_failed: true,
        at_once: 2,
        failures_max: 4,
        states_default_failures: false,
        is_released: false,
        needs_approval: false,
        call_for: None,
        tell: None,
        attempt_ms: 5_000,
        lifetime_ms: 6_000,
        inputs: None,
        clean_workspace: false,
        keep_ms: 0,
    }
}

fn task() -> Task {
    let attempt = Attempt {
        node: NodeId(5),
        epoch: Epoch(6),
        generation: Generation(7),
        pid: 8,
        restarts: 9,
        revision: Revision(10),
        started: Timestamp(11),
        is_probe: false,
        is_unconfirmed: false,
    };
    Task {
        id: ID,
        serial: 3,
        agent: agent(),
        terms: Arc::new(terms()),
        delegation: Some(Delegation {
            caller: agent(),
            parent: Some(TaskId(0xc00)),
            root: TaskId(0x1000),
            depth: 2,
        }),
        descendants: 12,
        is_cascading: false,
        approval: None,
        told: None,
        usage: None,
        state: TaskState::Running,
        reason: Some(TaskReason::NodeLost),
        cancel_reason: Some(TaskReason::ParentFailed),
        attempt: Some(attempt),
        attempts: 3,
        failures: 2,
        excused: 0,
        agent_failures: 1,
        is_copied: true,
        is_cut: true,
        result: None,
        created: Timestamp(13),
        not_before: Timestamp(14),
        deadline: Timestamp(15),
        ended: Timestamp(16),
    }
}

fn schedule() -> Schedule {
    let terms = ScheduleTerms {
        recipient: "shop/web-*".parse().unwrap(),
        cron: "0 8 * * 1-5".into(),
        zone: "Europe/Madrid".into(),
        sealed: vec![4; 40],
        session: "daily".into(),
        allows_overlap: true,
        tell: None,
        catch_up_ms: 60_000,
        failures_max: None,
        attempt_ms: None,
    };
    Schedule {
        name: "digest".parse().unwrap(),
        terms,
        next: Some(Timestamp(30)),
        last: Some((Timestamp(20), Timestamp(21))),
        last_task: Some(ID),
        skip_reason: Schedule::OVERLAP.into(),
        revision: Revision(22),
    }
}

fn text(key: TextKey) -> Record {
    Record::TaskText(TaskText {
        key,
        fleet: agent().fleet,
        sealed: [5; 40].into(),
        released: Timestamp(17),
    })
}

pub fn records() -> [Record; 3] {
    [
        Record::Task(Box::new(task())),
        text(TextKey::Result(ID)),
        Record::Schedule(Box::new(schedule())),
    ]
}

/// Returns a fleet with callers, an agent with a description, and a prompt.
pub fn changed_records() -> impl Iterator<Item = Record> {
    super::records()
        .into_iter()
        .filter_map(|mut record| {
            match &mut record {
                Record::Fleet(fleet) => fleet.models.callers = vec!["dev".parse().unwrap()],
                Record::Agent(agent) if agent.inherits.is_some() => {
                    agent.spec = Arc::new(fleet_core::AgentSpec {
                        description: "Reviews code.".into(),
                        ..spec()
                    });
                }
                _ => return None,
            }
            Some(record)
        })
        .chain([text(TextKey::Prompt(ID.submission()))])
}

pub fn operations() -> Vec<Op> {
    let fleet = agent().fleet;
    let submit = SubmitTasks {
        id: ID.submission(),
        fleet: fleet.clone(),
        agents: vec![agent().agent],
        terms: terms(),
        sealed: vec![5; 40],
        caller: Some(agent()),
        idle_callers: Vec::new(),
    };
    let key = schedule().key();
    let Schedule { name, terms, next, revision, .. } = schedule();
    let due = Timestamp(20);
    let end = AttemptEnd::Stopped;
    vec![
        Op::SubmitTasks(submit.clone()),
        Op::StartAttempt(StartAttempt {
            task: ID,
            generation: Generation(7),
            pid: 8,
            member: None,
            is_probe: false,
        }),
        Op::EndAttempt(EndAttempt {
            usage: None,
            task: ID,
            revision,
            end,
            sealed: vec![6],
            is_copied: true,
            is_cut: true,
            result: None,
        }),
        Op::CancelTasks(CancelTasks { fleet: fleet.clone(), id: ID }),
        Op::RetryTasks(RetryTasks { fleet, id: ID }),
        Op::SweepTasks(SweepTasks),
        Op::SetSchedule(SetSchedule { name, terms, next: due, must_be_new: true }),
        Op::PauseSchedule(PauseSchedule { schedule: key.clone(), next }),
        Op::DeleteSchedule(DeleteSchedule { schedule: key.clone() }),
        Op::FireSchedule(FireSchedule { schedule: key, revision, due, next, submit: Some(submit) }),
    ]
}

/// Returns a task and commands with a title, a question, usage and files.
pub fn with_details() -> (Record, Vec<Op>) {
    let question = Some(Question { attempt: 2, call: 3 });
    let terms = TaskTerms { title: "Fix".into(), question, ..terms() };
    let archive = TaskArchive { key: 1, size: 4, result_bytes: 3, files: 2, digest: [5; 32] };
    let archive = Some(Box::new(archive));
    let terms =
        TaskTerms { inputs: archive.clone(), clean_workspace: true, keep_ms: 7_000, ..terms };
    let usage = TokenCounts {
        input: 1,
        cached_input: 2,
        output: 3,
        estimated: 4,
        calls: 5,
        calls_without_figures: 6,
        failed_calls: 7,
        cache_write: 8,
        estimated_output: 9,
        cost: 10,
        priced_calls: 11,
    };
    let task = Task {
        terms: terms.clone().into(),
        usage: Some(usage.into()),
        is_cascading: true,
        reason: Some(TaskReason::FilesMissing),
        result: archive.clone(),
        ..task()
    };
    let operations = operations().into_iter().filter_map(|operation| match operation {
        Op::SubmitTasks(it) => Some(Op::SubmitTasks(SubmitTasks { terms: terms.clone(), ..it })),
        Op::EndAttempt(it) => {
            Some(Op::EndAttempt(EndAttempt { usage: Some(usage), result: archive.clone(), ..it }))
        }
        _ => None,
    });
    (Record::Task(task.into()), operations.collect())
}

/// Returns a schedule with attempts and a timeout, and the command that sets the schedule.
pub fn limited_schedule() -> (Record, Op) {
    let Schedule { name, terms, .. } = schedule();
    let terms = ScheduleTerms { failures_max: Some(1), attempt_ms: Some(5_000), ..terms };
    let record = Record::Schedule(Schedule { terms: terms.clone(), ..schedule() }.into());
    (record, Op::SetSchedule(SetSchedule { name, terms, next: Timestamp(20), must_be_new: false }))
}

/// Returns a task of a group, an agent with failures, and the commands of such a task.
pub fn with_queues() -> ([Record; 2], Vec<Op>) {
    let group = Some(Box::new("shop/web-*".parse().unwrap()));
    let terms = TaskTerms { group, priority: -3, ..terms() };
    let attempt = task().attempt.map(|it| Attempt { is_probe: true, is_unconfirmed: true, ..it });
    let task = Task { terms: terms.clone().into(), attempt, excused: 4, ..task() };
    let mut failing = super::records()
        .into_iter()
        .find_map(|record| match record {
            Record::Agent(agent) => Some(agent),
            _ => None,
        })
        .unwrap();
    failing.streak = Some(Box::new(Streak {
        failures: 5,
        failed_tasks: 1,
        task: ID,
        reason: TaskReason::TimedOut,
        at: Timestamp(6),
        revision: Revision(7),
        restarts: 8,
    }));
    let operations = operations().into_iter().filter_map(|operation| match operation {
        Op::SubmitTasks(it) => Some(Op::SubmitTasks(SubmitTasks {
            terms: terms.clone(),
            idle_callers: vec![agent()],
            ..it
        })),
        Op::StartAttempt(it) => Some(Op::StartAttempt(StartAttempt {
            member: Some(agent().agent),
            is_probe: true,
            ..it
        })),
        _ => None,
    });
    ([Record::Task(task.into()), Record::Agent(failing)], operations.collect())
}

/// Returns a task whose result has missed its place, and the commands about such places.
pub fn telling() -> (Record, Vec<Op>) {
    use fleet_core::{
        commands::EndTelling,
        model::{Tell, Told},
    };

    let chat = Tell::Conversation { bot: "host".parse().ok(), id: "telegram:1".into() };
    let failed = Told::Failed("gone".into());
    let task = Task {
        terms: TaskTerms { tell: Some(chat.into()), ..terms() }.into(),
        told: Some(failed.clone().into()),
        ..task()
    };
    let Schedule { name, mut terms, .. } = schedule();
    terms.tell = Some(Tell::Notifier("owner".parse().unwrap()).into());
    let mut all =
        vec![Op::SetSchedule(SetSchedule { name, terms, next: Timestamp(20), must_be_new: false })];
    all.extend(
        [Told::Sent, Told::Nothing, failed]
            .map(|told| Op::EndTelling(EndTelling { task: ID, told })),
    );
    all.push(super::bots::supporting());
    (Record::Task(task.into()), all)
}

/// Returns an approved call of a tool that has failed, and the commands about held tasks.
pub fn approving() -> (Record, Vec<Op>) {
    use fleet_core::{
        commands::{AdvanceCall, CallStep, DecideTasks, WithdrawCalls},
        model::{Approval, Right},
    };

    let task = Task {
        terms: TaskTerms { needs_approval: true, call_for: Some(9), ..terms() }.into(),
        approval: Some(Approval { by: "maria".into(), at: Timestamp(18) }.into()),
        reason: Some(TaskReason::ToolFailed),
        ..task()
    };
    let decide = |approver| Op::DecideTasks(DecideTasks { fleet: agent().fleet, id: ID, approver });
    let mut all = vec![decide(Some("maria".into())), decide(None)];
    let steps =
        [CallStep::Leaving, CallStep::NotSent, CallStep::Done, CallStep::Failed, CallStep::Unknown];
    all.extend(steps.map(|step| Op::AdvanceCall(AdvanceCall { task: ID, step, sealed: vec![1] })));
    all.push(Op::WithdrawCalls(WithdrawCalls { guests: vec![9], is_erasure: true }));
    let earlier = [super::bots::supporting()].into_iter().chain(operations());
    all.extend(earlier.chain(super::hosting::operations()).filter_map(|mut operation| {
        match &mut operation {
            Op::SubmitTasks(it) => it.terms = TaskTerms::clone(&task.terms),
            Op::CreateGrant(it) => it.grant.may = vec![Right::Approve],
            Op::CreateAgents(it) => {
                it.agents[0].spec.bot.as_mut()?.tools.first_mut()?.1.confirm = vec!["book".into()];
            }
            _ => return None,
        }
        Some(operation)
    }));
    (Record::Task(task.into()), all)
}
