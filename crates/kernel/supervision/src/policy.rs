//! Time-outs, pauses and crash limits of supervision.

use alloc::vec::Vec;

/// Supervision settings of an agent, taken from its runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Longest time from launch to ready, in milliseconds.
    pub start_timeout_ms: u64,
    /// End of the message about a start that took too long; may be empty.
    pub start_advice: &'static str,
    /// Longest wait of a planned stop for open calls, in milliseconds; 0 for no wait.
    pub calls_timeout_ms: u64,
    /// Number of the signal that asks the agent to end.
    pub stop_signal: i32,
    /// Longest drain time after that signal before the agent is killed, in milliseconds.
    pub stop_timeout_ms: u64,
    /// Longest drain time of the processes that outlive the main one, in milliseconds; 0 to kill
    /// them at once. They exceed `stop_timeout_ms` by at most 5 s.
    pub leftover_timeout_ms: u64,
    /// First pause after the agent ended by itself, in milliseconds. The pause doubles each time.
    pub backoff_min_ms: u64,
    /// Longest pause between two starts, in milliseconds.
    pub backoff_max_ms: u64,
    /// Time, in milliseconds, that an agent has to be ready to count as healthy. A healthy run
    /// resets the pause.
    pub healthy_after_ms: u64,
    /// Number of ends within the crash window at which the agent is parked.
    pub crashes_max: u32,
    /// Length of the crash window, in milliseconds.
    pub crash_window_ms: u64,
    /// Failed probes in a row after which a ready agent counts as unready.
    pub probe_failures: u32,
    /// Failed liveness probes in a row after which an agent that was ready is restarted.
    pub liveness_failures: u32,
    /// Exit codes that ask for the agent's repair. The repair runs once before the next start. The
    /// agent is parked if it ends with such a code again.
    pub repair_exit_codes: Vec<i32>,
    /// Longest run time of a repair, in milliseconds.
    pub repair_timeout_ms: u64,
    /// Exit codes that a restart cannot cure. The agent is parked at once.
    pub fatal_exit_codes: Vec<i32>,
}

impl Policy {
    /// Returns the pause before try number `tries` (counted from 0), in milliseconds.
    ///
    /// The first try follows at once, because an agent that was well until now will most likely be
    /// well again. Later pauses get up to a quarter of their length as jitter.
    pub(crate) fn pause_ms(&self, tries: u32, jitter: u32) -> u64 {
        let Some(doublings) = tries.checked_sub(1) else { return 0 };
        let doubled = self.backoff_min_ms.saturating_mul(1_u64 << doublings.min(32));
        let pause = doubled.min(self.backoff_max_ms);
        pause + pause / 4 * u64::from(jitter) / u64::from(u32::MAX)
    }
}
