//! Sets the policy for the placement of agents and the number of voters.

use fleet_types::limits::{OVERCOMMIT_PERCENT, REBALANCE_MOVES, VOTERS};

use crate::{
    commands::{Apply, Context, Outcome},
    model::PlacementPolicy,
    rejection::Rejection,
    state::State,
};

/// Sets the policy for the placement of agents and the number of voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetPlacementPolicy {
    /// The new policy.
    pub policy: PlacementPolicy,
}

impl Apply for SetPlacementPolicy {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let mut cluster = state.cluster().ok_or(Rejection::NoCluster)?.clone();
        let policy = self.policy.clone();
        for percent in [policy.memory_percent, policy.cpu_percent] {
            if !OVERCOMMIT_PERCENT.contains(&percent) {
                return Err(Rejection::OvercommitPercent(percent));
            }
        }
        if !REBALANCE_MOVES.contains(&policy.moves_max) {
            return Err(Rejection::RebalanceMoves(policy.moves_max));
        }
        if !VOTERS.contains(&policy.voters) {
            return Err(Rejection::VoterCount(policy.voters));
        }
        cluster.placement = policy;
        cluster.revision = revision;
        state.put_cluster(cluster);
        Ok(Outcome::Done(revision))
    }
}
