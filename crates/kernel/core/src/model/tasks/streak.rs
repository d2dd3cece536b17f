//! The attempts of an agent that have failed in a row.

use fleet_types::{Revision, TaskId, Timestamp};

use crate::model::{Attempt, Task, TaskReason};

/// The attempts of an agent that have failed in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Streak {
    /// Number of the attempts.
    pub failures: u32,
    /// Number of tasks that have ended with these attempts.
    pub failed_tasks: u32,
    /// Task of the latest attempt.
    pub task: TaskId,
    /// Reason of the latest failure.
    pub reason: TaskReason,
    /// Time of the latest failure.
    pub at: Timestamp,
    /// Revision at which the latest attempt began.
    pub revision: Revision,
    /// Number of restarts that the agent's owner had requested by then.
    pub restarts: u64,
}

impl Streak {
    /// Number of failures from which on an agent counts as failing.
    pub const LONG: u32 = 3;

    /// Returns the streak that consists of a task's latest attempt.
    pub(crate) fn of(task: &Task, at: Timestamp) -> Option<Self> {
        let Attempt { revision, restarts, .. } = task.attempt?;
        let failed_tasks: u32 = u32::from(!task.is_open());
        // A deadline is the submitter's choice, like a timeout.
        let reason: TaskReason = match task.reason {
            Some(TaskReason::DeadlinePassed) => TaskReason::TimedOut,
            reason => reason.unwrap_or(TaskReason::AgentFailed),
        };
        Some(Self { failures: 1, failed_tasks, task: task.id, reason, at, revision, restarts })
    }

    /// Returns whether the agent counts as failing.
    pub fn is_long(&self) -> bool {
        self.failures >= Self::LONG
    }
}
