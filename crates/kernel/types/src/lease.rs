//! Timing of leases: how long a node may run its agents after one grant, and how long the leader
//! waits before it places them on other nodes.
//!
//! The holder of a lease, the node, counts from the moment it *asked*, on a clock that keeps
//! running during suspend. It stops early by [`LeaseTiming::HOLDER_MARGIN_PERMILLE`]. The waiter,
//! the leader, counts from the moment it *received* the request and waits longer by
//! [`LeaseTiming::WAITER_MARGIN_PERMILLE`]. As long as the rates of the two clocks differ by less
//! than both margins, the holder has stopped before the waiter acts.

use core::{fmt, str::FromStr};

/// A named set of timings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum LeaseProfile {
    /// Leaves room for two lost renewals and an election. Right for most clusters.
    #[default]
    Default,
    /// Halves the time to re-place agents, for quiet local networks.
    Fast,
    /// Fits a dedicated network and idle machines. Elsewhere, expect nodes to be fenced by mistake.
    Aggressive,
}

/// Error for a text that names no profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownProfile;

impl fmt::Display for UnknownProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not a lease profile: use default, fast or aggressive")
    }
}

impl core::error::Error for UnknownProfile {}

impl FromStr for LeaseProfile {
    type Err = UnknownProfile;
    fn from_str(text: &str) -> Result<Self, UnknownProfile> {
        match text {
            "default" => Ok(Self::Default),
            "fast" => Ok(Self::Fast),
            "aggressive" => Ok(Self::Aggressive),
            _ => Err(UnknownProfile),
        }
    }
}

impl fmt::Display for LeaseProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Default => "default",
            Self::Fast => "fast",
            Self::Aggressive => "aggressive",
        })
    }
}

/// A revision that a leader has named after a quorum confirmed its lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConfirmedRevision {
    /// Time at which this node asked, in milliseconds since its boot.
    pub asked_ms: u64,
    /// Includes every command that was committed before that time; 0 if the leader names none.
    pub revision: u64,
}

/// The timings of a profile, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTiming {
    /// Interval between the heartbeats of a Raft leader.
    pub heartbeat_ms: u64,
    /// Shortest silence of the leader after which a voter asks for votes.
    pub election_min_ms: u64,
    /// Longest such silence.
    pub election_max_ms: u64,
    /// Longest wait for the answer to a heartbeat, a request for a vote, or a renewal. It must cover
    /// the round trip and the syncs of the node that answers.
    pub call_timeout_ms: u64,
    /// Interval between a node's renewals of its lease.
    pub renew_ms: u64,
    /// L: length of a lease, from the moment the node asked for it.
    pub lease_ms: u64,
    /// K + D: the time that the kernel needs to kill all agents, plus the time until their queued
    /// data has left the node.
    pub kill_and_drain_ms: u64,
}

impl LeaseTiming {
    /// ρ_h: the part of L by which the holder stops early, in thousandths. 10 % covers the largest
    /// slew that chrony applies by default (83,333 ppm).
    pub const HOLDER_MARGIN_PERMILLE: u64 = 100;
    /// ρ_w: the part of L by which the waiter waits longer, in thousandths.
    pub const WAITER_MARGIN_PERMILLE: u64 = 50;

    /// Returns the timings of `profile`.
    pub const fn of(profile: LeaseProfile) -> Self {
        match profile {
            LeaseProfile::Default => Self {
                heartbeat_ms: 100,
                election_min_ms: 800,
                election_max_ms: 1_000,
                call_timeout_ms: 2_000,
                renew_ms: 1_000,
                lease_ms: 6_000,
                kill_and_drain_ms: 400,
            },
            LeaseProfile::Fast => Self {
                heartbeat_ms: 70,
                election_min_ms: 560,
                election_max_ms: 700,
                call_timeout_ms: 1_000,
                renew_ms: 500,
                lease_ms: 3_000,
                kill_and_drain_ms: 400,
            },
            LeaseProfile::Aggressive => Self {
                heartbeat_ms: 30,
                election_min_ms: 300,
                election_max_ms: 390,
                call_timeout_ms: 400,
                renew_ms: 100,
                lease_ms: 1_000,
                kill_and_drain_ms: 100,
            },
        }
    }

    /// Returns how long the holder may run agents after the moment it asked: L · (1 − ρ_h).
    pub const fn holder_ms(&self) -> u64 {
        Self::holder_ms_of(self.lease_ms)
    }

    /// Returns the same as [`LeaseTiming::holder_ms`] for a lease of `lease_ms`.
    pub const fn holder_ms_of(lease_ms: u64) -> u64 {
        lease_ms * (1_000 - Self::HOLDER_MARGIN_PERMILLE) / 1_000
    }

    /// W: returns how long a leader waits after the last renewal that it received before it fences
    /// the node: L · (1 + ρ_w) + K + D.
    pub const fn fence_after_ms(&self) -> u64 {
        self.lease_ms * (1_000 + Self::WAITER_MARGIN_PERMILLE) / 1_000 + self.kill_and_drain_ms
    }

    /// Returns how long a new leader fences no node, even if the last lease ended long ago.
    ///
    /// After an outage of the quorum, every node needs time to return. This time is shorter than W
    /// by an election, so that failover after the loss of a leader takes no longer than after the
    /// loss of another node.
    pub const fn patience_ms(&self) -> u64 {
        self.fence_after_ms() - self.election_max_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiter_outlasts_holder_at_the_clock_bound() {
        for profile in [LeaseProfile::Default, LeaseProfile::Fast, LeaseProfile::Aggressive] {
            let timing = LeaseTiming::of(profile);
            // Holder's clock 8 % slow, waiter's 5 % fast.
            let holder_true_ms = timing.holder_ms() * 1_000 / 920;
            let waiter_true_ms = timing.fence_after_ms() * 1_000 / 1_050;
            assert!(holder_true_ms + timing.kill_and_drain_ms * 9 / 10 <= waiter_true_ms);
        }
    }

    #[test]
    fn published_waits() {
        let wait = |p| LeaseTiming::of(p).fence_after_ms();
        assert_eq!(wait(LeaseProfile::Default), 6_700);
        assert_eq!(wait(LeaseProfile::Fast), 3_550);
        assert_eq!(wait(LeaseProfile::Aggressive), 1_150);
    }
}
