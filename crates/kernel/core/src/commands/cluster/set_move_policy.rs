//! Sets the policy for the failover of agents from lost nodes.

use crate::{
    commands::{Apply, Context, Outcome},
    model::MovePolicy,
    rejection::Rejection,
    state::State,
};

/// Sets the policy for the failover of agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetMovePolicy {
    /// The new policy.
    pub policy: MovePolicy,
}

impl Apply for SetMovePolicy {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let mut cluster = state.cluster().ok_or(Rejection::NoCluster)?.clone();
        if self.policy.lost_percent_max > 100 {
            return Err(Rejection::LostPercent(self.policy.lost_percent_max));
        }
        cluster.moves = self.policy;
        cluster.revision = revision;
        state.put_cluster(cluster);
        Ok(Outcome::Done(revision))
    }
}
