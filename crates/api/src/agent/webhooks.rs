//! Checks the stored paths of an agent, and shows the counts of its webhooks.

use fleet_core::{Agent, AgentSpec, State, model::WebhookCounts};
use fleet_definition::config_merge::values_at;
use fleet_proto::{
    convert::api::{count, timestamp},
    error::invalid_field,
    v1::WebhookStatus,
};
use serde_json::Value;
use tonic::Status;

use crate::Api;

/// Returns whether every request for a stored path is also a request for a public path.
fn covers(public: &str, stored: &str) -> bool {
    public.strip_suffix('*').map_or(public == stored, |above| stored.starts_with(above))
}

impl Api {
    /// Refuses a stored path that is not public with the merged configuration `config`, because
    /// the cluster would accept requests that it can never deliver.
    pub(super) fn check_stored_paths(
        &self,
        spec: &AgentSpec,
        config: &Value,
    ) -> Result<(), Status> {
        if spec.stored_paths.is_empty() {
            return Ok(());
        }
        let mut public: Vec<String> = spec.public_paths.iter().map(|it| it.0.clone()).collect();
        if let Some(runtime) = self.runtimes.get(&spec.runtime) {
            let listeners =
                runtime.config.iter().flat_map(|it| it.public_paths(config, spec.ports));
            public.extend(listeners.map(|(path, ..)| path));
            let mut config: Value = config.clone();
            let used = runtime
                .public
                .iter()
                .filter(|it| it.when.is_empty() || !values_at(&mut config, &it.when).is_empty());
            public.extend(used.map(|it| it.path.clone()));
        }
        let is_closed = |stored: &&String| !public.iter().any(|it| covers(it, stored));
        let Some(closed) = spec.stored_paths.iter().find(is_closed) else { return Ok(()) };
        let known: String = if public.is_empty() { "none".into() } else { public.join(", ") };
        let why: String = format!(
            "{closed} is no public path (the agent has {known}): add the path to `public_paths` \
             (--public-path), or remove it from `stored_paths` (--remove-stored-path)"
        );
        Err(invalid_field("PATH_INVALID", "agent.spec.stored_paths", closed, why))
    }

    /// Returns the counts of an agent's webhooks; none if there is nothing to say.
    pub(super) fn show_webhooks(&self, state: &State, agent: &Agent) -> Option<WebhookStatus> {
        let mut channels = agent.spec.bot.iter().flat_map(|bot| &bot.channels);
        let stores: bool = !agent.spec.stored_paths.is_empty()
            || channels.any(|(_, it)| it.app_secret.is_some() || !it.webhook.is_empty());
        let counts: Option<Box<WebhookCounts>> = state.webhook_counts().get(&agent.id).cloned();
        let counts: WebhookCounts = *counts.or_else(|| stores.then(Box::default))?;
        Some(WebhookStatus {
            waiting: count(state.webhooks_of(&agent.id).count()),
            oldest_time: state.webhooks_of(&agent.id).next().map(|it| timestamp(it.stored)),
            delivered: counts.delivered,
            dropped: counts.dropped,
            expired: counts.expired,
            refused: counts.refused,
            failed: counts.failed,
            last_failure: counts.last_failure,
            last_failure_time: (counts.failed_at.0 > 0).then(|| timestamp(counts.failed_at)),
            last_loss: counts.last_loss,
            last_loss_time: (counts.lost_at.0 > 0).then(|| timestamp(counts.lost_at)),
            copies: if stores { count(self.raft.status().voters.len() / 2 + 1) } else { 0 },
        })
    }
}
