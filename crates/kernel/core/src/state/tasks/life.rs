//! Stores tasks, and ends their attempts.

use alloc::boxed::Box;

use fleet_types::{AgentId, Timestamp};

use crate::{
    model::{Agent, AttemptEnd, Desired, Evidence, Task, TaskReason, TaskState},
    state::State,
};

/// Pause after the first failed attempt, in milliseconds. Each further pause is four times as long.
const FIRST_PAUSE_MS: u64 = 2_000;
/// Shortest time between two attempts that only start a resting agent, in milliseconds.
const START_PAUSE_MS: u64 = 250;
/// Longest pause between two attempts, in milliseconds.
pub(super) const PAUSE_MAX_MS: u64 = 600_000;
/// Longest pause after a failed probe, in milliseconds.
const PROBE_PAUSE_MAX_MS: u64 = 30_000;

impl State {
    /// Adds or replaces a task.
    pub(crate) fn put_task(&mut self, task: Task, at: Timestamp) {
        let old = self.tables.tasks.get(&task.id);
        let was_open = old.is_some_and(|old| old.is_open());
        old.into_iter().for_each(|old| self.task_index.note(old, false));
        self.task_index.note(&task, true);
        if was_open != task.is_open() {
            self.note_needs(&task, at);
        }
        self.tables.tasks.insert(task.id, Box::new(task));
    }

    /// Returns the serial number for the next task.
    pub(crate) fn next_task_serial(&self) -> u64 {
        self.task_index.by_serial.last_key_value().map_or(0, |(last, _)| last + 1)
    }

    /// Returns whether the cluster itself has ended the process that worked on a task.
    fn is_interrupted(&self, task: &Task) -> bool {
        self.agent(&task.agent).zip(task.attempt).is_some_and(|(agent, attempt)| {
            agent.placement.as_ref().is_some_and(|placement| placement.evicting)
                || agent.desired == Desired::Stopped
                || agent.restarts != attempt.restarts
                || agent.rolled > attempt.revision
        })
    }

    /// Returns the reason for an attempt that has ended without a reply.
    fn reason_of(&self, task: &Task, end: AttemptEnd) -> TaskReason {
        let agent = self.agent(&task.agent);
        match end {
            _ if agent.is_none_or(Agent::is_ending) => {
                match task.shared_by().and_then(|group| self.members_of(group).next()) {
                    Some(_) => TaskReason::Interrupted,
                    None => TaskReason::AgentDeleted,
                }
            }
            AttemptEnd::Stopped => TaskReason::TimedOut,
            AttemptEnd::NodeLost => TaskReason::NodeLost,
            AttemptEnd::FilesMissing => TaskReason::FilesMissing,
            AttemptEnd::Failed => TaskReason::AgentFailed,
            _ if self.is_interrupted(task) => TaskReason::Interrupted,
            _ => TaskReason::AgentEnded,
        }
    }

    /// Ends the attempt of a running task. The task then ends, or waits for its next attempt.
    pub(crate) fn end_attempt(&mut self, mut task: Task, end: AttemptEnd, at: Timestamp) {
        let id = task.id;
        let cancel_reason = task.cancel_reason.take();
        if end == AttemptEnd::Replied {
            let state = TaskState::Succeeded;
            self.put_task(Task { state, reason: None, agent_failures: 0, ended: at, ..task }, at);
            return;
        }
        task.state = TaskState::Waiting;
        let reason = self.reason_of(&task, end);
        let mut last_reason = cancel_reason;
        if end == AttemptEnd::Undelivered {
            task.attempts -= 1;
            // An attempt without a process has only started its resting agent.
            let start = task.attempt.filter(|attempt| attempt.pid == 0);
            task.not_before =
                start.map_or(at.plus_ms(FIRST_PAUSE_MS), |it| it.started.plus_ms(START_PAUSE_MS));
        } else if cancel_reason.is_none() {
            use TaskReason::{AgentDeleted, AgentEnded, AgentFailed, Interrupted, TimedOut};
            task.reason = Some(reason);
            task.agent_failures += u32::from(matches!(reason, AgentFailed | AgentEnded | TimedOut));
            if reason != Interrupted && task.attempt.is_some_and(|attempt| attempt.is_probe) {
                let pause_ms: u64 =
                    FIRST_PAUSE_MS.saturating_mul(2_u64.saturating_pow(task.excused));
                task.not_before = at.plus_ms(pause_ms.min(PROBE_PAUSE_MAX_MS));
                task.excused += 1;
            } else if reason != Interrupted || task.terms.failures_max == 1 {
                let pause_ms = FIRST_PAUSE_MS.saturating_mul(4_u64.saturating_pow(task.failures));
                task.not_before = at.plus_ms(pause_ms.min(PAUSE_MAX_MS));
                task.failures += 1;
            }
            let is_last = task.failures >= task.terms.failures_max || reason == AgentDeleted;
            last_reason = is_last.then_some(reason);
        }
        if cancel_reason.is_none() && task.deadline <= at {
            last_reason = Some(TaskReason::DeadlinePassed);
        }
        self.put_task(task, at);
        if let Some(reason) = last_reason {
            self.abandon_task(id, reason, at);
        }
    }

    /// Ends the attempt of an agent that loses its placement with this evidence.
    pub(in crate::state) fn lose_attempt_of(
        &mut self,
        agent: &AgentId,
        evidence: &Evidence,
        at: Timestamp,
    ) {
        let Some(task) = self.running_task(agent).cloned() else { return };
        let is_orderly = *evidence == Evidence::ConfirmedEmpty;
        let end = if is_orderly { AttemptEnd::ProcessGone } else { AttemptEnd::NodeLost };
        self.end_attempt(task, end, at);
    }
}
