//! Watches the configuration file of a running agent for the agent's own edits.
//!
//! The host lists the keys that it keeps, and writes the file again if an edit broke the file or
//! overrode a key of the cluster. When the agent refuses the file, the host looks at the file
//! first, so that a change of the cluster gets the blame only if no edit can be the cause.

use std::time::Duration;

use fleet_definition::{
    masking::without_secrets,
    own_settings::{Fault, Seen, Stamps},
};
use fleet_runtime::shares::on_thread;
use fleet_supervision::State;

use crate::{
    agent::{Pending, Task},
    node::FULL_PASS_PAUSE,
};

/// Shortest pause between two looks at the file.
const LOOK_PAUSE: Duration = Duration::from_secs(2);

/// Findings about an agent's configuration file.
#[derive(Default)]
pub(super) struct Edits {
    /// The keys that the agent wrote and the host keeps.
    pub(super) keys: Vec<String>,
    /// Reason why the host last replaced an edit; empty if there is none.
    pub(super) notice: String,
    /// Waits for the next change of the file.
    pub(super) watch: Pending<Seen>,
    stamps: Option<Stamps>,
    /// Words with which the agent has refused the file, until the host has looked for the cause.
    refusal: Option<String>,
    /// True if the next write of the file must undo the edits that the agent has not accepted.
    pub(super) are_refused: bool,
}

impl Edits {
    /// Has the file examined at once, because the agent refuses the file with these `words`.
    pub(super) fn examine(&mut self, words: String) {
        (self.refusal, self.stamps, self.watch) = (Some(words), None, None);
    }

    /// Returns whether the agent has refused the file for a cause that is still unknown.
    pub(super) fn has_open_refusal(&self) -> bool {
        self.refusal.is_some()
    }

    /// Forgets the findings about a process that has ended.
    pub(super) fn end_process(&mut self) {
        (self.refusal, self.stamps, self.are_refused) = (None, None, false);
    }
}

impl Task {
    /// Waits for the next edit, unless the host itself may be writing the file.
    pub(super) fn watch_edits_next(&mut self) {
        let is_up = matches!(self.life.state(), State::Ready | State::Unready);
        let file = self.plan.as_ref().and_then(|plan| plan.shared_file.as_ref());
        let Some(file) = file.filter(|_| is_up && self.updating.is_none()) else {
            self.edits.watch = None;
            return;
        };
        if self.edits.watch.is_some() {
            return;
        }
        let (file, last) = (std::sync::Arc::new(file.clone()), self.edits.stamps);
        let mut pause = if self.edits.has_open_refusal() { Duration::ZERO } else { LOOK_PAUSE };
        let (events, fleet) = (self.node.file_events.clone(), self.id.fleet.clone());
        self.edits.watch = Some(Box::pin(async move {
            loop {
                tokio::time::sleep(std::mem::replace(&mut pause, LOOK_PAUSE)).await;
                let file = file.clone();
                let events = events.clone();
                let look = move || {
                    let change = file.folder().ok().and_then(|folder| events.next_change(&folder));
                    file.look(last).ok_or(change)
                };
                match on_thread(&fleet, look).await {
                    Ok(Ok(seen)) => return seen,
                    Ok(Err(Some(change))) => {
                        tokio::time::timeout(FULL_PASS_PAUSE, change).await.unwrap_or(())
                    }
                    Ok(Err(None)) | Err(_) => {}
                }
            }
        }));
    }

    /// Stores the findings about a changed file, and has the file written again if it needs that.
    pub(super) fn edited(&mut self, Seen { stamps, keys, unaccepted, fault }: Seen) {
        let has_keys = !keys.is_empty();
        let keys = keys.iter().map(|key| without_secrets(key, &self.assignment)).collect();
        (self.edits.stamps, self.edits.keys) = (Some(stamps), keys);
        let refusal = self.edits.refusal.take();
        let Some(file) = self.plan.as_ref().and_then(|plan| plan.shared_file.as_ref()) else {
            return;
        };
        let earlier = file.replaced();
        let notice: String = match (fault, refusal) {
            (Some(Fault::Reset), _) => {
                self.give_config_again(has_keys);
                self.edits.notice =
                    format!("its own keys were reset; the earlier file is ~/{earlier}");
                return;
            }
            (_, Some(words)) if !unaccepted.is_empty() => {
                self.edits.are_refused = true;
                file.refusal_notice(&unaccepted, &words)
            }
            (Some(Fault::Edit(why)), _) => format!("{why}; the earlier file is ~/{earlier}"),
            (None, Some(words)) => return self.blame_settings(words),
            (None, None) => return,
        };
        // The notice outlasts the secrets, which a stop removes.
        self.edits.notice = without_secrets(&notice, &self.assignment);
        let why = &self.edits.notice;
        tracing::warn!(agent = %self.id, why, "writing the agent's configuration again");
        self.give_config_again(false);
    }
}
