//! Decides whether an agent may give a task to another agent.
//!
//! A model may delegate for ever, and two agents that wait for each other block their queues. So
//! chains, trees and rates have limits, and a task that would close a circle is refused.

use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

use fleet_types::{
    AgentId, TaskId, Timestamp,
    limits::{DELEGATED_TASKS_MAX, DELEGATION_DEPTH_MAX, DELEGATIONS_PER_HOUR_MAX},
};

use crate::{model::Delegation, rejection::TaskRejection, state::State};

const HOUR_MS: u64 = 3_600 * 1_000;

/// Returns the agents from `first` to `last` if each of them may wait for the next.
///
/// An agent may wait for another agent while one of its open tasks has an open child there.
fn waiting_path(state: &State, first: &AgentId, last: &AgentId) -> Option<Vec<AgentId>> {
    let mut previous: BTreeMap<&AgentId, Option<&AgentId>> = BTreeMap::from([(first, None)]);
    let mut unvisited = VecDeque::from([first]);
    while let Some(agent) = unvisited.pop_front() {
        if agent == last {
            let back = core::iter::successors(Some(agent), |it| *previous.get(it)?);
            let mut path: Vec<AgentId> = back.cloned().collect();
            path.reverse();
            return Some(path);
        }
        for child in state.open_tasks(agent).flat_map(|task| state.open_children(task.id)) {
            previous.entry(&child.agent).or_insert_with(|| {
                unvisited.push_back(&child.agent);
                Some(agent)
            });
        }
    }
    None
}

/// Returns the place that the new task `id` of `caller` for `recipient` gets, or the refusal.
pub(super) fn check(
    state: &State,
    caller: &AgentId,
    recipient: &AgentId,
    id: TaskId,
    at: Timestamp,
) -> Result<Delegation, TaskRejection> {
    let fleet = state.fleets().get(&recipient.fleet);
    if !fleet.is_some_and(|fleet| fleet.models.callers.contains(&caller.fleet)) {
        return Err(TaskRejection::NotCaller(caller.clone(), recipient.fleet.clone()));
    }
    if let Some(mut path) = waiting_path(state, recipient, caller) {
        path.insert(0, caller.clone());
        return Err(TaskRejection::Cycle(path));
    }
    let Some(parent) = state.running_task(caller) else {
        let since = Timestamp(at.0.saturating_sub(HOUR_MS));
        if state.count_delegated_since(caller, since) >= DELEGATIONS_PER_HOUR_MAX {
            return Err(TaskRejection::TooOften(caller.clone()));
        }
        return Ok(Delegation { caller: caller.clone(), parent: None, root: id, depth: 1 });
    };
    let (root, depth) = parent.delegation.as_ref().map_or((parent.id, 0), |it| (it.root, it.depth));
    if depth >= DELEGATION_DEPTH_MAX {
        return Err(TaskRejection::TooDeep);
    }
    // A forgotten root would no longer count its tasks, so the parent takes its place.
    let root = state.task(root).unwrap_or(parent);
    if root.descendants >= DELEGATED_TASKS_MAX {
        return Err(TaskRejection::TooMany);
    }
    let parent = Some(parent.id);
    Ok(Delegation { caller: caller.clone(), parent, root: root.id, depth: depth + 1 })
}
