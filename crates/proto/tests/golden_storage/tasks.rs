//! Examples of tasks, their texts, schedules, callers and descriptions.

use std::sync::Arc;

use fleet_core::{
    Operation as Op, Record,
    commands::{
        CancelTasks, DeleteSchedule, EndAttempt, FireSchedule, PauseSchedule, RetryTasks,
        SetSchedule, StartAttempt, SubmitTasks, SweepTasks,
    },
    model::{
        Attempt, AttemptEnd, Delegation, Schedule, ScheduleTerms, Task, TaskReason, TaskState,
        TaskTerms, TaskText, TextKey,
    },
};
use fleet_types::{Epoch, Generation, NodeId, Revision, TaskId, Timestamp};

use super::{agent, spec};

const ID: TaskId = TaskId(0x401);

fn terms() -> TaskTerms {
    TaskTerms {
        submitter: "app".into(),
        fingerprint: 11,
        session: "main".into(),
        after: vec![TaskId(0x800)],
        even_if_failed: true,
        at_once: 2,
        failures_max: 4,
        attempt_ms: 5_000,
        lifetime_ms: 6_000,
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
        state: TaskState::Running,
        reason: Some(TaskReason::NodeLost),
        cancel_reason: Some(TaskReason::ParentFailed),
        attempt: Some(attempt),
        attempts: 3,
        failures: 2,
        agent_failures: 1,
        is_copied: true,
        is_cut: true,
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
        catch_up_ms: 60_000,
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
    };
    let key = schedule().key();
    let Schedule { name, terms, next, revision, .. } = schedule();
    let due = Timestamp(20);
    let end = AttemptEnd::Stopped;
    vec![
        Op::SubmitTasks(submit.clone()),
        Op::StartAttempt(StartAttempt { task: ID, generation: Generation(7), pid: 8 }),
        Op::EndAttempt(EndAttempt {
            task: ID,
            revision,
            end,
            sealed: vec![6],
            is_copied: true,
            is_cut: true,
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
