//! Gives a node long leases for a time, so that its daemon may be away, for example during an
//! upgrade.
//!
//! If the node dies meanwhile, it is fenced only when the last long lease has run out. A hold
//! therefore ends in two steps: first the node gets no more long leases, and later the leader sees
//! that the last one is over.

use fleet_types::{NodeId, Revision, limits};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{EventKind, Hold, NodeStatus},
    rejection::Rejection,
    state::State,
};

/// Gives a node long leases for a time, or ends them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldNode {
    /// The node.
    pub node: NodeId,
    /// The change.
    pub change: HoldChange,
}

/// Change of a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldChange {
    /// Sets the length of the node's leases.
    Set {
        /// Length of each lease, in milliseconds.
        lease_ms: u64,
    },
    /// Grants no more long leases.
    Release,
    /// Ends the hold, because the last long lease is over.
    End {
        /// Revision that set the hold. If the hold was replaced meanwhile, the command is refused.
        since: Revision,
    },
}

impl Apply for HoldNode {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        let mut node = state.require_node(self.node)?.clone();
        node.hold = match (self.change, node.hold) {
            (HoldChange::Set { lease_ms }, old) => {
                if !limits::HOLD_MS.contains(&lease_ms) {
                    return Err(Rejection::HoldLength(lease_ms));
                }
                if node.status != NodeStatus::Active {
                    return Err(Rejection::NodeNotActive(self.node));
                }
                // The node may still have a longer lease from an earlier hold.
                let lease_ms = old.map_or(lease_ms, |old| old.lease_ms.max(lease_ms));
                Some(Hold { lease_ms, since: revision, ending: false })
            }
            (_, None) => return Err(Rejection::NotHeld(self.node)),
            (HoldChange::Release, Some(hold)) => Some(Hold { ending: true, ..hold }),
            (HoldChange::End { since }, Some(hold)) => {
                if hold.since != since || !hold.ending {
                    return Err(Rejection::StaleHold(self.node));
                }
                None
            }
        };
        node.revision = revision;
        let what = match node.hold {
            Some(Hold { ending: true, .. }) => None,
            Some(Hold { lease_ms, .. }) => Some(EventKind::NodeHeld { lease_ms }),
            None => Some(EventKind::HoldEnded),
        };
        state.put_node(node);
        if let Some(what) = what {
            state.record_event(context.now(), Some(self.node), None, what);
        }
        Ok(Outcome::Done(revision))
    }
}
