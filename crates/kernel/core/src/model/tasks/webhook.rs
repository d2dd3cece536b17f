//! Webhooks that wait for their agent, and the counts of webhooks that went wrong.

use alloc::{string::String, vec::Vec};

use fleet_types::{AgentId, Timestamp};

/// A request from outside the cluster that waits for its agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Webhook {
    /// The agent.
    pub agent: AgentId,
    /// Position in the agent's queue. No later request for this name gets the same number.
    pub serial: u64,
    /// The encrypted request.
    pub sealed: Vec<u8>,
    /// Time at which the leader stored the request.
    pub stored: Timestamp,
    /// Keyed hash of the sender's address; none if no limit for senders applies.
    pub sender: Option<u64>,
    /// The way in which the leader treats the request.
    pub stage: WebhookStage,
    /// Reason why the request is deferred or kept; empty for a queued request.
    pub why: String,
    /// Time of the latest replay; 0 for none.
    pub replayed: Timestamp,
}

impl Webhook {
    /// Names of a sender's limits of size and rate. A listener answers their rejections with 429.
    pub const SENDER_LIMITS: [&str; 2] =
        ["KiB of stored webhooks from one address", "KiB of webhooks a second from one address"];

    /// Returns the time since which the leader has been trying to deliver the request.
    pub fn due_since(&self) -> Timestamp {
        if self.replayed.0 == 0 { self.stored } else { self.replayed }
    }
}

/// The way in which the leader treats a stored request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookStage {
    /// The leader delivers the request in its order, and later requests wait for it.
    Queued,
    /// The request keeps failing. The leader repeats it, but later requests pass it.
    Deferred,
    /// The leader has given up, and the request stays until somebody replays or discards it.
    Kept,
}

/// Reason why a request leaves its queue. Only leaders up to rules 13 drop requests, or let them
/// expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookFate {
    /// The agent accepted the request.
    Delivered,
    /// The agent rejected the request, or failed too often.
    Dropped,
    /// The request became too old.
    Expired,
}

/// The counts of one agent's webhooks since the agent's creation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebhookCounts {
    /// Stored requests that the agent accepted.
    pub delivered: u64,
    /// Stored requests that somebody discarded, or that a leader up to rules 13 dropped.
    pub dropped: u64,
    /// Stored requests that expired under a leader up to rules 13.
    pub expired: u64,
    /// Requests that the cluster answered with 503.
    pub refused: u64,
    /// Requests whose sender got no answer of the agent, or a 5xx of the agent.
    pub failed: u64,
    /// Refused and failed requests since the last success.
    pub in_a_row: u64,
    /// Reason for the last refused or failed request; empty for none.
    pub last_failure: String,
    /// Time of that request.
    pub failed_at: Timestamp,
    /// Description of the last request that a leader up to rules 13 gave up; empty for none.
    pub last_loss: String,
    /// Time of that loss.
    pub lost_at: Timestamp,
}

/// The failures of one agent's webhooks since a node's last report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebhookFailures {
    /// See [`WebhookCounts::refused`].
    pub refused: u64,
    /// See [`WebhookCounts::failed`].
    pub failed: u64,
    /// Failures after the last success; none if there was no success.
    pub since_success: Option<u64>,
    /// Reason for the last failure.
    pub why: String,
}
