//! Schedules, which submit tasks at the times of a cron line.
//!
//! The leader computes the times, because builds with other data about time zones would disagree.

use alloc::{boxed::Box, format, string::String, vec::Vec};

use fleet_types::{
    FleetName, Group, Revision, ScheduleName, TaskId, Timestamp, limits::TASK_SECONDS_MAX,
};

use crate::model::{TaskTerms, Tell};

/// Identifies a schedule.
pub type ScheduleKey = (FleetName, ScheduleName);

/// The terms of a schedule, as its owner stated them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleTerms {
    /// The agent or the group that gets the tasks. Its fleet is the fleet of the schedule.
    pub recipient: Group,
    /// The cron line.
    pub cron: String,
    /// Name of the time zone.
    pub zone: String,
    /// The encrypted prompt.
    pub sealed: Vec<u8>,
    /// Name of the conversation; empty for a conversation for each task.
    pub session: String,
    /// True if a time fires while the task of the previous time is open.
    pub allows_overlap: bool,
    /// Longest delay with which a time still fires, in milliseconds.
    pub catch_up_ms: u64,
    /// Most attempts of each task that may fail; none for the default of tasks.
    pub failures_max: Option<u32>,
    /// Longest time for one attempt, in milliseconds; none for the default of tasks.
    pub attempt_ms: Option<u64>,
    /// The place for the result of each task.
    pub tell: Option<Box<Tell>>,
}

impl ScheduleTerms {
    /// Returns the terms of each task of the schedule `name`.
    pub fn of_task(&self, name: &ScheduleName) -> TaskTerms {
        let usual: TaskTerms = TaskTerms::new(format!("schedule:{name}"));
        let failures_max: u32 = self.failures_max.unwrap_or(usual.failures_max);
        let attempt_ms: u64 = self.attempt_ms.unwrap_or(usual.attempt_ms);
        // The deadline leaves as much time for waiting as for the attempts.
        let needed_ms: u64 = attempt_ms.saturating_mul(2 * u64::from(failures_max));
        let lifetime_ms: u64 = needed_ms.clamp(usual.lifetime_ms, TASK_SECONDS_MAX * 1_000);
        TaskTerms {
            session: self.session.clone(),
            tell: self.tell.clone(),
            failures_max,
            states_default_failures: self.failures_max == Some(TaskTerms::DEFAULT_FAILURES),
            attempt_ms,
            lifetime_ms,
            ..usual
        }
    }
}

/// A schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// Its name within its fleet.
    pub name: ScheduleName,
    /// Its terms.
    pub terms: ScheduleTerms,
    /// The next time; none while the schedule is paused.
    pub next: Option<Timestamp>,
    /// The latest time that was due, and the time at which the leader dealt with that time.
    pub last: Option<(Timestamp, Timestamp)>,
    /// The latest task that a time has submitted.
    pub last_task: Option<TaskId>,
    /// Stable code of the reason why the latest time has no task; empty if it has a task.
    pub skip_reason: String,
    /// Revision of its last change.
    pub revision: Revision,
}

impl Schedule {
    /// Reason for a time that had passed too long ago.
    pub const MISSED: &str = "MISSED";
    /// Reason for a time at which the previous task was open.
    pub const OVERLAP: &str = "OVERLAP";

    /// Returns the fleet and the name.
    pub fn key(&self) -> ScheduleKey {
        (self.terms.recipient.fleet.clone(), self.name.clone())
    }

    /// Returns whether the cluster refused the task of the latest time.
    pub fn was_refused(&self) -> bool {
        !["", Self::MISSED, Self::OVERLAP].contains(&self.skip_reason.as_str())
    }
}
