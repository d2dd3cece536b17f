//! Headroom: how much more new agents may request.

use alloc::borrow::Cow;

use fleet_types::NodeId;

use crate::{
    capacity::{Dimension, Totals},
    state::State,
};

/// Headroom of the cluster for one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headroom {
    /// The resource.
    pub of: Dimension,
    /// Total that all agents request.
    pub asked: u64,
    /// Usable capacity of the open nodes that are up, without the largest one.
    pub has: u64,
    /// The node that has most of the resource.
    pub largest: NodeId,
}

/// Returns the headroom for each bounded resource. A cluster with a single node has none to report.
pub fn headroom(state: &State) -> impl Iterator<Item = Headroom> + '_ {
    let mut totals: Cow<'_, Totals> = Cow::Borrowed(state.totals());
    let others = totals.nodes() > 1 || !state.index().closed.is_empty();
    // Admission counts lost nodes, because they may return. No agent finds room there now.
    for lost in &state.index().fenced {
        totals.to_mut().remove_node(*lost);
    }
    let room = move |of: Dimension| {
        let (has, largest) = totals.has_after_loss(of, totals.grains[of as usize])?;
        Some(Headroom { of, asked: totals.asked[of as usize], has, largest })
    };
    // Both kinds of memory are the same in a cluster without swap and without resting agents.
    let memory = room(Dimension::Memory);
    let is_repeated = move |it: &Headroom| {
        it.of == Dimension::RestingMemory
            && memory == Some(Headroom { of: Dimension::Memory, ..*it })
    };
    Dimension::ALL
        .into_iter()
        .filter(move |_| others)
        .filter_map(room)
        .filter(move |it| !is_repeated(it))
}
