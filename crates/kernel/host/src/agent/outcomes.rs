//! Remembers how the messages of each agent have ended with its present and previous version.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_core::scheduler::condition::{Comparison, Failing, Outcome, Outcomes, Reason};
use fleet_proto::{
    convert::condition::{failing, is_same_state},
    host::{Observation, observation::Update},
    v1::{SendMessageRequest, agent::State},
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
    comparison: Comparison,
    /// The uid, the generation and the number of the start of the latest ready process.
    process: (u32, u64, u32),
    /// True if the previous version kept failing, and this version has not replied yet.
    is_in_doubt: bool,
    /// The failures in that time, which count from the first one.
    relapse: Option<Failing>,
}

impl History {
    fn note(&mut self, text: u64, outcome: Outcome) {
        let at = clock::now();
        self.outcomes.note(text, outcome, at);
        self.comparison.note(text, outcome);
        self.is_in_doubt &= outcome != Outcome::Replied;
        if outcome != Outcome::FailedAtModel {
            let count = self.relapse.map_or(1, |it| it.count.saturating_add(1));
            self.relapse =
                self.is_in_doubt.then_some(Failing { count, at, reason: Reason::MessagesFailing });
        }
    }

    fn failing(&self) -> Option<Failing> {
        self.outcomes.failing().or(self.relapse)
    }

    fn is_failing(&self) -> bool {
        self.failing().is_some_and(|it| it.reason != Reason::ModelFailing)
    }

    /// Begins anew if new orders have changed what the agent runs. A new label does not.
    fn follow(&mut self, report: &Observation) {
        let process = (report.uid, report.generation, report.starts);
        let is_untouched = process == self.process && report.update() == Update::Unspecified;
        if self.revision != report.revision && !is_untouched {
            *self = Self {
                comparison: self.comparison.next(self.is_failing()),
                is_in_doubt: self.is_failing(),
                ..Self::default()
            };
        }
        self.revision = report.revision;
        self.process = process;
    }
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
        history.follow(present);
        let is_repeat = history.request == message.request && message.request != digest("");
        if outcome == Outcome::Replied || !is_repeat {
            history.request = message.request;
            history.note(message.text, outcome);
        }
    }

    /// Adds the agent's failures to a report.
    pub(super) fn amend(&self, id: &AgentId, report: &mut Observation) {
        let mut all = self.all();
        if let Some(history) = all.get_mut(id).filter(|_| report.state() == State::Ready) {
            history.follow(report);
        }
        let history = all.get(id).filter(|it| it.revision == report.revision);
        report.failing = history.and_then(History::failing).map(failing);
        report.has_replied = Some(history.is_some_and(|it| it.outcomes.has_replied()));
        report.are_failures_new =
            history.and_then(|it| it.comparison.are_failures_new(it.is_failing()));
    }

    pub(super) fn forget(&self, id: &AgentId) {
        self.all().remove(id);
    }
}
