//! Lends the secrets of agents to the masks of logs, and removes them as an agent leaves or stops.

use std::time::Duration;

use fleet_proto::host::Assignment;
use fleet_types::{AgentClass, AgentId};

use crate::{
    host::{Host, State, class_of},
    node::log_masks::Maskable,
};

/// Pause between two searches for secrets that no agent needs.
const PAUSE: Duration = Duration::from_secs(5);

impl Host {
    /// Returns the part of an agent's log that this node can mask, or why there is none.
    /// This blocks.
    pub(crate) fn maskable_log(&self, id: &AgentId) -> Result<Maskable, &'static str> {
        let state = self.state.lock().expect("no holder panics");
        let assignment = state.assignments.agents.get(id).cloned();
        let assignment = assignment.ok_or("the agent is stopped: start it")?;
        if assignment.run {
            // The lock keeps a new assignment from replacing the values meanwhile.
            self.shared.log_masks.remember(&assignment);
        }
        drop(state);
        self.shared.log_masks.maskable(&self.log(id), assignment.uid).ok_or(match assignment.run {
            true => "the agent has had secrets that the node lacks: restart it",
            false => "the agent is stopped: start it",
        })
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
                let needing: Vec<&Assignment> = host.needing_secrets(&state);
                let with_file = needing.iter().filter(|it| it.secrets.is_some());
                host.shared.secrets.keep_only(&with_file.map(|it| it.uid).collect());
                host.shared.log_masks.keep_only(&needing.iter().map(|it| it.uid).collect());
            });
            if let Err(error) = removing.await {
                tracing::warn!(%error, "cannot remove old secrets");
            }
        }
    }

    /// Returns the assignments of the agents that need their secrets.
    fn needing_secrets<'a>(&self, state: &'a State) -> Vec<&'a Assignment> {
        let needs = |id: &AgentId, assignment: &Assignment| {
            // Without a lease of the node, the leader sends strict agents and their secrets again.
            let may_start =
                assignment.run && (state.epoch.0 > 0 || class_of(assignment) > AgentClass::Strict);
            let runs = state.agents.contains_key(id)
                && !self.shared.observed.is_gone(id, assignment.revision);
            may_start || runs
        };
        let all = state.assignments.agents.iter().chain(&state.assignments.leaving);
        let all = all.filter(|(id, assignment)| needs(id, assignment));
        all.map(|(_, assignment)| assignment.as_ref()).collect()
    }
}
