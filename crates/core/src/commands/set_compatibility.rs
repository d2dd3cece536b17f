//! Switches behaviours of release 0.3.0 on or off.

use crate::{
    commands::{Apply, Context, Outcome},
    model::Cluster,
    rejection::Rejection,
    rules::RULES_OF_COMPATIBILITY,
    state::State,
};

/// Changes the [`Compatibility`](crate::model::Compatibility). Absent settings keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SetCompatibility {
    /// The new setting for chats.
    pub chats_run_once: Option<bool>,
    /// The new setting for results.
    pub results_as_text: Option<bool>,
    /// The new setting for swap.
    pub swap_beside_limit: Option<bool>,
    /// The new setting for updates.
    pub cautious_updates: Option<bool>,
}

impl Apply for SetCompatibility {
    fn min_rules(&self) -> u32 {
        RULES_OF_COMPATIBILITY
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut cluster: Cluster = state.cluster().ok_or(Rejection::NoCluster)?.clone();
        let stored = &mut cluster.compatibility;
        stored.chats_run_once = self.chats_run_once.unwrap_or(stored.chats_run_once);
        stored.results_as_text = self.results_as_text.unwrap_or(stored.results_as_text);
        stored.swap_beside_limit = self.swap_beside_limit.unwrap_or(stored.swap_beside_limit);
        stored.cautious_updates = self.cautious_updates.unwrap_or(stored.cautious_updates);
        cluster.revision = context.revision;
        state.put_cluster(cluster);
        Ok(Outcome::Done(context.revision))
    }
}
