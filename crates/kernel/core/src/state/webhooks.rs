//! Keeps the queue of stored webhooks of each agent, within the limits.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

use fleet_types::{AgentId, FleetName, limits};

use crate::{
    model::{Lifecycle, Webhook, WebhookCounts, WebhookStage},
    rejection::{Rejection, TaskRejection},
    rules::RULES_OF_KEPT_WEBHOOKS,
    state::State,
};

/// Sizes of the stored webhooks, in bytes. An empty queue has no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WebhookSizes {
    agents: BTreeMap<AgentId, usize>,
    fleets: BTreeMap<FleetName, usize>,
    total: usize,
}

fn adjust<K: Clone + Ord>(sizes: &mut BTreeMap<K, usize>, key: &K, to: impl Fn(usize) -> usize) {
    match to(sizes.get(key).copied().unwrap_or(0)) {
        0 => sizes.remove(key),
        size => sizes.insert(key.clone(), size),
    };
}

impl WebhookSizes {
    /// Adds or subtracts the size of a webhook.
    pub(super) fn note(&mut self, webhook: &Webhook, is_added: bool) {
        let bytes: usize = webhook.sealed.len().max(limits::WEBHOOK_BYTES_MIN);
        let changed = |size: usize| if is_added { size + bytes } else { size - bytes };
        adjust(&mut self.agents, &webhook.agent, changed);
        adjust(&mut self.fleets, &webhook.agent.fleet, changed);
        self.total = changed(self.total);
    }
}

impl State {
    /// Returns the stored webhooks of an agent, the oldest first.
    pub fn webhooks_of(&self, id: &AgentId) -> impl DoubleEndedIterator<Item = &Webhook> + use<'_> {
        self.tables.webhooks.range((id.clone(), 0)..=(id.clone(), u64::MAX)).map(|(_, it)| it)
    }

    /// Returns the webhooks that the leader still tries to deliver to an agent, the oldest first.
    pub fn waiting_webhooks(&self, id: &AgentId) -> impl Iterator<Item = &Webhook> + use<'_> {
        self.webhooks_of(id).filter(|it| it.stage != WebhookStage::Kept)
    }

    /// Returns the webhooks that an agent must get before any later request, the oldest first.
    pub fn queued_webhooks(&self, id: &AgentId) -> impl Iterator<Item = &Webhook> + use<'_> {
        self.webhooks_of(id).filter(|it| it.stage == WebhookStage::Queued)
    }

    /// Returns the webhooks that stay until somebody replays or discards them, the oldest first.
    pub fn kept_webhooks(&self, id: &AgentId) -> impl Iterator<Item = &Webhook> + use<'_> {
        self.webhooks_of(id).filter(|it| it.stage == WebhookStage::Kept)
    }

    /// Checks that the deletion of an agent would drop no stored webhook.
    ///
    /// # Errors
    /// Returns the number of the webhooks, unless the agent is being deleted already.
    pub fn check_no_webhooks(&self, id: &AgentId) -> Result<(), Rejection> {
        let count: usize = self.webhooks_of(id).count();
        if count > 0 && self.agent(id).is_some_and(|it| it.lifecycle == Lifecycle::Live) {
            return Err(TaskRejection::HasWebhooks(id.clone(), count).into());
        }
        Ok(())
    }

    /// Returns the agents that have stored webhooks.
    pub fn agents_with_webhooks(&self) -> impl Iterator<Item = &AgentId> {
        self.webhook_sizes.agents.keys()
    }

    /// Returns the counts of all agents that ever had a stored or a failed webhook.
    pub fn webhook_counts(&self) -> &BTreeMap<AgentId, Box<WebhookCounts>> {
        &self.tables.webhook_counts
    }

    /// Checks that a further webhook of `bytes` fits under these apply rules.
    ///
    /// # Errors
    /// Returns the limit of the agent, of its fleet or of the cluster.
    pub fn check_webhook_room(
        &self,
        id: &AgentId,
        bytes: usize,
        rules: u32,
    ) -> Result<(), Rejection> {
        let bytes: usize = bytes.max(limits::WEBHOOK_BYTES_MIN);
        let check = |used: Option<&usize>, most: usize, what: &'static str| {
            if used.unwrap_or(&0) + bytes > most {
                return Err(Rejection::LimitReached { what, limit: most >> 20 });
            }
            Ok(())
        };
        let WebhookSizes { agents, fleets, total } = &self.webhook_sizes;
        check(
            agents.get(id),
            limits::AGENT_WEBHOOKS_BYTES_MAX,
            "MiB of stored webhooks for an agent",
        )?;
        check(
            fleets.get(&id.fleet),
            limits::FLEET_WEBHOOKS_BYTES_MAX,
            "MiB of stored webhooks for a fleet",
        )?;
        // Kept webhooks can hold the cluster's room for good, so a fleet's share is beyond their
        // reach.
        let share: usize = limits::WEBHOOKS_BYTES_MAX / self.fleets().len().max(1);
        if rules >= RULES_OF_KEPT_WEBHOOKS && fleets.get(&id.fleet).unwrap_or(&0) + bytes <= share {
            return Ok(());
        }
        check(Some(total), limits::WEBHOOKS_BYTES_MAX, "MiB of stored webhooks in a cluster")
    }

    /// Checks that a further webhook of `bytes` fits into its sender's share of the queue.
    ///
    /// # Errors
    /// Returns the limit of a sender.
    pub fn check_sender_room(
        &self,
        id: &AgentId,
        sender: Option<u64>,
        bytes: usize,
    ) -> Result<(), Rejection> {
        if sender.is_none() {
            return Ok(());
        }
        let own = self.webhooks_of(id).filter(|it| it.sender == sender).map(|it| it.sealed.len());
        let used: usize = own.chain([bytes]).map(|it| it.max(limits::WEBHOOK_BYTES_MIN)).sum();
        if used > limits::SENDER_WEBHOOKS_BYTES_MAX {
            let limit: usize = limits::SENDER_WEBHOOKS_BYTES_MAX >> 10;
            return Err(Rejection::LimitReached { what: Webhook::SENDER_LIMITS[0], limit });
        }
        Ok(())
    }

    pub(crate) fn put_webhook(&mut self, webhook: Webhook) {
        // Readers find all agents with webhooks among the counts.
        self.count_webhooks(&webhook.agent, |_| {});
        self.webhook_sizes.note(&webhook, true);
        self.tables.webhooks.insert((webhook.agent.clone(), webhook.serial), webhook);
    }

    pub(crate) fn remove_webhook(&mut self, id: &AgentId, serial: u64) -> Option<Webhook> {
        let webhook: Webhook = self.tables.webhooks.remove(&(id.clone(), serial))?;
        self.webhook_sizes.note(&webhook, false);
        Some(webhook)
    }

    pub(crate) fn count_webhooks(&mut self, id: &AgentId, change: impl FnOnce(&mut WebhookCounts)) {
        let mut counts: Box<WebhookCounts> =
            self.tables.webhook_counts.remove(id).unwrap_or_default();
        change(&mut counts);
        self.tables.webhook_counts.insert(id.clone(), counts);
    }

    /// Removes the counts of a deleted agent, and its queue while the allowance lasts.
    pub(super) fn forget_webhooks_of(&mut self, id: &AgentId) {
        let serials: Vec<u64> =
            self.webhooks_of(id).take(self.allowance()).map(|it| it.serial).collect();
        self.spend(serials.len());
        for serial in serials {
            self.remove_webhook(id, serial);
        }
        self.tables.webhook_counts.remove(id);
    }
}
