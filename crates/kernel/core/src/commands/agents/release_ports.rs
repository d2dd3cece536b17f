//! Releases quarantined ports that nothing on the node uses any more.

use alloc::vec::Vec;

use fleet_types::{Epoch, NodeId, PortBlock};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{EventKind, QuarantineCause},
    rejection::Rejection,
    state::State,
};

/// Releases blocked ports that nothing uses any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleasePorts {
    /// The node.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// The blocks. Those that are not quarantined are ignored.
    pub blocks: Vec<PortBlock>,
}

impl Apply for ReleasePorts {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_epoch(self.node, self.epoch)?;
        for block in &self.blocks {
            let cause = state.release_block(self.node, *block);
            if matches!(cause, Some(QuarantineCause::Foreign(_))) {
                let what = EventKind::PortsReleased { block: *block };
                state.record_event(context.now(), Some(self.node), None, what);
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}
