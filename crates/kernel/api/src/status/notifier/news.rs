//! Decides which problems a target must hear of, and which ends of problems.
//!
//! One cause often raises several problems within some seconds. So when one problem is due, all
//! that are half way there go into the same message.

use std::collections::{BTreeMap, BTreeSet};

use fleet_core::model::ToldProblem;
use fleet_proto::{
    problems,
    problems::reasons,
    v1::{Problem, problem::Severity},
};
use fleet_types::Timestamp;

const HOUR_MS: u64 = 3_600_000;

/// Time after the first message about a critical problem until its first reminder, in milliseconds.
const FIRST_REMINDER_MS: u64 = 4 * HOUR_MS;

/// Time between other reminders, in milliseconds.
const REMINDER_MS: u64 = 24 * HOUR_MS;

/// Longest time between two messages about failed tasks, in milliseconds. It is shorter than the
/// hour for which the status counts a failed task, so that no failure goes untold.
const RECURRENCE_MAX_MS: u64 = 45 * 60_000;

/// The reason and the subject of a problem.
pub(super) type Key = (String, String);

/// The times for which a problem must last, and must be gone, in milliseconds.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    pub(super) after_ms: u64,
    pub(super) calm_ms: u64,
}

/// The content of one message.
#[derive(Debug, Default)]
pub(super) struct News {
    /// Problems that are new or still open, the most urgent first.
    pub(super) open: Vec<Problem>,
    /// Problems that have ended.
    pub(super) over: Vec<ToldProblem>,
    /// The open problems that the target has heard of once it has the message.
    pub(super) told: Vec<ToldProblem>,
}

/// Finds the news for one target.
#[derive(Default)]
pub(super) struct Editor {
    /// Time since which each told problem has been gone.
    gone: BTreeMap<Key, Timestamp>,
}

pub(in crate::status) fn time_of(time: prost_types::Timestamp) -> Timestamp {
    let milliseconds: i64 = time.seconds * 1_000 + i64::from(time.nanos) / 1_000_000;
    Timestamp(u64::try_from(milliseconds).unwrap_or(0))
}

pub(super) fn start_of(problem: &Problem) -> Timestamp {
    time_of(problem.start_time.unwrap_or_default())
}

pub(super) fn key(told: &ToldProblem) -> Key {
    (told.reason.clone(), told.subject.clone())
}

/// Returns the reason and the subject of a told problem.
pub(super) fn identity(told: &ToldProblem) -> (&str, &str) {
    (&told.reason, &told.subject)
}

/// Returns for how long an open problem has waited for a message, and for how long it must.
fn wait(
    problem: &Problem,
    told: Option<&ToldProblem>,
    patience: Patience,
    now: Timestamp,
) -> (u64, u64) {
    let Some(told) = told else {
        let needed_ms: u64 = match problem.reason.as_str() {
            // Two live copies of a session harm each other with every message.
            reasons::AGENT_RUNS_TWICE => 0,
            // The next time may hide a skipped time after a minute.
            reasons::SCHEDULE_FAILING => patience.after_ms / 2,
            _ => patience.after_ms,
        };
        return (now.0.saturating_sub(start_of(problem).0), needed_ms);
    };
    if problem.last_time.is_some_and(|last| time_of(last) > told.told) {
        // The pause doubles with each message, so that steady failures flood no chat.
        let pause_ms: u64 = told.told.0.saturating_sub(told.since.0).max(patience.calm_ms);
        return (now.0.saturating_sub(told.told.0), pause_ms.min(RECURRENCE_MAX_MS));
    }
    let is_first = told.told < told.since.plus_ms(FIRST_REMINDER_MS);
    let is_urgent = is_first && problem.severity() == Severity::Critical;
    (now.0.saturating_sub(told.told.0), if is_urgent { FIRST_REMINDER_MS } else { REMINDER_MS })
}

/// Returns the items that have waited for half of their time, if any has waited for all of it.
fn due<T>(items: Vec<(T, (u64, u64))>) -> Vec<T> {
    let is_due = items.iter().any(|(_, (waited, needed))| waited >= needed);
    let nearly = items.into_iter().filter(|(_, (waited, needed))| is_due && 2 * waited >= *needed);
    nearly.map(|(item, _)| item).collect()
}

impl Editor {
    /// Returns the next message; none if nothing is due.
    ///
    /// `may_last` says whether a told problem may still exist although `problems` lacks it.
    pub(super) fn news(
        &mut self,
        problems: &[&Problem],
        told: &[ToldProblem],
        may_last: impl Fn(&ToldProblem) -> bool,
        patience: Patience,
        now: Timestamp,
    ) -> Option<News> {
        let present: BTreeSet<(&str, &str)> = problems.iter().copied().map(problems::key).collect();
        let absent = told.iter().filter(|it| !present.contains(&identity(it)) && !may_last(it));
        let absent: Vec<&ToldProblem> = absent.collect();
        let since = |told: &ToldProblem| self.gone.get(&key(told)).copied().unwrap_or(now);
        self.gone = absent.iter().map(|told| (key(told), since(told))).collect();
        let calm =
            |told: &ToldProblem| (now.0.saturating_sub(self.gone[&key(told)].0), patience.calm_ms);
        let over = due(absent.into_iter().map(|told| (told.clone(), calm(told))).collect());

        let by_key: BTreeMap<(&str, &str), &ToldProblem> =
            told.iter().map(|it| (identity(it), it)).collect();
        let known = |problem: &Problem| by_key.get(&problems::key(problem)).copied();
        let serious = problems.iter().filter(|it| it.severity() != Severity::Hint);
        let waiting = serious.map(|it| (*it, wait(it, known(it), patience, now)));
        let mut open: Vec<Problem> = due(waiting.collect()).into_iter().cloned().collect();
        // The problems of a fleet have no description in a message, so two of them look the same.
        open.dedup_by(|a, b| {
            a.subject.starts_with("fleets/") && problems::key(a) == problems::key(b)
        });
        open.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        if open.is_empty() && over.is_empty() {
            return None;
        }

        let mut after: BTreeMap<Key, ToldProblem> =
            told.iter().map(|it| (key(it), it.clone())).collect();
        for ended in &over {
            after.remove(&key(ended));
        }
        for problem in &open {
            let Problem { reason, subject, title, .. } = problem.clone();
            let since = known(problem).map_or_else(|| start_of(problem), |told| told.since);
            let told = ToldProblem { reason, subject, title, since, told: now };
            after.insert(key(&told), told);
        }
        Some(News { open, over, told: after.into_values().collect() })
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::convert::api::timestamp;

    use super::*;

    /// Plays a history of problems, each with its first and its last second. Returns the second of
    /// each message, with its numbers of open and of ended problems.
    fn messages(history: &[(&str, u64, u64)], seconds: u64) -> Vec<(u64, usize, usize)> {
        let patience = Patience { after_ms: 60_000, calm_ms: 300_000 };
        let mut editor = Editor::default();
        let mut told = Vec::new();
        let mut sent = Vec::new();
        for second in (0..seconds).step_by(10) {
            let open = history.iter().filter(|(_, from, to)| (*from..*to).contains(&second));
            let problems = open.map(|(reason, from, _)| {
                let start_time = Some(timestamp(Timestamp(from * 1_000)));
                let mut problem =
                    Problem { reason: (*reason).into(), start_time, ..Problem::default() };
                fleet_proto::problems::complete(&mut problem, "x");
                problem
            });
            let problems: Vec<Problem> = problems.collect();
            let (problems, now) = (Vec::from_iter(&problems), Timestamp(second * 1_000));
            if let Some(news) = editor.news(&problems, &told, |_| false, patience, now) {
                sent.push((second, news.open.len(), news.over.len()));
                told = news.told;
            }
        }
        sent
    }

    #[test]
    fn one_cause_makes_one_message_and_one_at_its_end() {
        let loss =
            [("NODE_FENCED", 0, 100), ("NO_SPARE_VOTER", 10, 110), ("AGENT_UNREADY", 50, 90)];
        assert_eq!(messages(&loss, 1_000), [(60, 2, 0), (400, 0, 2)]);
    }

    #[test]
    fn short_problems_and_hints_wake_nobody() {
        assert_eq!(messages(&[("NODE_FENCED", 0, 50), ("NODE_DEGRADED", 0, 999)], 1_000), []);
        assert_eq!(messages(&[("AGENT_RUNS_TWICE", 20, 999)], 100), [(20, 1, 0)]);
    }

    #[test]
    fn a_flapping_problem_stays_open() {
        let flapping =
            [("NODE_FENCED", 0, 100), ("NODE_FENCED", 300, 400), ("NODE_FENCED", 600, 700)];
        assert_eq!(messages(&flapping, 2_000), [(60, 1, 0), (1_000, 0, 1)]);
    }

    #[test]
    fn reminders_come_after_four_hours_and_then_daily() {
        let sent = messages(&[("AGENT_PENDING", 0, u64::MAX)], 30 * 3_600);
        assert_eq!(sent, [(60, 1, 0), (14_460, 1, 0), (100_860, 1, 0)]);
    }
}
