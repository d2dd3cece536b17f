//! The table `[timers]` of the daemon's configuration file.

use std::ops::RangeInclusive;

use fleet_text::amount;
use serde::{Deserialize, Serialize};

use crate::ConfigError;

/// Range of a timer in milliseconds: up to a day.
const MILLISECONDS: RangeInclusive<u64> = 0..=24 * 3_600 * 1_000;
/// Range of a timer in leases: up to about a day in the default profile.
const LEASES: RangeInclusive<u64> = 1..=15_000;
/// Range of the pause between two updates of a copy, in milliseconds. A planned move needs a copy
/// of at most 15 s.
const COPY_PAUSE: RangeInclusive<u64> = 100..=10_000;

/// A year, in milliseconds.
const YEAR_MS: u64 = 365 * 24 * 3_600 * 1_000;

/// Times for which a node waits before it acts. The values of the node that leads count, unless a
/// field names another node.
///
/// Safety depends on none of them. The times that keep an agent from running twice are in
/// [`fleet_types::LeaseTiming`], and are equal on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timers {
    /// Time for which a changed agent must be ready before its definition counts as good.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub change_trial_ms: u64,
    /// Time for which a new value of a secret waits for further values, so that one restart brings
    /// all of them.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub change_gather_ms: u64,
    /// Time without progress, beyond the time of trial, after which `status` names a change.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub change_stall_ms: u64,
    /// Time without progress, beyond the time of trial, after which a change stops.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub change_give_up_ms: u64,
    /// Time for which agents of lost nodes still wait after failover was last paused. Nodes that
    /// were lost together come back one after the other.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub node_return_ms: u64,
    /// Time for which a fault of a node must be present, or gone, before its condition follows.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub sick_after_ms: u64,
    /// Time for which a node that was sick must be well before agents return. Relapses double it.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub sound_after_ms: u64,
    /// Time without a node coming or going before agents are moved for balance. A node that flaps
    /// is not worth a move.
    pub balance_calm_leases: u64,
    /// Time for which a node must have been up before it may become a voter.
    pub voter_steady_leases: u64,
    /// Time for which a voter must have been fenced before another node gets its vote. The default
    /// is enough for a machine to restart its daemon.
    pub voter_gone_leases: u64,
    /// Shortest pause between two updates of a copy of a HOME, on the node that keeps the copy.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub home_copy_pause_ms: u64,
    /// Pause between two readings of the certificate for webhooks, on the node that has the entry.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub certificate_pause_ms: u64,
    /// Pause between two checks of the ports and clocks of all nodes.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub port_check_pause_ms: u64,
    /// Pause between two log entries with the tokens that agents have used.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub usage_pause_ms: u64,
    /// Longest time for which a drain or a change waits for the running task of an agent.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub task_wait_ms: u64,
    /// Longest time for which a planned move or restart waits until the agent is idle.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub interrupt_wait_ms: u64,
    /// Time for which a problem must last before notifiers tell of it.
    /// It is also the pause between two heartbeats.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub notify_after_ms: u64,
    /// Time for which a problem must be gone before notifiers tell of its end.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub notify_calm_ms: u64,
    /// Lifetime of the certificate that a node asks for, on that node.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub node_certificate_ms: u64,
    /// Time without work after which an agent dozes, on the node of the agent.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub idle_after_ms: u64,
    /// Pause between two readings of all HOMEs and copies, on the node that has them.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub home_check_pause_ms: u64,
    /// Time for which an agent must fail before it tries another node. After a move, a quarter is
    /// enough.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub failing_after_ms: u64,
    /// Pause before an agent that is parked for crashes is tried again.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub parked_retry_ms: u64,
    /// Time for which an agent with a loose HOME waits for a lost node that has uncopied writes.
    #[serde(deserialize_with = "amount::milliseconds")]
    pub uncopied_wait_ms: u64,
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            change_trial_ms: 10_000,
            change_gather_ms: 700,
            change_stall_ms: 120_000,
            change_give_up_ms: 900_000,
            node_return_ms: 60_000,
            sick_after_ms: 15_000,
            sound_after_ms: 60_000,
            balance_calm_leases: 10,
            voter_steady_leases: 5,
            voter_gone_leases: 10,
            home_copy_pause_ms: 5_000,
            certificate_pause_ms: 10_000,
            port_check_pause_ms: 30_000,
            usage_pause_ms: 60_000,
            task_wait_ms: 240_000,
            interrupt_wait_ms: 120_000,
            notify_after_ms: 60_000,
            notify_calm_ms: 300_000,
            node_certificate_ms: YEAR_MS,
            idle_after_ms: 120_000,
            home_check_pause_ms: 24 * 3_600_000,
            failing_after_ms: 80_000,
            parked_retry_ms: 180_000,
            uncopied_wait_ms: 120_000,
        }
    }
}

impl Timers {
    /// Checks that every timer is within its range.
    ///
    /// # Errors
    /// The first timer that is outside its range.
    pub fn check(&self) -> Result<(), ConfigError> {
        let Self {
            change_trial_ms,
            change_gather_ms,
            change_stall_ms,
            change_give_up_ms,
            node_return_ms,
            sick_after_ms,
            sound_after_ms,
            balance_calm_leases,
            voter_steady_leases,
            voter_gone_leases,
            home_copy_pause_ms,
            certificate_pause_ms,
            port_check_pause_ms,
            usage_pause_ms,
            task_wait_ms,
            interrupt_wait_ms,
            notify_after_ms,
            notify_calm_ms,
            node_certificate_ms,
            idle_after_ms,
            home_check_pause_ms,
            failing_after_ms,
            parked_retry_ms,
            uncopied_wait_ms,
        } = *self;
        let timers = [
            ("change_trial_ms", change_trial_ms, MILLISECONDS),
            ("change_gather_ms", change_gather_ms, MILLISECONDS),
            ("change_stall_ms", change_stall_ms, MILLISECONDS),
            ("change_give_up_ms", change_give_up_ms, MILLISECONDS),
            ("node_return_ms", node_return_ms, MILLISECONDS),
            ("sick_after_ms", sick_after_ms, MILLISECONDS),
            ("sound_after_ms", sound_after_ms, MILLISECONDS),
            ("balance_calm_leases", balance_calm_leases, LEASES),
            ("voter_steady_leases", voter_steady_leases, LEASES),
            ("voter_gone_leases", voter_gone_leases, LEASES),
            ("home_copy_pause_ms", home_copy_pause_ms, COPY_PAUSE),
            ("certificate_pause_ms", certificate_pause_ms, 100..=*MILLISECONDS.end()),
            ("port_check_pause_ms", port_check_pause_ms, 100..=*MILLISECONDS.end()),
            ("usage_pause_ms", usage_pause_ms, 100..=*MILLISECONDS.end()),
            ("task_wait_ms", task_wait_ms, MILLISECONDS),
            ("interrupt_wait_ms", interrupt_wait_ms, MILLISECONDS),
            ("notify_after_ms", notify_after_ms, MILLISECONDS),
            ("notify_calm_ms", notify_calm_ms, MILLISECONDS),
            ("node_certificate_ms", node_certificate_ms, 10_000..=YEAR_MS),
            ("idle_after_ms", idle_after_ms, 100..=*MILLISECONDS.end()),
            ("home_check_pause_ms", home_check_pause_ms, 100..=YEAR_MS),
            ("failing_after_ms", failing_after_ms, 100..=*MILLISECONDS.end()),
            ("parked_retry_ms", parked_retry_ms, 100..=*MILLISECONDS.end()),
            ("uncopied_wait_ms", uncopied_wait_ms, MILLISECONDS),
        ];
        match timers.into_iter().find(|(_, value, range)| !range.contains(value)) {
            Some((key, value, range)) => Err(ConfigError::Timer { key, value, range }),
            None => Ok(()),
        }
    }
}
