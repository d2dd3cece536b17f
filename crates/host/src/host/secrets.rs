//! Removes the secrets of agents that have left the node or have stopped.

use std::{collections::BTreeSet, time::Duration};

use fleet_proto::host::Assignment;
use fleet_types::{AgentClass, AgentId};

use crate::host::{Host, State, class_of};

/// Pause between two searches for secrets that no agent needs.
const PAUSE: Duration = Duration::from_secs(5);

impl Host {
    /// Returns whether this node has the secrets of the agent with this uid.
    pub(crate) fn has_secrets(&self, uid: u32) -> bool {
        self.shared.secrets.missing(uid).is_none()
    }

    /// Removes secrets that no agent of this node needs any more. Never returns.
    pub(super) async fn remove_old_secrets(self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            let host = self.clone();
            let removing = tokio::task::spawn_blocking(move || {
                // Hold the lock until the end, so that a new assignment cannot bring secrets that
                // this would remove.
                let state = host.state.lock().expect("no holder panics");
                host.shared.secrets.keep_only(&host.uids_with_secrets(&state));
            });
            if let Err(error) = removing.await {
                tracing::warn!(%error, "cannot remove old secrets");
            }
        }
    }

    /// Returns the uids of the agents that need their secrets.
    fn uids_with_secrets(&self, state: &State) -> BTreeSet<u32> {
        let needs = |id: &AgentId, assignment: &Assignment| {
            // Without a lease of the node, the leader sends strict agents and their secrets again.
            let may_start =
                assignment.run && (state.epoch.0 > 0 || class_of(assignment) > AgentClass::Strict);
            let runs = state.agents.contains_key(id)
                && !self.shared.observed.is_gone(id, assignment.revision);
            assignment.secrets.is_some() && (may_start || runs)
        };
        let all = state.assignments.agents.iter().chain(&state.assignments.leaving);
        let all = all.filter(|(id, assignment)| needs(id, assignment));
        all.map(|(_, assignment)| assignment.uid).collect()
    }
}
