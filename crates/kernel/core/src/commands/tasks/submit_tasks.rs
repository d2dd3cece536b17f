//! Stores a task for one agent of a group, or a batch with a task for each agent.
//!
//! The id follows from the caller's key, so a repeated submission finds its tasks.

use alloc::{sync::Arc, vec::Vec};

use fleet_types::{
    AgentId, AgentName, FleetName, Group, TaskId, Timestamp,
    limits::{AGENT_OPEN_TASKS_MAX, FLEET_GROUP_QUEUES_MAX, GROUP_MEMBERS_MAX, OPEN_TASKS_MAX},
};

use crate::{
    commands::{Apply, Context, Outcome, tasks::delegation},
    model::{Agent, Delegation, Lifecycle, Task, TaskState, TaskTerms, TextKey},
    rejection::{Rejection, TaskRejection},
    rules::{RULES_OF_EQUAL_CALLS, RULES_OF_TASKS},
    state::State,
};

/// Stores a task or a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubmitTasks {
    /// Id of the submission.
    pub id: TaskId,
    /// Fleet of the agents.
    pub fleet: FleetName,
    /// The agents of the batch, or else the present members of the group.
    pub agents: Vec<AgentName>,
    /// The terms. The command stores a batch if `at_once` is not 0.
    pub terms: TaskTerms,
    /// The encrypted prompt.
    pub sealed: Vec<u8>,
    /// The agent that delegates the task, if an agent submits it.
    pub caller: Option<AgentId>,
    /// Agents that are in no chat, and so do not wait for the tasks of earlier chats; sorted.
    pub idle_callers: Vec<AgentId>,
}

/// Refuses a task that the queue of a group cannot hold.
fn check_group_queue(state: &State, group: &Group) -> Result<(), TaskRejection> {
    let open: usize = state.count_group_tasks(group);
    if open == 0 && state.groups_of(&group.fleet).count() >= FLEET_GROUP_QUEUES_MAX {
        return Err(TaskRejection::TooManyGroups(group.fleet.clone()));
    }
    let has_room: bool = state.members_of(group).nth(open / AGENT_OPEN_TASKS_MAX).is_some();
    if has_room { Ok(()) } else { Err(TaskRejection::GroupFull(group.clone())) }
}

/// Number of open tasks beyond the cluster's limit, so that a full fleet blocks no other fleet.
const RESERVE: usize = 5_000;
/// Number of waiting tasks up to which a fleet may use the reserve.
const RESERVE_PER_FLEET: usize = 10;

/// Refuses more tasks for these agents than the queues hold.
pub(in crate::commands) fn check_queues(
    state: &State,
    terms: &TaskTerms,
    agents: &[AgentId],
    rules: u32,
) -> Result<(), TaskRejection> {
    let is_full = |agent: &&AgentId| state.count_open_tasks(agent) >= AGENT_OPEN_TASKS_MAX;
    if let Some(group) = terms.shared_by() {
        check_group_queue(state, group)?;
    } else if let Some(full) = agents.iter().find(is_full) {
        return Err(TaskRejection::QueueFull(full.clone()));
    }
    let waiting: usize =
        agents.first().map_or(0, |it| state.count_waiting_tasks(&it.fleet) as usize);
    let has_reserve: bool =
        rules >= crate::rules::RULES_OF_TASK_RESERVE && waiting + agents.len() <= RESERVE_PER_FLEET;
    let most: usize = OPEN_TASKS_MAX + if has_reserve { RESERVE } else { 0 };
    if state.count_all_open_tasks() + agents.len() > most {
        return Err(TaskRejection::ClusterFull);
    }
    Ok(())
}

/// Refuses a task that could never get the results that it waits for.
pub(in crate::commands) fn check_predecessors(
    state: &State,
    fleet: &FleetName,
    terms: &TaskTerms,
) -> Result<(), TaskRejection> {
    for id in &terms.after {
        let task = state.task(*id).ok_or_else(|| TaskRejection::Unknown(fleet.clone(), *id))?;
        if task.state == TaskState::Succeeded
            && task.result.is_none()
            && state.task_text(TextKey::Result(*id)).is_none()
        {
            return Err(TaskRejection::TextGone(task.agent.fleet.clone(), *id));
        }
    }
    match state.failed_among(&terms.after).filter(|_| !terms.even_if_failed) {
        Some(task) => Err(TaskRejection::PredecessorFailed(task.agent.fleet.clone(), task.id)),
        None => Ok(()),
    }
}

/// Returns an agent that is not being deleted.
pub(in crate::commands) fn live_agent<'a>(
    state: &'a State,
    id: &AgentId,
) -> Result<&'a Agent, Rejection> {
    let agent = state.require_agent(id)?;
    let is_live = agent.lifecycle == Lifecycle::Live;
    is_live.then_some(agent).ok_or_else(|| Rejection::AgentDeleting(id.clone()))
}

impl SubmitTasks {
    /// Returns the agents that get a task.
    fn recipients(&self, state: &State) -> Result<Vec<AgentId>, Rejection> {
        if self.agents.len() > GROUP_MEMBERS_MAX {
            let what = "agents in a group";
            return Err(Rejection::LimitReached { what, limit: GROUP_MEMBERS_MAX });
        }
        let id = |name: &AgentName| AgentId { fleet: self.fleet.clone(), agent: name.clone() };
        let agents = self.agents.iter().map(|name| live_agent(state, &id(name)));
        let mut agents: Vec<&Agent> = agents.collect::<Result<_, _>>()?;
        if self.terms.at_once == 0 {
            let burden = |agent: &&Agent| {
                let is_caller = self.caller.as_ref() == Some(&agent.id);
                (is_caller, !state.takes_tasks(agent), state.count_open_tasks(&agent.id))
            };
            agents = agents.into_iter().min_by_key(burden).into_iter().collect();
        }
        if agents.is_empty() {
            return Err(Rejection::NoAgents);
        }
        Ok(agents.into_iter().map(|agent| agent.id.clone()).collect())
    }

    fn store(
        &self,
        state: &mut State,
        agents: Vec<AgentId>,
        delegation: Option<&Delegation>,
        at: Timestamp,
    ) {
        let parent = delegation.and_then(|it| state.task(it.parent?));
        let own_deadline = at.plus_ms(self.terms.lifetime_ms);
        let deadline = parent.map_or(own_deadline, |parent| parent.deadline.min(own_deadline));
        let terms = Arc::new(self.terms.clone());
        let first = u64::from(terms.at_once > 0);
        for (position, agent) in (first..).zip(agents) {
            let task = Task {
                id: TaskId(self.id.submission().0 + position),
                serial: state.next_task_serial(),
                agent,
                terms: terms.clone(),
                delegation: delegation.cloned(),
                descendants: 0,
                is_cascading: false,
                told: None,
                approval: None,
                usage: None,
                state: TaskState::Waiting,
                reason: None,
                cancel_reason: None,
                attempt: None,
                attempts: 0,
                failures: 0,
                excused: 0,
                agent_failures: 0,
                is_copied: false,
                is_cut: false,
                result: None,
                created: at,
                not_before: Timestamp(0),
                deadline,
                ended: Timestamp(0),
            };
            state.put_task(task, at);
        }
        // The tasks come first, so that the results that they need do not make room for the prompt.
        state.put_text(TextKey::Prompt(self.id.submission()), &self.fleet, &self.sealed, at);
    }
}

impl Apply for SubmitTasks {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let known: Option<&Task> = state.tasks_named(self.id.submission()).next();
        if let Some(known) = known {
            let is_same = known.terms.fingerprint == self.terms.fingerprint;
            let attempt_of = |terms: &TaskTerms| terms.question.map(|it| it.attempt);
            if is_same && attempt_of(&known.terms) < attempt_of(&self.terms) {
                // The next equal question of this attempt must not get the same task.
                let mut task: Task = known.clone();
                Arc::make_mut(&mut task.terms).question = self.terms.question;
                state.put_task(task, context.at);
            }
            let reused = TaskRejection::KeyReused(self.fleet.clone(), self.id).into();
            return if is_same { Ok(Outcome::Repeated(context.revision)) } else { Err(reused) };
        }
        if context.rules >= RULES_OF_EQUAL_CALLS
            && state.equal_calls(&self.terms).any(Task::is_open)
        {
            return Ok(Outcome::Repeated(context.revision));
        }
        if let Some(node) = state.node_before_rules(RULES_OF_TASKS) {
            return Err(Rejection::TooOld(node));
        }
        let agents = self.recipients(state)?;
        let delegate = |caller| delegation::check(state, caller, &agents[0], self, context);
        let delegation = self.caller.as_ref().map(delegate).transpose()?;
        check_predecessors(state, &self.fleet, &self.terms)?;
        super::approvals::check_room(state, &agents[0], &self.terms)?;
        crate::commands::hosting::bounds::check_tasks(state, &self.fleet, agents.len())?;
        check_queues(state, &self.terms, &agents, context.rules)?;
        state.check_text_room(&self.fleet, self.sealed.len())?;

        if let Some(root) = delegation.as_ref().and_then(|it| state.task(it.root)).cloned() {
            state.put_task(Task { descendants: root.descendants + 1, ..root }, context.at);
        }
        self.store(state, agents, delegation.as_ref(), context.at);
        state.forget_old_tasks(context.at);
        Ok(Outcome::Done(context.revision))
    }
}
