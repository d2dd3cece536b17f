//! Counts the attempts of each agent that have failed in a row.
//!
//! The agent's record has the count, because a failed task may go on to another member. Under
//! earlier rules, the task of the agent's latest attempt had the count.

use alloc::boxed::Box;

use fleet_types::{AgentId, Revision, TaskId, Timestamp};

use crate::{
    model::{Agent, Attempt, Streak, Task, TaskState},
    state::State,
};

/// Time after the latest failure for which a streak counts, in milliseconds.
const STREAK_MS: u64 = 24 * 3_600 * 1_000;

impl State {
    /// Returns the tasks that an agent has attempted since its last change, the latest first.
    pub(crate) fn attempted_by<'a>(&'a self, agent: &'a Agent) -> impl Iterator<Item = &'a Task> {
        let first: (AgentId, Revision, TaskId) = (agent.id.clone(), agent.rolled, TaskId::FIRST);
        let last: (AgentId, Revision, TaskId) =
            (agent.id.clone(), Revision(u64::MAX), TaskId::LAST);
        let attempted = self.task_index.attempted.range(first..=last).rev();
        attempted
            .map_while(|(_, _, id)| self.task(*id))
            .take_while(|task| task.attempt.is_some_and(|it| it.started >= agent.created))
    }

    /// Returns the number of an agent's failures in a row, as earlier rules count them.
    pub(crate) fn count_failures_of(&self, agent: &Agent) -> u32 {
        self.attempted_by(agent).next().map_or(0, |task| task.agent_failures)
    }

    /// Returns the failures of an agent since its latest success, restart or change.
    pub fn streak_of(&self, agent: &Agent, now: Timestamp) -> Option<Streak> {
        agent.streak.as_deref().copied().filter(|streak| {
            streak.restarts == agent.restarts
                && streak.revision >= agent.rolled
                && streak.at.plus_ms(STREAK_MS) > now
        })
    }

    /// Returns the failures of an agent whose attempts keep failing.
    pub fn failing(&self, agent: &Agent, now: Timestamp) -> Option<Streak> {
        let by_earlier_rules = || -> Option<Streak> {
            let task: &Task = self.attempted_by(agent).next()?;
            let attempt: Attempt = task.attempt.filter(|it| it.started.plus_ms(STREAK_MS) > now)?;
            Some(Streak { failures: task.agent_failures, ..Streak::of(task, attempt.started)? })
        };
        self.streak_of(agent, now).or_else(by_earlier_rules).filter(Streak::is_long)
    }

    /// Ends or extends the streak of an agent, after the end of its attempt at a task.
    pub(crate) fn update_streak(&mut self, id: TaskId, at: Timestamp) {
        let Some(task) = self.task(id) else { return };
        let Some(agent) = self.agent(&task.agent) else { return };
        let streak: Option<Streak> = match task.state {
            TaskState::Succeeded if agent.streak.is_some() => None,
            _ if task.agent_failures == 0 => return,
            _ => Streak::of(task, at).map(|new| match self.streak_of(agent, at) {
                None => new,
                Some(old) => Streak {
                    failures: old.failures.saturating_add(1),
                    failed_tasks: old.failed_tasks.saturating_add(new.failed_tasks),
                    ..new
                },
            }),
        };
        // The revision stays, because the streak does not concern the agent's host.
        self.put_agent(Agent { streak: streak.map(Box::new), ..agent.clone() });
    }
}
