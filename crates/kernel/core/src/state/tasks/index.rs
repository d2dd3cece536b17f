//! Everything that is derived from the records of tasks, so that no command reads all tasks.
//!
//! No map keeps an empty entry. Otherwise a restored state would differ from the original.

use alloc::collections::{BTreeMap, BTreeSet};

use fleet_types::{
    AgentId, FleetName, Group, Revision, TaskId, Timestamp, limits::TASKS_REMEMBERED_MAX,
};

use super::queue::Queues;
use super::texts::{TextIndex, needed_by};
use crate::{
    model::{Task, TaskState, Told},
    state::{holdings::Holdings, tables::Tables},
};

/// Numbers of tasks by their state. States without a task are left out.
pub type TaskCounts = BTreeMap<TaskState, u32>;

/// Indexes of all tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::state) struct TaskIndex {
    pub(super) by_serial: BTreeMap<u64, TaskId>,
    pub(super) counts: BTreeMap<FleetName, TaskCounts>,
    pub(super) queues: Queues<AgentId>,
    pub(super) groups: Queues<Group>,
    /// Pairs of an agent and an open task that it has submitted.
    pub(super) delegated: BTreeSet<(AgentId, TaskId)>,
    pub(super) running: BTreeMap<AgentId, TaskId>,
    pub(super) running_in_batch: BTreeMap<TaskId, u32>,
    /// The waiting tasks, by their deadlines.
    pub(super) deadlines: BTreeSet<(Timestamp, TaskId)>,
    /// The tasks that have ended, by the times of their ends.
    pub(super) ended: BTreeSet<(Timestamp, TaskId)>,
    pub(super) ended_by_fleet: Holdings<(Timestamp, TaskId), TASKS_REMEMBERED_MAX>,
    /// Pairs of a task and an open task that waits for it.
    pub(super) successors: BTreeSet<(TaskId, TaskId)>,
    /// Pairs of a task and an open task that it has delegated.
    pub(super) children: BTreeSet<(TaskId, TaskId)>,
    /// Tasks that an agent without a running task has submitted, by that agent and the time.
    pub(super) unprompted: BTreeSet<(AgentId, Timestamp, TaskId)>,
    /// Tasks with an attempt, by their agent and the revision of their latest attempt.
    pub(super) attempted: BTreeSet<(AgentId, Revision, TaskId)>,
    /// Tasks that have ended, and whose dependents a sweep must still end.
    pub(super) cascading: BTreeSet<TaskId>,
    /// Failed tasks, by their fleet and the time of their end.
    pub(super) failed: BTreeSet<(FleetName, Timestamp, TaskId)>,
    /// Tasks whose results have not reached their places, by the times of their ends.
    pub(super) undelivered: BTreeSet<(Timestamp, TaskId)>,
    /// The tasks that wait for a decision, by their serial numbers.
    pub(super) held: BTreeMap<u64, TaskId>,
    /// The approved calls of tools that have not ended.
    pub(super) approved_calls: BTreeSet<TaskId>,
    /// All calls of tools, by the numbers of their guests.
    pub(super) calls: BTreeSet<(u64, TaskId)>,
    pub(super) texts: TextIndex,
}

/// Adds an element to a set, or removes the element.
pub(super) fn toggle<T: Ord>(set: &mut BTreeSet<T>, element: T, is_added: bool) {
    if is_added {
        set.insert(element);
    } else {
        set.remove(&element);
    }
}

/// Raises or lowers a number by 1, and returns the new number.
pub(super) fn count<K: Ord + Copy>(counts: &mut BTreeMap<K, u32>, key: K, is_added: bool) -> u32 {
    let before = counts.remove(&key).unwrap_or(0);
    let after = if is_added { before + 1 } else { before.saturating_sub(1) };
    if after > 0 {
        counts.insert(key, after);
    }
    after
}

/// Adds a task to a map, or removes the task.
pub(super) fn link<K: Ord>(map: &mut BTreeMap<K, TaskId>, key: K, id: TaskId, is_added: bool) {
    if is_added {
        map.insert(key, id);
    } else {
        map.remove(&key);
    }
}

impl TaskIndex {
    /// Derives the indexes from stored records.
    pub(in crate::state) fn of(tables: &Tables) -> Self {
        let mut index = Self::default();
        for task in tables.tasks.values() {
            index.note(task, true);
            for key in needed_by(task).filter(|_| task.is_open()) {
                count(&mut index.texts.needs, key, true);
            }
        }
        tables.texts.values().for_each(|text| index.texts.note(text, true));
        index
    }

    /// Adds a task to the indexes, or removes the task.
    pub(super) fn note(&mut self, task: &Task, is_added: bool) {
        let Task { id, agent, .. } = task;
        link(&mut self.by_serial, task.serial, *id, is_added);
        let counts = self.counts.entry(agent.fleet.clone()).or_default();
        count(counts, task.state, is_added);
        if counts.is_empty() {
            self.counts.remove(&agent.fleet);
        }
        if let Some(delegation) = task.delegation.as_ref().filter(|it| it.parent.is_none()) {
            toggle(&mut self.unprompted, (delegation.caller.clone(), task.created, *id), is_added);
        }
        if let Some(attempt) = task.attempt {
            toggle(&mut self.attempted, (agent.clone(), attempt.revision, *id), is_added);
        }
        if task.is_untold() || matches!(task.told.as_deref(), Some(Told::Failed(_))) {
            toggle(&mut self.undelivered, (task.ended, *id), is_added);
        }
        if task.is_held() {
            link(&mut self.held, task.serial, *id, is_added);
        }
        if task.is_approved_call() {
            toggle(&mut self.approved_calls, *id, is_added);
        }
        if let Some(guest) = task.terms.call_for {
            toggle(&mut self.calls, (guest, *id), is_added);
        }
        if task.is_cascading {
            toggle(&mut self.cascading, *id, is_added);
        }
        if task.state == TaskState::Failed {
            toggle(&mut self.failed, (agent.fleet.clone(), task.ended, *id), is_added);
        }
        if task.is_open() {
            self.note_open(task, is_added);
        } else {
            let key = (task.remembered_from(), *id);
            toggle(&mut self.ended, key, is_added);
            if is_added {
                self.ended_by_fleet.insert(&agent.fleet, key);
            } else {
                self.ended_by_fleet.remove(&agent.fleet, &key);
            }
        }
    }

    fn note_open(&mut self, task: &Task, is_added: bool) {
        let Task { id, agent, .. } = task;
        if task.waits_in().is_none() {
            self.queues.note(agent, task, is_added);
        }
        if let Some(group) = task.shared_by() {
            self.groups.note(group, task, is_added);
        }
        if !task.terms.session.is_empty() {
            self.queues.note_session(agent, task, is_added);
            task.group().into_iter().for_each(|it| self.groups.note_session(it, task, is_added));
        }
        if let Some(delegation) = &task.delegation {
            toggle(&mut self.delegated, (delegation.caller.clone(), *id), is_added);
        }
        for predecessor in &task.terms.after {
            toggle(&mut self.successors, (*predecessor, *id), is_added);
        }
        if let Some(parent) = task.parent() {
            toggle(&mut self.children, (parent, *id), is_added);
        }
        if task.state == TaskState::Waiting {
            toggle(&mut self.deadlines, (task.deadline, *id), is_added);
            return;
        }
        link(&mut self.running, agent.clone(), *id, is_added);
        if let Some(batch) = id.batch() {
            count(&mut self.running_in_batch, batch, is_added);
        }
    }
}
