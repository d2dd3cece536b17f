//! Judges from the renewals of leases which nodes are alive.

use fleet_core::{NodeStatus, Role, State};
use fleet_proto::error::status;
use fleet_types::NodeId;
use tonic::{Code, Status};

use super::timing;
use crate::Api;

/// Number of renewals that a node may miss and still count as alive.
pub(super) const MISSED_MAX: u64 = 2;
/// Shortest age of a term, in milliseconds, at which the leader judges which nodes are alive. A
/// live node may need this long to find a new leader.
const TERM_YOUNG_MS: u64 = 1_000;

impl Api {
    /// Returns the nodes that count as up, but did not renew their lease recently.
    pub(crate) fn not_renewing(&self, state: &State) -> Vec<NodeId> {
        let of_late_ms = MISSED_MAX * timing(state).renew_ms;
        let up = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
        let heard = |id| self.leases.age_ms(id).is_some_and(|age| age < of_late_ms);
        up.map(|node| node.id).filter(|id| !heard(*id)).collect()
    }

    /// Returns the nodes that were made voters, but that Raft does not count yet, because they have
    /// not caught up.
    pub(super) fn not_voting_yet(&self, state: &State) -> Vec<NodeId> {
        let counted = self.raft.status().voters;
        let voters = state.nodes().values().filter(|node| node.role == Role::Voter);
        voters.map(|node| node.id).filter(|id| !counted.contains(id)).collect()
    }

    /// Refuses a call that depends on which nodes are alive, while this leader cannot know that
    /// yet.
    pub(super) fn check_term_age(&self, renew_ms: u64) -> Result<(), Status> {
        let long_ms = (MISSED_MAX * renew_ms).max(TERM_YOUNG_MS);
        if self.leases.term_age_ms().is_some_and(|age| age >= long_ms) {
            return Ok(());
        }
        let message = "this leader was elected just now, and does not know yet which nodes are alive; try again";
        Err(status(Code::Unavailable, "NOT_HEARD_YET", message, &[]))
    }
}
