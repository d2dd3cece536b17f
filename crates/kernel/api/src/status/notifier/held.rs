//! Tells a notifier at once of each task that waits for an approval.
//!
//! The log has the held tasks that a target has heard of, so a new leader loses no request.

use std::collections::BTreeSet;

use fleet_core::{
    State,
    model::{Notifier, ToldProblem},
};
use fleet_proto::{convert::api::timestamp, guests, resource};
use fleet_types::Timestamp;

use super::{message::Note, waiting::hears_calls};
use crate::Api;

const REASON: &str = "APPROVAL_NEEDED";
/// Most requests in one message, so that a chat service cuts none off.
const NOTES_MAX: usize = 5;
/// Number of the newest requests that a target hears of. Older ones follow after decisions.
const REQUESTS_MAX: usize = 200;

/// The held tasks and batches that one target has heard of.
pub(super) struct Asked(pub(super) Vec<ToldProblem>);

impl Asked {
    /// Takes these tasks out of the told problems of a notifier.
    pub(super) fn take_from(notifier: &mut Notifier) -> Self {
        Self(notifier.told.extract_if(.., |it| it.reason == REASON).collect())
    }

    /// Returns the news, and what the target has heard once it has them.
    pub(super) fn due(
        &self,
        api: &Api,
        state: &State,
        notifier: &Notifier,
    ) -> Option<(Vec<Note>, Self)> {
        let mut seen = BTreeSet::new();
        let held = state.held_tasks().filter(|task| {
            hears_calls(state, notifier, &task.agent.fleet) && seen.insert(task.id.submission())
        });
        let mut notes: Vec<Note> = Vec::new();
        let mut told: Vec<ToldProblem> = Vec::new();
        for task in held.take(REQUESTS_MAX) {
            let subject: String = resource::task(&task.agent.fleet, task.id.submission());
            // A retry needs a new approval, and has a new deadline.
            let asked = Timestamp(task.deadline.0.saturating_sub(task.terms.lifetime_ms));
            if !self.0.iter().any(|it| it.subject == subject && it.since == asked) {
                if notes.len() == NOTES_MAX {
                    continue;
                }
                let what: String = if task.is_call() {
                    format!("A call of the tool {} by {}", task.terms.title, task.agent)
                } else {
                    format!("A task in fleet {}", task.agent.fleet)
                };
                let text =
                    guests::approval_needed(&what, &subject, api.domain_host(state).as_deref());
                let since: String = timestamp(asked).to_string();
                notes.push(Note {
                    reason: REASON,
                    subject: subject.clone(),
                    since,
                    text,
                    life: None,
                });
            }
            let reason: String = REASON.into();
            let title: String = String::new();
            told.push(ToldProblem { reason, subject, title, since: asked, told: asked });
        }
        (!notes.is_empty()).then_some((notes, Self(told)))
    }
}
