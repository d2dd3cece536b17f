//! Decides when a planned move or restart may end the process of an agent.
//!
//! # Problem
//! A stopping agent finishes its work and takes no new messages, so one long turn silences the
//! agent for everybody. A moved agent also stays down until its next node has the whole HOME.
//!
//! # Choice
//! The leader waits before it commits the move or the restart, so the agent keeps serving, and a
//! stop, a fence or a shutdown has no wait to cancel. [`CatchUp`] judges the copy on the next node,
//! and [`Patience`] limits the wait for the agent's work.

use alloc::{format, string::String};

use fleet_types::TaskId;

/// Largest age of a copy that leaves little to fetch, in milliseconds.
const CURRENT_MS: u64 = 2_000;
/// Longest time for a quick round of a copy, in milliseconds.
const QUICK_MS: u64 = CURRENT_MS / 2;
/// Number of slow rounds in a row after which further rounds would not leave less to fetch.
const SLOW_ROUNDS_MAX: u32 = 3;

/// The rounds of a copy since a move was requested. All times count from that request.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatchUp {
    /// Time at which the leader heard of the last counted round, in milliseconds.
    counted_ms: u64,
    /// Number of slow rounds since the last quick round.
    slow_rounds: u32,
}

impl CatchUp {
    /// Notes a report on the copy, whose last complete round began `age_ms` ago.
    pub fn note(&mut self, waited_ms: u64, age_ms: u64) {
        if waited_ms.checked_sub(age_ms).is_some_and(|began_ms| began_ms >= self.counted_ms) {
            self.counted_ms = waited_ms;
            self.slow_rounds = if age_ms > QUICK_MS { self.slow_rounds + 1 } else { 0 };
        }
    }

    /// Returns whether the last round began after the request, and left as little as possible.
    pub fn is_current(self, waited_ms: u64, age_ms: u64) -> bool {
        age_ms <= waited_ms && (age_ms <= CURRENT_MS || self.slow_rounds >= SLOW_ROUNDS_MAX)
    }
}

/// The work that the end of an agent's process would interrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// The agent has nothing to do.
    Idle,
    /// The leader has no recent answer from the agent's host.
    Unknown,
    /// The agent runs a task.
    Task(TaskId),
    /// The agent's host has described other work with these words.
    Other(String),
}

/// The longest waits for the work of an agent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Patience {
    /// Longest wait for a task, in milliseconds.
    pub task_ms: u64,
    /// Longest wait for other work, in milliseconds.
    pub idle_ms: u64,
}

impl Patience {
    /// Describes the wait in words that follow the agent's name; none if the process may end.
    pub fn awaited(self, work: &Work, waited_ms: u64) -> Option<String> {
        let (limit_ms, subject): (u64, String) = match work {
            Work::Idle => return None,
            Work::Unknown => (self.idle_ms, "its work, if there is any".into()),
            Work::Task(task) => (self.task_ms, format!("its task {task}")),
            Work::Other(words) => (self.idle_ms, format!("its work ({words})")),
        };
        let limit_s: u64 = limit_ms.div_ceil(1_000);
        (waited_ms < limit_ms).then(|| format!("first finishes {subject}, for at most {limit_s} s"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges each report, which is the time since the request and the age of the copy.
    fn judge<const N: usize>(reports: [(u64, u64); N]) -> [bool; N] {
        let mut rounds = CatchUp::default();
        reports.map(|(waited_ms, age_ms)| {
            rounds.note(waited_ms, age_ms);
            rounds.is_current(waited_ms, age_ms)
        })
    }

    #[test]
    fn many_new_files_need_a_second_round() {
        let before_the_request = (0, 300);
        let long_round = (40_000, 39_900);
        let reports = [before_the_request, long_round, (40_200, 40_100), (41_000, 400)];
        assert_eq!(judge(reports), [false, false, false, true]);
    }

    #[test]
    fn a_home_whose_rounds_stay_slow_moves_after_three_rounds() {
        let reports = [(5_000, 5_000), (6_000, 6_000), (10_000, 5_000), (15_000, 5_000)];
        assert_eq!(judge(reports), [false, false, false, true]);
    }

    #[test]
    fn a_copy_that_falls_behind_during_the_wait_is_not_current() {
        let reports = [(100, 50), (700, 50), (1_300, 50), (9_000, 7_750), (20_000, 18_000)];
        assert_eq!(judge(reports), [true, true, true, false, false]);
    }
}
