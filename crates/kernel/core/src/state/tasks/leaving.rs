//! Keeps the work of a member that leaves its group.
//!
//! The tasks of the member's sessions go to the queue of their group. The leader names their next
//! member when they begin, because only the leader knows which agents take messages.
//!
//! A pruned member may also finish its running task. The placement has the end of that time, so a
//! new leader keeps the limit.

use alloc::{sync::Arc, vec::Vec};

use fleet_types::{AgentId, Revision, Timestamp};

use crate::{
    model::{Agent, Task},
    state::State,
};

impl State {
    /// Returns the task of a session as a task for its whole group; none if no member is left.
    pub(crate) fn released(&self, task: &Task) -> Option<Task> {
        let is_bound: bool = self.releases_sessions() && task.shared_by().is_none();
        self.members_of(task.group().filter(|_| is_bound)?).next()?;
        let mut task: Task = task.clone();
        Arc::make_mut(&mut task.terms).is_released = true;
        Some(task)
    }

    /// Gives the tasks of a leaving member's sessions to their groups, while the allowance lasts.
    pub(crate) fn release_tasks_of(&mut self, agent: &AgentId, at: Timestamp) {
        // The running task cannot wait for a sweep, because its end would cancel it.
        if let Some(task) = self.running_task(agent).and_then(|task| self.released(task)) {
            self.put_task(task, at);
        }
        let released = self.open_tasks(agent).filter_map(|task| self.released(task));
        let released: Vec<Task> = released.take(self.allowance()).collect();
        self.while_allowed(released, |state, task| {
            state.spend(task.terms.weight());
            state.put_task(task, at);
        });
    }

    /// Returns the deleted agents that may no longer work on their last tasks.
    pub(crate) fn overdue_finishers(&self, now: Timestamp) -> impl Iterator<Item = &AgentId> {
        let is_overdue = move |agent: &Agent| {
            let fleet = &agent.id.fleet;
            agent.placement.as_ref().is_some_and(|it| it.finish_by <= now)
                || self.suspension(fleet).is_some()
                || self.is_purging(fleet)
        };
        let working = self.task_index.running.keys().filter_map(|id| self.agent(id));
        working.filter(move |it| it.is_finishing() && is_overdue(it)).map(|it| &it.id)
    }

    /// Orders a deleted agent to stop, if it could still finish its task.
    pub(crate) fn end_finishing(&mut self, id: &AgentId, revision: Revision) {
        if let Some(mut agent) = self.agent(id).filter(|it| it.is_finishing()).cloned() {
            agent.placement.iter_mut().for_each(|it| it.finish_by = Timestamp(0));
            self.put_agent(Agent { revision, ..agent });
        }
    }
}
