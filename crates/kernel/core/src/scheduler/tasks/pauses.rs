//! Tells an outage from bad tasks.
//!
//! Both look the same until some task succeeds. So the patience grows with the number of tasks at
//! stake: a few tasks fail soon, and a long queue outlasts hours without a success.
//! Only tasks without a stated number of attempts get further attempts.

use fleet_types::{FleetName, Timestamp};

use crate::{
    model::{Agent, Streak, Task, TaskState},
    state::State,
};

/// First pause of a failing agent, in milliseconds. Each further pause is twice as long.
const FIRST_PAUSE_MS: u64 = 1_000;
/// Longest pause, in milliseconds.
const PAUSE_MAX_MS: u64 = 30_000;
/// Longest pause for each further task at stake, in milliseconds.
const PAUSE_PER_TASK_MS: u64 = 2_000;
/// Number of tasks at stake up to which every failure counts.
const FEW_TASKS: usize = 5;
/// Most failures of one task that do not count.
const EXCUSED_MAX: usize = 20;
/// Number of an agent's latest tasks among which a success is searched.
const SEARCHED_MAX: usize = 32;

/// Returns the number of tasks that wait for an agent's groups, or have failed in its streak.
fn shared_or_lost(state: &State, agent: &Agent, now: Timestamp) -> usize {
    let groups = state.groups_of(&agent.id.fleet).filter(|it| it.contains(&agent.id.agent));
    let shared: usize = groups.map(|group| state.count_group_tasks(group)).sum();
    shared + state.streak_of(agent, now).map_or(0, |streak| streak.failed_tasks as usize)
}

/// Returns the time of the next attempt of a failing agent; none unless the agent pauses now.
pub fn paused_until(state: &State, agent: &Agent, now: Timestamp) -> Option<Timestamp> {
    // A failure in the future is from a leader with another clock.
    let streak: Streak = state.streak_of(agent, now).filter(|it| it.is_long() && it.at <= now)?;
    let at_stake: usize = state.count_open_tasks(&agent.id) + shared_or_lost(state, agent, now);
    let pause_ms: u64 = FIRST_PAUSE_MS
        .saturating_mul(2_u64.saturating_pow(streak.failures - Streak::LONG))
        .min(PAUSE_PER_TASK_MS * at_stake.saturating_sub(1) as u64)
        .min(PAUSE_MAX_MS);
    Some(streak.at.plus_ms(pause_ms)).filter(|end| *end > now)
}

/// Returns the number of open tasks of those agents of a fleet whose latest attempts have failed.
pub(super) fn count_stalled(state: &State, fleet: &FleetName, now: Timestamp) -> usize {
    let stalled = state.fleet_agents(fleet).filter(|it| state.streak_of(it, now).is_some());
    let is_shared = |it: &Agent| state.running_task(&it.id).and_then(Task::shared_by).is_some();
    stalled.map(|it| state.count_open_tasks(&it.id) - usize::from(is_shared(it))).sum()
}

/// Returns whether a further failure of a task on an agent would say nothing about the task.
///
/// `stalled` is the result of [`count_stalled`].
pub(super) fn is_probe(
    state: &State,
    agent: &Agent,
    task: &Task,
    stalled: usize,
    now: Timestamp,
) -> bool {
    let Some(previous) = task.attempt else { return false };
    let at_stake: usize = stalled + shared_or_lost(state, agent, now);
    let is_proof = |it: &Task| it.state == TaskState::Succeeded && it.ended > previous.started;
    (task.excused as usize) < at_stake.saturating_sub(FEW_TASKS).min(EXCUSED_MAX)
        && !state.attempted_by(agent).take(SEARCHED_MAX).any(is_proof)
}
