//! Reasons why the state machine refuses a command about tasks, schedules or webhooks.

use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::fmt;

use fleet_types::{AgentId, FleetName, Group, ScheduleName, TaskId, limits};

use super::Kind;

/// Reason why a command about tasks, schedules or webhooks changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskRejection {
    /// The cluster does not know the task.
    Unknown(FleetName, TaskId),
    /// The key belongs to a task with another request.
    KeyReused(FleetName, TaskId),
    /// The agent has too many open tasks.
    QueueFull(AgentId),
    /// The group has too many open tasks.
    GroupFull(Group),
    /// Too many groups of the fleet have open tasks.
    TooManyGroups(FleetName),
    /// The open tasks of the cluster are too many, or their texts too large.
    ClusterFull,
    /// The texts of the fleet's open tasks are too large.
    FleetFull(FleetName),
    /// The cluster no longer has the prompt or the result of the task.
    TextGone(FleetName, TaskId),
    /// No task of this id has failed or was cancelled.
    NotFailed(FleetName, TaskId),
    /// The task waits for no decision. The words say why.
    NotHeld(FleetName, TaskId, &'static str),
    /// A task that must succeed first has not.
    PredecessorFailed(FleetName, TaskId),
    /// The task is no longer in the state that the leader has read.
    Changed(TaskId),
    /// A deleted agent of this name still has open tasks or webhooks.
    Clearing(AgentId),
    /// The deletion of the agent would drop this number of stored webhooks.
    HasWebhooks(AgentId, usize),
    /// The fleet does not name the fleet of the agent among its callers.
    NotCaller(AgentId, FleetName),
    /// The chain of delegations is too long.
    TooDeep,
    /// Too many tasks were delegated below one task.
    TooMany,
    /// The agent has submitted too many tasks in the last hour.
    TooOften(AgentId),
    /// Each of these agents would wait for the next, and the last is the first.
    Cycle(Vec<AgentId>),
    /// A schedule of this name exists.
    ScheduleExists(FleetName, ScheduleName),
    /// There is no schedule of this name.
    ScheduleUnknown(FleetName, ScheduleName),
}

impl TaskRejection {
    /// Returns the class and the stable code of the refusal.
    pub(super) fn code(&self) -> (Kind, &'static str) {
        use Kind::{FailedPrecondition, ResourceExhausted};
        match self {
            Self::Unknown(..) => (Kind::NotFound, "TASK_NOT_FOUND"),
            Self::KeyReused(..) => (Kind::InvalidArgument, "REQUEST_ID_REUSED"),
            Self::QueueFull(_)
            | Self::GroupFull(_)
            | Self::TooManyGroups(_)
            | Self::ClusterFull
            | Self::FleetFull(_) => (ResourceExhausted, "QUEUE_FULL"),
            Self::TextGone(..) => (FailedPrecondition, "TASK_TEXT_GONE"),
            Self::NotFailed(..) => (FailedPrecondition, "TASK_NOT_FAILED"),
            Self::NotHeld(..) => (FailedPrecondition, "TASK_NOT_HELD"),
            Self::PredecessorFailed(..) => (FailedPrecondition, "PREDECESSOR_FAILED"),
            Self::Clearing(_) => (Kind::Unavailable, "OVERLOADED"),
            Self::HasWebhooks(..) => (FailedPrecondition, "AGENT_HAS_WEBHOOKS"),
            Self::Changed(_) => (Kind::Aborted, "STALE_GENERATION"),
            Self::NotCaller(..) => (Kind::PermissionDenied, "NOT_ALLOWED"),
            Self::TooDeep | Self::TooMany | Self::TooOften(_) => {
                (ResourceExhausted, "DELEGATION_LIMIT")
            }
            Self::Cycle(_) => (FailedPrecondition, "DELEGATION_CYCLE"),
            Self::ScheduleExists(..) => (Kind::AlreadyExists, "SCHEDULE_EXISTS"),
            Self::ScheduleUnknown(..) => (Kind::NotFound, "SCHEDULE_NOT_FOUND"),
        }
    }

    /// Returns the name that the refusal is about, or an empty text.
    pub(super) fn subject(&self) -> String {
        match self {
            Self::Unknown(fleet, id)
            | Self::KeyReused(fleet, id)
            | Self::TextGone(fleet, id)
            | Self::NotFailed(fleet, id)
            | Self::NotHeld(fleet, id, _)
            | Self::PredecessorFailed(fleet, id) => format!("{fleet}/{id}"),
            Self::QueueFull(agent)
            | Self::TooOften(agent)
            | Self::NotCaller(agent, _)
            | Self::HasWebhooks(agent, _) => agent.to_string(),
            Self::ScheduleExists(fleet, name) | Self::ScheduleUnknown(fleet, name) => {
                format!("{fleet}/{name}")
            }
            Self::GroupFull(group) => group.to_string(),
            _ => String::new(),
        }
    }
}

fn describe_cycle(path: &[AgentId]) -> String {
    let names: Vec<String> = path.iter().map(ToString::to_string).collect();
    format!("these agents would wait for each other, {}", names.join(" → "))
}

impl fmt::Display for TaskRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const WAIT: &str = "wait until some tasks have ended, or cancel some";
        const DO_IT: &str = "do the work without delegating it";
        let name = self.subject();
        let text = match self {
            Self::Unknown(..) => format!("no task {name}; `fleet-cluster task list` shows them"),
            Self::KeyReused(..) => {
                format!("the key belongs to task {name}, which differs; choose a new key")
            }
            Self::QueueFull(_) => {
                format!("agent {name} has {} open tasks: {WAIT}", limits::AGENT_OPEN_TASKS_MAX)
            }
            Self::GroupFull(_) => format!(
                "group {name} has {} open tasks for each member: {WAIT}",
                limits::AGENT_OPEN_TASKS_MAX
            ),
            Self::TooManyGroups(fleet) => format!(
                "{} groups of fleet {fleet} have open tasks: {WAIT}",
                limits::FLEET_GROUP_QUEUES_MAX
            ),
            Self::ClusterFull => format!(
                "the cluster holds at most {} open tasks with {} MiB of texts: {WAIT}",
                limits::OPEN_TASKS_MAX,
                limits::TASK_TEXTS_BYTES_MAX >> 20
            ),
            Self::FleetFull(fleet) => format!(
                "the open tasks of fleet {fleet} may have {} MiB of texts: {WAIT}",
                limits::FLEET_TASK_TEXTS_BYTES_MAX >> 20
            ),
            Self::TextGone(..) => {
                format!("the cluster no longer has the texts of task {name}: submit it again")
            }
            Self::NotFailed(..) => {
                format!("{name} has no failed or cancelled task, so there is nothing to retry")
            }
            Self::NotHeld(.., why) => format!("task {name} {why}; see `fleet-cluster task get`"),
            Self::PredecessorFailed(..) => format!(
                "task {name} must succeed first, and has not: run `fleet-cluster task retry \
                 --chain {name}`, or submit with --even-if-failed (even_if_failed)"
            ),
            Self::Clearing(id) => format!("the queues of the deleted agent {id} remain; try again"),
            Self::HasWebhooks(_, count) => format!(
                "agent {name} has stored webhooks that it has not accepted ({count}): let it take \
                 them, or give them up with `fleet-cluster agent webhooks discard {name} --all`"
            ),
            Self::Changed(id) => format!("task {id} has changed meanwhile"),
            Self::NotCaller(agent, fleet) => format!(
                "agent {agent} may not call fleet {fleet}: its owner can allow that with \
                 `fleet-cluster fleet update {fleet} --caller {}`",
                agent.fleet
            ),
            Self::TooDeep => {
                format!("a chain has at most {} delegations: {DO_IT}", limits::DELEGATION_DEPTH_MAX)
            }
            Self::TooMany => format!(
                "one task may lead to {} delegated tasks: {DO_IT}",
                limits::DELEGATED_TASKS_MAX
            ),
            Self::TooOften(_) => format!(
                "agent {name} may submit {} tasks an hour outside of a task: try again later",
                limits::DELEGATIONS_PER_HOUR_MAX
            ),
            Self::Cycle(path) => format!("{}: {DO_IT}", describe_cycle(path)),
            Self::ScheduleExists(..) => {
                format!("schedule {name} exists already: choose another name, or use --replace")
            }
            Self::ScheduleUnknown(..) => {
                format!("no schedule {name}; `fleet-cluster schedule list` shows them")
            }
        };
        f.write_str(&text)
    }
}

impl From<TaskRejection> for super::Rejection {
    fn from(refusal: TaskRejection) -> Self {
        Self::Task(refusal)
    }
}
