//! Keeps tasks, their texts and schedules.
//!
//! # Problem
//! An agent may die in the middle of a task, and two agents that work on one task disturb each
//! other. A queue usually guesses from a timeout that its worker has died.
//!
//! # Choice
//! An attempt belongs to one process of one generation of an agent. The cluster proves anyway that
//! a generation has ended, so the same log entry ends the attempt. No timeout starts a second
//! attempt.
//!
//! # Guarantees
//! - An agent has at most one running task, and a task at most one running attempt.
//! - A task that has ended runs again only by a retry.
//! - The texts that an open task needs stay.
//!
//! This file answers questions. `life.rs` changes the states of tasks, `texts.rs` keeps their texts
//! within the limits, and `index.rs` holds everything that is derived from the records.
//! `queue.rs` orders the open tasks, and `streaks.rs` counts the failures of agents.
//! `leaving.rs` keeps the work of deleted members.

mod ending;
mod index;
mod leaving;
mod life;
mod queue;
mod streaks;
mod texts;

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

use fleet_types::{AgentId, FleetName, TaskId, Timestamp};
pub use index::TaskCounts;
pub(super) use index::TaskIndex;
pub(crate) use queue::Entry;

use crate::{
    model::{
        Agent, Desired, Lifecycle, NodeStatus, Schedule, ScheduleKey, Task, TaskState, TaskTerms,
    },
    rejection::{Rejection, TaskRejection},
    state::State,
};

/// Reason why a waiting task cannot begin although its agent could take a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// This task has not ended yet.
    Predecessor(TaskId),
    /// The pause after the previous attempt is not over.
    Pause,
    /// As many tasks of the batch run as may.
    Batch,
    /// The deadline has passed, so that the task is about to fail.
    Deadline,
    /// Nobody has approved the task yet.
    Approval,
    /// The task is a call of a tool, which no agent gets.
    Call,
}

impl State {
    /// Returns the task with this id.
    pub fn task(&self, id: TaskId) -> Option<&Task> {
        self.tables.tasks.get(&id).map(Box::as_ref)
    }

    /// Returns the task with this id, or the tasks of the batch with this id.
    pub fn tasks_named(&self, id: TaskId) -> impl DoubleEndedIterator<Item = &Task> {
        self.tables.tasks.range(id.members()).map(|(_, task)| task.as_ref())
    }

    /// Like [`State::tasks_named`], for tasks that must exist in a fleet.
    pub(crate) fn require_tasks(
        &self,
        fleet: &FleetName,
        id: TaskId,
    ) -> Result<Vec<Task>, Rejection> {
        let found = self.tasks_named(id).filter(|task| task.agent.fleet == *fleet);
        let found: Vec<Task> = found.cloned().collect();
        if found.is_empty() {
            return Err(TaskRejection::Unknown(fleet.clone(), id).into());
        }
        Ok(found)
    }

    /// Returns the tasks with a serial number below `end`, the newest first.
    pub fn tasks_before(&self, end: u64) -> impl Iterator<Item = &Task> {
        self.task_index.by_serial.range(..end).rev().filter_map(|(_, id)| self.task(*id))
    }

    /// Returns the numbers of tasks of each fleet that has tasks.
    pub fn task_counts(&self) -> &BTreeMap<FleetName, TaskCounts> {
        &self.task_index.counts
    }

    /// Returns the number of tasks that wait for agents of a fleet.
    pub fn count_waiting_tasks(&self, fleet: &FleetName) -> u32 {
        self.task_counts().get(fleet).and_then(|it| it.get(&TaskState::Waiting)).map_or(0, |it| *it)
    }

    /// Returns the agents with open tasks.
    pub fn agents_with_tasks(&self) -> impl Iterator<Item = &AgentId> {
        self.task_index.queues.all.keys()
    }

    /// Returns the open tasks of an agent, the oldest first, except those that wait for a group.
    pub fn open_tasks(&self, agent: &AgentId) -> impl Iterator<Item = &Task> {
        let queue = self.task_index.queues.all.get(agent).into_iter().flat_map(|it| &it.open);
        queue.filter_map(|(_, id)| self.task(*id))
    }

    /// Returns the number of open tasks of an agent.
    pub fn count_open_tasks(&self, agent: &AgentId) -> usize {
        self.task_index.queues.all.get(agent).map_or(0, |queue| queue.open.len())
    }

    /// Returns the number of all open tasks.
    pub fn count_all_open_tasks(&self) -> usize {
        self.task_index.deadlines.len() + self.task_index.running.len()
    }

    /// Returns the task on which an agent works.
    pub fn running_task(&self, agent: &AgentId) -> Option<&Task> {
        self.task(*self.task_index.running.get(agent)?)
    }

    /// Returns the number of running tasks of a batch.
    pub fn count_running_in(&self, batch: TaskId) -> u32 {
        self.task_index.running_in_batch.get(&batch).copied().unwrap_or(0)
    }

    /// Returns the open tasks that a task has delegated.
    pub(crate) fn open_children(&self, id: TaskId) -> impl Iterator<Item = &Task> {
        let children = self.task_index.children.range((id, TaskId::FIRST)..=(id, TaskId::LAST));
        children.filter_map(|(_, child)| self.task(*child))
    }

    /// Returns the number of tasks that an agent without a running task has submitted since a time.
    pub(crate) fn count_delegated_since(&self, agent: &AgentId, since: Timestamp) -> usize {
        let first = (agent.clone(), since, TaskId::FIRST);
        let last = (agent.clone(), Timestamp(u64::MAX), TaskId::LAST);
        self.task_index.unprompted.range(first..=last).count()
    }

    /// Returns whether an agent is meant to run and has a node, so that a task may begin.
    pub fn takes_tasks(&self, agent: &Agent) -> bool {
        let placement = agent.placement.as_ref().filter(|placement| !placement.evicting);
        let node = placement.and_then(|placement| self.nodes().get(&placement.node));
        agent.lifecycle == Lifecycle::Live
            && agent.desired == Desired::Running
            && node.is_some_and(|node| node.status == NodeStatus::Active)
    }

    /// Returns why a waiting task cannot begin at the time `now`, whatever its agent does.
    pub fn obstacle_of(&self, task: &Task, now: Timestamp) -> Option<Obstacle> {
        let is_full = |batch| self.count_running_in(batch) >= task.terms.at_once;
        // The tasks of a batch end roughly in order, so the search from the back ends soonest.
        let mut after = task.terms.after.iter().rev().copied();
        let is_from_wrong_clock = || {
            task.not_before > now.plus_ms(2 * life::PAUSE_MAX_MS)
                && self.rules() >= crate::rules::RULES_OF_CORRECTED_TIMES
        };
        match () {
            () if task.deadline <= now => Some(Obstacle::Deadline),
            () if task.is_held() => Some(Obstacle::Approval),
            () if task.is_call() => Some(Obstacle::Call),
            () if task.not_before > now && !is_from_wrong_clock() => Some(Obstacle::Pause),
            () if task.id.batch().is_some_and(is_full) => Some(Obstacle::Batch),
            () => after
                .find(|id| self.task(*id).is_some_and(Task::is_open))
                .or_else(|| self.pending_cause(task))
                .map(Obstacle::Predecessor),
        }
    }

    /// Returns the first task in `after` that has ended without success.
    pub(crate) fn failed_among(&self, after: &[TaskId]) -> Option<&Task> {
        let mut tasks = after.iter().filter_map(|id| self.task(*id));
        tasks.find(|task| matches!(task.state, TaskState::Failed | TaskState::Cancelled))
    }

    /// Returns the tasks whose results still wait for their places or have missed them, the oldest
    /// first.
    pub fn undelivered_tasks(&self) -> impl Iterator<Item = &Task> {
        self.task_index.undelivered.iter().filter_map(|(_, id)| self.task(*id))
    }

    /// Returns the tasks that wait for a decision, the newest first.
    pub fn held_tasks(&self) -> impl Iterator<Item = &Task> {
        self.task_index.held.values().rev().filter_map(|id| self.task(*id))
    }

    /// Returns whether some open task needs only its agent, its turn or other tasks.
    pub fn has_tasks_for_agents(&self) -> bool {
        let TaskIndex { held, approved_calls, .. } = &self.task_index;
        self.count_all_open_tasks() > held.len() + approved_calls.len()
    }

    /// Returns the approved calls of tools that have not ended.
    pub fn approved_calls(&self) -> impl Iterator<Item = &Task> {
        self.task_index.approved_calls.iter().filter_map(|id| self.task(*id))
    }

    /// Returns all calls of tools for the guest with this keyed number.
    pub fn calls_for(&self, guest: u64) -> impl Iterator<Item = &Task> {
        let pairs = self.task_index.calls.range((guest, TaskId::FIRST)..=(guest, TaskId::LAST));
        pairs.filter_map(|(_, id)| self.task(*id))
    }

    /// Returns the calls with the same guest, tool and arguments as a call with these terms.
    pub fn equal_calls(&self, terms: &TaskTerms) -> impl Iterator<Item = &Task> {
        let fingerprint: u64 = terms.fingerprint;
        let guest: Option<u64> = terms.call_for.filter(|_| fingerprint != 0);
        let calls = guest.into_iter().flat_map(|guest| self.calls_for(guest));
        calls.filter(move |it| it.terms.fingerprint == fingerprint)
    }

    /// Returns all calls of tools.
    pub fn calls(&self) -> impl Iterator<Item = &Task> {
        self.task_index.calls.iter().filter_map(|(_, id)| self.task(*id))
    }

    /// Returns the failed tasks of a fleet that have ended since a time, the oldest first.
    pub fn failed_tasks(
        &self,
        fleet: &FleetName,
        since: Timestamp,
    ) -> impl DoubleEndedIterator<Item = TaskId> {
        let key = |at: Timestamp, id: TaskId| (fleet.clone(), at, id);
        self.task_index
            .failed
            .range(key(since, TaskId::FIRST)..=key(Timestamp(u64::MAX), TaskId::LAST))
            .map(|(_, _, id)| *id)
    }

    /// Returns the schedules by fleet and name.
    pub fn schedules(&self) -> &BTreeMap<ScheduleKey, Box<Schedule>> {
        &self.tables.schedules
    }

    /// Returns a schedule.
    ///
    /// # Errors
    /// When there is no such schedule.
    pub fn require_schedule(&self, key: &ScheduleKey) -> Result<&Schedule, Rejection> {
        let unknown = || TaskRejection::ScheduleUnknown(key.0.clone(), key.1.clone()).into();
        self.schedules().get(key).map(Box::as_ref).ok_or_else(unknown)
    }

    pub(crate) fn put_schedule(&mut self, schedule: Schedule) {
        self.tables.schedules.insert(schedule.key(), Box::new(schedule));
    }

    pub(crate) fn remove_schedule(&mut self, key: &ScheduleKey) {
        self.tables.schedules.remove(key);
    }

    pub(super) fn remove_schedules_of(&mut self, fleet: &FleetName) {
        let keys = self.schedules().keys().filter(|(of, _)| of == fleet);
        for key in keys.cloned().collect::<Vec<_>>() {
            self.remove_schedule(&key);
        }
    }

    /// Returns whether a fleet lets the agents of the fleet `caller` give tasks to its agents.
    pub fn may_delegate(&self, caller: &FleetName) -> bool {
        self.fleets_open_to(caller).next().is_some()
    }

    /// Returns the fleets that name the fleet `caller` among their callers.
    pub fn fleets_open_to(&self, caller: &FleetName) -> impl Iterator<Item = &FleetName> {
        let open = self.fleets().values().filter(move |it| it.models.callers.contains(caller));
        open.map(|fleet| &fleet.name)
    }
}
