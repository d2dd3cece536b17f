//! Ends tasks without success, passes each end on to dependent tasks, and forgets old tasks.
//!
//! All loops here stop with the allowance of the log entry, see `state/leftovers.rs`.

use alloc::vec::Vec;

use fleet_types::{
    AgentId, FleetName, TaskId, Timestamp,
    limits::{TASKS_REMEMBERED_MAX, TASKS_REMEMBERED_MS},
};

use crate::{
    model::{Task, TaskReason, TaskState, TextKey},
    state::State,
};

/// Most tasks or texts of each kind that one sweep deals with, under rules without an allowance.
const SWEEP_MAX: usize = 1_000;
/// Number of tasks that can be read in the time of one write.
const READS_PER_WRITE: usize = 16;

/// A task that must end because the task `cause` has not succeeded.
struct Dependent {
    id: TaskId,
    reason: TaskReason,
    cause: TaskId,
}

/// Returns the state in which a task ends for a reason.
fn state_after(reason: TaskReason) -> TaskState {
    match reason {
        TaskReason::Cancelled
        | TaskReason::ParentFailed
        | TaskReason::AgentDeleted
        | TaskReason::Declined
        | TaskReason::GuestGone => TaskState::Cancelled,
        _ => TaskState::Failed,
    }
}

fn ended(task: Task, reason: TaskReason, at: Timestamp) -> Task {
    let is_cut: bool = matches!(reason, TaskReason::AgentDeleted | TaskReason::DeadlinePassed);
    // The owner must not believe that a call was never made, and repeat it by hand.
    let may_have_left: bool = task.is_call() && task.attempts > 0;
    let reason: TaskReason =
        if is_cut && may_have_left { TaskReason::OutcomeUnknown } else { reason };
    Task {
        state: state_after(reason),
        reason: Some(reason),
        cancel_reason: None,
        ended: at,
        ..task
    }
}

impl State {
    fn successors(&self, id: TaskId) -> impl Iterator<Item = &Task> {
        let pairs = self.task_index.successors.range((id, TaskId::FIRST)..=(id, TaskId::LAST));
        pairs.filter_map(|(_, successor)| self.task(*successor))
    }

    /// Returns the ended tasks whose dependents a sweep must still end.
    pub fn cascading_tasks(&self) -> impl Iterator<Item = &Task> {
        self.task_index.cascading.iter().filter_map(|id| self.task(*id))
    }

    /// Returns the failed predecessor or parent for which a sweep is about to end a task.
    pub(super) fn pending_cause(&self, task: &Task) -> Option<TaskId> {
        if self.task_index.cascading.is_empty() {
            return None;
        }
        let needed = task.terms.after.iter().copied().filter(|_| !task.terms.even_if_failed);
        needed.chain(task.parent()).find(|id| self.task_index.cascading.contains(id))
    }

    /// Ends a waiting task, or orders a running task to stop. Returns whether the task has ended.
    fn end_one(&mut self, id: TaskId, reason: TaskReason, at: Timestamp) -> bool {
        let Some(task) = self.task(id).filter(|task| task.is_open()).cloned() else { return false };
        self.spend(task.terms.weight());
        if task.state == TaskState::Running {
            let cancel_reason: Option<TaskReason> = task.cancel_reason.or(Some(reason));
            self.put_task(Task { cancel_reason, ..task }, at);
            return false;
        }
        self.put_task(ended(task, reason, at), at);
        true
    }

    /// Adds the dependents of a task to `found`, and returns the cost of the search in records.
    ///
    /// The search stops one task beyond the allowance, so that the caller notices the remainder.
    fn find_dependents(&self, cause: TaskId, found: &mut Vec<Dependent>) -> usize {
        let mut reads: usize = 0;
        let successors = self.successors(cause).inspect(|_| reads += 1);
        // Without an allowance, any successor is reason enough to leave the search to a sweep.
        let successors = successors.filter(|it| !it.terms.even_if_failed || self.allowance() == 0);
        let dependents = successors
            .map(|task| (task, TaskReason::PredecessorFailed))
            .chain(self.open_children(cause).map(|task| (task, TaskReason::ParentFailed)))
            .filter(|(task, _)| task.cancel_reason.is_none())
            .map(|(task, reason)| Dependent { id: task.id, reason, cause });
        found.extend(dependents.take(self.allowance().saturating_add(1)));
        reads / READS_PER_WRITE
    }

    fn set_cascading(&mut self, id: TaskId, is_cascading: bool, at: Timestamp) {
        if let Some(task) = self.task(id).filter(|it| it.is_cascading != is_cascading).cloned() {
            self.put_task(Task { is_cascading, ..task }, at);
        }
    }

    /// Ends the tasks that depend on an ended task, and marks each task whose dependents remain.
    fn cascade(&mut self, first: TaskId, at: Timestamp) {
        let mut doomed: Vec<Dependent> = Vec::new();
        let first_cost: usize = self.find_dependents(first, &mut doomed);
        while let Some(Dependent { id, reason, cause }) = doomed.pop() {
            if self.allowance() == 0 {
                self.set_cascading(cause, true, at);
            } else if self.end_one(id, reason, at) {
                let cost: usize = self.find_dependents(id, &mut doomed);
                self.spend(cost);
            }
        }
        // The first search counts last, so that a sweep advances however long that search is.
        self.spend(first_cost);
    }

    fn continue_cascade(&mut self, id: TaskId, at: Timestamp) {
        self.set_cascading(id, false, at);
        self.cascade(id, at);
        self.spend(1);
    }

    /// Ends an open task without success, and all tasks that depend on it.
    ///
    /// A running task only gets the order to stop, and ends with its attempt.
    pub(crate) fn abandon_task(&mut self, id: TaskId, reason: TaskReason, at: Timestamp) {
        if self.end_one(id, reason, at) {
            self.cascade(id, at);
        }
    }

    /// Cancels the tasks of a deleted agent.
    pub(in crate::state) fn cancel_tasks_of(&mut self, agent: &AgentId, at: Timestamp) {
        let open: Vec<TaskId> =
            self.open_tasks(agent).take(self.allowance()).map(|task| task.id).collect();
        self.while_allowed(open, |state, id| state.abandon_task(id, TaskReason::AgentDeleted, at));
    }

    /// Fails all open tasks, because a recovered state may lack their latest attempts.
    pub(in crate::state) fn fail_open_tasks(&mut self, at: Timestamp) {
        let open = self.tables.tasks.values().filter(|task| task.is_open());
        for task in open.map(|task| Task::clone(task)).collect::<Vec<_>>() {
            self.put_task(ended(task, TaskReason::Recovered, at), at);
        }
    }

    fn may_forget(&self, id: TaskId) -> bool {
        self.successors(id).next().is_none() && !self.task_index.cascading.contains(&id)
    }

    /// Returns the tasks that the state should forget at the time `now`.
    fn old_tasks(&self, now: Timestamp) -> impl Iterator<Item = TaskId> {
        let surplus: usize = self.tables.tasks.len().saturating_sub(TASKS_REMEMBERED_MAX);
        let is_old = move |ended: &Timestamp| ended.plus_ms(TASKS_REMEMBERED_MS) <= now;
        let due = self.task_index.ended.iter().take_while(move |it| surplus > 0 || is_old(&it.0));
        let free = due.filter(|(_, id)| self.may_forget(*id));
        free.enumerate()
            .take_while(move |(position, (ended, _))| *position < surplus || is_old(ended))
            .map(|(_, (_, id))| *id)
    }

    fn overdue_tasks(&self, now: Timestamp) -> impl Iterator<Item = TaskId> {
        self.task_index.deadlines.range(..=(now, TaskId::LAST)).map(|(_, id)| *id)
    }

    /// Returns whether a sweep at the time `now` has work.
    pub fn needs_sweep(&self, now: Timestamp) -> bool {
        self.may_have_leftovers()
            || self.tasks_without_members().next().is_some()
            || !self.task_index.cascading.is_empty()
            || self.overdue_finishers(now).next().is_some()
            || self.overdue_tasks(now).chain(self.old_tasks(now)).next().is_some()
            || !self.old_texts(now, 1).is_empty()
    }

    fn sweep_size(&self) -> usize {
        self.allowance().min(SWEEP_MAX)
    }

    /// Forgets tasks that have ended long ago, or that exceed the limit.
    pub(crate) fn forget_old_tasks(&mut self, now: Timestamp) {
        let mut most = self.sweep_size();
        let excess = self.tables.tasks.len().saturating_sub(TASKS_REMEMBERED_MAX);
        if excess > 0 && self.has_shares() {
            let surplus = self.task_index.ended_by_fleet.surplus().map(|(_, id)| *id);
            let free = surplus.filter(|id| self.may_forget(*id));
            for id in free.take(excess.min(most)).collect::<Vec<_>>() {
                self.forget_task(id);
                most -= 1;
            }
        }
        for id in self.old_tasks(now).take(most).collect::<Vec<_>>() {
            self.forget_task(id);
        }
    }

    fn forget_task(&mut self, id: TaskId) {
        if let Some(task) = self.tables.tasks.remove(&id) {
            self.spend(1);
            self.task_index.note(&task, false);
            self.remove_text(TextKey::Result(id));
            // The erasure of a guest finds the arguments only through the record.
            if task.keeps_texts() {
                self.remove_text(TextKey::Prompt(id));
            }
        }
    }

    /// Ends a task and all its dependents, and then forgets the task if the allowance has lasted.
    fn erase_task(&mut self, id: TaskId, at: Timestamp) {
        if self.task_index.cascading.contains(&id) {
            self.continue_cascade(id, at);
        }
        self.abandon_task(id, TaskReason::AgentDeleted, at);
        let waiting = self.successors(id).filter(|task| task.cancel_reason.is_none());
        let waiting: Vec<TaskId> = waiting.take(self.allowance()).map(|task| task.id).collect();
        self.while_allowed(waiting, |state, successor| {
            state.abandon_task(successor, TaskReason::PredecessorFailed, at);
        });
        if self.allowance() > 0 {
            self.forget_task(id);
        }
    }

    /// Erases up to `most` tasks or texts of a fleet without attempts. Returns 0 if it had none.
    pub(in crate::state) fn erase_tasks_of(
        &mut self,
        fleet: &FleetName,
        most: usize,
        at: Timestamp,
    ) -> usize {
        if self.task_counts().contains_key(fleet) {
            let tasks = self.tables.tasks.values().filter(|task| task.agent.fleet == *fleet);
            let tasks: Vec<TaskId> = tasks.take(most).map(|task| task.id).collect();
            let count: usize = tasks.len();
            self.while_allowed(tasks, |state, id| state.erase_task(id, at));
            return count;
        }
        let texts = self.tables.texts.values().filter(|text| text.fleet == *fleet);
        let texts: Vec<TextKey> = texts.take(most).map(|text| text.key).collect();
        texts.iter().for_each(|key| self.remove_text(*key));
        texts.len()
    }

    /// Continues the work that earlier entries have left over, fails waiting tasks whose deadlines
    /// have passed, and forgets old tasks and texts.
    pub(crate) fn sweep_tasks(&mut self, now: Timestamp) {
        self.clear_leftovers(now);
        let orphans: Vec<TaskId> =
            self.tasks_without_members().take(self.sweep_size()).map(|task| task.id).collect();
        self.while_allowed(orphans, |state, id| {
            state.abandon_task(id, TaskReason::AgentDeleted, now)
        });
        let cascading: Vec<TaskId> =
            self.task_index.cascading.iter().copied().take(self.sweep_size()).collect();
        self.while_allowed(cascading, |state, id| state.continue_cascade(id, now));
        let overdue: Vec<TaskId> = self.overdue_tasks(now).take(self.sweep_size()).collect();
        self.while_allowed(overdue, |state, id| {
            state.abandon_task(id, TaskReason::DeadlinePassed, now);
        });
        for key in self.old_texts(now, self.sweep_size()) {
            self.spend(1);
            self.remove_text(key);
        }
        self.forget_old_tasks(now);
    }
}
