//! Remembers how the messages of each agent have ended since the agent's latest orders.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_core::scheduler::condition::{Outcome, Outcomes};
use fleet_proto::{
    convert::condition::{failing, is_same_state},
    host::{FailingMessages, Observation},
    v1::SendMessageRequest,
};
use fleet_runtime::clock;
use fleet_types::AgentId;

/// A message or a task whose outcome is still open.
pub struct OpenMessage {
    /// The report on the agent when the message arrived.
    seen: Option<Arc<Observation>>,
    request: u64,
    text: u64,
    /// True if the caller has chosen more than a text, so that a refusal says little of the agent.
    is_special: bool,
}

fn digest(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

impl OpenMessage {
    pub(super) fn of_chat(seen: Option<Arc<Observation>>, message: &SendMessageRequest) -> Self {
        let is_special = !message.to.is_empty() || !message.attachments.is_empty();
        Self { is_special, ..Self::of_task(seen, &message.request_id, &message.text) }
    }

    pub(crate) fn of_task(seen: Option<Arc<Observation>>, request: &str, text: &str) -> Self {
        Self { seen, request: digest(request), text: digest(text), is_special: true }
    }
}

#[derive(Default)]
struct History {
    /// Revision of the orders under which the outcomes count.
    revision: u64,
    /// Digest of the latest request id, because a repeat gets the same outcome again.
    request: u64,
    outcomes: Outcomes,
}

/// The outcomes of the agents that have had messages.
#[derive(Default)]
pub(super) struct Histories(Mutex<BTreeMap<AgentId, History>>);

impl Histories {
    fn all(&self) -> MutexGuard<'_, BTreeMap<AgentId, History>> {
        self.0.lock().expect("no holder panics")
    }

    /// Notes an outcome, unless a stop or a change of the agent may have caused it.
    pub(super) fn note(
        &self,
        id: &AgentId,
        present: &Observation,
        message: &OpenMessage,
        outcome: Outcome,
    ) {
        let is_same =
            |seen: &Observation| seen.revision == present.revision && is_same_state(seen, present);
        let is_doubtful = matches!(outcome, Outcome::Failed | Outcome::FailedAtModel);
        if !message.seen.as_deref().is_some_and(is_same) || message.is_special && is_doubtful {
            return;
        }
        let mut all = self.all();
        let history = all.entry(id.clone()).or_default();
        if history.revision != present.revision {
            *history = History { revision: present.revision, ..History::default() };
        }
        let is_repeat = history.request == message.request && message.request != digest("");
        if outcome == Outcome::Replied || !is_repeat {
            history.request = message.request;
            history.outcomes.note(message.text, outcome, clock::now());
        }
    }

    pub(super) fn failing(&self, id: &AgentId, revision: u64) -> Option<FailingMessages> {
        self.all().get(id).filter(|it| it.revision == revision)?.outcomes.failing().map(failing)
    }

    pub(super) fn forget(&self, id: &AgentId) {
        self.all().remove(id);
    }
}
