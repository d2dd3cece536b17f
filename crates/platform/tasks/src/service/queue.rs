//! Fills the parts of a submission that concern its queue, and explains waits in queues.

use fleet_core::{
    Agent, State, commands::SubmitTasks, model::Task, scheduler::tasks::paused_until,
};
use fleet_proto::error::invalid_field;
use fleet_runtime::clock;
use fleet_types::{AgentId, Group, limits::TASK_PRIORITY_MAX};
use tonic::Status;

use crate::Tasks;

/// Number of members that are read to explain a wait, because a list explains many tasks.
const EXPLAINED_MAX: usize = 16;

pub(super) fn parse_priority(priority: i32) -> Result<i32, Status> {
    if priority.unsigned_abs() <= TASK_PRIORITY_MAX {
        return Ok(priority);
    }
    let why: String = format!(
        "{priority} is out of range: state from -{TASK_PRIORITY_MAX} to {TASK_PRIORITY_MAX}"
    );
    Err(invalid_field("LIMIT_REACHED", "priority", &priority.to_string(), why))
}

/// Returns the agent whose condition explains the wait of a task.
///
/// For a group, a member that works goes before a member that pauses or is stopped.
pub(super) fn awaited_agent<'a>(state: &'a State, task: &'a Task) -> Option<&'a Agent> {
    let Some(group) = task.waits_in().filter(|_| !state.may_still_run(task)) else {
        return state.agent(&task.agent);
    };
    state
        .members_of(group)
        .take(EXPLAINED_MAX)
        .max_by_key(|member| (state.running_task(&member.id).is_some(), state.takes_tasks(member)))
}

pub(super) fn is_paused(state: &State, agent: &Agent) -> bool {
    paused_until(state, agent, clock::cluster_now()).is_some()
}

impl Tasks {
    pub(super) fn is_in_chat(&self, agent: &Agent) -> bool {
        self.observed.report_on(agent, |said| said.is_in_chat) == Some(true)
    }

    /// Adds the group and the knowledge about chats to a submission.
    pub(super) fn queued(&self, mut submit: SubmitTasks, group: &Group) -> SubmitTasks {
        if submit.terms.at_once == 0 && group.single().is_none() {
            submit.terms.group = Some(Box::new(group.clone()));
        }
        if submit.caller.is_some() {
            submit.idle_callers = self.raft.read(|state| {
                let is_in_chat =
                    |id: &AgentId| state.agent(id).is_some_and(|it| self.is_in_chat(it));
                submit.find_idle_callers(state, is_in_chat)
            });
        }
        submit
    }
}
