//! Watches the configuration file of a running agent for the agent's own edits.
//!
//! The host lists the keys that it keeps, and writes the file again if an edit broke the file or
//! overrode a key of the cluster.

use std::time::Duration;

use fleet_supervision::State;

use crate::{
    agent::{Pending, Task},
    runtimes::own_settings::{Seen, Stamps},
};

/// Pause between two looks at the file.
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
        self.edits.watch = Some(Box::pin(async move {
            loop {
                tokio::time::sleep(LOOK_PAUSE).await;
                let file = file.clone();
                if let Ok(Some(seen)) = tokio::task::spawn_blocking(move || file.look(last)).await {
                    return seen;
                }
            }
        }));
    }

    /// Stores the findings about a changed file, and has the file written again if it needs that.
    pub(super) fn edited(&mut self, Seen { stamps, keys, fault }: Seen) {
        (self.edits.stamps, self.edits.keys) = (Some(stamps), keys);
        let file = self.plan.as_ref().and_then(|plan| plan.shared_file.as_ref());
        let Some((why, file)) = fault.zip(file) else { return };
        tracing::warn!(agent = %self.id, why, "writing the agent's configuration again");
        self.edits.notice = format!("{why}; the earlier file is ~/{}", file.replaced());
        self.give_config_again();
    }
}
