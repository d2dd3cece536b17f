//! Decides how many resting members of a group the waiting tasks may start.
//!
//! # Problem
//! A start costs time and memory, and it is wasted if a running member is about to be free, or if
//! the tasks fail anyway. A long queue looks the same in both cases.
//!
//! # Choice
//! A pool grows by one member for each member that has shown that the work goes well, so it
//! doubles every few seconds. While several members fail, only a success counts as such a proof.
//! Everything follows from the state and the hosts' reports, so a new leader decides alike.

use fleet_types::{Group, Timestamp};

use super::Availability;
use crate::{
    model::{Agent, Streak, Task, TaskState},
    state::State,
};

/// Time for which a task waits for a running member, in milliseconds. A start takes about as long.
const WAIT_MS: u64 = 2_000;
/// Time after which an attempt seems to go well, and for which a success counts, in milliseconds.
const PROOF_MS: u64 = 5_000;
/// Longest time for which the start of one member delays further starts, in milliseconds.
const START_MAX_MS: u64 = 30_000;
/// Time for which a failure slows the growth, in milliseconds.
const FAILURE_MS: u64 = 120_000;
/// Factor by which the failures must multiply before they start one more member.
const FAILURES_FACTOR: u64 = 4;
/// Number of failing members that slow nothing, so that a task's third attempt finds another member.
const FAILING_MEMBERS_FREE: u32 = 2;

/// Returns whether a time lies less than `span_ms` back. A future time is from a wrong clock.
fn is_within(span_ms: u64, at: Timestamp, now: Timestamp) -> bool {
    at <= now && now < at.plus_ms(span_ms)
}

/// Returns the failures of a member, if the latest failure is recent.
pub(super) fn recent_streak(state: &State, agent: &Agent, now: Timestamp) -> Option<Streak> {
    state.streak_of(agent, now).filter(|streak| is_within(FAILURE_MS, streak.at, now))
}

/// Returns whether the failures of the running members should stop the growth of the pool.
///
/// The doubt passes ever more slowly, so that a few broken members cannot hide the healthy ones.
pub(super) fn is_in_doubt(
    state: &State,
    group: &Group,
    now: Timestamp,
    availability: &mut impl FnMut(&Agent) -> Availability,
) -> bool {
    // A member that is away cannot fail again, so a doubt about it would never pass.
    let streaks = state.members_of(group).filter_map(|it| {
        recent_streak(state, it, now).filter(|_| availability(it) != Availability::Away)
    });
    let (members, failures): (u32, u64) =
        streaks.fold((0, 0), |(count, sum), it| (count + 1, sum + u64::from(it.failures)));
    members > FAILING_MEMBERS_FREE && failures < FAILURES_FACTOR.saturating_pow(members - 1)
}

/// The starts that a group allows in one decision.
#[derive(Clone, Copy, Default)]
pub(super) struct Growth {
    /// Number of healthy members that may still start.
    pub(super) starts: usize,
    /// True if some member runs or starts.
    pub(super) is_awake: bool,
}

impl Growth {
    /// Judges the members of a group. `has_new_task` names those that have just got a task.
    pub(super) fn of(
        state: &State,
        group: &Group,
        now: Timestamp,
        availability: &mut impl FnMut(&Agent) -> Availability,
        has_new_task: impl Fn(&Agent) -> bool,
    ) -> Self {
        let is_in_doubt: bool = is_in_doubt(state, group, now, availability);
        let mut is_awake: bool = false;
        let mut proven: usize = 0;
        let mut unproven: usize = 0;
        for member in state.members_of(group).filter(|it| state.takes_tasks(it)) {
            let seen: Availability = availability(member);
            let runs: bool = matches!(seen, Availability::Free(_) | Availability::Busy);
            let attempt = state.running_task(&member.id).and_then(|task| task.attempt);
            let is_young = |span_ms| attempt.map(|it| is_within(span_ms, it.started, now));
            let is_success =
                |it: &Task| it.state == TaskState::Succeeded && is_within(PROOF_MS, it.ended, now);
            // The attempt that starts a member ends before the member's first real attempt begins.
            let latest = state.attempted_by(member).next().and_then(|task| task.attempt);
            let has_just_started: bool =
                latest.is_some_and(|it| it.pid == 0 && is_within(START_MAX_MS, it.started, now));
            let is_beginning: bool = has_new_task(member)
                || (has_just_started && seen == Availability::Busy)
                || is_young(if runs { PROOF_MS } else { START_MAX_MS })
                    .unwrap_or(seen == Availability::Starting);
            is_awake |= runs || is_beginning;
            if recent_streak(state, member, now).is_some() {
                continue;
            }
            if runs && state.attempted_by(member).take(2).any(is_success) {
                proven += 1;
            } else if is_beginning {
                unproven += 1;
            } else if runs && attempt.is_some() && !is_in_doubt {
                proven += 1;
            }
        }
        Self { starts: proven.max(usize::from(!is_in_doubt)).saturating_sub(unproven), is_awake }
    }

    /// Returns whether a task has waited long enough for the running members.
    pub(super) fn is_due(self, task: &Task, now: Timestamp) -> bool {
        !self.is_awake || !is_within(WAIT_MS, task.created, now)
    }
}
