//! Keeps the open tasks of each agent and of each group in order.
//!
//! A task without a session waits in the queue of its group, and belongs to an agent only while
//! the task runs. So the creation or deletion of a member changes no waiting task. The task of a
//! session joins that queue when its member is deleted.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
};
use core::cmp::Reverse;

use fleet_types::{AgentId, AgentName, FleetName, Group, TaskId};

use super::index::{link, toggle};
use crate::{
    model::{Agent, Lifecycle, Task, TaskState},
    state::State,
};

/// A waiting task in the order of its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    rank: (Reverse<i32>, u64),
    pub(crate) id: TaskId,
    /// The last task of `after`, so that a search can skip a chain without reading its records.
    pub(crate) predecessor: Option<TaskId>,
}

/// The open tasks of an agent or of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Queue {
    /// The tasks by their serial numbers.
    pub(super) open: BTreeMap<u64, TaskId>,
    waiting: BTreeSet<Entry>,
}

/// The queues and the sessions of all agents, or of all groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Queues<K> {
    pub(super) all: BTreeMap<K, Queue>,
    /// The open tasks with a session, by their recipients, sessions and serial numbers.
    sessions: BTreeMap<(K, String, u64), TaskId>,
}

impl<K> Default for Queues<K> {
    fn default() -> Self {
        Self { all: BTreeMap::new(), sessions: BTreeMap::new() }
    }
}

impl<K: Ord + Clone> Queues<K> {
    /// Adds an open task to a queue, or removes the task.
    pub(super) fn note(&mut self, key: &K, task: &Task, is_added: bool) {
        let queue: &mut Queue = self.all.entry(key.clone()).or_default();
        link(&mut queue.open, task.serial, task.id, is_added);
        if task.state == TaskState::Waiting {
            let predecessor: Option<TaskId> = task.terms.after.last().copied();
            let entry: Entry = Entry { rank: task.rank(), id: task.id, predecessor };
            toggle(&mut queue.waiting, entry, is_added);
        }
        if queue.open.is_empty() {
            self.all.remove(key);
        }
    }

    /// Adds an open task to its session, or removes the task.
    pub(super) fn note_session(&mut self, key: &K, task: &Task, is_added: bool) {
        let key: (K, String, u64) = (key.clone(), task.terms.session.clone(), task.serial);
        link(&mut self.sessions, key, task.id, is_added);
    }

    fn earlier_in_session(&self, key: &K, task: &Task) -> Option<TaskId> {
        let end: (K, String, u64) = (key.clone(), task.terms.session.clone(), task.serial);
        let ((of, session, _), id) = self.sessions.range(..end).next_back()?;
        (of == key && *session == task.terms.session).then_some(*id)
    }
}

impl State {
    /// Returns the groups in whose queues tasks wait or run.
    pub fn groups_with_tasks(&self) -> impl Iterator<Item = &Group> {
        self.task_index.groups.all.keys()
    }

    /// Like [`State::groups_with_tasks`], for one fleet.
    pub(crate) fn groups_of(&self, fleet: &FleetName) -> impl Iterator<Item = &Group> {
        let groups = self.task_index.groups.all.range(Group::all_of(fleet.clone())..);
        groups.map(|(group, _)| group).take_while(move |group| group.fleet == *fleet)
    }

    /// Returns the open tasks in the queue of a group, the oldest first.
    pub fn group_tasks(&self, group: &Group) -> impl Iterator<Item = &Task> {
        let queue: Option<&Queue> = self.task_index.groups.all.get(group);
        queue.into_iter().flat_map(|it| it.open.values()).filter_map(|id| self.task(*id))
    }

    /// Returns the number of open tasks in the queue of a group.
    pub fn count_group_tasks(&self, group: &Group) -> usize {
        self.task_index.groups.all.get(group).map_or(0, |queue| queue.open.len())
    }

    /// Returns the agents whose names fit a group, except agents that are being deleted.
    pub fn members_of<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Agent> {
        // No name ends with a hyphen, and "0" is the smallest name.
        let prefix: &str = group.pattern().split('*').next().unwrap_or("").trim_end_matches('-');
        let agent: AgentName = prefix.parse().or_else(|_| "0".parse()).expect("0 is a name");
        let agents = self.agents().range(AgentId { fleet: group.fleet.clone(), agent }..);
        agents
            .take_while(move |(id, _)| {
                id.fleet == group.fleet && id.agent.as_str().starts_with(prefix)
            })
            .map(|(_, agent)| agent.as_ref())
            .filter(|agent| agent.lifecycle == Lifecycle::Live && group.contains(&agent.id.agent))
    }

    /// Returns the waiting tasks of groups whose last member was deleted.
    pub(crate) fn tasks_without_members(&self) -> impl Iterator<Item = &Task> {
        let empty = self.groups_with_tasks().filter(|it| self.members_of(it).next().is_none());
        empty.flat_map(|group| self.group_tasks(group)).filter(|it| it.state == TaskState::Waiting)
    }

    /// Returns the tasks that wait for an agent itself.
    pub(crate) fn waiting_for_agent(&self, agent: &AgentId) -> Option<&BTreeSet<Entry>> {
        self.task_index.queues.all.get(agent).map(|queue| &queue.waiting)
    }

    /// Returns the tasks that wait for any member of a group.
    pub(crate) fn waiting_for_group(&self, group: &Group) -> Option<&BTreeSet<Entry>> {
        self.task_index.groups.all.get(group).map(|queue| &queue.waiting)
    }

    /// Returns the open task that precedes a task in its session.
    ///
    /// The group counts as well as the agent, because a new member takes over some sessions.
    pub fn earlier_in_session(&self, task: &Task) -> Option<TaskId> {
        if task.terms.session.is_empty() {
            return None;
        }
        let in_group = || self.task_index.groups.earlier_in_session(task.group()?, task);
        self.task_index.queues.earlier_in_session(&task.agent, task).or_else(in_group)
    }

    /// Returns whether the agent of a waiting task may still work on the previous attempt.
    ///
    /// Only that agent may get the next attempt, because its host first stops the previous attempt.
    pub fn may_still_run(&self, task: &Task) -> bool {
        let Some(attempt) = task.attempt.filter(|it| it.is_unconfirmed) else { return false };
        self.agent(&task.agent).is_some_and(|agent| {
            agent.generation == attempt.generation
                && agent.placement.as_ref().is_some_and(|it| it.node == attempt.node)
        })
    }

    /// Returns whether an agent may get the next attempt at a waiting task.
    pub fn may_take(&self, agent: &AgentId, task: &Task) -> bool {
        match task.shared_by().filter(|_| !self.may_still_run(task)) {
            None => *agent == task.agent,
            Some(group) => {
                group.contains(&agent.agent)
                    && task.delegation.as_ref().is_none_or(|it| it.caller != *agent)
            }
        }
    }

    /// Returns the open tasks that an agent has submitted.
    pub(crate) fn delegated_by(&self, agent: &AgentId) -> impl Iterator<Item = &Task> {
        let first: (AgentId, TaskId) = (agent.clone(), TaskId::FIRST);
        let pairs = self.task_index.delegated.range(first..=(agent.clone(), TaskId::LAST));
        pairs.filter_map(|(_, id)| self.task(*id))
    }
}
