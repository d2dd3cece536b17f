//! The promises about tasks. The checks use neither the scheduler nor the queues of the state.

use std::collections::BTreeSet;

use fleet_core::{
    Agent,
    model::{Task, TaskReason, TaskState},
    scheduler::tasks::Availability,
};
use fleet_types::TaskId;

use super::{Order, World};
use crate::Broken;

/// Time after its deadline by which a task has ended, in milliseconds.
const OVERDUE_MAX_MS: u64 = 62_000;

fn verdict(promise: &'static str, seen: Option<String>) -> Result<(), Broken> {
    seen.map_or(Ok(()), |seen| Err(Broken { promise, seen }))
}

fn open_tasks(world: &World) -> impl Iterator<Item = &Task> {
    world.state.tasks_before(u64::MAX).filter(|task| task.is_open())
}

/// Checks that no two agents work on one task, whatever the state believes.
pub(super) fn attempts_never_overlap(world: &World) -> Result<(), Broken> {
    let mut seen: BTreeSet<TaskId> = BTreeSet::new();
    let mut working = world.jobs.values().filter(|job| job.ends > world.now).map(|job| job.task);
    verdict(
        "no two attempts at once",
        working.find(|id| !seen.insert(*id)).map(|id| id.to_string()),
    )
}

/// Checks that no healthy agent is idle beside a task without a session that the agent could begin.
pub(super) fn no_member_idles(world: &World) -> Result<(), Broken> {
    let is_idle = |agent: &&Agent| {
        world.state.running_task(&agent.id).is_none()
            && world.state.takes_tasks(agent)
            && !world.suspects.contains(&agent.id)
            && matches!(world.availability(agent), Availability::Free(_))
    };
    let idle: Vec<&Agent> =
        world.state.agents().values().map(Box::as_ref).filter(is_idle).collect();
    let mut ready = open_tasks(world).filter(|task| {
        task.state == TaskState::Waiting
            && world.state.obstacle_of(task, world.now).is_none()
            && task.attempt.is_none_or(|attempt| !attempt.is_unconfirmed)
    });
    let seen: Option<String> = ready.find_map(|task| {
        let order: &Order = world.orders.get(&task.id).filter(|it| it.session.is_empty())?;
        let agent: &Agent = idle.iter().find(|it| order.recipient.contains(&it.id.agent))?;
        Some(format!("{} is idle beside {task:?}", agent.id))
    });
    verdict("no idle member beside waiting work", seen)
}

/// Checks that a task without a session starts no member beside a healthy, idle one.
pub(super) fn running_members_go_first(world: &World, id: TaskId) -> Result<(), Broken> {
    let order: &Order = &world.orders[&id.submission()];
    let is_shared = |task: &Task| {
        order.session.is_empty()
            && task.group().is_some()
            && task.attempt.is_none_or(|attempt| !attempt.is_unconfirmed)
    };
    let idle: Option<&Agent> = world.state.members_of(&order.recipient).find(|agent| {
        world.state.running_task(&agent.id).is_none()
            && world.state.takes_tasks(agent)
            && !world.suspects.contains(&agent.id)
            && matches!(world.availability(agent), Availability::Free(_))
    });
    let idle: Option<&Agent> = idle.filter(|_| world.state.task(id).is_some_and(is_shared));
    verdict("running members go first", idle.map(|it| format!("{} is idle beside {id}", it.id)))
}

/// Checks that the deletion of a member cancels no task of a group that has further members.
pub(super) fn groups_keep_their_tasks(world: &World) -> Result<(), Broken> {
    let lost: Option<&Task> = world.state.tasks_before(u64::MAX).find(|task| {
        let older = |group| world.state.members_of(group).any(|it| it.created < task.ended);
        task.reason == Some(TaskReason::AgentDeleted) && task.group().is_some_and(older)
    });
    verdict("a group keeps its tasks", lost.map(|task| format!("{task:?}")))
}

/// Checks that no task stays open long after its deadline.
pub(super) fn tasks_end(world: &World) -> Result<(), Broken> {
    let overdue: Option<&Task> =
        open_tasks(world).find(|task| task.deadline.plus_ms(OVERDUE_MAX_MS) < world.now);
    verdict("every task ends", overdue.map(|task| format!("{task:?}")))
}

/// Checks that a task begins only after all earlier tasks of its session.
pub(super) fn session_keeps_order(world: &World, next: TaskId) -> Result<(), Broken> {
    let Some(own) = world.orders.get(&next).filter(|it| !it.session.is_empty()) else {
        return Ok(());
    };
    let overtaken: Option<(&TaskId, &Order)> = world.orders.range(..next).find(|(id, order)| {
        (&order.session, &order.recipient) == (&own.session, &own.recipient)
            && world.state.task(**id).is_some_and(Task::is_open)
    });
    verdict("a session keeps its order", overtaken.map(|(id, _)| format!("{next} overtakes {id}")))
}
