//! Decides which agent begins which task.
//!
//! Each free agent takes the first task that can begin, from its own queue or from the queues of
//! its groups. Healthy agents choose first. `pauses.rs` decides about agents that keep failing.
//! Resting agents choose last, and `pools.rs` decides how many of them the tasks of a group start.
//!
//! A decision reads only the ends of a queue, unless the tasks there cannot begin.

mod pauses;
mod pools;
mod waiting;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::cmp::Reverse;

use fleet_types::{AgentId, AgentName, FleetName, Group, TaskId, Timestamp};
pub use pauses::paused_until;
pub use waiting::waiting_work;

use self::pools::Growth;
use crate::{
    commands::StartAttempt,
    model::{Agent, Streak, Task, TaskReason, TaskState},
    state::{
        State,
        tasks::{Entry, Obstacle},
    },
};

/// Number of tasks at each end of a queue among which an agent chooses.
const WINDOW: usize = 128;
/// Most chains that a search through a queue follows at once, because a larger set saves no time.
const CHAINS_MAX: usize = 1_024;
/// Time after which a failing member gets a task beside healthy members, in milliseconds.
const RETRIAL_MS: u64 = 300_000;
/// Time for which the leader calls a host in vain before it gives an attempt up, in milliseconds.
const SILENCE_MAX_MS: u64 = 60_000;

/// The leader's knowledge about an agent beyond the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// The process with this id can begin a task.
    Free(u32),
    /// The agent has no process, and a task would start one.
    Resting,
    /// The agent has no process yet, and a task is starting one.
    Starting,
    /// The agent works on a task or a chat.
    Busy,
    /// The agent is not ready, out of reach, about to move, or without a budget.
    Away,
}

/// Returns whether the leader ends an attempt without the confirmation of its host.
///
/// No fence ends an attempt on a node that renews its lease but takes no calls.
pub fn gives_up(must_stop: bool, silent_ms: u64) -> bool {
    must_stop && silent_ms >= SILENCE_MAX_MS
}

/// Returns whether only one member may take a task of a group.
fn is_bound(state: &State, task: &Task) -> bool {
    task.terms.is_released || state.may_still_run(task)
}

/// The part of a group's queue from which its free members choose.
struct Offer<'a> {
    group: &'a Group,
    tasks: Vec<&'a Task>,
    /// Two available members without failures, because one may have submitted a task itself.
    healthy: Vec<&'a AgentId>,
    /// The next members of those tasks whose sessions have lost their members.
    heirs: BTreeMap<TaskId, Option<AgentName>>,
    /// True if some task can go to one member only.
    has_bound_tasks: bool,
    /// Known once the running members have chosen; none for a group without resting members.
    growth: Option<Growth>,
}

impl Offer<'_> {
    fn admits(&self, state: &State, agent: &AgentId, task: &Task) -> bool {
        state.may_take(agent, task)
            && self.heirs.get(&task.id).is_none_or(|heir| heir.as_ref() == Some(&agent.agent))
    }
}

/// An agent that can begin a task.
#[derive(Clone, Copy)]
struct Taker<'a> {
    agent: &'a Agent,
    /// None for a resting agent.
    pid: Option<u32>,
    streak: Option<Streak>,
}

impl Taker<'_> {
    fn is_failing(&self) -> bool {
        self.streak.is_some_and(|streak| streak.is_long())
    }

    fn is_due_for_retrial(&self, now: Timestamp) -> bool {
        self.streak.is_some_and(|streak| streak.at.plus_ms(RETRIAL_MS) <= now)
    }
}

/// One decision about all queues.
struct Round<'a> {
    state: &'a State,
    now: Timestamp,
    /// The tasks that have an agent, although the state may show them as waiting.
    taken: BTreeSet<TaskId>,
    /// Caches [`pauses::count_stalled`].
    stalled: BTreeMap<&'a FleetName, usize>,
}

impl<'a> Round<'a> {
    fn taker(
        &self,
        agent: &'a Agent,
        availability: &mut impl FnMut(&Agent) -> Availability,
    ) -> Option<Taker<'a>> {
        let is_idle: bool = self.state.running_task(&agent.id).is_none()
            && self.state.takes_tasks(agent)
            && paused_until(self.state, agent, self.now).is_none();
        let pid: Option<u32> = match is_idle.then(|| availability(agent))? {
            Availability::Free(pid) => Some(pid),
            Availability::Resting => None,
            Availability::Starting | Availability::Busy | Availability::Away => return None,
        };
        Some(Taker { agent, pid, streak: self.state.streak_of(agent, self.now) })
    }

    /// The state would refuse the surplus of a batch, but each refusal costs a command.
    fn has_room_in_batch(&self, task: &Task) -> bool {
        let Some(batch) = task.id.batch() else { return true };
        let taken = self.taken.range(batch.members()).filter_map(|id| self.state.task(*id));
        let starting: usize = taken.filter(|it| it.state == TaskState::Waiting).count();
        starting + (self.state.count_running_in(batch) as usize) < task.terms.at_once as usize
    }

    /// Returns up to `most` tasks that can begin.
    fn startable(&self, entries: impl Iterator<Item = &'a Entry>, most: usize) -> Vec<&'a Task> {
        // These tasks are open, so their successors need no lookup.
        let mut chain_ends: BTreeSet<TaskId> = BTreeSet::new();
        let mut awaited: Option<TaskId> = None;
        let check = |entry: &Entry| -> Option<&'a Task> {
            if entry.predecessor.is_some() && entry.predecessor == awaited {
                return None;
            }
            if chain_ends.len() == CHAINS_MAX {
                chain_ends.clear();
            }
            chain_ends.insert(entry.id);
            if entry.predecessor.is_some_and(|id| chain_ends.remove(&id)) {
                return None;
            }
            let task: &Task = self.state.task(entry.id)?;
            let obstacle: Option<Obstacle> = self.state.obstacle_of(task, self.now);
            if let Some(Obstacle::Predecessor(id)) = obstacle {
                awaited = Some(id);
            }
            let can_begin: bool = obstacle.is_none()
                && !self.taken.contains(&task.id)
                && self.state.earlier_in_session(task).is_none()
                && self.has_room_in_batch(task);
            can_begin.then_some(task)
        };
        entries.filter_map(check).take(most).collect()
    }

    /// Returns the first `most` tasks of a queue, and for failing agents also the last tasks.
    fn window(&self, queue: &'a BTreeSet<Entry>, most: usize, has_back: bool) -> Vec<&'a Task> {
        let mut tasks: Vec<&Task> = self.startable(queue.iter(), most);
        if has_back && tasks.len() == most {
            tasks.extend(self.startable(queue.iter().rev(), WINDOW));
        }
        tasks
    }

    /// Returns the offer of a group, and adds its free members to `takers`.
    fn offer(
        &self,
        group: &'a Group,
        availability: &mut impl FnMut(&Agent) -> Availability,
        heir_of: &impl Fn(&Task) -> Option<AgentName>,
        takers: &mut Vec<Taker<'a>>,
    ) -> Option<Offer<'a>> {
        let state: &State = self.state;
        let queue: &BTreeSet<Entry> = state.waiting_for_group(group).filter(|it| !it.is_empty())?;
        let free: Vec<Taker> =
            state.members_of(group).filter_map(|it| self.taker(it, availability)).collect();
        free.first()?;
        let tasks: Vec<&Task> =
            self.window(queue, free.len() + WINDOW, free.iter().any(Taker::is_failing));
        tasks.first()?;
        let is_pool: bool = free.iter().any(|it| it.pid.is_none());
        let is_in_doubt: bool = is_pool && pools::is_in_doubt(state, group, self.now, availability);
        takers.extend(free);
        let healthy = state.members_of(group).filter(|member| {
            state.streak_of(member, self.now).is_none()
                && state.takes_tasks(member)
                && match availability(member) {
                    Availability::Away => false,
                    Availability::Resting => !is_in_doubt,
                    _ => true,
                }
        });
        let healthy: Vec<&AgentId> = healthy.take(2).map(|it| &it.id).collect();
        let released = tasks.iter().filter(|it| it.terms.is_released && !state.may_still_run(it));
        let heirs = released.map(|task| (task.id, heir_of(task))).collect();
        let has_bound_tasks: bool = tasks.iter().any(|task| is_bound(state, task));
        let growth: Option<Growth> = is_pool.then(Growth::default);
        Some(Offer { group, tasks, healthy, heirs, has_bound_tasks, growth })
    }

    fn is_probe(&mut self, agent: &'a Agent, task: &Task) -> bool {
        if task.failures == 0 || task.terms.are_failures_stated() {
            return false;
        }
        let count = || pauses::count_stalled(self.state, &agent.id.fleet, self.now);
        let stalled: usize = *self.stalled.entry(&agent.id.fleet).or_insert_with(count);
        pauses::is_probe(self.state, agent, task, stalled, self.now)
    }

    /// Returns whether a member with failures leaves a task's last attempt to a healthy member.
    fn leaves(&mut self, taker: Taker<'a>, task: &Task, offer: &Offer, is_early: bool) -> bool {
        // A member that gets only tasks with a single attempt must be able to recover, too.
        let is_trusted: bool = task.failures == 0
            && !is_early
            && (!taker.is_failing() || taker.is_due_for_retrial(self.now));
        // The running member of a pool chooses first, so it would otherwise repeat its own failure.
        let is_retry_in_pool: bool = task.failures > 0 && offer.growth.is_some();
        taker.streak.is_some()
            && !is_trusted
            && (task.failures + 1 >= task.terms.failures_max || is_retry_in_pool)
            && offer.healthy.iter().any(|member| offer.admits(self.state, member, task))
            && !self.is_probe(taker.agent, task)
    }

    /// Returns whether a task of a group is worth the start of a resting member.
    fn may_start(&self, agent: &Agent, task: &Task, offer: &Offer) -> bool {
        // A failing member is counted already, and its pauses limit its starts.
        let is_counted = || pools::recent_streak(self.state, agent, self.now).is_some();
        is_bound(self.state, task)
            || offer
                .growth
                .is_some_and(|it| it.is_due(task, self.now) && (it.starts > 0 || is_counted()))
    }

    /// Chooses the next task of an agent. `is_early` says that healthy members choose afterwards.
    fn choose(
        &mut self,
        taker: Taker<'a>,
        offers: &mut [Offer<'a>],
        is_early: bool,
    ) -> Option<StartAttempt> {
        let id: &AgentId = &taker.agent.id;
        let is_failing: bool = taker.is_failing();
        let own: Option<&BTreeSet<Entry>> = self.state.waiting_for_agent(id);
        let mut choices: Vec<&Task> =
            own.map(|queue| self.window(queue, 1, is_failing)).unwrap_or_default();
        let runs_anyway: bool = taker.pid.is_some() || !choices.is_empty();
        for offer in offers.iter().filter(|offer| offer.group.contains(&id.agent)) {
            // Otherwise each resting member of a large pool would read all offered tasks.
            let is_closed: bool = !runs_anyway
                && taker.streak.is_none()
                && offer.growth.is_none_or(|it| it.starts == 0);
            if is_closed && !offer.has_bound_tasks {
                continue;
            }
            let fitting = offer.tasks.iter().copied().filter(|task| {
                (runs_anyway || self.may_start(taker.agent, task, offer))
                    && offer.admits(self.state, id, task)
                    && !self.leaves(taker, task, offer, is_early)
            });
            choices.extend(fitting.take(if is_failing { usize::MAX } else { 1 }));
        }
        let task: &Task = if is_failing {
            // Bad tasks tend to be neighbours, so the far end of the queue is the better test.
            choices.into_iter().min_by_key(|it| (it.failures + it.excused, Reverse(it.rank())))?
        } else {
            choices.into_iter().min_by_key(|task| task.rank())?
        };
        self.taken.insert(task.id);
        for offer in offers.iter_mut().filter(|offer| task.shared_by() == Some(offer.group)) {
            offer.tasks.retain(|other| other.id != task.id);
        }
        if taker.pid.is_none() {
            let own = offers.iter_mut().filter(|offer| offer.group.contains(&id.agent));
            for growth in own.filter_map(|offer| offer.growth.as_mut()) {
                *growth = Growth { starts: growth.starts.saturating_sub(1), is_awake: true };
            }
        }
        Some(StartAttempt {
            task: task.id,
            generation: taker.agent.generation,
            pid: taker.pid.unwrap_or(0),
            member: task.shared_by().map(|_| id.agent.clone()),
            is_probe: self.is_probe(taker.agent, task),
        })
    }
}

/// Returns the attempts that should begin, each with its agent.
///
/// `starting` has the tasks whose attempts the leader has proposed already. `heir_of` names the
/// member that has the session of a task, after the deletion of the task's own member.
pub fn find_work(
    state: &State,
    now: Timestamp,
    starting: BTreeSet<TaskId>,
    mut availability: impl FnMut(&Agent) -> Availability,
    heir_of: impl Fn(&Task) -> Option<AgentName>,
) -> Vec<(AgentId, StartAttempt)> {
    let mut round: Round = Round { state, now, taken: starting, stalled: BTreeMap::new() };
    let agents = state.agents_with_tasks().filter_map(|id| state.agent(id));
    let mut takers: Vec<Taker> =
        agents.filter_map(|it| round.taker(it, &mut availability)).collect();
    let mut offers: BTreeMap<&FleetName, Vec<Offer>> = BTreeMap::new();
    for group in state.groups_with_tasks() {
        let offer: Option<Offer> = round.offer(group, &mut availability, &heir_of, &mut takers);
        offers.entry(&group.fleet).or_default().extend(offer);
    }
    takers.sort_by_cached_key(|&Taker { agent, streak, .. }| {
        let has_given_back: bool = state.attempted_by(agent).next().is_some_and(Task::is_open);
        let has_own_tasks: bool = state.count_open_tasks(&agent.id) > 0;
        (streak.map(|it| it.failures), has_given_back, has_own_tasks, &agent.id)
    });
    takers.dedup_by_key(|taker| taker.agent.uid);
    let (mut resting, takers): (Vec<Taker>, Vec<Taker>) =
        takers.into_iter().partition(|taker| taker.pid.is_none());
    // Without a turn before the healthy members, a member of a quiet group would never recover.
    // A member that hangs gets no such turn, because the task would lose a whole timeout.
    let early = takers.iter().filter(|taker| {
        taker.is_due_for_retrial(now)
            && taker.streak.is_some_and(|it| it.is_long() && it.reason != TaskReason::TimedOut)
    });
    let mut work: BTreeMap<AgentId, StartAttempt> = BTreeMap::new();
    for (taker, is_early) in early.map(|it| (it, true)).chain(takers.iter().map(|it| (it, false))) {
        let id: &AgentId = &taker.agent.id;
        if !work.contains_key(id) {
            let offers: &mut Vec<Offer> = offers.entry(&id.fleet).or_default();
            work.extend(round.choose(*taker, offers, is_early).map(|start| (id.clone(), start)));
        }
    }
    for offer in offers.values_mut().flatten().filter(|it| it.growth.is_some()) {
        let has_new_task = |member: &Agent| work.contains_key(&member.id);
        offer.growth = Some(Growth::of(state, offer.group, now, &mut availability, has_new_task));
    }
    // A member with tasks of its own starts anyway, which may spare the start of another member.
    resting.sort_by_key(|taker| state.count_open_tasks(&taker.agent.id) == 0);
    for taker in resting {
        let id: &AgentId = &taker.agent.id;
        let offers: &mut Vec<Offer> = offers.entry(&id.fleet).or_default();
        work.extend(round.choose(taker, offers, false).map(|start| (id.clone(), start)));
    }
    work.into_iter().collect()
}
