//! Decides whether an agent may give a task to another agent.
//!
//! A model may delegate for ever, and two agents that wait for each other block their queues. So
//! chains, trees and rates have limits, and a task that would close a circle is refused.

use fleet_types::{
    AgentId, Timestamp,
    limits::{DELEGATED_TASKS_MAX, DELEGATION_DEPTH_MAX, DELEGATIONS_PER_HOUR_MAX},
};

use crate::{
    commands::{Context, SubmitTasks},
    model::Delegation,
    rejection::TaskRejection,
    state::State,
};

const HOUR_MS: u64 = 3_600 * 1_000;

/// Returns the place that the new task of `caller` for `recipient` gets, or the refusal.
pub(in crate::commands) fn check(
    state: &State,
    caller: &AgentId,
    recipient: &AgentId,
    submit: &SubmitTasks,
    Context { rules, at, .. }: Context,
) -> Result<Delegation, TaskRejection> {
    let fleet = state.fleets().get(&recipient.fleet);
    if !fleet.is_some_and(|fleet| fleet.models.callers.contains(&caller.fleet)) {
        return Err(TaskRejection::NotCaller(caller.clone(), recipient.fleet.clone()));
    }
    if let Some(mut path) = submit.waiting_path(state, rules, recipient, caller) {
        path.insert(0, caller.clone());
        return Err(TaskRejection::Cycle(path));
    }
    let Some(parent) = state.running_task(caller) else {
        let since = Timestamp(at.0.saturating_sub(HOUR_MS));
        if state.count_delegated_since(caller, since) >= DELEGATIONS_PER_HOUR_MAX {
            return Err(TaskRejection::TooOften(caller.clone()));
        }
        return Ok(Delegation { caller: caller.clone(), parent: None, root: submit.id, depth: 1 });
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
