//! Writes the output of an attempt twice: as the agent wrote it, and without the agent's secrets.

use std::sync::{Arc, Mutex};

use fleet_definition::masking::{Lines, Masks, WITHHELD};
use fleet_runtime::shares::on_thread;
use fleet_types::{AgentId, TaskId};

use crate::{
    host::Host,
    node::task_logs::{TaskLog, TaskLogs},
};

/// Both logs of one attempt.
pub(super) struct AttemptLog {
    host: Host,
    id: AgentId,
    plain: TaskLog,
    masked: TaskLog,
    lines: Mutex<Lines>,
    /// The latest masks, which also serve for the last words of an agent that has left.
    masks: Mutex<Option<Arc<Masks>>>,
}

impl AttemptLog {
    pub(super) fn new(host: Host, id: AgentId, logs: &TaskLogs, task: TaskId, number: u32) -> Self {
        let [plain, masked] = [false, true].map(|it| logs.of(&id, task, number, it));
        Self { host, id, plain, masked, lines: Mutex::default(), masks: Mutex::default() }
    }

    async fn without_secrets(&self, text: String) -> String {
        if text.is_empty() {
            return text;
        }
        let (host, id) = (self.host.clone(), self.id.clone());
        let latest: Option<Arc<Masks>> = self.masks.lock().expect("no holder panics").clone();
        let mask = move || {
            let masks: Arc<Masks> = host.maskable_log(&id).ok().map(|it| it.masks).or(latest)?;
            Some((masks.apply(&text), masks))
        };
        let Ok(Some((shown, masks))) = on_thread(&self.id.fleet, mask).await else {
            return format!("{WITHHELD}\n");
        };
        *self.masks.lock().expect("no holder panics") = Some(masks);
        shown
    }

    /// Adds a part of the output.
    pub(super) async fn add(&self, part: String) {
        if self.masked.is_full().await {
            return self.plain.add(part).await;
        }
        let whole: String = self.lines.lock().expect("no holder panics").push(part.as_bytes());
        // The masked file comes first, because a reader takes its absence for an old log.
        self.masked.add(self.without_secrets(whole).await).await;
        self.plain.add(part).await;
    }

    /// Works like [`TaskLog::finish`]. A failure may have cut the last line inside a secret, so
    /// that line stays out unless the last words have it, too.
    pub(super) async fn finish(&self, words: &str, is_reply: bool, is_needed: bool) {
        let open: String = self.lines.lock().expect("no holder panics").end();
        if is_reply || words.ends_with(open.trim()) {
            self.masked.add(self.without_secrets(open).await).await;
        }
        self.masked.finish(&self.without_secrets(words.into()).await, is_needed).await;
        self.plain.finish(words, is_needed).await;
    }
}
