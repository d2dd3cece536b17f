//! Decides on the leader which nodes agents run on, and which nodes vote.
//!
//! The scheduler only reads the state. Its decisions become commands, which `apply` checks again,
//! so that a new release may decide differently. `apply` never calls the scheduler.
//!
//! Read `planner.rs` first: it chooses a node for an agent, and `rating.rs` says what speaks
//! against a node. `failover.rs`, `pending.rs` and `shutdown.rs` decide which agents need a node,
//! and `homes.rs` with which HOME they continue. `moves.rs` plans the moves that `healing`,
//! `relocation`, `drain.rs` and `rebalance.rs` ask for. `preparation.rs` finds the stalled ones.
//! `groups.rs` keeps the members of a group apart, and `keepers.rs` spreads the copies of HOMEs.
//! `loss_check.rs` refuses agents that the cluster could not keep running, `explain.rs`
//! gives reasons to users, `versions.rs` chooses the version of a runtime for new agents, and
//! `voters.rs` chooses voters.
//! `change` decides the next step of a change that is being rolled out, and `tasks` which agent
//! begins which task. `condition` says whether an agent serves.
//!
//! May import: everything.

pub mod change;
pub mod condition;
mod drain;
pub(crate) mod eligible;
pub mod explain;
pub mod failover;
pub(crate) mod groups;
pub mod healing;
pub mod homes;
pub mod interruption;
pub mod keepers;
pub mod lists;
pub mod loss_check;
pub mod moves;
pub mod pending;
pub mod planner;
pub mod preparation;
pub mod rating;
pub mod rebalance;
pub mod relocation;
pub mod shutdown;
pub(crate) mod spread;
pub mod tasks;
pub mod versions;
pub mod voters;

use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::model::Agent;

/// Sorts agents into the order in which they choose a node: the highest priority first, then the
/// oldest.
pub(crate) fn by_priority<'a>(
    agents: impl Iterator<Item = &'a Agent>,
) -> impl Iterator<Item = &'a Agent> {
    let mut agents: Vec<&Agent> = agents.collect();
    agents.sort_unstable_by_key(|agent| (Reverse(agent.spec.priority), agent.uid));
    agents.into_iter()
}
