//! Refuses new agents that the cluster could not run.
//!
//! This check compares sums, see [`Totals`](crate::capacity::Totals). The leader also runs
//! [`crate::scheduler::loss_check`], which is exact but slower.

use crate::{
    capacity::{Amounts, Dimension, amounts, asked, gcd, largest_block},
    commands::AgentDraft,
    model::{Node, Schedulable},
    rejection::Rejection,
    state::State,
};

/// Room that must exist before new agents are accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Admission {
    /// No check. Only commands in logs that are older than the check use this value.
    Unchecked,
    /// Each agent must fit on some empty node.
    Overcommit,
    /// Additionally, all agents must fit after the loss of the largest node.
    #[default]
    SurviveLoss,
}

/// Returns the nodes that accept no agents now. They may be opened again, so an agent can wait for
/// them.
fn closed(state: &State) -> impl Iterator<Item = &Node> {
    state.nodes().values().filter(|node| node.schedulable != Schedulable::Open)
}

/// Returns whether a closed node has at least this amount of a resource.
fn closed_has(state: &State, of: Dimension, amount: u64) -> bool {
    let policy = state.placement_policy();
    closed(state).filter_map(|node| amounts(node, &policy)).any(|has| has[of as usize] >= amount)
}

/// Returns whether a closed node has a block with this many ports.
fn closed_has_block(state: &State, ports: u16) -> bool {
    let reports = closed(state).filter_map(|node| node.report.as_ref());
    reports.map(largest_block).any(|block| block >= ports)
}

/// Refuses agents that no node could ever run. Unless the caller allows overcommitment, also
/// refuses agents that would not fit after the loss of the largest node.
pub(crate) fn check<'a>(
    state: &State,
    drafts: impl Iterator<Item = &'a AgentDraft>,
    admission: Admission,
) -> Result<(), Rejection> {
    if admission == Admission::Unchecked {
        return Ok(());
    }
    let totals = state.totals();
    let (mut more, mut grains) = (Amounts::default(), totals.grains);
    let largest_block = totals.blocks.last().map(|(block, _)| *block);
    for draft in drafts {
        let ports = draft.spec.ports;
        let too_large = largest_block.filter(|most| ports > *most);
        if let Some(most) = too_large.filter(|_| !closed_has_block(state, ports)) {
            let (agent, what, asked) = (draft.name.clone(), "ports in one block", ports.into());
            return Err(Rejection::NoNodeEver { agent, what, asked, most: most.into() });
        }
        for (of, amount) in Dimension::ALL.into_iter().zip(asked(&draft.spec)) {
            more[of as usize] += amount;
            grains[of as usize] = gcd(grains[of as usize], amount);
            let most = totals.most(of).map(|(most, _)| most);
            let too_large = |most: &u64| !totals.unbounded(of) && amount > *most;
            if let Some(most) = most.filter(too_large).filter(|_| !closed_has(state, of, amount)) {
                let (agent, what, asked) = (draft.name.clone(), of.name(), amount);
                return Err(Rejection::NoNodeEver { agent, what, asked, most });
            }
        }
    }
    // The loss of the only open node cannot be survived anyway. `loss_check` handles a cluster
    // whose other nodes are closed.
    if admission == Admission::Overcommit || totals.nodes() < 2 {
        return Ok(());
    }
    for of in Dimension::ALL {
        let Some((has, largest)) = totals.has_after_loss(of, grains[of as usize]) else { continue };
        let (asked_more, asked) = (more[of as usize], totals.asked[of as usize]);
        let left = has.saturating_sub(asked);
        if asked_more > left {
            let (what, largest) = (of.name(), state.require_node(largest)?.name.clone());
            return Err(Rejection::NoRoomAfterLoss { what, asked: asked_more, left, largest });
        }
    }
    Ok(())
}
