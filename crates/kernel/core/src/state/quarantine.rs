//! Quarantined ports: ports of a node that agents cannot have for now.
//!
//! Sockets of a stopped agent may outlive it, and other programs may listen in the range. Such
//! ports are released when the node reports them unused.

use alloc::{boxed::Box, vec::Vec};

use fleet_types::{NodeId, PortBlock, PortRange};

use crate::{
    model::{Agent, Quarantine, QuarantineCause},
    state::{Moment, State},
};

impl State {
    /// Returns the quarantined ports of a node in ascending order.
    pub fn quarantined(&self, node: NodeId) -> impl Iterator<Item = &Quarantine> {
        self.tables.quarantine.range((node, 0)..=(node, u16::MAX)).map(|(_, kept)| kept)
    }

    /// Gives a node the port range that it reported. Returns false, and changes nothing, if a block
    /// of an agent lies outside.
    pub(crate) fn set_port_range(&mut self, node: NodeId, range: PortRange) -> bool {
        if self.ports(node).is_none_or(|ports| ports.range() == range) {
            return true;
        }
        let placed = self.index.placed.get(&node).into_iter().flatten();
        let owned: Vec<&Agent> =
            placed.filter_map(|id| self.tables.agents.get(id)).map(Box::as_ref).collect();
        let holds = |block: PortBlock| range.first() <= block.base && block.last() <= range.last();
        let kept =
            self.tables.quarantine.range((node, 0)..=(node, u16::MAX)).map(|(_, kept)| kept.block);
        let (kept, outside): (Vec<_>, Vec<_>) = kept.partition(|block| holds(*block));
        if !self.index.set_port_range(node, range, owned.into_iter(), kept.into_iter()) {
            return false;
        }
        for block in outside {
            self.forget_quarantine(node, block.base);
        }
        true
    }

    pub(super) fn forget_quarantine(&mut self, node: NodeId, base: u16) {
        self.tables.quarantine.remove(&(node, base));
    }

    /// Quarantines a block that is taken but has no owner any more.
    pub(super) fn quarantine(
        &mut self,
        node: NodeId,
        block: PortBlock,
        cause: QuarantineCause,
        now: Moment,
    ) {
        let Moment { at: since, revision } = now;
        self.tables
            .quarantine
            .insert((node, block.base), Quarantine { node, block, cause, since, revision });
    }

    /// Releases a quarantined block, and returns why it was quarantined. Returns none if it was
    /// not.
    pub(crate) fn release_block(
        &mut self,
        node: NodeId,
        block: PortBlock,
    ) -> Option<QuarantineCause> {
        let kept =
            self.tables.quarantine.get(&(node, block.base)).filter(|kept| kept.block == block)?;
        let cause = kept.cause.clone();
        self.forget_quarantine(node, block.base);
        self.index.free_block(node, block);
        Some(cause)
    }
}
