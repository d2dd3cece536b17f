//! Checks the stored paths of an agent, and shows and steers its stored webhooks.

use fleet_core::{
    Agent, AgentSpec, Operation, Rejection, State,
    commands::{SteerWebhooks, WebhookStep},
    model::{Webhook, WebhookCounts, WebhookStage},
    rules::RULES_OF_KEPT_WEBHOOKS,
};
use fleet_definition::config_merge::values_at;
use fleet_proto::{
    convert::api::{count, timestamp},
    error::{from_rejection, invalid_field},
    resource,
    v1::{StoredWebhook, WebhookStatus, stored_webhook},
};
use fleet_types::{AgentId, limits::AGENT_WEBHOOKS_MAX};
use serde_json::Value;
use tonic::Status;

use crate::Api;

/// Returns whether every request for a stored path is also a request for a public path.
fn covers(public: &str, stored: &str) -> bool {
    public.strip_suffix('*').map_or(public == stored, |above| stored.starts_with(above))
}

fn show(webhook: &Webhook) -> StoredWebhook {
    let state: stored_webhook::State = match webhook.stage {
        WebhookStage::Queued => stored_webhook::State::Queued,
        WebhookStage::Deferred => stored_webhook::State::Deferred,
        WebhookStage::Kept => stored_webhook::State::Kept,
    };
    StoredWebhook {
        id: webhook.serial,
        state: state.into(),
        create_time: Some(timestamp(webhook.stored)),
        size_bytes: count(webhook.sealed.len()),
        message: webhook.why.clone(),
    }
}

/// Returns the stored webhooks of an agent, the oldest first.
pub(super) fn list(state: &State, id: &AgentId) -> Result<Vec<StoredWebhook>, Status> {
    state.agent(id).ok_or_else(|| from_rejection(&Rejection::AgentUnknown(id.clone())))?;
    Ok(state.webhooks_of(id).map(show).collect())
}

/// Returns the command that replays or discards webhooks of the agent `name`.
///
/// The caller names each request, so that neither a retry nor a race hits a request that the caller
/// has not seen.
pub(super) fn steering(name: &str, ids: &[u64], step: WebhookStep) -> Result<Operation, Status> {
    let agent: AgentId = resource::parse_agent("name", name)?;
    if !(1..=AGENT_WEBHOOKS_MAX).contains(&ids.len()) {
        let why: String =
            format!("name from 1 to {AGENT_WEBHOOKS_MAX} ids that ListWebhooks shows");
        return Err(invalid_field("WEBHOOK_IDS_INVALID", "ids", &ids.len().to_string(), why));
    }
    Ok(Operation::SteerWebhooks(SteerWebhooks {
        agent,
        serials: ids.into(),
        step,
        why: String::new(),
    }))
}

impl Api {
    /// Refuses to delete agents with stored webhooks while older voters keep the state machine from
    /// refusing that.
    pub(super) async fn check_no_webhooks(&self, agents: &[AgentId]) -> Result<(), Status> {
        if self.raft.rules() >= RULES_OF_KEPT_WEBHOOKS {
            return Ok(());
        }
        let check = |state: &State| agents.iter().try_for_each(|id| state.check_no_webhooks(id));
        self.store.read(check).await?.map_err(|refusal| from_rejection(&refusal))
    }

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
            waiting: count(state.waiting_webhooks(&agent.id).count()),
            kept: count(state.kept_webhooks(&agent.id).count()),
            oldest_time: state.waiting_webhooks(&agent.id).next().map(|it| timestamp(it.stored)),
            delivered: counts.delivered,
            dropped: counts.dropped + counts.expired,
            refused: counts.refused,
            failed: counts.failed,
            last_failure: counts.last_failure,
            last_failure_time: (counts.failed_at.0 > 0).then(|| timestamp(counts.failed_at)),
            copies: if stores { count(self.raft.status().voters.len() / 2 + 1) } else { 0 },
        })
    }
}
