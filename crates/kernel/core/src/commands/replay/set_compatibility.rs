//! Switches behaviours of earlier releases on or off.

use crate::{
    commands::{Apply, Context, Outcome},
    model::Cluster,
    rejection::Rejection,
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
    /// An update that states no version counts as 0.4.0, so it clears the fields of that release.
    pub updates_clear_fields: Option<bool>,
    /// The sender of a stored webhook gets a running agent's error, and nothing is stored.
    pub webhooks_pass_errors: Option<bool>,
    /// The retry of a failed chat runs a new turn at once.
    pub retries_run_again: Option<bool>,
    /// A request that a provider refuses as invalid goes to no fallback.
    pub refusals_skip_fallbacks: Option<bool>,
    /// Failed chats neither hold a change up nor put it back.
    pub trials_ignore_chats: Option<bool>,
}

impl Apply for SetCompatibility {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut cluster: Cluster = state.cluster().ok_or(Rejection::NoCluster)?.clone();
        let stored = &mut cluster.compatibility;
        stored.chats_run_once = self.chats_run_once.unwrap_or(stored.chats_run_once);
        stored.results_as_text = self.results_as_text.unwrap_or(stored.results_as_text);
        stored.swap_beside_limit = self.swap_beside_limit.unwrap_or(stored.swap_beside_limit);
        stored.cautious_updates = self.cautious_updates.unwrap_or(stored.cautious_updates);
        stored.updates_clear_fields =
            self.updates_clear_fields.unwrap_or(stored.updates_clear_fields);
        stored.webhooks_pass_errors =
            self.webhooks_pass_errors.unwrap_or(stored.webhooks_pass_errors);
        stored.retries_run_again = self.retries_run_again.unwrap_or(stored.retries_run_again);
        stored.refusals_skip_fallbacks =
            self.refusals_skip_fallbacks.unwrap_or(stored.refusals_skip_fallbacks);
        stored.trials_ignore_chats = self.trials_ignore_chats.unwrap_or(stored.trials_ignore_chats);
        cluster.revision = context.revision;
        state.put_cluster(cluster);
        Ok(Outcome::Done(context.revision))
    }
}
