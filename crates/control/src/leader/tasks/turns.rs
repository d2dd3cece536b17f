//! Keeps drains and changes from interrupting tasks, and new tasks from delaying them for ever.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::State;
use fleet_types::{AgentId, TaskId};
use tokio::time::Instant;

/// Time after the last request of a drain or a change for which the agent begins no task.
const HOLD: Duration = Duration::from_millis(2_500);
/// Time after the last request after which the leader forgets since when a drain has waited.
const REMEMBERED: Duration = Duration::from_secs(60);

/// The wish of a drain or a change to end the process of an agent.
struct Wish {
    /// The task that is in the way.
    task: Option<TaskId>,
    first: Instant,
    last: Instant,
}

#[derive(Default)]
struct Inner {
    /// Longest time for which a wish waits.
    patience: Duration,
    /// The agents whose attempts the leader begins or follows.
    busy: BTreeSet<AgentId>,
    wishes: BTreeMap<AgentId, Wish>,
}

/// Decides whether a task or an interruption of an agent goes first.
#[derive(Default)]
pub struct Turns(Mutex<Inner>);

impl Turns {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("no holder panics")
    }

    /// Forgets everything, because another node led before.
    pub(in crate::leader) fn reset(&self, patience: Duration) {
        *self.inner() = Inner { patience, ..Inner::default() };
    }

    /// Returns whether the process of an agent may end now. The agent begins no further task for
    /// as long as the caller keeps asking.
    pub(in crate::leader) fn may_interrupt(&self, state: &State, agent: &AgentId) -> bool {
        let task = state.running_task(agent).map(|task| task.id);
        let now = Instant::now();
        let inner = &mut *self.inner();
        let known = inner.wishes.get(agent).filter(|wish| wish.task == task);
        let first = known.map_or(now, |wish| wish.first);
        inner.wishes.insert(agent.clone(), Wish { task, first, last: now });
        task.is_none() && !inner.busy.contains(agent) || now - first >= inner.patience
    }

    /// Returns whether a drain or a change waits for an agent.
    pub fn is_held(&self, agent: &AgentId) -> bool {
        self.inner().wishes.get(agent).is_some_and(|wish| wish.last.elapsed() < HOLD)
    }

    pub(super) fn is_busy(&self, agent: &AgentId) -> bool {
        self.inner().busy.contains(agent)
    }

    /// Marks an agent as busy. Returns false instead if the attempt is new and must wait.
    pub(super) fn begin(&self, agent: &AgentId, is_new: bool) -> bool {
        let mut inner = self.inner();
        let is_held = inner.wishes.get(agent).is_some_and(|wish| wish.last.elapsed() < HOLD);
        !(is_new && is_held) && inner.busy.insert(agent.clone())
    }

    pub(super) fn end(&self, agent: &AgentId) {
        self.inner().busy.remove(agent);
    }

    pub(super) fn forget_old_wishes(&self) {
        self.inner().wishes.retain(|_, wish| wish.last.elapsed() < REMEMBERED);
    }
}
