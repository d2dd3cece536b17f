//! Keeps moves and restarts from interrupting work, and new tasks from delaying them for ever.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::{
    Agent, Desired, NodeStatus, State,
    model::Rollout,
    scheduler::interruption::{Patience, Work},
};
use fleet_runtime::Timers;
use fleet_types::{AgentId, FleetName, Generation, NodeId, TaskId, Timestamp};
use tokio::{sync::Notify, time::Instant};

/// Time for which the answer of a host counts that an agent is idle.
const IDLE_VALID: Duration = Duration::from_secs(1);
/// The same for an answer that nobody has read yet, because large clusters have slow loops.
const UNREAD_VALID: Duration = Duration::from_secs(5);
/// Time after the last request of a drain or a change for which the agent begins no task.
const HOLD: Duration = Duration::from_millis(2_500);
/// Time after the last request after which the leader forgets since when a drain has waited.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Longest wait of the automatic rebalance for a host's answer about work.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// The uid, generation and restarts of an agent. A wait begins anew when one of them changes.
type Occasion = (u32, Generation, u64);

/// The wish of a move or a restart to end the process of an agent.
struct Wish {
    occasion: Occasion,
    /// The task that ran when the wait began.
    task: Option<TaskId>,
    first: Instant,
    last: Instant,
    /// The last answer of the agent's host, with its time.
    answer: Option<(Work, Instant)>,
    /// The present wait, in words.
    awaited: Option<String>,
}

impl Wish {
    fn reported_work(&self) -> Work {
        let Some((work, at)) = &self.answer else { return Work::Unknown };
        let valid: Duration = if *at >= self.last { UNREAD_VALID } else { IDLE_VALID };
        if *work == Work::Idle && at.elapsed() > valid { Work::Unknown } else { work.clone() }
    }
}

/// Returns the live node on which an agent should run and stay.
fn serving_node(state: &State, agent: &Agent) -> Option<NodeId> {
    let node: NodeId = agent.placement.as_ref().filter(|it| !it.evicting)?.node;
    let is_up: bool = state.nodes().get(&node)?.status == NodeStatus::Active;
    (is_up && agent.desired == Desired::Running).then_some(node)
}

#[derive(Default)]
struct Inner {
    patience: Patience,
    /// The agents whose hosts the leader has to ask for their work.
    questions: BTreeMap<AgentId, NodeId>,
    /// The nodes whose drains wait for no work.
    hurried_drains: BTreeSet<NodeId>,
    /// The number and the beginning of each fleet's change that waits for no work.
    hurried_changes: BTreeMap<FleetName, (u64, Timestamp)>,
    /// The agents whose attempts the leader begins or follows, with their tasks.
    busy: BTreeMap<AgentId, TaskId>,
    wishes: BTreeMap<AgentId, Wish>,
}

/// Decides whether a task or an interruption of an agent goes first.
#[derive(Default)]
pub struct Turns {
    inner: Mutex<Inner>,
    /// Signals a new question for a host.
    asked: Notify,
}

impl Turns {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder panics")
    }

    /// Forgets everything, because another node led before.
    pub(in crate::leader) fn reset(&self, timers: &Timers) {
        let patience: Patience =
            Patience { task_ms: timers.task_wait_ms, idle_ms: timers.interrupt_wait_ms };
        *self.inner() = Inner { patience, ..Inner::default() };
    }

    /// Returns the longest wait for a running task, in milliseconds.
    pub fn task_wait_ms(&self) -> u64 {
        // A call may reach a new leader before its first reset.
        match self.inner().patience.task_ms {
            0 => Timers::default().task_wait_ms,
            stated => stated,
        }
    }

    /// Describes the work that an agent finishes first; none if its process may end now.
    ///
    /// The agent begins no further task for as long as the caller keeps asking.
    pub fn request_end(&self, state: &State, agent: &Agent) -> Option<String> {
        self.request(state, agent, serving_node(state, agent))
    }

    /// Like [`Turns::request_end`], for a change. An urgent change waits only for tasks.
    pub(in crate::leader) fn request_end_for(
        &self,
        state: &State,
        agent: &Agent,
        change: &Rollout,
    ) -> Option<String> {
        if self.is_hurried(&agent.id.fleet, change) {
            return None;
        }
        self.request(state, agent, serving_node(state, agent).filter(|_| !change.is_urgent()))
    }

    /// Like [`Turns::request_end`], for a drain. Only `patient` nodes wait for more than tasks.
    pub(in crate::leader) fn request_end_for_drain(
        &self,
        state: &State,
        agent: &Agent,
        patient: &BTreeSet<NodeId>,
    ) -> Option<String> {
        if self.inner().hurried_drains.contains(&agent.placement.as_ref()?.node) {
            return None;
        }
        self.request(state, agent, serving_node(state, agent).filter(|it| patient.contains(it)))
    }

    /// Returns the work of an agent without a task; none while its host has yet to answer.
    ///
    /// Unlike with [`Turns::request_end`], no timeout makes an agent count as idle.
    pub(in crate::leader) fn ask_for_work(&self, state: &State, agent: &Agent) -> Option<Work> {
        let now = Instant::now();
        let inner: &mut Inner = &mut self.inner();
        let host = serving_node(state, agent).filter(|_| !inner.busy.contains_key(&agent.id));
        let Some(host) = host else { return Some(Work::Unknown) };
        let occasion = (agent.uid, agent.generation, agent.restarts);
        let new =
            || Wish { occasion, task: None, first: now, last: now, answer: None, awaited: None };
        let wish = inner.wishes.entry(agent.id.clone()).or_insert_with(new);
        if wish.occasion != occasion || wish.last.elapsed() > ANSWER_MAX {
            *wish = new();
        }
        let work = wish.reported_work();
        wish.last = now;
        let heard = wish.answer.as_ref().map_or(wish.first, |(_, at)| *at);
        if work != Work::Unknown || heard.elapsed() > ANSWER_MAX {
            return Some(work);
        }
        inner.questions.insert(agent.id.clone(), host);
        self.asked.notify_one();
        None
    }

    /// Notes a wish, and describes its wait. Without a `host` to ask, only tasks count as work.
    fn request(&self, state: &State, agent: &Agent, host: Option<NodeId>) -> Option<String> {
        let task: Option<TaskId> = state.running_task(&agent.id).map(|task| task.id);
        let occasion: Occasion = (agent.uid, agent.generation, agent.restarts);
        let now: Instant = Instant::now();
        let inner: &mut Inner = &mut self.inner();
        let new = || Wish { occasion, task, first: now, last: now, answer: None, awaited: None };
        let wish: &mut Wish = inner.wishes.entry(agent.id.clone()).or_insert_with(new);
        // The end of a task begins no new wait, so that the two limits do not add up.
        if wish.occasion != occasion || task.is_some() && task != wish.task {
            *wish = new();
        }
        let work: Work = match task {
            Some(task) => Work::Task(task),
            None if inner.busy.contains_key(&agent.id) => Work::Unknown,
            None if host.is_none() => Work::Idle,
            None => wish.reported_work(),
        };
        let waited_ms: u64 = u64::try_from((now - wish.first).as_millis()).unwrap_or(u64::MAX);
        wish.last = now;
        wish.awaited = inner.patience.awaited(&work, waited_ms);
        if let Some(host) = host.filter(|_| task.is_none() && wish.awaited.is_some()) {
            inner.questions.insert(agent.id.clone(), host);
            self.asked.notify_one();
        }
        wish.awaited.clone()
    }

    /// Describes the work for which a move or a restart of an agent waits now.
    pub fn awaited(&self, agent: &AgentId) -> Option<String> {
        self.inner().wishes.get(agent).filter(|wish| wish.last.elapsed() < HOLD)?.awaited.clone()
    }

    /// Waits for the next agents whose hosts the leader has to ask.
    pub async fn questions(&self) -> BTreeMap<AgentId, NodeId> {
        self.asked.notified().await;
        std::mem::take(&mut self.inner().questions)
    }

    /// Stores the answer of an agent's host.
    pub fn note_work(&self, agent: &AgentId, work: Work) {
        if let Some(wish) = self.inner().wishes.get_mut(agent) {
            wish.answer = Some((work, Instant::now()));
        }
    }

    /// Notes whether the drain of a node skips the waits for work.
    pub fn hurry_drain(&self, node: NodeId, is_hurried: bool) {
        let drains: &mut BTreeSet<NodeId> = &mut self.inner().hurried_drains;
        drains.remove(&node);
        drains.extend(is_hurried.then_some(node));
    }

    /// Lets a change skip the waits for work.
    pub fn hurry_change(&self, fleet: &FleetName, change: &Rollout) {
        self.inner().hurried_changes.insert(fleet.clone(), (change.number, change.begun));
    }

    /// Returns whether a change skips the waits for work.
    pub(in crate::leader) fn is_hurried(&self, fleet: &FleetName, change: &Rollout) -> bool {
        self.inner().hurried_changes.get(fleet) == Some(&(change.number, change.begun))
    }

    /// Returns whether a drain or a change waits for an agent.
    pub fn is_held(&self, agent: &AgentId) -> bool {
        self.inner().wishes.get(agent).is_some_and(|wish| wish.last.elapsed() < HOLD)
    }

    /// Returns whether the leader begins or follows an attempt of an agent.
    pub fn is_busy(&self, agent: &AgentId) -> bool {
        self.inner().busy.contains_key(agent)
    }

    /// Returns the tasks whose attempts the leader begins or follows.
    pub fn followed_tasks(&self) -> BTreeSet<TaskId> {
        self.inner().busy.values().copied().collect()
    }

    /// Marks an agent as busy. Returns false instead if the attempt is new and must wait.
    pub fn begin(&self, agent: &AgentId, task: TaskId, is_new: bool) -> bool {
        let mut inner = self.inner();
        let is_held = inner.wishes.get(agent).is_some_and(|wish| wish.last.elapsed() < HOLD);
        !(is_new && is_held) && inner.busy.insert(agent.clone(), task).is_none()
    }

    /// Marks an agent as free again.
    pub fn end(&self, agent: &AgentId) {
        self.inner().busy.remove(agent);
    }

    /// Forgets the wishes that nobody repeats, and the hurried changes of deleted fleets. Returns
    /// whether wishes remain.
    pub fn forget_old(&self, state: &State) -> bool {
        self.inner().hurried_changes.retain(|fleet, _| state.fleets().contains_key(fleet));
        self.inner().wishes.retain(|_, wish| wish.last.elapsed() < REMEMBERED);
        !self.inner().wishes.is_empty()
    }
}
