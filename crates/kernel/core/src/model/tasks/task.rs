//! Tasks: stored messages that the cluster delivers until they have an answer.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};
use core::cmp::Reverse;

use fleet_types::{
    AgentId, AgentName, Epoch, FleetName, Generation, Group, NodeId, NotifierName, Revision,
    TaskId, Timestamp, limits::TASKS_REMEMBERED_MS,
};

use crate::model::TokenCounts;

/// State of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskState {
    /// The task waits for its agent, its turn or other tasks.
    Waiting,
    /// An attempt is under way.
    Running,
    /// The agent has replied.
    Succeeded,
    /// The task has ended without a reply.
    Failed,
    /// Somebody or something has cancelled the task.
    Cancelled,
}

/// Reason why a task or an attempt has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskReason {
    /// The agent reported an error.
    AgentFailed,
    /// The agent's process ended during the attempt.
    AgentEnded,
    /// The agent's node was lost during the attempt.
    NodeLost,
    /// The attempt took longer than its limit.
    TimedOut,
    /// A move, a stop or a restart of the agent ended the attempt.
    Interrupted,
    /// The deadline of the task has passed.
    DeadlinePassed,
    /// A task that had to succeed first has not.
    PredecessorFailed,
    /// A caller has cancelled the task.
    Cancelled,
    /// The task that delegated this task has failed or was cancelled.
    ParentFailed,
    /// The agent was deleted.
    AgentDeleted,
    /// The cluster was recovered, so nobody knows whether the task had run.
    Recovered,
    /// The inputs or an earlier result could not be handed to the agent.
    FilesMissing,
    /// A caller has declined the held task.
    Declined,
    /// The guest for whom a bot has called a tool was blocked or erased.
    GuestGone,
    /// The tool has reported an error.
    ToolFailed,
    /// The tool's server may have acted on the call, and has not reported a success.
    OutcomeUnknown,
}

/// A call with which an attempt delegates a task without a key of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question {
    /// Number of the delegating attempt, from 1.
    pub attempt: u32,
    /// Identifies the call and its repetitions.
    pub call: u64,
}

/// Describes the inputs or the result of a task, whose bytes lie outside the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskArchive {
    /// Part of the name of the archive's file.
    pub key: u64,
    /// Size of the reply and all files, in bytes.
    pub size: u64,
    /// Size of the reply, in bytes.
    pub result_bytes: u64,
    /// Number of files, without the reply.
    pub files: u32,
    /// SHA-256 of the archive's index, which has the digests of all bytes.
    pub digest: [u8; 32],
}

/// The place to which the leader sends the result of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tell {
    /// A conversation of a bot in the task's fleet.
    Conversation {
        /// The bot; none for the task's agent.
        bot: Option<AgentName>,
        /// Id of the conversation.
        id: String,
    },
    /// A notifier.
    Notifier(NotifierName),
}

/// The end of a result's way to that place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// The place has the result.
    Sent,
    /// The task had nothing to say.
    Nothing,
    /// The leader has given up, with this cause.
    Failed(String),
}

/// The word that lets a held task go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Approval {
    /// Name of the caller.
    pub by: String,
    /// Time of the approval.
    pub at: Timestamp,
}

/// The terms of a task, as its submitter stated them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskTerms {
    /// Name of the submitter. A grant's space follows after `#`, if the grant has one.
    pub submitter: String,
    /// Keyed fingerprint of the request. The same key with another request is refused. A call of a
    /// tool has that of its tool and arguments, or 0 before `RULES_OF_EQUAL_CALLS`.
    pub fingerprint: u64,
    /// Name of the conversation; empty for a conversation of the task's own.
    pub session: String,
    /// Tasks that must end first.
    pub after: Vec<TaskId>,
    /// True if these tasks need not succeed.
    pub even_if_failed: bool,
    /// Most tasks of the batch that run at the same time; 0 for a single task.
    pub at_once: u32,
    /// Most attempts that may fail. With 1, the task never runs twice.
    pub failures_max: u32,
    /// True if the submitter has stated `failures_max`, although the number is the default.
    pub states_default_failures: bool,
    /// Longest time for one attempt, in milliseconds.
    pub attempt_ms: u64,
    /// Time from the submission until the deadline, in milliseconds.
    pub lifetime_ms: u64,
    /// The input files.
    pub inputs: Option<Box<TaskArchive>>,
    /// True if each attempt begins in an empty directory.
    pub clean_workspace: bool,
    /// Time for which the result stays, in milliseconds; 0 for the default.
    pub keep_ms: u64,
    /// Title for lists; empty for none.
    pub title: Box<str>,
    /// The latest question that has got this delegated task.
    pub question: Option<Question>,
    /// The group that the submitter has named; none for a single agent and for a batch.
    pub group: Option<Box<Group>>,
    /// True if the member of the task's session has left the group, whose queue now has the task.
    pub is_released: bool,
    /// Tasks with a higher priority begin first.
    pub priority: i32,
    /// The place for the result.
    pub tell: Option<Box<Tell>>,
    /// True if the task is held until an approval.
    pub needs_approval: bool,
    /// Set if the task is a bot's call of a tool, which the bot's node makes and no agent gets.
    /// The keyed number stands for the bot and its guest.
    pub call_for: Option<u64>,
}

impl TaskTerms {
    /// Most attempts that may fail unless the submitter states a number.
    pub const DEFAULT_FAILURES: u32 = 3;

    /// Returns the name of the submitter, as people know it.
    pub fn submitter_name(&self) -> &str {
        self.submitter.split_once('#').map_or(&self.submitter, |(name, _)| name)
    }

    /// Returns whether the submitter has stated `failures_max`, which then holds in an outage, too.
    pub fn are_failures_stated(&self) -> bool {
        self.states_default_failures || self.failures_max != Self::DEFAULT_FAILURES
    }

    /// Returns the time for which the result stays, in seconds.
    pub fn keep_seconds(&self) -> u64 {
        (if self.keep_ms == 0 { TASKS_REMEMBERED_MS } else { self.keep_ms }) / 1_000
    }

    /// Returns the cost of a task's change in records, which includes the index of predecessors.
    pub(crate) fn weight(&self) -> usize {
        1 + self.after.len() / 4
    }

    /// Returns the default terms.
    pub fn new(submitter: String) -> Self {
        Self {
            submitter,
            fingerprint: 0,
            group: None,
            is_released: false,
            priority: 0,
            tell: None,
            needs_approval: false,
            call_for: None,
            title: Box::default(),
            question: None,
            session: String::new(),
            after: Vec::new(),
            even_if_failed: false,
            at_once: 0,
            failures_max: Self::DEFAULT_FAILURES,
            states_default_failures: false,
            attempt_ms: 3_600 * 1_000,
            lifetime_ms: 24 * 3_600 * 1_000,
            inputs: None,
            clean_workspace: false,
            keep_ms: 0,
        }
    }

    /// Returns the group in whose queue the task waits for a member.
    pub fn shared_by(&self) -> Option<&Group> {
        self.group.as_deref().filter(|_| self.session.is_empty() || self.is_released)
    }
}

/// An attempt at a task. It ends at the latest with the process that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Node of the agent.
    pub node: NodeId,
    /// Epoch of that node.
    pub epoch: Epoch,
    /// Generation of the agent.
    pub generation: Generation,
    /// Process id of the agent; 0 if the attempt starts a resting agent.
    pub pid: u32,
    /// Number of restarts that the agent's owner had requested.
    pub restarts: u64,
    /// Revision at which the attempt began, which identifies the attempt.
    pub revision: Revision,
    /// Time at which the attempt began.
    pub started: Timestamp,
    /// True if a failure does not count against the task, because an outage is likely.
    pub is_probe: bool,
    /// True if an attempt of this generation has ended without proof that the agent has stopped.
    pub is_unconfirmed: bool,
}

/// The end of an attempt. Only after `NodeLost` may the agent still work on the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptEnd {
    /// The agent has replied.
    Replied,
    /// The agent has reported an error.
    Failed,
    /// The agent's process has ended.
    ProcessGone,
    /// The agent's node has lost its lease, or takes no calls.
    NodeLost,
    /// The agent has stopped because the task was cancelled or took too long.
    Stopped,
    /// The agent has certainly not acted on the task.
    Undelivered,
    /// The agent has not got the task, because the inputs or an earlier result could not be read.
    FilesMissing,
}

/// The place of a task among the tasks that agents have submitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delegation {
    /// The agent that has submitted the task.
    pub caller: AgentId,
    /// The task on which that agent worked then.
    pub parent: Option<TaskId>,
    /// The first task of the chain.
    pub root: TaskId,
    /// Number of delegations in the chain, from 1.
    pub depth: u32,
}

/// A task, without its texts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// Its id.
    pub id: TaskId,
    /// Its position among all submissions. Later tasks have higher numbers.
    pub serial: u64,
    /// The agent that does the task. While the task waits for a group, only the fleet counts.
    pub agent: AgentId,
    /// Its terms, which the tasks of a batch share.
    pub terms: Arc<TaskTerms>,
    /// None unless an agent has submitted the task.
    pub delegation: Option<Delegation>,
    /// Number of delegated tasks with this task as their root.
    pub descendants: u32,
    /// True if the task has ended, and a sweep must still end the tasks that depend on it.
    pub is_cascading: bool,
    /// Its state.
    pub state: TaskState,
    /// Reason why the task has not succeeded, or why its latest attempt has not.
    pub reason: Option<TaskReason>,
    /// Reason why the running task is being cancelled.
    pub cancel_reason: Option<TaskReason>,
    /// The latest attempt.
    pub attempt: Option<Attempt>,
    /// Number of attempts that have begun. A call of a tool has 1 once the call may have left.
    pub attempts: u32,
    /// Number of attempts that count as failed.
    pub failures: u32,
    /// Number of probes that have failed.
    pub excused: u32,
    /// Number of the agent's attempts in a row that had failed, up to this task's latest attempt.
    /// From `RULES_OF_QUEUES` on, only that attempt counts here, and the agent has the sum.
    pub agent_failures: u32,
    /// True if another node has the files of the successful attempt.
    pub is_copied: bool,
    /// True if the reply was longer than the stored result.
    pub is_cut: bool,
    /// The whole reply and its files in the HOME of the agent.
    pub result: Option<Box<TaskArchive>>,
    /// Time of the submission.
    pub created: Timestamp,
    /// Earliest time for the next attempt.
    pub not_before: Timestamp,
    /// Time at which the task fails unless it has ended.
    pub deadline: Timestamp,
    /// Time of its end; 0 while it is open.
    pub ended: Timestamp,
    /// Tokens and cost of the attempts that have ended; none if unknown.
    pub usage: Option<Box<TokenCounts>>,
    /// Set once the leader has dealt with [`TaskTerms::tell`].
    pub told: Option<Box<Told>>,
    /// See [`TaskTerms::needs_approval`].
    pub approval: Option<Box<Approval>>,
}

impl Task {
    /// Returns whether the task waits or runs.
    pub fn is_open(&self) -> bool {
        matches!(self.state, TaskState::Waiting | TaskState::Running)
    }

    /// Returns whether the task waits for a decision.
    pub fn is_held(&self) -> bool {
        self.terms.needs_approval && self.approval.is_none() && self.is_open()
    }

    /// Returns whether the task is a bot's call of a tool.
    pub fn is_call(&self) -> bool {
        self.terms.call_for.is_some()
    }

    /// Returns whether the task is a call that the leader must still have made.
    pub fn is_approved_call(&self) -> bool {
        self.is_call() && self.approval.is_some() && self.is_open()
    }

    /// Returns whether the task is a call that has ended, and that may or may not have been done.
    pub fn is_in_doubt(&self) -> bool {
        // A recovered state may lack both the approval and the call.
        self.is_call()
            && matches!(self.reason, Some(TaskReason::OutcomeUnknown | TaskReason::Recovered))
    }

    /// Returns whether the leader must still pass the result on. A guest hears of any end.
    pub fn is_untold(&self) -> bool {
        let has_result: bool = self.state == TaskState::Succeeded && self.terms.tell.is_some();
        (has_result || self.is_call() && !self.is_open()) && self.told.is_none()
    }

    /// Returns the time at which the result of a succeeded task expires.
    pub fn result_expiry(&self) -> Timestamp {
        self.ended.plus_ms(self.terms.keep_seconds() * 1_000)
    }

    /// Returns whether the task has a result that has expired at the time `now`.
    pub fn is_result_expired(&self, now: Timestamp) -> bool {
        self.state == TaskState::Succeeded && self.result_expiry() <= now
    }

    /// Returns the number of files in the result.
    pub fn count_result_files(&self) -> u32 {
        self.result.as_ref().map_or(0, |it| it.files)
    }

    /// Returns the time from which the record ages, so that the record lasts as long as the result.
    pub fn remembered_from(&self) -> Timestamp {
        self.ended.plus_ms(self.terms.keep_ms.saturating_sub(TASKS_REMEMBERED_MS))
    }

    /// Returns the task that has delegated this task.
    pub fn parent(&self) -> Option<TaskId> {
        self.delegation.as_ref()?.parent
    }

    /// Returns whether the running attempt must stop at the time `now`.
    pub fn must_stop(&self, now: Timestamp) -> bool {
        let is_overdue = |attempt: Attempt| attempt.started.plus_ms(self.terms.attempt_ms) <= now;
        self.cancel_reason.is_some() || self.deadline <= now || self.attempt.is_some_and(is_overdue)
    }

    /// Returns the group that the submitter has named.
    pub fn group(&self) -> Option<&Group> {
        self.terms.group.as_deref()
    }

    /// Returns the group in whose queue the task waits for a member.
    pub fn shared_by(&self) -> Option<&Group> {
        self.terms.shared_by()
    }

    /// Returns the group for whose next free member the task waits.
    pub fn waits_in(&self) -> Option<&Group> {
        self.shared_by().filter(|_| self.state == TaskState::Waiting)
    }

    /// Returns whether a filter covers the task. The fleet of the filter does not count.
    ///
    /// A task that waits for a group needs a filter that covers the whole group.
    pub fn is_for(&self, filter: &Group) -> bool {
        let Some(group) = self.waits_in() else { return filter.contains(&self.agent.agent) };
        filter.pattern().split_once('*').is_some_and(|(start, end)| {
            group.pattern().starts_with(start) && group.pattern().ends_with(end)
        })
    }

    /// Returns the place of the task in its queue. The lowest rank begins first.
    pub fn rank(&self) -> (Reverse<i32>, u64) {
        (Reverse(self.terms.priority), self.serial)
    }
}

/// Identifies a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TextKey {
    /// The prompt of a submission.
    Prompt(TaskId),
    /// The result of a task.
    Result(TaskId),
}

/// A prompt or a result. Texts are separate records, so that a new state of a task writes no text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskText {
    /// Identifies the text.
    pub key: TextKey,
    /// Fleet of the task.
    pub fleet: FleetName,
    /// The encrypted text, which voters can open.
    pub sealed: Arc<[u8]>,
    /// Time at which the text was stored, or at which the last open task stopped needing it.
    pub released: Timestamp,
}
