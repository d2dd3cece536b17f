//! Lets new agents inherit the HOMEs of their names.
//!
//! Most new agents have a new name, or get the node with the HOME of their name. Any other agent is
//! created without a node, and the leader then chooses its HOME as for an agent that lost its node.

use std::time::Duration;

use fleet_control::leader::Copies;
use fleet_core::{AgentDraft, PendingReason, State};
use fleet_runtime::clock;
use fleet_types::{AgentId, FleetName};

use crate::Api;

/// Longest time for which the answer to a call waits until the leader has chosen the HOMEs.
const CHOICE_MAX: Duration = Duration::from_secs(3);

/// Takes the node from each draft that would not find the newest state of its name there.
pub(super) fn defer(copies: &Copies, state: &State, fleet: &FleetName, drafts: &mut [AgentDraft]) {
    let id_of = |draft: &AgentDraft| AgentId { fleet: fleet.clone(), agent: draft.name.clone() };
    let names: Vec<AgentId> = drafts.iter().map(id_of).collect();
    let homes = copies.known(state, names.iter());
    let now = clock::cluster_now();
    for (draft, id) in drafts.iter_mut().zip(&names) {
        let policy = draft.spec.wants.home;
        draft.node = draft.node.filter(|node| homes.may_begin_on(state, id, policy, *node, now));
    }
}

impl Api {
    /// Waits until the leader has chosen HOMEs for new agents, so that the answer names their nodes.
    pub(super) async fn await_heirs(&self, names: &[AgentId]) {
        // An agent without a node has this reason while there is room for the agent.
        let is_deferred = |state: &State, id| {
            state.agent(id).is_some_and(|agent| agent.pending == Some(PendingReason::RoomKept))
        };
        let mut applied = self.raft.applied_index();
        let chosen = async {
            while self.raft.read(|state| names.iter().any(|id| is_deferred(state, id))) {
                if applied.changed().await.is_err() {
                    return;
                }
            }
        };
        // After the limit, the answer says that the agents wait.
        let _ = tokio::time::timeout(CHOICE_MAX, chosen).await;
    }
}
