//! Parks an agent, and tries it again if crashes were the reason.
//!
//! During a try the agent still counts as parked, so that its problem does not come and go. One
//! further crash ends the try.

use alloc::vec::Vec;

use super::{Action, Life, State};

/// Time for which a parked agent must be ready until it no longer counts as parked, in
/// milliseconds.
pub(super) const PROOF_MS: u64 = 10_000;

impl Life {
    /// Sets the pause before a parked agent is tried again, in milliseconds; none for never.
    pub fn retry_after(&mut self, pause_ms: Option<u64>, now_ms: u64) {
        if core::mem::replace(&mut self.retry_ms, pause_ms) != pause_ms
            && self.state == State::CrashLooping
        {
            self.plan_retry(now_ms);
        }
    }

    /// Returns why the agent counts as parked, although its node tries it again just now.
    pub fn retried(&self) -> Option<&str> {
        self.retried.as_deref()
    }

    /// Returns whether the agent is parked for crashes, and not for a final exit or a limit.
    pub fn is_curable(&self) -> bool {
        self.is_curable
    }

    fn plan_retry(&mut self, now_ms: u64) {
        self.deadline_ms =
            self.retry_ms.filter(|_| self.is_curable).map(|pause_ms| now_ms + pause_ms);
    }

    pub(super) fn park(&mut self, now_ms: u64) {
        self.enter(State::CrashLooping, now_ms);
        self.retried = None;
        self.message.push_str(crate::PARKED);
        self.plan_retry(now_ms);
    }

    pub(super) fn retry(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        self.retried = Some(self.message.clone());
        self.ended = false;
        self.wait(now_ms, actions);
    }

    pub(super) fn unpark(&mut self) {
        self.retried = None;
        self.is_curable = false;
    }
}
