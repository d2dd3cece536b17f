//! Stores webhooks for agents that are away, keeps those that fail, and counts failures.
//!
//! A webhook leaves the state when its agent has accepted it, when somebody discards it, or with a
//! purge.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use fleet_types::{
    AgentId, Timestamp,
    limits::{BATCH_COMMANDS_MAX, QUOTE_CHARS_MAX},
};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Lifecycle, Webhook, WebhookFailures, WebhookFate, WebhookStage},
    rejection::Rejection,
    rules::RULES_OF_KEPT_WEBHOOKS,
    state::State,
};

fn shortened(text: &str) -> String {
    text.chars().take(QUOTE_CHARS_MAX).collect()
}

/// Appends a request to the queue of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreWebhook {
    /// The agent.
    pub agent: AgentId,
    /// The encrypted request.
    pub sealed: Vec<u8>,
    /// See [`Webhook::sender`].
    pub sender: Option<u64>,
}

impl Apply for StoreWebhook {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let is_deleted: bool = state.require_agent(&self.agent)?.lifecycle == Lifecycle::Deleting;
        if is_deleted && context.rules >= RULES_OF_KEPT_WEBHOOKS {
            return Err(Rejection::AgentDeleting(self.agent.clone()));
        }
        state.check_sender_room(&self.agent, self.sender, self.sealed.len())?;
        state.check_webhook_room(&self.agent, self.sealed.len(), context.rules)?;
        // Each log entry has its own range of numbers, so that a late removal hits no new request.
        let first: u64 = context.revision.0 * BATCH_COMMANDS_MAX as u64;
        let next: u64 = state.webhooks_of(&self.agent).next_back().map_or(0, |it| it.serial + 1);
        let Self { agent, sealed, sender } = self.clone();
        state.put_webhook(Webhook {
            agent,
            serial: first.max(next),
            sealed,
            stored: context.at,
            sender,
            stage: WebhookStage::Queued,
            why: String::new(),
            replayed: Timestamp(0),
        });
        Ok(Outcome::Done(context.revision))
    }
}

/// Removes a request from the queue of an agent. A repeated removal changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoveWebhook {
    /// The agent.
    pub agent: AgentId,
    /// Position of the request.
    pub serial: u64,
    /// Reason for the removal.
    pub fate: WebhookFate,
    /// Description of a lost request; empty for a delivered request.
    pub why: String,
}

impl Apply for RemoveWebhook {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if state.remove_webhook(&self.agent, self.serial).is_some()
            && state.agent(&self.agent).is_some()
        {
            state.count_webhooks(&self.agent, |counts| {
                match self.fate {
                    WebhookFate::Delivered => counts.delivered += 1,
                    WebhookFate::Dropped => counts.dropped += 1,
                    WebhookFate::Expired => counts.expired += 1,
                }
                if self.fate != WebhookFate::Delivered {
                    counts.last_loss = shortened(&self.why);
                    counts.lost_at = context.at;
                }
            });
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// A change of stored webhooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookStep {
    /// The leader lets later requests pass.
    Defer,
    /// The leader ends its attempts.
    Keep,
    /// Somebody puts the requests back into the queue, at their earlier positions.
    Replay,
    /// Somebody gives the requests up.
    Discard,
}

/// Defers, keeps, replays or discards requests of an agent. Requests that are gone are skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteerWebhooks {
    /// The agent.
    pub agent: AgentId,
    /// Positions of the requests.
    pub serials: Vec<u64>,
    /// The change.
    pub step: WebhookStep,
    /// See [`Webhook::why`].
    pub why: String,
}

impl Apply for SteerWebhooks {
    fn min_rules(&self) -> u32 {
        RULES_OF_KEPT_WEBHOOKS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_agent(&self.agent)?;
        for serial in &self.serials {
            let Some(old) = state.remove_webhook(&self.agent, *serial) else { continue };
            let (stage, replayed): (WebhookStage, Timestamp) = match self.step {
                WebhookStep::Defer => (WebhookStage::Deferred, old.replayed),
                WebhookStep::Keep => (WebhookStage::Kept, old.replayed),
                WebhookStep::Replay => (WebhookStage::Queued, context.at),
                WebhookStep::Discard => {
                    state.count_webhooks(&self.agent, |counts| counts.dropped += 1);
                    continue;
                }
            };
            state.put_webhook(Webhook { stage, replayed, why: shortened(&self.why), ..old });
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Adds the failures that one node has seen. Unknown agents are skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CountWebhooks {
    /// The failures, by agent.
    pub agents: BTreeMap<AgentId, WebhookFailures>,
}

impl Apply for CountWebhooks {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        for (id, new) in &self.agents {
            if state.agent(id).is_none() {
                continue;
            }
            let added: u64 = new.refused.saturating_add(new.failed);
            state.count_webhooks(id, |counts| {
                counts.refused = counts.refused.saturating_add(new.refused);
                counts.failed = counts.failed.saturating_add(new.failed);
                counts.in_a_row =
                    new.since_success.unwrap_or(counts.in_a_row.saturating_add(added));
                if added > 0 {
                    counts.last_failure = shortened(&new.why);
                    counts.failed_at = context.at;
                }
            });
        }
        Ok(Outcome::Done(context.revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores requests of `bytes` until the state refuses. Returns their number and the refusal.
    fn fill(state: &mut State, agent: &str, bytes: usize) -> (u64, String) {
        let agent: AgentId = agent.parse().unwrap();
        let mut serial = 0;
        loop {
            if let Err(refusal) = state.check_webhook_room(&agent, bytes, 13) {
                return (serial, refusal.to_string());
            }
            let sealed = vec![0; bytes];
            state.put_webhook(Webhook {
                agent: agent.clone(),
                serial,
                sealed,
                stored: Timestamp(1),
                sender: None,
                stage: WebhookStage::Queued,
                why: String::new(),
                replayed: Timestamp(0),
            });
            serial += 1;
        }
    }

    #[test]
    fn webhooks_are_limited_for_an_agent_a_fleet_and_the_cluster() {
        let mut state = State::default();
        for fleet in ["f", "g"] {
            assert_eq!(fill(&mut state, &format!("{fleet}/large"), 64 << 10).0, 64);
            for agent in 0..7 {
                assert_eq!(fill(&mut state, &format!("{fleet}/a{agent}"), 1).0, 1_024);
            }
            let refusal = "at most 32 MiB of stored webhooks for a fleet are possible";
            assert_eq!(fill(&mut state, &format!("{fleet}/last"), 1), (0, refusal.into()));
        }
        let mut state = State::restore(state.records());
        assert!(fill(&mut state, "h/a", 1).1.contains("64 MiB of stored webhooks in a cluster"));
        state.remove_webhook(&"f/large".parse().unwrap(), 0).unwrap();
        assert_eq!(fill(&mut state, "h/a", 1).0, 16);
    }
}
