//! Deliberate faults for tests. Each fault proves that some test can fail.
//!
//! Only tests turn on the feature `planted`. Without that feature, [`planted`] always returns
//! `false`, and the compiler removes the faulty code.
//!
//! The simulator has its own faults, for late messages and wrong clocks.
#![forbid(unsafe_code)]

use std::{
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

/// A deliberate fault. Each variant names the value of `FLEET_MUTANT` that selects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// `new-leader-does-not-wait`: a new leader fences nodes that it has not heard after only two
    /// renewal periods.
    NewLeaderDoesNotWait,
    /// `grants-without-quorum`: a leader, or a former leader, grants leases without asking a
    /// quorum.
    GrantsWithoutQuorum,
    /// `round-before-receipt`: a leader grants a renewal after any earlier quorum round, instead of
    /// a round that began after the request.
    RoundBeforeReceipt,
    /// `deadline-from-grant`: the guard counts the lease from the arrival of the grant, instead of
    /// from the request.
    DeadlineFromGrant,
    /// `wall-clock`: the guard measures leases with the wall clock, which people can change.
    WallClock,
    /// `no-pid-namespace`: the guard's init is not the init of a pid namespace, so its end does not
    /// end the agents.
    NoPidNamespace,
    /// `no-realtime-priority`: the guard runs without real-time priority and competes for the
    /// processor.
    NoRealtimePriority,
    /// `killed-is-not-silent`: the kernel goes on sending data that killed agents had queued.
    KilledIsNotSilent,
    /// `no-egress-lease`: the node has no lease on outgoing packets, as on a kernel that does not
    /// support one.
    NoEgressLease,
    /// `panics`: a thread of the daemon panics once [`panic_if_asked`] finds the file that asks for
    /// it.
    Panics,
    /// `fencing-hangs`: the leader's loop that fences silent nodes stops in its first turn.
    FencingHangs,
    /// `one-fleet-for-ports`: the port filter takes all agents for members of one fleet.
    OneFleetForPorts,
    /// `earlier-round-counts`: a round of the copy also releases the acknowledgements that came
    /// while the round ran.
    EarlierRoundCounts,
    /// `reads-without-quorum`: a node that takes itself for the leader answers reads, and checks
    /// grants, without asking a quorum.
    ReadsWithoutQuorum,
}

impl Mutant {
    const fn name(self) -> &'static str {
        match self {
            Self::NewLeaderDoesNotWait => "new-leader-does-not-wait",
            Self::GrantsWithoutQuorum => "grants-without-quorum",
            Self::RoundBeforeReceipt => "round-before-receipt",
            Self::DeadlineFromGrant => "deadline-from-grant",
            Self::WallClock => "wall-clock",
            Self::NoPidNamespace => "no-pid-namespace",
            Self::NoRealtimePriority => "no-realtime-priority",
            Self::KilledIsNotSilent => "killed-is-not-silent",
            Self::NoEgressLease => "no-egress-lease",
            Self::Panics => "panics",
            Self::FencingHangs => "fencing-hangs",
            Self::OneFleetForPorts => "one-fleet-for-ports",
            Self::EarlierRoundCounts => "earlier-round-counts",
            Self::ReadsWithoutQuorum => "reads-without-quorum",
        }
    }
}

/// Returns whether this process runs with the fault.
pub fn planted(mutant: Mutant) -> bool {
    cfg!(feature = "planted") && std::env::var("FLEET_MUTANT").is_ok_and(|it| it == mutant.name())
}

/// Returns whether a test asks for long leases and slow elections, with `FLEET_CALM`.
///
/// Like a fault, this switch exists only in test builds, because all nodes must have equal leases.
pub fn is_calm() -> bool {
    cfg!(feature = "planted") && std::env::var_os("FLEET_CALM").is_some()
}

/// Panics, with [`Mutant::Panics`], if there is a file `panic` in `directory`. Removes the file, so
/// that the next daemon does not panic.
pub fn panic_if_asked(directory: &Path) {
    if planted(Mutant::Panics) && std::fs::remove_file(directory.join("panic")).is_ok() {
        panic!("a file asked for this panic");
    }
}

/// True if a quorum round has ended in this process. Used by [`Mutant::RoundBeforeReceipt`].
static ROUND_ENDED: AtomicBool = AtomicBool::new(false);

/// Records the end of a quorum round, for [`Mutant::RoundBeforeReceipt`].
pub fn note_round() {
    if planted(Mutant::RoundBeforeReceipt) {
        ROUND_ENDED.store(true, Ordering::Relaxed);
    }
}

/// Returns whether an earlier quorum round is enough for a grant, because of
/// [`Mutant::RoundBeforeReceipt`].
pub fn takes_earlier_round() -> bool {
    planted(Mutant::RoundBeforeReceipt) && ROUND_ENDED.load(Ordering::Relaxed)
}
