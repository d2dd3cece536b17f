//! Decides about held tasks, and follows the calls of tools among them.
//!
//! # Problem
//! A model's call of a tool cannot wait for a person, and any node may die before or after the
//! person decides.
//!
//! # Choice
//! The call is a task that no agent gets. The log has the decision, and it has the fact that the
//! call may have left before the leader lets a node send it.
//!
//! # Guarantees
//! - No held task begins, and no call leaves, without an approval in the log.
//! - The first decision wins.
//! - A guest has at most one open call with the same tool and arguments.
//! - A call whose `attempts` is 0 has reached no server.

use alloc::{boxed::Box, string::String, vec::Vec};

use fleet_types::{
    AgentId, FleetName, TaskId, Timestamp,
    limits::{BOT_HELD_CALLS_MAX, GUEST_HELD_CALLS_MAX},
};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Approval, Task, TaskReason, TaskState, TaskTerms, TextKey, Told},
    rejection::{Rejection, TaskRejection},
    state::State,
};

/// Refuses a call beyond the limits of its guest and its bot.
pub(super) fn check_room(state: &State, bot: &AgentId, terms: &TaskTerms) -> Result<(), Rejection> {
    let Some(guest) = terms.call_for else { return Ok(()) };
    let (what, limit) =
        if state.calls_for(guest).filter(|it| it.is_open()).count() >= GUEST_HELD_CALLS_MAX {
            ("open requests of a guest", GUEST_HELD_CALLS_MAX)
        } else if state.open_tasks(bot).filter(|it| it.is_call()).count() >= BOT_HELD_CALLS_MAX {
            ("open requests of a bot", BOT_HELD_CALLS_MAX)
        } else {
            return Ok(());
        };
    Err(Rejection::LimitReached { what, limit })
}

/// Says why a task takes no decision. `id` names the task or its batch.
pub(super) fn not_held(task: &Task, id: TaskId) -> Rejection {
    let why: &str = match task.reason {
        _ if !task.terms.needs_approval => "needs no approval",
        _ if task.approval.is_some() => "is approved already",
        Some(TaskReason::Declined | TaskReason::Cancelled) => "is declined already",
        None | Some(TaskReason::DeadlinePassed) => "has expired",
        Some(_) => "has ended",
    };
    TaskRejection::NotHeld(task.agent.fleet.clone(), id, why).into()
}

/// Approves or declines a held task, or the held tasks of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecideTasks {
    /// Fleet of the tasks.
    pub fleet: FleetName,
    /// Id of the task or the batch.
    pub id: TaskId,
    /// Name of the caller who approves; none to decline.
    pub approver: Option<String>,
}

impl Apply for DecideTasks {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let at: Timestamp = context.at;
        let (held, others): (Vec<Task>, Vec<Task>) = state
            .require_tasks(&self.fleet, self.id)?
            .into_iter()
            .partition(|task| task.is_held() && task.deadline > at);
        let agrees = |task: &Task| match self.approver {
            Some(_) => task.approval.is_some(),
            None => task.reason == Some(TaskReason::Declined),
        };
        if held.is_empty() && !others.iter().any(agrees) {
            return Err(not_held(&others[0], self.id));
        }
        for task in held {
            let Some(by) = self.approver.clone() else {
                state.abandon_task(task.id, TaskReason::Declined, at);
                continue;
            };
            // A call that is approved in the last second must still outlast the loss of a node.
            let deadline: Timestamp =
                if task.is_call() { at.plus_ms(task.terms.lifetime_ms) } else { task.deadline };
            let approval: Option<Box<Approval>> = Some(Box::new(Approval { by, at }));
            state.put_task(Task { approval, deadline, ..task }, at);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// News about an approved call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallStep {
    /// The leader is about to let a node send the call.
    Leaving,
    /// No server has got the call after all.
    NotSent,
    /// The tool has returned a result.
    Done,
    /// The tool or its server has refused the call.
    Failed,
    /// The server may have acted, and the leader gives up.
    Unknown,
}

/// Records how far an approved call has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvanceCall {
    /// The task. The command is refused unless the task is an approved call that has not ended.
    pub task: TaskId,
    /// The news.
    pub step: CallStep,
    /// The encrypted result; empty for none.
    pub sealed: Vec<u8>,
}

impl Apply for AdvanceCall {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let at: Timestamp = context.at;
        let task: Option<&Task> = state.task(self.task).filter(|task| {
            task.is_approved_call() && (self.step != CallStep::Leaving || task.deadline > at)
        });
        let task: Task = task.ok_or(TaskRejection::Changed(self.task))?.clone();
        if !self.sealed.is_empty() {
            let released: Timestamp = task.texts_age_from(at);
            state.put_text(TextKey::Result(task.id), &task.agent.fleet, &self.sealed, released);
        }
        match self.step {
            CallStep::Leaving => state.put_task(Task { attempts: 1, ..task }, at),
            // Only a withdrawal sets `told` before the end. It has waited for this news.
            CallStep::NotSent if task.told.is_some() => {
                state.put_task(Task { attempts: 0, ..task }, at);
                state.abandon_task(self.task, TaskReason::GuestGone, at);
            }
            CallStep::NotSent => state.put_task(Task { attempts: 0, ..task }, at),
            CallStep::Done => {
                state.put_task(Task { state: TaskState::Succeeded, ended: at, ..task }, at);
            }
            CallStep::Failed => state.abandon_task(task.id, TaskReason::ToolFailed, at),
            CallStep::Unknown => state.abandon_task(task.id, TaskReason::OutcomeUnknown, at),
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Ends the calls for blocked or erased guests, who hear no outcome.
///
/// After a block, a call that may have left goes on, so that the owner learns its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithdrawCalls {
    /// See [`TaskTerms::call_for`].
    pub guests: Vec<u64>,
    /// True if the texts of all their calls go, too.
    pub is_erasure: bool,
}

impl Apply for WithdrawCalls {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let calls: Vec<Task> =
            self.guests.iter().flat_map(|guest| state.calls_for(*guest)).cloned().collect();
        for task in calls {
            let id: TaskId = task.id;
            let may_have_left: bool = task.attempts > 0;
            if task.told.is_none() {
                state.put_task(Task { told: Some(Box::new(Told::Nothing)), ..task }, context.at);
            }
            if !may_have_left {
                state.abandon_task(id, TaskReason::GuestGone, context.at);
            }
            if self.is_erasure {
                state.abandon_task(id, TaskReason::OutcomeUnknown, context.at);
                state.remove_text(TextKey::Prompt(id));
                state.remove_text(TextKey::Result(id));
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}
