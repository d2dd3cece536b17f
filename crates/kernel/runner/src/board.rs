//! Keeps the turns that wait or run, and the results of earlier ones.
//!
//! A daemon that has restarted sends its request again. The request then joins its turn or gets the
//! kept result, so that the program runs once.

use std::{
    collections::VecDeque,
    mem,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use fleet_runner::{ReplyDetails, TOO_MANY, TaskOptions};
use serde::Deserialize;

use crate::spool::REPLY_BYTES_MAX;

/// Most turns that wait.
const WAITING_MAX: usize = 64;
/// Most results that are kept.
const RESULTS_MAX: usize = 1_000;
/// Largest size of all kept results, in bytes.
const RESULTS_BYTES_MAX: usize = 4 << 20;
/// Most output that waits for a caller, in bytes.
const UNSENT_BYTES_MAX: usize = 4 << 20;
/// Reason of a turn that a caller has cancelled.
pub const CANCELLED: &str = "the request was cancelled";

/// The end of a turn.
#[derive(Clone)]
pub struct Outcome {
    /// The reply, or the reason why there is none.
    pub text: Result<String, String>,
    pub details: ReplyDetails,
}

impl Outcome {
    pub fn failed(why: String) -> Self {
        Self { text: Err(why), details: ReplyDetails::default() }
    }
}

/// A message for the program.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Message {
    /// Id of the request; empty for a request that nobody repeats.
    pub request: String,
    pub session: String,
    /// Name of an inner agent, which no program has.
    pub to: String,
    pub text: String,
    /// True if the caller wants the program's output while the program runs.
    pub log: bool,
    /// True if a caller without `log` wants the text of the reply while the program writes.
    pub stream: bool,
    pub task: TaskOptions,
    /// Last arguments of the program, which name the images of the message.
    pub arguments: Vec<String>,
    /// Longest run time; 0 means no limit.
    pub seconds_max: u64,
}

#[derive(Default)]
struct Progress {
    /// The log that no caller has taken yet, or the whole streamed text.
    unsent: String,
    /// Bytes of output that found no room after `unsent`.
    dropped: usize,
    is_cancelled: bool,
    outcome: Option<Outcome>,
}

/// One turn.
#[derive(Default)]
pub struct Job {
    pub message: Message,
    /// Time at which the turn began to wait.
    pub arrived: Option<Instant>,
    progress: Mutex<Progress>,
    changed: Condvar,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Job {
    fn ended(outcome: Outcome) -> Arc<Self> {
        let job = Self::default();
        job.end(outcome);
        Arc::new(job)
    }

    fn end(&self, outcome: Outcome) {
        lock(&self.progress).outcome = Some(outcome);
        self.changed.notify_all();
    }

    pub fn is_cancelled(&self) -> bool {
        lock(&self.progress).is_cancelled
    }

    /// Keeps output of the program for the caller.
    pub fn print(&self, text: &str) {
        let most: usize = if self.message.log { UNSENT_BYTES_MAX } else { REPLY_BYTES_MAX };
        let mut progress = lock(&self.progress);
        if progress.dropped > 0 || progress.unsent.len() + text.len() > most {
            progress.dropped += text.len();
        } else {
            progress.unsent.push_str(text);
        }
        self.changed.notify_all();
    }

    /// Waits at most `time` for news. Returns the new output, and the outcome if there is one.
    ///
    /// `streamed` counts the bytes of text that this caller has got, so that a repeated request
    /// gets the text from its beginning.
    pub fn news(&self, time: Duration, streamed: &mut usize) -> (String, Option<Outcome>) {
        let is_quiet = |it: &mut Progress| it.outcome.is_none() && it.unsent.len() == *streamed;
        let waited = self.changed.wait_timeout_while(lock(&self.progress), time, is_quiet);
        let (mut progress, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if !self.message.log {
            let start: usize = mem::replace(streamed, progress.unsent.len());
            return (progress.unsent[start..].into(), progress.outcome.clone());
        }
        let mut output = mem::take(&mut progress.unsent);
        let dropped = mem::take(&mut progress.dropped);
        if dropped > 0 {
            output.push_str(&format!("\n[{dropped} bytes of output are left out]\n"));
        }
        (output, progress.outcome.clone())
    }

    fn wait_for_end(&self) {
        drop(self.changed.wait_while(lock(&self.progress), |it| it.outcome.is_none()));
    }
}

#[derive(Default)]
struct Turns {
    running: Option<Arc<Job>>,
    waiting: VecDeque<Arc<Job>>,
    /// Results by request id, the oldest first.
    results: VecDeque<(String, Outcome)>,
}

impl Turns {
    fn result(&self, request: &str) -> Option<&Outcome> {
        self.results.iter().find(|(id, _)| id == request).map(|(_, outcome)| outcome)
    }

    fn keep(&mut self, request: &str, outcome: Outcome) {
        if request.is_empty() || self.result(request).is_some() {
            return;
        }
        self.results.push_back((request.to_owned(), outcome));
        let size = |(id, outcome): &(String, Outcome)| -> usize {
            let (Ok(text) | Err(text)) = &outcome.text;
            id.len() + text.len()
        };
        let mut bytes: usize = self.results.iter().map(size).sum();
        while self.results.len() > RESULTS_MAX || bytes > RESULTS_BYTES_MAX {
            bytes -= self.results.pop_front().as_ref().map_or(0, size);
        }
    }
}

/// All turns of the agent.
#[derive(Default)]
pub struct Board {
    turns: Mutex<Turns>,
    added: Condvar,
}

impl Board {
    /// Returns the turn for a message: the earlier one with the same request id, or a new one.
    pub fn submit(&self, message: Message) -> Arc<Job> {
        let mut turns = lock(&self.turns);
        let request = &message.request;
        let mut open = turns.running.iter().chain(&turns.waiting);
        if let Some(job) = open.find(|job| !request.is_empty() && job.message.request == *request) {
            return job.clone();
        }
        if let Some(outcome) = turns.result(request) {
            return Job::ended(outcome.clone());
        }
        if !message.to.is_empty() {
            let why = format!("to {:?}: it has no agents inside; leave `to` out", message.to);
            return Job::ended(Outcome::failed(why));
        }
        if turns.waiting.len() >= WAITING_MAX {
            return Job::ended(Outcome::failed(format!(
                "{TOO_MANY} ({WAITING_MAX}): send this one later"
            )));
        }
        let job = Arc::new(Job { message, arrived: Some(Instant::now()), ..Job::default() });
        turns.waiting.push_back(job.clone());
        self.added.notify_one();
        job
    }

    /// Waits for the next turn, which then counts as running.
    pub fn next(&self) -> Arc<Job> {
        let mut turns = lock(&self.turns);
        loop {
            if let Some(job) = turns.waiting.pop_front() {
                turns.running = Some(job.clone());
                return job;
            }
            turns = self.added.wait(turns).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Ends the running turn, whose processes have all ended.
    pub fn finish(&self, job: &Job, outcome: Outcome) {
        let mut turns = lock(&self.turns);
        turns.running = None;
        turns.keep(&job.message.request, outcome.clone());
        job.end(outcome);
    }

    /// Cancels a request, and returns when no process works on it.
    ///
    /// An unknown request is noted as cancelled, because it may still be on its way.
    pub fn cancel(&self, request: &str) {
        let mut turns = lock(&self.turns);
        if let Some(job) = turns.running.clone().filter(|job| job.message.request == request) {
            drop(turns);
            lock(&job.progress).is_cancelled = true;
            return job.wait_for_end();
        }
        let place = turns.waiting.iter().position(|job| job.message.request == request);
        if let Some(job) = place.and_then(|place| turns.waiting.remove(place)) {
            job.end(Outcome::failed(CANCELLED.into()));
        }
        turns.keep(request, Outcome::failed(CANCELLED.into()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_results_go_first() {
        let mut turns = Turns::default();
        (0..=RESULTS_MAX).for_each(|n| turns.keep(&n.to_string(), Outcome::failed(String::new())));
        assert!(turns.result("0").is_none() && turns.result("1").is_some());
        turns.keep("large", Outcome::failed("x".repeat(3 << 20)));
        turns.keep("larger", Outcome::failed("x".repeat(3 << 20)));
        assert_eq!(turns.results.len(), 1);
    }

    #[test]
    fn a_full_queue_refuses_for_now() {
        let board = Board::default();
        let outcome = || board.submit(Message::default()).news(Duration::ZERO, &mut 0).1;
        assert!((0..WAITING_MAX).all(|_| outcome().is_none()));
        assert!(outcome().unwrap().text.unwrap_err().contains(TOO_MANY));
    }
}
