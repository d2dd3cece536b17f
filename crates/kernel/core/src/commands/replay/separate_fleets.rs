//! Decides whether nodes keep the listeners of each fleet from the agents of other fleets.

use crate::{
    commands::{Apply, Context, Outcome},
    model::Cluster,
    rejection::Rejection,
    rules::RULES_OF_SEPARATION,
    state::State,
};

/// Switches the separation of fleets on or off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeparateFleets {
    /// The new setting.
    pub is_on: bool,
}

impl Apply for SeparateFleets {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut cluster: Cluster = state.cluster().ok_or(Rejection::NoCluster)?.clone();
        if let Some(node) = state.node_before_rules(RULES_OF_SEPARATION).filter(|_| self.is_on) {
            return Err(Rejection::TooOld(node));
        }
        cluster.separates_fleets = self.is_on;
        cluster.revision = context.revision;
        state.put_cluster(cluster);
        Ok(Outcome::Done(context.revision))
    }
}
