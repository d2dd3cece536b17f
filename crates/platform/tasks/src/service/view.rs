//! Decides which tasks a caller sees, and says what each open task waits for.

use fleet_control::{
    auth::{caller::Caller, sealing::open_text},
    leader::Budgets,
};
use fleet_core::{
    Desired, Obstacle, Rejection, State, TaskRejection,
    model::{GrantRole, Right, Task, TaskState, TextKey},
};
use fleet_proto::{
    convert::tasks as convert,
    error::{from_rejection, status},
    v1::{self, agent::State as Seen},
};
use fleet_runtime::clock;
use fleet_types::{FleetName, TaskId};
use tonic::{Code, Status};

use super::queue;
use crate::Tasks;

/// Returns whether a caller reaches only the tasks that it has submitted.
pub(super) fn is_confined(caller: &Caller) -> bool {
    caller.role() == GrantRole::Caller
}

/// Returns whether a caller may read the prompts and results of the tasks that it sees.
pub(super) fn reads_texts(caller: &Caller) -> bool {
    caller.sees_values() || is_confined(caller) || caller.role() == GrantRole::Owner
}

/// Returns whether a caller may read the calls of tools, which have the words of guests.
pub(super) fn reads_calls(caller: &Caller) -> bool {
    caller.may(Right::Approve) || caller.may(Right::Conversations)
}

/// Refuses to pass the result of a call on to a caller who may not read it.
pub(super) fn check_call_is_open(caller: &Caller, task: &Task) -> Result<(), Status> {
    if !task.is_call() || reads_calls(caller) {
        return Ok(());
    }
    let why: &str = "a guest's call of a tool needs a grant with `--may approve`; ask an admin";
    Err(status(Code::PermissionDenied, "NOT_ALLOWED", why, &[("subject", &caller.name())]))
}

pub(super) fn sees(caller: &Caller, task: &Task) -> bool {
    let covers = matches!(caller, Caller::Agent(_)) || caller.sees(&task.agent.fleet);
    covers && (!is_confined(caller) || task.terms.submitter == caller.submitter())
}

/// Returns a task, or the tasks of a batch. A hidden task looks like an unknown task.
pub(super) fn find_all<'a>(
    state: &'a State,
    caller: &Caller,
    (fleet, id): &(FleetName, TaskId),
) -> Result<Vec<&'a Task>, Status> {
    let named = state.tasks_named(*id);
    let found: Vec<&Task> =
        named.filter(|it| it.agent.fleet == *fleet && sees(caller, it)).collect();
    if found.is_empty() {
        return Err(from_rejection(&Rejection::from(TaskRejection::Unknown(fleet.clone(), *id))));
    }
    Ok(found)
}

/// Like [`find_all`], but refuses a batch.
pub(super) fn find<'a>(
    state: &'a State,
    caller: &Caller,
    name: &(FleetName, TaskId),
) -> Result<&'a Task, Status> {
    find_all(state, caller, name)?.into_iter().find(|task| task.id == name.1).ok_or_else(|| {
        let subject = format!("{}/{}", name.0, name.1);
        let why = format!("{subject} is a batch: list its tasks, and name one of them");
        status(Code::NotFound, "TASK_NOT_FOUND", why, &[("subject", &subject)])
    })
}

impl Tasks {
    /// Returns the thing that a waiting task waits for, in words.
    fn waits_for(&self, state: &State, task: &Task, budgets: &mut Budgets) -> String {
        let Some(agent) = queue::awaited_agent(state, task) else { return String::new() };
        let in_session = || state.earlier_in_session(task).map(Obstacle::Predecessor);
        let words = match state.obstacle_of(task, clock::cluster_now()).or_else(in_session) {
            Some(Obstacle::Predecessor(id)) => {
                let name = convert::name_of(state, id).unwrap_or_default();
                return format!("waits for task {}", fleet_proto::resource::shortened(&name));
            }
            Some(Obstacle::Approval) => "waits for an approval",
            Some(Obstacle::Call) if state.takes_tasks(agent) => {
                "is approved, and waits for the tool's server"
            }
            Some(Obstacle::Call) => "is approved, and waits until the bot runs",
            Some(Obstacle::Batch) => "waits for other tasks of its batch",
            Some(Obstacle::Pause) => "pauses before its next attempt",
            Some(Obstacle::Deadline) => "the deadline has passed",
            None if agent.desired == Desired::Stopped => "waits until somebody starts the agent",
            None if self.observed.state(state, agent) == Seen::CrashLooping => {
                "waits until somebody restarts the agent, which is parked"
            }
            None if self.observed.turns.is_held(&agent.id) => "waits for a move or a restart",
            None if state.running_task(&agent.id).is_some() => match task.waits_in() {
                Some(_) => "waits for a free, healthy member of its group",
                None => "waits for the agent's other tasks",
            },
            None if self.is_in_chat(agent) => "waits until the agent has answered a chat",
            None if queue::is_paused(state, agent) => {
                "pauses because the agent keeps failing; a restart of the agent ends the pause"
            }
            None if self.observed.state(state, agent) != Seen::Ready => {
                "waits until the agent is ready; `fleet-cluster agent explain` says more"
            }
            None if budgets.is_spent(state, &self.meters, agent) => {
                "waits because a budget for models is spent"
            }
            None => "waits for its turn",
        };
        words.to_owned()
    }

    /// Returns a task for a list.
    pub(super) fn show_task(&self, state: &State, task: &Task, budgets: &mut Budgets) -> v1::Task {
        let mut shown = convert::task(state, task);
        let now = match task.state {
            TaskState::Waiting => self.waits_for(state, task, budgets),
            TaskState::Running if task.must_stop(clock::cluster_now()) => {
                "is being stopped, and ends when its node confirms that".to_owned()
            }
            TaskState::Running => "runs".to_owned(),
            _ => return shown,
        };
        shown.state_message = match shown.state_message.as_str() {
            "" if now == "runs" => String::new(),
            "" => now,
            previous => format!("{now}; in the previous attempt, {previous}"),
        };
        shown
    }

    /// Returns a task with its texts, as far as the caller may read them.
    pub(super) fn show_whole_task(&self, state: &State, caller: &Caller, task: &Task) -> v1::Task {
        let mut shown = self.show_task(state, task, &mut Budgets::default());
        shown.after =
            task.terms.after.iter().filter_map(|id| convert::name_of(state, *id)).collect();
        shown.texts_hidden = !reads_texts(caller) || task.is_call() && !reads_calls(caller);
        self.add_call(state, caller, task, &mut shown);
        let is_expired: bool = task.is_result_expired(clock::cluster_now());
        let result = state.task_text(TextKey::Result(task.id)).filter(|_| !is_expired);
        if task.state == TaskState::Succeeded && result.is_none() {
            shown.result_gone = is_expired || task.result.is_none();
            shown.result_cut = !shown.result_gone;
        }
        if !shown.texts_hidden {
            shown.tell = task.terms.tell.as_deref().map(fleet_proto::convert::tell::show);
            let key = &self.secrets.sealing;
            let prompt = state.task_text(TextKey::Prompt(task.id.submission()));
            let texts = [prompt.filter(|_| !task.is_call()), result];
            [shown.text, shown.result] = texts.map(|text| {
                text.and_then(|it| open_text(key, &it.fleet, &it.sealed)).unwrap_or_default()
            });
            if shown.title.is_empty() {
                shown.title = super::title::of_prompt(&shown.text);
            }
        }
        if task.state == TaskState::Succeeded && task.is_cut && task.result.is_some() {
            // The text in the log may differ from the bytes of the reply in the HOME.
            shown.result_inexact = shown.result.contains(char::REPLACEMENT_CHARACTER);
        }
        shown
    }
}
