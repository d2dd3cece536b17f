//! Stops an agent in three stages, so that it loses neither a call nor its data.
//!
//! 1. New calls wait elsewhere, and open ones end. Only a planned stop has this stage.
//! 2. The main process gets the stop signal.
//! 3. The processes that outlive the main one get the signal.
//!
//! Each stage has a deadline. The first one leads to the next stage, and the others to SIGKILL.

use alloc::{format, string::String, vec::Vec};

use super::{Action, Cure, Life, Next, State};

/// Longest wait for open calls unless the agent states a longer time, in milliseconds. A bot gives
/// its call of a tool up after this time.
pub const CALLS_TIMEOUT_MS: u64 = 45_000;

/// Longest drain time of an agent that does not answer its liveness probe, in milliseconds. Such an
/// agent most likely does not react to a signal either.
const DEAF_STOP_MS: u64 = 30_000;

/// Time that remains for leftovers after a main process that has used its time up, in milliseconds.
const LEFTOVERS_MIN_MS: u64 = 5_000;

/// The part of an agent that a stop waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStage {
    /// The open calls.
    Calls,
    /// The main process, which has got the signal.
    Main,
    /// The processes that have outlived the main one, and have got the signal.
    Leftovers,
}

/// A stop in progress. The daemon stores it, so that the next daemon repeats no signal and keeps
/// the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stop {
    /// The present stage.
    pub stage: StopStage,
    /// Start of the stage, in milliseconds.
    pub since_ms: u64,
    /// End of the stage's time, in milliseconds.
    pub deadline_ms: u64,
}

impl Stop {
    /// Returns whether the stop ends as soon as the control group is empty.
    pub fn awaits_leftovers(self) -> bool {
        self.stage == StopStage::Leftovers
    }
}

impl Life {
    /// Returns the stop that is in progress.
    pub fn stop_in_progress(&self) -> Option<Stop> {
        let deadline_ms: u64 = self.deadline_ms.filter(|_| self.state == State::Stopping)?;
        Some(Stop { stage: self.stage, since_ms: self.since_ms, deadline_ms })
    }

    /// Returns why a planned stop has needed SIGKILL. Each kill is reported only once.
    pub fn take_kill(&mut self) -> Option<String> {
        self.kill.take()
    }

    /// Returns the number of the signal that asks the agent to end.
    pub fn stop_signal(&self) -> i32 {
        self.policy.stop_signal
    }

    fn enter_stage(&mut self, stage: StopStage, now_ms: u64, deadline_ms: u64) {
        self.enter(State::Stopping, now_ms);
        (self.stage, self.deadline_ms) = (stage, Some(deadline_ms));
    }

    /// Lets a shorter time count for the stop in progress, so that nobody has to wait for an hour
    /// that was stated by mistake.
    pub(super) fn shorten_stop(&mut self) {
        let Some(stop) = self.stop_in_progress() else { return };
        let allowed_ms: u64 = match stop.stage {
            StopStage::Calls => self.policy.calls_timeout_ms,
            StopStage::Main => self.policy.stop_timeout_ms,
            StopStage::Leftovers => self.policy.leftover_timeout_ms.max(LEFTOVERS_MIN_MS),
        };
        self.deadline_ms = Some(stop.deadline_ms.min(stop.since_ms + allowed_ms));
    }

    pub(super) fn stop_as_planned(&mut self, next: Next, now_ms: u64, actions: &mut Vec<Action>) {
        let serves: bool = matches!(self.state, State::Ready | State::Unready);
        if !serves || self.policy.calls_timeout_ms == 0 {
            return self.stop(next, now_ms, actions);
        }
        self.next = next;
        self.enter_stage(StopStage::Calls, now_ms, now_ms + self.policy.calls_timeout_ms);
        actions.push(Action::FinishCalls);
    }

    pub(super) fn stop(&mut self, next: Next, now_ms: u64, actions: &mut Vec<Action>) {
        self.release(actions);
        self.next = next;
        self.enter_stage(StopStage::Main, now_ms, now_ms + self.policy.stop_timeout_ms);
        actions.push(Action::Terminate);
    }

    /// Stops an agent that no longer works, which counts as a crash.
    pub(super) fn stop_deaf(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        self.ended = true;
        let next: Next = self.crashed(Cure::Restart, now_ms);
        self.stop(next, now_ms, actions);
        self.deadline_ms = Some(now_ms + self.policy.stop_timeout_ms.min(DEAF_STOP_MS));
    }

    /// Continues a stop. A new start follows, unless the agent is unwanted by then or has failed
    /// too often.
    pub(super) fn on_stop_adopted(&mut self, stop: Stop) {
        if self.probed() || self.state == State::Repairing {
            self.next = Next::Start;
            if let Some((why, next)) = self.failure.take() {
                (self.message, self.next) = (why, next);
                (self.ended, self.is_curable) = (true, next == Next::Park);
            }
            self.enter_stage(stop.stage, stop.since_ms, stop.deadline_ms);
            self.shorten_stop();
        }
    }

    pub(super) fn on_calls_ended(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        if self.state == State::Stopping && self.stage == StopStage::Calls {
            self.stop(self.next, now_ms, actions);
        }
    }

    pub(super) fn on_main_stopped(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let own_ms: u64 = self.policy.leftover_timeout_ms;
        let main_end_ms: u64 = match self.stage {
            // An adopted stop learns of the exit a second time.
            StopStage::Leftovers => return,
            _ if own_ms == 0 => return self.empty(self.next, now_ms, actions),
            StopStage::Calls => now_ms + self.policy.stop_timeout_ms,
            StopStage::Main => self.deadline_ms.unwrap_or(now_ms),
        };
        let latest_ms: u64 = main_end_ms.max(now_ms + LEFTOVERS_MIN_MS);
        self.enter_stage(StopStage::Leftovers, now_ms, latest_ms.min(now_ms + own_ms));
        actions.push(Action::TerminateLeftovers);
    }

    pub(super) fn on_stop_overdue(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let who: &str = match self.stage {
            StopStage::Calls => return self.stop(self.next, now_ms, actions),
            StopStage::Main => "its main process",
            StopStage::Leftovers => "a process that outlived the main one",
        };
        // The end of a broken agent has an event of its own.
        if matches!(self.next, Next::Stop | Next::Start) {
            let seconds: u64 = (now_ms.saturating_sub(self.since_ms) + 500) / 1_000;
            self.kill = Some(format!("{who} still ran {seconds} s after the stop signal"));
        }
        self.empty(self.next, now_ms, actions);
    }
}
