//! Conversions of stored webhooks and their counts to and from their stored form.

use fleet_core::{
    Record,
    commands::{CountWebhooks, RemoveWebhook, SteerWebhooks, StoreWebhook},
    model::{Webhook, WebhookCounts, WebhookFailures},
};
use fleet_types::{AgentId, Timestamp};

use super::{
    Result, get_fate, get_webhook_stage, get_webhook_step, parse, put_fate, put_webhook_stage,
    put_webhook_step,
};
use crate::storage as wire;

pub(super) fn put_webhook(webhook: &Webhook) -> wire::WebhookRecord {
    let Webhook { agent, serial, sealed, stored, sender, stage, why, replayed } = webhook.clone();
    wire::WebhookRecord {
        agent: agent.to_string(),
        serial,
        sealed,
        stored_ms: stored.0,
        sender,
        stage: put_webhook_stage(stage),
        why,
        replayed_ms: replayed.0,
    }
}

pub(super) fn get_webhook(record: wire::WebhookRecord) -> Result<Webhook> {
    let wire::WebhookRecord { agent, serial, sealed, stored_ms, sender, stage, why, replayed_ms } =
        record;
    Ok(Webhook {
        agent: parse("agent", &agent)?,
        serial,
        sealed,
        stored: Timestamp(stored_ms),
        sender,
        stage: get_webhook_stage(stage)?,
        why,
        replayed: Timestamp(replayed_ms),
    })
}

pub(super) fn put_counts(agent: &AgentId, counts: &WebhookCounts) -> wire::WebhookCountsRecord {
    wire::WebhookCountsRecord {
        agent: agent.to_string(),
        delivered: counts.delivered,
        dropped: counts.dropped,
        expired: counts.expired,
        refused: counts.refused,
        failed: counts.failed,
        in_a_row: counts.in_a_row,
        last_failure: counts.last_failure.clone(),
        failed_ms: counts.failed_at.0,
        last_loss: counts.last_loss.clone(),
        lost_ms: counts.lost_at.0,
    }
}

pub(super) fn get_counts(counts: wire::WebhookCountsRecord) -> Result<Record> {
    let agent: AgentId = parse("agent", &counts.agent)?;
    let counts: WebhookCounts = WebhookCounts {
        delivered: counts.delivered,
        dropped: counts.dropped,
        expired: counts.expired,
        refused: counts.refused,
        failed: counts.failed,
        in_a_row: counts.in_a_row,
        last_failure: counts.last_failure,
        failed_at: Timestamp(counts.failed_ms),
        last_loss: counts.last_loss,
        lost_at: Timestamp(counts.lost_ms),
    };
    Ok(Record::WebhookCounts(agent, Box::new(counts)))
}

pub(super) fn put_store(store: &StoreWebhook) -> wire::StoreWebhook {
    let StoreWebhook { agent, sealed, sender } = store.clone();
    wire::StoreWebhook { agent: agent.to_string(), sealed, sender }
}

pub(super) fn get_store(store: wire::StoreWebhook) -> Result<StoreWebhook> {
    let wire::StoreWebhook { agent, sealed, sender } = store;
    Ok(StoreWebhook { agent: parse("agent", &agent)?, sealed, sender })
}

pub(super) fn put_remove(remove: &RemoveWebhook) -> wire::RemoveWebhook {
    let RemoveWebhook { agent, serial, fate, why } = remove.clone();
    wire::RemoveWebhook { agent: agent.to_string(), serial, fate: put_fate(fate), why }
}

pub(super) fn get_remove(remove: wire::RemoveWebhook) -> Result<RemoveWebhook> {
    let wire::RemoveWebhook { agent, serial, fate, why } = remove;
    Ok(RemoveWebhook { agent: parse("agent", &agent)?, serial, fate: get_fate(fate)?, why })
}

pub(super) fn put_steer(steer: &SteerWebhooks) -> wire::SteerWebhooks {
    let SteerWebhooks { agent, serials, step, why } = steer.clone();
    wire::SteerWebhooks { agent: agent.to_string(), serials, step: put_webhook_step(step), why }
}

pub(super) fn get_steer(steer: wire::SteerWebhooks) -> Result<SteerWebhooks> {
    let wire::SteerWebhooks { agent, serials, step, why } = steer;
    Ok(SteerWebhooks {
        agent: parse("agent", &agent)?,
        serials,
        step: get_webhook_step(step)?,
        why,
    })
}

/// Encodes the failures of webhooks, for the log or for the leader.
pub fn put_failures(count: &CountWebhooks) -> wire::CountWebhooks {
    let put = |(agent, failures): (&AgentId, &WebhookFailures)| {
        let WebhookFailures { refused, failed, since_success, why } = failures.clone();
        (agent.to_string(), wire::WebhookFailures { refused, failed, since_success, why })
    };
    wire::CountWebhooks { agents: count.agents.iter().map(put).collect() }
}

/// Decodes the failures of webhooks.
///
/// # Errors
/// If the name of an agent is not valid.
pub fn get_failures(count: wire::CountWebhooks) -> Result<CountWebhooks> {
    let get = |(agent, failures): (String, wire::WebhookFailures)| {
        let wire::WebhookFailures { refused, failed, since_success, why } = failures;
        Ok((parse("agent", &agent)?, WebhookFailures { refused, failed, since_success, why }))
    };
    Ok(CountWebhooks { agents: count.agents.into_iter().map(get).collect::<Result<_>>()? })
}
