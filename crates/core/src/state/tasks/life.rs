//! Changes the states of tasks, and passes each end on to the tasks that depend on it.

use alloc::{boxed::Box, vec::Vec};

use fleet_types::{
    AgentId, FleetName, TaskId, Timestamp,
    limits::{TASKS_REMEMBERED_MAX, TASKS_REMEMBERED_MS},
};

use crate::{
    model::{AttemptEnd, Desired, Evidence, Lifecycle, Task, TaskReason, TaskState, TextKey},
    state::State,
};

/// Pause after the first failed attempt, in milliseconds. Each further pause is four times as long.
const FIRST_PAUSE_MS: u64 = 2_000;
/// Longest pause between two attempts, in milliseconds.
const PAUSE_MAX_MS: u64 = 600_000;
/// Most tasks or texts of each kind that one sweep deals with.
const SWEEP_MAX: usize = 1_000;

/// Returns the state in which a task ends for a reason.
fn state_after(reason: TaskReason) -> TaskState {
    match reason {
        TaskReason::Cancelled | TaskReason::ParentFailed | TaskReason::AgentDeleted => {
            TaskState::Cancelled
        }
        _ => TaskState::Failed,
    }
}

fn ended(task: Task, reason: TaskReason, at: Timestamp) -> Task {
    Task {
        state: state_after(reason),
        reason: Some(reason),
        cancel_reason: None,
        ended: at,
        ..task
    }
}

impl State {
    /// Adds or replaces a task.
    pub(crate) fn put_task(&mut self, task: Task, at: Timestamp) {
        let old = self.tables.tasks.get(&task.id);
        let was_open = old.is_some_and(|old| old.is_open());
        old.into_iter().for_each(|old| self.task_index.note(old, false));
        self.task_index.note(&task, true);
        if was_open != task.is_open() {
            self.note_needs(&task, at);
        }
        self.tables.tasks.insert(task.id, Box::new(task));
    }

    /// Returns the serial number for the next task.
    pub(crate) fn next_task_serial(&self) -> u64 {
        self.task_index.by_serial.last_key_value().map_or(0, |(last, _)| last + 1)
    }

    fn successors(&self, id: TaskId) -> impl Iterator<Item = &Task> {
        let pairs = self.task_index.successors.range((id, TaskId::FIRST)..=(id, TaskId::LAST));
        pairs.filter_map(|(_, successor)| self.task(*successor))
    }

    /// Ends an open task without success, and all tasks that depend on it.
    ///
    /// A running task only gets the order to stop, and ends with its attempt.
    pub(crate) fn abandon_task(&mut self, id: TaskId, reason: TaskReason, at: Timestamp) {
        let mut doomed = Vec::from([(id, reason)]);
        while let Some((id, reason)) = doomed.pop() {
            let Some(task) = self.task(id).filter(|task| task.is_open()).cloned() else { continue };
            if task.state == TaskState::Running {
                let cancel_reason = task.cancel_reason.or(Some(reason));
                self.put_task(Task { cancel_reason, ..task }, at);
                continue;
            }
            self.put_task(ended(task, reason, at), at);
            let successors = self.successors(id).filter(|it| !it.terms.even_if_failed);
            doomed.extend(successors.map(|it| (it.id, TaskReason::PredecessorFailed)));
            doomed.extend(self.open_children(id).map(|it| (it.id, TaskReason::ParentFailed)));
        }
    }

    /// Returns whether the cluster itself has ended the process that worked on a task.
    fn is_interrupted(&self, task: &Task) -> bool {
        self.agent(&task.agent).zip(task.attempt).is_some_and(|(agent, attempt)| {
            agent.placement.as_ref().is_some_and(|placement| placement.evicting)
                || agent.desired == Desired::Stopped
                || agent.restarts != attempt.restarts
                || agent.rolled > attempt.revision
        })
    }

    /// Returns the reason for an attempt that has ended without a reply.
    fn reason_of(&self, task: &Task, end: AttemptEnd) -> TaskReason {
        let agent = self.agent(&task.agent);
        match end {
            _ if agent.is_none_or(|it| it.lifecycle == Lifecycle::Deleting) => {
                TaskReason::AgentDeleted
            }
            AttemptEnd::Stopped => TaskReason::TimedOut,
            AttemptEnd::NodeLost => TaskReason::NodeLost,
            AttemptEnd::Failed => TaskReason::AgentFailed,
            _ if self.is_interrupted(task) => TaskReason::Interrupted,
            _ => TaskReason::AgentEnded,
        }
    }

    /// Ends the attempt of a running task. The task then ends, or waits for its next attempt.
    pub(crate) fn end_attempt(&mut self, mut task: Task, end: AttemptEnd, at: Timestamp) {
        let id = task.id;
        let cancel_reason = task.cancel_reason.take();
        if end == AttemptEnd::Replied {
            let state = TaskState::Succeeded;
            self.put_task(Task { state, reason: None, agent_failures: 0, ended: at, ..task }, at);
            return;
        }
        task.state = TaskState::Waiting;
        let reason = self.reason_of(&task, end);
        let mut last_reason = cancel_reason;
        if end == AttemptEnd::Undelivered {
            task.attempts -= 1;
            task.not_before = at.plus_ms(FIRST_PAUSE_MS);
        } else if cancel_reason.is_none() {
            use TaskReason::{AgentDeleted, AgentEnded, AgentFailed, Interrupted, TimedOut};
            task.reason = Some(reason);
            task.agent_failures += u32::from(matches!(reason, AgentFailed | AgentEnded | TimedOut));
            if reason != Interrupted || task.terms.failures_max == 1 {
                let pause_ms = FIRST_PAUSE_MS.saturating_mul(4_u64.saturating_pow(task.failures));
                task.not_before = at.plus_ms(pause_ms.min(PAUSE_MAX_MS));
                task.failures += 1;
            }
            let is_last = task.failures >= task.terms.failures_max || reason == AgentDeleted;
            last_reason = is_last.then_some(reason);
        }
        if cancel_reason.is_none() && task.deadline <= at {
            last_reason = Some(TaskReason::DeadlinePassed);
        }
        self.put_task(task, at);
        if let Some(reason) = last_reason {
            self.abandon_task(id, reason, at);
        }
    }

    /// Ends the attempt of an agent that loses its placement with this evidence.
    pub(in crate::state) fn lose_attempt_of(
        &mut self,
        agent: &AgentId,
        evidence: &Evidence,
        at: Timestamp,
    ) {
        let Some(task) = self.running_task(agent).cloned() else { return };
        let is_orderly = *evidence == Evidence::ConfirmedEmpty;
        let end = if is_orderly { AttemptEnd::ProcessGone } else { AttemptEnd::NodeLost };
        self.end_attempt(task, end, at);
    }

    /// Cancels the tasks of a deleted agent.
    pub(in crate::state) fn cancel_tasks_of(&mut self, agent: &AgentId, at: Timestamp) {
        for id in self.open_tasks(agent).map(|task| task.id).collect::<Vec<_>>() {
            self.abandon_task(id, TaskReason::AgentDeleted, at);
        }
    }

    /// Fails all open tasks, because a recovered state may lack their latest attempts.
    pub(in crate::state) fn fail_open_tasks(&mut self, at: Timestamp) {
        let open = self.tables.tasks.values().filter(|task| task.is_open());
        for task in open.map(|task| Task::clone(task)).collect::<Vec<_>>() {
            self.put_task(ended(task, TaskReason::Recovered, at), at);
        }
    }

    /// Returns the tasks that the state should forget at the time `now`.
    fn old_tasks(&self, now: Timestamp) -> impl Iterator<Item = TaskId> {
        let surplus = self.tables.tasks.len().saturating_sub(TASKS_REMEMBERED_MAX);
        let ended = self.task_index.ended.iter();
        let free = ended.filter(|(_, id)| self.successors(*id).next().is_none()).enumerate();
        free.take_while(move |(position, (ended, _))| {
            *position < surplus || ended.plus_ms(TASKS_REMEMBERED_MS) <= now
        })
        .map(|(_, (_, id))| *id)
    }

    fn overdue_tasks(&self, now: Timestamp) -> impl Iterator<Item = TaskId> {
        self.task_index.deadlines.range(..=(now, TaskId::LAST)).map(|(_, id)| *id)
    }

    /// Returns whether a sweep at the time `now` would change anything.
    pub fn needs_sweep(&self, now: Timestamp) -> bool {
        self.overdue_tasks(now).chain(self.old_tasks(now)).next().is_some()
            || !self.old_texts(now, 1).is_empty()
    }

    /// Forgets tasks that have ended long ago, or that exceed the limit.
    pub(crate) fn forget_old_tasks(&mut self, now: Timestamp) {
        for id in self.old_tasks(now).take(SWEEP_MAX).collect::<Vec<_>>() {
            self.forget_task(id);
        }
    }

    fn forget_task(&mut self, id: TaskId) {
        if let Some(task) = self.tables.tasks.remove(&id) {
            self.task_index.note(&task, false);
            self.remove_text(TextKey::Result(id));
        }
    }

    /// Erases up to `most` tasks or texts of a fleet without agents. Returns their number.
    pub(in crate::state) fn erase_tasks_of(
        &mut self,
        fleet: &FleetName,
        most: usize,
        at: Timestamp,
    ) -> usize {
        let tasks = self.tables.tasks.values().filter(|task| task.agent.fleet == *fleet);
        let tasks: Vec<TaskId> = tasks.take(most).map(|task| task.id).collect();
        for id in &tasks {
            for successor in self.successors(*id).map(|it| it.id).collect::<Vec<TaskId>>() {
                self.abandon_task(successor, TaskReason::PredecessorFailed, at);
            }
            self.forget_task(*id);
        }
        let texts = self.tables.texts.values().filter(|text| text.fleet == *fleet);
        let texts: Vec<TextKey> = texts.take(most - tasks.len()).map(|text| text.key).collect();
        texts.iter().for_each(|key| self.remove_text(*key));
        tasks.len() + texts.len()
    }

    /// Fails waiting tasks whose deadlines have passed, and forgets old tasks and texts.
    pub(crate) fn sweep_tasks(&mut self, now: Timestamp) {
        for id in self.overdue_tasks(now).take(SWEEP_MAX).collect::<Vec<_>>() {
            self.abandon_task(id, TaskReason::DeadlinePassed, now);
        }
        for key in self.old_texts(now, SWEEP_MAX) {
            self.remove_text(key);
        }
        self.forget_old_tasks(now);
    }
}
