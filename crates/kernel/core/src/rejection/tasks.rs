//! Reasons why the state machine refuses a command about tasks, schedules or webhooks.

use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use core::fmt;

use fleet_types::{AgentId, FleetName, Group, ScheduleName, TaskId, limits};

use super::list::refusals;

const WAIT: &str = "wait until some tasks have ended, or cancel some";
const DO_IT: &str = "do the work without delegating it";

refusals! {
    /// Reason why a command about tasks, schedules or webhooks changed nothing.
    pub enum TaskRejection {
        /// The cluster does not know the task.
        #[code(NotFound, "TASK_NOT_FOUND")]
        #[subject(format!("{fleet}/{id}"))]
        #[message("no task {fleet}/{id}; `fleet-cluster task list` shows them")]
        Unknown(fleet: FleetName, id: TaskId),

        /// The key belongs to a task with another request.
        #[code(InvalidArgument, "REQUEST_ID_REUSED")]
        #[subject(format!("{fleet}/{id}"))]
        #[message("the key belongs to task {fleet}/{id}, which differs; choose a new key")]
        KeyReused(fleet: FleetName, id: TaskId),

        /// The agent has too many open tasks.
        #[code(ResourceExhausted, "QUEUE_FULL")]
        #[subject(agent)]
        #[message("agent {agent} has {} open tasks: {WAIT}", limits::AGENT_OPEN_TASKS_MAX)]
        QueueFull(agent: AgentId),

        /// The group has too many open tasks.
        #[code(ResourceExhausted, "QUEUE_FULL")]
        #[subject(group)]
        #[message(
            "group {group} has {} open tasks for each member: {WAIT}",
            limits::AGENT_OPEN_TASKS_MAX
        )]
        GroupFull(group: Group),

        /// Too many groups of the fleet have open tasks.
        #[code(ResourceExhausted, "QUEUE_FULL")]
        #[message(
            "{} groups of fleet {fleet} have open tasks: {WAIT}",
            limits::FLEET_GROUP_QUEUES_MAX
        )]
        TooManyGroups(fleet: FleetName),

        /// The open tasks of the cluster are too many, or their texts too large.
        #[code(ResourceExhausted, "QUEUE_FULL")]
        #[message(
            "the cluster holds at most {} open tasks with {} MiB of texts: {WAIT}",
            limits::OPEN_TASKS_MAX,
            limits::TASK_TEXTS_BYTES_MAX >> 20
        )]
        ClusterFull,

        /// The texts of the fleet's open tasks are too large.
        #[code(ResourceExhausted, "QUEUE_FULL")]
        #[message(
            "the open tasks of fleet {fleet} may have {} MiB of texts: {WAIT}",
            limits::FLEET_TASK_TEXTS_BYTES_MAX >> 20
        )]
        FleetFull(fleet: FleetName),

        /// The cluster no longer has the prompt or the result of the task.
        #[code(FailedPrecondition, "TASK_TEXT_GONE")]
        #[subject(format!("{fleet}/{id}"))]
        #[message("the cluster no longer has the texts of task {fleet}/{id}: submit it again")]
        TextGone(fleet: FleetName, id: TaskId),

        /// No task of this id has failed or was cancelled.
        #[code(FailedPrecondition, "TASK_NOT_FAILED")]
        #[subject(format!("{fleet}/{id}"))]
        #[message("{fleet}/{id} has no failed or cancelled task, so there is nothing to retry")]
        NotFailed(fleet: FleetName, id: TaskId),

        /// The task waits for no decision. The words say why.
        #[code(FailedPrecondition, "TASK_NOT_HELD")]
        #[subject(format!("{fleet}/{id}"))]
        #[message("task {fleet}/{id} {why}; see `fleet-cluster task get`")]
        NotHeld(fleet: FleetName, id: TaskId, why: &'static str),

        /// A task that must succeed first has not.
        #[code(FailedPrecondition, "PREDECESSOR_FAILED")]
        #[subject(format!("{fleet}/{id}"))]
        #[message(
            "task {fleet}/{id} must succeed first, and has not: run `fleet-cluster task retry \
             --chain {fleet}/{id}`, or submit with --even-if-failed (even_if_failed)"
        )]
        PredecessorFailed(fleet: FleetName, id: TaskId),

        /// The task is no longer in the state that the leader has read.
        #[code(Aborted, "STALE_GENERATION")]
        #[message("task {id} has changed meanwhile")]
        Changed(id: TaskId),

        /// A deleted agent of this name still has open tasks or webhooks.
        #[code(Unavailable, "OVERLOADED")]
        #[message("the queues of the deleted agent {agent} remain; try again")]
        Clearing(agent: AgentId),

        /// The deletion of the agent would drop this number of stored webhooks.
        #[code(FailedPrecondition, "AGENT_HAS_WEBHOOKS")]
        #[subject(agent)]
        #[message(
            "agent {agent} has stored webhooks that it has not accepted ({count}): let it take \
             them, or give them up with `fleet-cluster agent webhooks discard {agent} --all`"
        )]
        HasWebhooks(agent: AgentId, count: usize),

        /// The fleet does not name the fleet of the agent among its callers.
        #[code(PermissionDenied, "NOT_ALLOWED")]
        #[subject(agent)]
        #[message(
            "agent {agent} may not call fleet {fleet}: its owner can allow that with \
             `fleet-cluster fleet update {fleet} --caller {}`",
            agent.fleet
        )]
        NotCaller(agent: AgentId, fleet: FleetName),

        /// The chain of delegations is too long.
        #[code(ResourceExhausted, "DELEGATION_LIMIT")]
        #[message("a chain has at most {} delegations: {DO_IT}", limits::DELEGATION_DEPTH_MAX)]
        TooDeep,

        /// Too many tasks were delegated below one task.
        #[code(ResourceExhausted, "DELEGATION_LIMIT")]
        #[message("one task may lead to {} delegated tasks: {DO_IT}", limits::DELEGATED_TASKS_MAX)]
        TooMany,

        /// The agent has submitted too many tasks in the last hour.
        #[code(ResourceExhausted, "DELEGATION_LIMIT")]
        #[subject(agent)]
        #[message(
            "agent {agent} may submit {} tasks an hour outside of a task: try again later",
            limits::DELEGATIONS_PER_HOUR_MAX
        )]
        TooOften(agent: AgentId),

        /// Each of these agents would wait for the next, and the last is the first.
        #[code(FailedPrecondition, "DELEGATION_CYCLE")]
        #[message("{}: {DO_IT}", describe_cycle(path))]
        Cycle(path: Vec<AgentId>),

        /// A schedule of this name exists.
        #[code(AlreadyExists, "SCHEDULE_EXISTS")]
        #[subject(format!("{fleet}/{name}"))]
        #[message("schedule {fleet}/{name} exists already: choose another name, or use --replace")]
        ScheduleExists(fleet: FleetName, name: ScheduleName),

        /// There is no schedule of this name.
        #[code(NotFound, "SCHEDULE_NOT_FOUND")]
        #[subject(format!("{fleet}/{name}"))]
        #[message("no schedule {fleet}/{name}; `fleet-cluster schedule list` shows them")]
        ScheduleUnknown(fleet: FleetName, name: ScheduleName),
    }
}

fn describe_cycle(path: &[AgentId]) -> String {
    let names: Vec<String> = path.iter().map(ToString::to_string).collect();
    format!("these agents would wait for each other, {}", names.join(" → "))
}

impl fmt::Display for TaskRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message())
    }
}

impl From<TaskRejection> for super::Rejection {
    fn from(refusal: TaskRejection) -> Self {
        Self::Task(refusal)
    }
}
