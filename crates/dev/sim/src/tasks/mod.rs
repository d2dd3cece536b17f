//! Simulates the tasks of a group through outages, chats, lost nodes and changes of members.
//!
//! The leader decides with the real [`fleet_core`]. `promises.rs` has the checks, `faults.rs` the
//! random histories, and this file the leader and the hosts.

mod faults;
mod promises;

use std::collections::{BTreeMap, BTreeSet};

pub use faults::run;
use fleet_core::{
    Admission, Agent, AgentDraft, AgentSpec, Command, CreateAgents, Desired, Operation, Rejection,
    State, apply,
    commands::{EndAttempt, StartAttempt, SubmitTasks, SweepTasks},
    model::{Attempt, AttemptEnd, Task, TaskTerms},
    scheduler::tasks::{Availability, find_work, gives_up},
};
use fleet_types::{AgentId, AgentName, Group, NodeId, TaskId, Timestamp};

use crate::{Broken, founding};

/// Length of a step, in milliseconds.
const STEP_MS: u64 = 1_000;
/// Time after which the leader notices that it cannot call a node, in milliseconds.
const NOTICE_MS: u64 = 10_000;
/// Time for the start of a resting agent, in milliseconds.
const START_MS: u64 = 2_000;

/// A deliberate mistake about tasks, which proves that the checks can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The leader takes the silence of a host for the end of the agent's process.
    SilenceProvesTheEnd,
    /// A task gets its member at the submission.
    FixesTheMember,
    /// The leader waits without a limit for a node that takes no calls.
    NeverGivesUp,
    /// The queue does not know the sessions of tasks.
    IgnoresSessions,
}

/// The true nature of a task, which the cluster does not know.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// A healthy agent replies after this number of seconds.
    Takes(u64),
    /// Each attempt fails at once.
    Poison,
}

/// A task as its submitter has meant it.
struct Order {
    recipient: Group,
    session: String,
    work: Work,
}

/// The latest attempt that an agent has received.
struct Job {
    task: TaskId,
    attempt: Attempt,
    ends: Timestamp,
    end: AttemptEnd,
}

/// Three nodes with the agents `f/m-0`, `f/m-1` and so on.
pub struct World {
    /// The replicated state.
    pub state: State,
    /// The present time.
    pub now: Timestamp,
    /// Time until which all attempts fail.
    pub outage_ends: Timestamp,
    /// Agents whose attempts all fail.
    pub broken: BTreeSet<AgentId>,
    /// Agents that do not start any more.
    pub parked: BTreeSet<AgentId>,
    /// Time after which an idle agent rests, in milliseconds; none if the agents always run.
    pub idle_ms: Option<u64>,
    /// The agents of a pool that do not rest, each with the end of its start or of its latest work.
    awake: BTreeMap<AgentId, Timestamp>,
    mistake: Option<Mistake>,
    entries: u64,
    orders: BTreeMap<TaskId, Order>,
    jobs: BTreeMap<AgentId, Job>,
    /// End of each agent's latest chat.
    chats: BTreeMap<AgentId, Timestamp>,
    /// Nodes that renew their leases but take no calls, with the start of that fault.
    deaf: BTreeMap<NodeId, Timestamp>,
    /// Agents that have not replied since a failure.
    suspects: BTreeSet<AgentId>,
}

impl World {
    /// Creates a healthy cluster with this number of agents.
    pub fn new(members: u64) -> Self {
        let mut world: Self = Self {
            state: State::default(),
            now: Timestamp(1_000_000),
            outage_ends: Timestamp(0),
            broken: BTreeSet::new(),
            parked: BTreeSet::new(),
            idle_ms: None,
            awake: BTreeMap::new(),
            mistake: None,
            entries: 0,
            orders: BTreeMap::new(),
            jobs: BTreeMap::new(),
            chats: BTreeMap::new(),
            deaf: BTreeMap::new(),
            suspects: BTreeSet::new(),
        };
        founding::found(3).into_iter().for_each(|operation| world.commit(operation));
        world.commit(founding::always_move());
        for node in world.state.nodes().clone().values() {
            world.commit(founding::register(node));
        }
        (0..members).for_each(|number| world.add_member(number));
        world
    }

    /// Applies a command.
    ///
    /// # Errors
    /// Returns the refusal of the state.
    pub fn propose(&mut self, operation: Operation) -> Result<(), Rejection> {
        self.entries += 1;
        let command: Command = Command { by_admin: true, ..Command::new(self.now, operation) };
        apply(&mut self.state, self.entries, &command).map(drop)
    }

    fn commit(&mut self, operation: Operation) {
        self.propose(operation).expect("the command fits the state");
    }

    fn add_member(&mut self, number: u64) {
        let node: Option<NodeId> =
            self.state.nodes().keys().zip(0..).find(|it| it.1 == number % 3).map(|it| *it.0);
        let id: AgentId = format!("f/m-{number}").parse().expect("an agent's name");
        let spec: AgentSpec = AgentSpec::new(founding::exec(), 1);
        self.commit(Operation::CreateAgents(CreateAgents {
            fleet: id.fleet,
            agents: vec![AgentDraft { name: id.agent, node, spec, desired: Desired::Running }],
            admission: Admission::Unchecked,
        }));
    }

    /// Submits a task for an agent or a group, such as `f/m-*`.
    ///
    /// # Errors
    /// Returns the refusal of the state.
    pub fn submit(
        &mut self,
        recipient: &str,
        work: Work,
        change: impl FnOnce(&mut SubmitTasks),
    ) -> Result<TaskId, Rejection> {
        let recipient: Group = recipient.parse().expect("an agent or a group");
        let id: TaskId = TaskId(self.entries << 10);
        let agents: Vec<AgentName> =
            self.state.members_of(&recipient).map(|it| it.id.agent.clone()).collect();
        let has_queue: bool =
            recipient.single().is_none() && self.mistake != Some(Mistake::FixesTheMember);
        let group: Option<Box<Group>> = has_queue.then(|| Box::new(recipient.clone()));
        let mut submit: SubmitTasks = SubmitTasks {
            id,
            fleet: recipient.fleet.clone(),
            agents,
            terms: TaskTerms { group, ..TaskTerms::new("sim".into()) },
            sealed: vec![1],
            caller: None,
            idle_callers: Vec::new(),
        };
        change(&mut submit);
        let session: String = submit.terms.session.clone();
        if self.mistake == Some(Mistake::IgnoresSessions) {
            submit.terms.session.clear();
        }
        self.propose(Operation::SubmitTasks(submit))?;
        self.orders.insert(id, Order { recipient, session, work });
        Ok(id)
    }

    /// Simulates one second.
    ///
    /// # Errors
    /// Returns the first broken promise.
    pub fn step(&mut self) -> Result<(), Broken> {
        self.now = self.now.plus_ms(STEP_MS);
        self.follow_attempts();
        self.rest();
        if self.state.needs_sweep(self.now) {
            self.commit(Operation::SweepTasks(SweepTasks));
        }
        let hosts = |agent: &Agent| self.availability(agent);
        let heirs =
            |task: &Task| Some(self.state.members_of(task.group()?).last()?.id.agent.clone());
        let work: Vec<(AgentId, StartAttempt)> =
            find_work(&self.state, self.now, BTreeSet::new(), hosts, heirs);
        // The running members begin first, so that the check of a start sees them at work.
        let (starts, others): (Vec<_>, Vec<_>) = work.into_iter().partition(|it| it.1.pid == 0);
        for (agent, start) in others.into_iter().chain(starts) {
            if start.pid == 0 {
                promises::running_members_go_first(self, start.task)?;
                self.awake.insert(agent, self.now.plus_ms(START_MS));
            }
            promises::session_keeps_order(self, start.task)?;
            self.commit(Operation::StartAttempt(start));
        }
        promises::no_member_idles(self)?;
        self.follow_attempts();
        promises::attempts_never_overlap(self)?;
        promises::groups_keep_their_tasks(self)?;
        promises::tasks_end(self)
    }

    /// Returns the number of a pool's members that run or start.
    pub fn count_awake(&self) -> usize {
        self.awake.len()
    }

    /// Ends the processes of a pool's members that have been idle for long enough.
    fn rest(&mut self) {
        let Some(idle_ms) = self.idle_ms else { return };
        self.awake.retain(|agent, ready| {
            if self.state.running_task(agent).is_some() {
                *ready = self.now.max(*ready);
            }
            ready.plus_ms(idle_ms) > self.now
        });
    }

    fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.deaf.get(&node).map(|since| self.now.0 - since.0)
    }

    fn availability(&self, agent: &Agent) -> Availability {
        if self.parked.contains(&agent.id)
            || agent.placement.as_ref().is_none_or(|it| self.silent_ms(it.node) >= Some(NOTICE_MS))
        {
            Availability::Away
        } else if self.chats.get(&agent.id) > Some(&self.now) {
            Availability::Busy
        } else if self.idle_ms.is_some() && !self.awake.contains_key(&agent.id) {
            Availability::Resting
        } else if self.awake.get(&agent.id) > Some(&self.now) {
            Availability::Starting
        } else {
            Availability::Free(1)
        }
    }

    fn follow_attempts(&mut self) {
        let running = self.state.agents_with_tasks().filter_map(|it| self.state.running_task(it));
        for task in running.cloned().collect::<Vec<Task>>() {
            let attempt: Attempt = task.attempt.expect("a running task has an attempt");
            let end: Option<AttemptEnd> = match (self.silent_ms(attempt.node), self.mistake) {
                (None, _) => self.call_host(&task, attempt),
                (Some(ms), _) if !gives_up(task.must_stop(self.now), ms) => None,
                (_, Some(Mistake::NeverGivesUp)) => None,
                (_, Some(Mistake::SilenceProvesTheEnd)) => Some(AttemptEnd::ProcessGone),
                _ => Some(AttemptEnd::NodeLost),
            };
            let Some(end) = end else { continue };
            if end == AttemptEnd::Replied {
                self.suspects.remove(&task.agent);
            } else if end != AttemptEnd::Undelivered {
                self.suspects.insert(task.agent.clone());
            }
            self.commit(Operation::EndAttempt(EndAttempt {
                task: task.id,
                revision: attempt.revision,
                end,
                sealed: vec![2],
                is_copied: true,
                is_cut: false,
                result: None,
                usage: None,
            }));
        }
    }

    /// Returns the end of an attempt. A new attempt first stops the agent's previous attempt.
    fn call_host(&mut self, task: &Task, attempt: Attempt) -> Option<AttemptEnd> {
        if task.must_stop(self.now) {
            self.jobs.remove(&task.agent);
            return Some(AttemptEnd::Stopped);
        }
        if attempt.pid == 0 {
            let is_ready: bool = self.awake.get(&task.agent) <= Some(&self.now);
            return is_ready.then_some(AttemptEnd::Undelivered);
        }
        if let Some(job) = self.jobs.get(&task.agent).filter(|job| job.attempt == attempt) {
            return (job.ends <= self.now).then_some(job.end);
        }
        let is_healthy: bool = self.outage_ends <= self.now && !self.broken.contains(&task.agent);
        let (seconds, end): (u64, AttemptEnd) = match self.orders[&task.id.submission()].work {
            Work::Takes(seconds) if is_healthy => (seconds, AttemptEnd::Replied),
            _ => (0, AttemptEnd::Failed),
        };
        let ends: Timestamp = self.now.plus_ms(seconds * 1_000);
        self.jobs.insert(task.agent.clone(), Job { task: task.id, attempt, ends, end });
        (seconds == 0).then_some(end)
    }
}
