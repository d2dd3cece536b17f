//! Deliberate mistakes, which prove that the invariants can catch them.

/// A deliberate mistake in the lease protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The leader waits only half a lease, and leaves no time for killed processes to end.
    WaitsTooShort,
    /// A new leader treats nodes that it has never heard as silent for a long time.
    NewLeaderDoesNotWait,
    /// A new leader counts from the oldest answer that its voters gave to an earlier leader,
    /// instead of the newest.
    CountsFromTheOldestAnswer,
    /// A leader grants leases without asking a quorum, so that a deposed leader still grants
    /// leases.
    GrantsWithoutQuorum,
    /// The quorum round began before the request arrived, so its answers may be outdated.
    RoundBeforeReceipt,
    /// The holder counts the lease from the arrival of the grant, instead of from its own request.
    CountsFromTheGrant,
    /// The holder keeps its deadline on a clock that somebody can set back.
    WallClock,
    /// The state applies a deposed leader's fence although the node has a newer epoch. This mistake
    /// is in the replicated state and needs the feature `planted`.
    AcceptsOldEpochs,
}

impl Mistake {
    /// All mistakes.
    pub const ALL: [Self; 8] = [
        Self::WaitsTooShort,
        Self::NewLeaderDoesNotWait,
        Self::CountsFromTheOldestAnswer,
        Self::GrantsWithoutQuorum,
        Self::RoundBeforeReceipt,
        Self::CountsFromTheGrant,
        Self::WallClock,
        Self::AcceptsOldEpochs,
    ];
}
