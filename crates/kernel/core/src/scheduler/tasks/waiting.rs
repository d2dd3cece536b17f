//! Finds the work that waits for agents that are not ready, so that these agents start first.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{AgentId, Group, Timestamp};

use super::WINDOW;
use crate::{
    model::{Task, TaskState, Webhook},
    state::State,
};

/// A task whose pause ends within this many milliseconds counts, because a start takes time, too.
const SOON_MS: u64 = 30_000;

/// Returns the times of submission of the first tasks that lack only an agent.
fn submissions<'a>(
    state: &'a State,
    tasks: impl Iterator<Item = &'a Task>,
    now: Timestamp,
) -> impl Iterator<Item = Timestamp> {
    let can_begin = move |task: &&Task| {
        let begin = task.not_before.clamp(now, now.plus_ms(SOON_MS));
        state.obstacle_of(task, begin).is_none()
    };
    let waiting = tasks.filter(|task| task.state == TaskState::Waiting);
    waiting.take(WINDOW).filter(can_begin).map(|task| task.created)
}

/// Returns for each of `agents` since when a task or a stored webhook waits for the agent.
///
/// A task of a group counts for one member, so that a single task brings no whole group forward.
pub fn waiting_work<'a>(
    state: &State,
    agents: impl Iterator<Item = &'a AgentId>,
    now: Timestamp,
) -> Vec<Option<Timestamp>> {
    let mut unclaimed: BTreeMap<&Group, _> = BTreeMap::new();
    let mut oldest = Vec::new();
    for id in agents {
        let webhook = state.queued_webhooks(id).next().map(Webhook::due_since);
        let task = submissions(state, state.open_tasks(id), now).next();
        let mut groups = state.groups_of(&id.fleet).filter(|group| group.contains(&id.agent));
        let of_group = groups.find_map(|group| {
            let all = || submissions(state, state.group_tasks(group), now).fuse();
            unclaimed.entry(group).or_insert_with(all).next()
        });
        oldest.push([webhook, task, of_group].into_iter().flatten().min());
    }
    oldest
}
