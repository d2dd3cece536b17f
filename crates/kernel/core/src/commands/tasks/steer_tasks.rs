//! Begins and ends attempts, cancels and retries tasks, and sweeps old tasks away.

use alloc::{boxed::Box, vec::Vec};

use fleet_types::{AgentId, AgentName, FleetName, Generation, Revision, TaskId, Timestamp};

use crate::{
    commands::{
        Apply, Context, Outcome,
        tasks::submit_tasks::{check_predecessors, check_queues, live_agent},
    },
    model::{
        Agent, Attempt, AttemptEnd, Task, TaskArchive, TaskReason, TaskState, TextKey, TokenCounts,
    },
    rejection::{Rejection, TaskRejection},
    rules::RULES_OF_QUEUES,
    state::State,
};

/// Begins an attempt. The leader commits this command before the host hears of the attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartAttempt {
    /// The task.
    pub task: TaskId,
    /// Generation of the agent.
    pub generation: Generation,
    /// Process id that the host has reported for this generation; 0 for a resting agent.
    pub pid: u32,
    /// The member that takes the task of a group.
    pub member: Option<AgentName>,
    /// See [`Attempt::is_probe`].
    pub is_probe: bool,
}

impl Apply for StartAttempt {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let changed = || TaskRejection::Changed(self.task);
        let task = state.task(self.task).filter(|task| {
            task.state == TaskState::Waiting && state.obstacle_of(task, context.at).is_none()
        });
        let task = task.ok_or_else(changed)?;
        let name: AgentName = self.member.as_ref().unwrap_or(&task.agent.agent).clone();
        let agent: &Agent =
            state.require_agent(&AgentId { fleet: task.agent.fleet.clone(), agent: name })?;
        let has_streaks: bool = context.rules >= RULES_OF_QUEUES;
        let is_free = agent.generation == self.generation
            && state.takes_tasks(agent)
            && state.may_take(&agent.id, task)
            && state.running_task(&agent.id).is_none();
        let node = agent.placement.as_ref().filter(|_| is_free).ok_or_else(changed)?.node;
        let attempt = Attempt {
            node,
            epoch: state.require_node(node)?.epoch,
            generation: self.generation,
            pid: self.pid,
            restarts: agent.restarts,
            revision: context.revision,
            started: context.at,
            is_probe: self.is_probe,
            is_unconfirmed: state.may_still_run(task),
        };
        let task = Task {
            state: TaskState::Running,
            attempt: Some(attempt),
            attempts: task.attempts + 1,
            agent: agent.id.clone(),
            agent_failures: if has_streaks { 0 } else { state.count_failures_of(agent) },
            ..task.clone()
        };
        state.put_task(task, context.at);
        Ok(Outcome::Done(context.revision))
    }
}

/// Ends an attempt. The attempt may have ended with its generation meanwhile, and the command is
/// refused then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndAttempt {
    /// The task.
    pub task: TaskId,
    /// Revision at which the attempt began.
    pub revision: Revision,
    /// The end.
    pub end: AttemptEnd,
    /// The encrypted reply, or the agent's words about its failure; empty for none.
    pub sealed: Vec<u8>,
    /// True if another node has the files that the agent wrote.
    pub is_copied: bool,
    /// True if the reply was longer.
    pub is_cut: bool,
    /// The whole reply and its files in the HOME of the agent.
    pub result: Option<Box<TaskArchive>>,
    /// Tokens and cost of the attempt; none if unknown.
    pub usage: Option<TokenCounts>,
}

impl Apply for EndAttempt {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let task = state.task(self.task).filter(|task| {
            task.state == TaskState::Running
                && task.attempt.is_some_and(|attempt| attempt.revision == self.revision)
        });
        let task = task.ok_or(TaskRejection::Changed(self.task))?.clone();
        if !self.sealed.is_empty() {
            state.put_text(TextKey::Result(task.id), &task.agent.fleet, &self.sealed, context.at);
        }
        let task = Task {
            is_copied: self.is_copied,
            is_cut: self.is_cut,
            result: self.result.clone(),
            ..task
        };
        let usage: Option<TokenCounts> =
            task.usage.as_deref().copied().into_iter().chain(self.usage).reduce(TokenCounts::plus);
        let task: Task = Task { usage: usage.map(Into::into), ..task };
        let has_queues: bool = context.rules >= RULES_OF_QUEUES;
        let is_lost: bool = has_queues && self.end == AttemptEnd::NodeLost;
        let attempt: Option<Attempt> =
            task.attempt.map(|it| Attempt { is_unconfirmed: it.is_unconfirmed || is_lost, ..it });
        let agent: AgentId = task.agent.clone();
        state.end_attempt(Task { attempt, ..task }, self.end, context.at);
        state.end_finishing(&agent, context.revision);
        if has_queues {
            state.update_streak(self.task, context.at);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Cancels a task or a batch. Tasks that have ended stay as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CancelTasks {
    /// Fleet of the tasks.
    pub fleet: FleetName,
    /// Id of the task or the batch.
    pub id: TaskId,
}

impl Apply for CancelTasks {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        for task in state.require_tasks(&self.fleet, self.id)? {
            // The first decision wins. A call is never part of a batch, so nothing has changed yet.
            if task.is_approved_call() {
                return Err(super::approvals::not_held(&task, self.id));
            }
            state.abandon_task(task.id, TaskReason::Cancelled, context.at);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Lets a task, or each task of a batch, wait again if it has failed or was cancelled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetryTasks {
    /// Fleet of the tasks.
    pub fleet: FleetName,
    /// Id of the task or the batch.
    pub id: TaskId,
}

impl Apply for RetryTasks {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Self { fleet, id } = self;
        let mut tasks = state.require_tasks(fleet, *id)?;
        tasks.retain(|task| matches!(task.state, TaskState::Failed | TaskState::Cancelled));
        for task in tasks.iter_mut().filter(|task| live_agent(state, &task.agent).is_err()) {
            if let Some(released) = state.released(task) {
                *task = released;
            }
        }
        let first = tasks.first().ok_or_else(|| TaskRejection::NotFailed(fleet.clone(), *id))?;
        if first.is_call() {
            let why = "is a call of a tool, for which only its guest can ask again";
            return Err(TaskRejection::NotHeld(fleet.clone(), *id, why).into());
        }
        if state.task_text(TextKey::Prompt(id.submission())).is_none() {
            return Err(TaskRejection::TextGone(fleet.clone(), *id).into());
        }
        check_predecessors(state, fleet, &first.terms)?;
        let agents = tasks.iter().map(|task| {
            let member: Option<&Agent> =
                task.shared_by().and_then(|group| state.members_of(group).next());
            Ok(member.map_or_else(|| live_agent(state, &task.agent), Ok)?.id.clone())
        });
        let agents: Vec<AgentId> = agents.collect::<Result<_, Rejection>>()?;
        crate::commands::hosting::bounds::check_tasks(state, &self.fleet, agents.len())?;
        check_queues(state, &first.terms, &agents, context.rules)?;

        for task in tasks {
            state.remove_text(TextKey::Result(task.id));
            let task = Task {
                state: TaskState::Waiting,
                reason: None,
                failures: 0,
                excused: 0,
                not_before: Timestamp(0),
                deadline: context.at.plus_ms(task.terms.lifetime_ms),
                ended: Timestamp(0),
                is_cascading: false,
                // An approval covers one run.
                approval: None,
                ..task
            };
            state.put_task(task, context.at);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Fails waiting tasks whose deadlines have passed, and forgets old tasks and texts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SweepTasks;

impl Apply for SweepTasks {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let overdue = state.overdue_finishers(context.at).take(state.allowance());
        let overdue: Vec<AgentId> = overdue.cloned().collect();
        state.while_allowed(overdue, |state, agent| {
            state.spend(1);
            state.end_finishing(&agent, context.revision);
        });
        state.sweep_tasks(context.at);
        Ok(Outcome::Done(context.revision))
    }
}
