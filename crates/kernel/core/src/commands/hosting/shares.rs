//! Refuses a fleet that would take more than its share of a pool of the cluster.
//!
//! # Problem
//! All fleets draw schedules, secrets, files and ports from the same pools. One fleet could use up
//! a pool, and all other fleets could then add nothing.
//!
//! # Choice
//! Each pool follows [`fleet_types::share`]. Only additions are checked, so a fleet keeps what it
//! had before an upgrade or before it got bounds.
//!
//! # Guarantees
//! - A fleet with bounds grows to at most a quarter of a pool for each of its shares.
//! - No single fleet, with or without bounds, keeps another fleet from its assured amount.

use alloc::collections::BTreeMap;

use fleet_types::{FleetName, limits, share};

use crate::{
    commands::{AgentDraft, Operation, hosting::authority::is_bounded},
    rejection::{FleetRejection, Rejection},
    rules::RULES_OF_SHARES,
    state::State,
};

/// A pool that refuses additions when it is full.
pub(in crate::commands) struct Pool {
    /// Name of the things in the pool, in the plural.
    what: &'static str,
    limit: usize,
    /// Way out for a fleet that has used its share.
    advice: &'static str,
}

pub(in crate::commands) const SCHEDULES: Pool =
    Pool { what: "schedules", limit: limits::SCHEDULES_MAX, advice: "delete a schedule first" };
pub(in crate::commands) const SECRETS: Pool =
    Pool { what: "secrets", limit: limits::SECRETS_MAX, advice: "delete a secret first" };
pub(in crate::commands) const FILES: Pool = Pool {
    what: "bytes of files in all fleets",
    limit: limits::BUNDLES_BYTES_MAX,
    advice: "let its changes finish, and try again in a minute, when unused files are gone",
};
pub(in crate::commands) const PURGES: Pool = Pool {
    what: "purges that wait for nodes",
    limit: limits::HOMES_REMEMBERED_MAX,
    advice: "let an admin bring back or remove the nodes that are down",
};

fn shares_of(state: &State, fleet: &FleetName) -> usize {
    state.fleets().get(fleet).and_then(|it| it.bounds()).map_or(1, |it| it.shares.max(1) as usize)
}

impl Pool {
    /// Checks an addition by `fleet`, after which the pool holds `total` and the fleet `own`.
    pub(in crate::commands) fn check(
        &self,
        state: &State,
        rules: u32,
        fleet: &FleetName,
        total: usize,
        own: impl FnOnce() -> usize,
    ) -> Result<(), Rejection> {
        let Self { what, limit, advice } = *self;
        let has_shares = rules >= RULES_OF_SHARES;
        let most = if has_shares && is_bounded(state, fleet) {
            share::most(limit).saturating_mul(shares_of(state, fleet)).min(limit)
        } else {
            limit
        };
        if total <= most {
            return Ok(());
        }
        let own = own();
        if !has_shares || !share::has_room(limit, total, own) {
            return Err(Rejection::LimitReached { what, limit });
        }
        if own > most {
            return Err(FleetRejection::ShareUsed { what, most, advice }.of(fleet));
        }
        Ok(())
    }
}

/// Checks the port blocks of the agents that a caller who is no admin creates.
///
/// The bound `agents` limits the usual blocks. But 22 of the largest blocks fill a node.
///
/// # Errors
/// Returns the [`Rejection`] that names the fleet and its share.
pub fn check_port_share(state: &State, operation: &Operation) -> Result<(), Rejection> {
    let large = |ports: u16| if ports > limits::PORT_BLOCK_USUAL { ports.into() } else { 0 };
    let sum = |new: &[AgentDraft]| new.iter().map(|it| large(it.spec.ports)).sum::<usize>();
    let check = |fleet: &FleetName, added: usize| {
        let most = limits::FLEET_LARGE_BLOCK_PORTS_MAX.saturating_mul(shares_of(state, fleet));
        let present = state.fleet_agents(fleet).map(|it| large(it.spec.ports));
        if added == 0 || !is_bounded(state, fleet) || added + present.sum::<usize>() <= most {
            return Ok(());
        }
        let what = "ports in blocks of more than 16";
        let advice = "lower `ports`, or let an admin create the agent";
        Err(FleetRejection::ShareUsed { what, most, advice }.of(fleet))
    };
    match operation {
        Operation::CreateAgents(op) => check(&op.fleet, sum(&op.agents)),
        Operation::CreateAll(op) => {
            let mut added = BTreeMap::new();
            for (fleet, new) in &op.agents {
                *added.entry(fleet).or_insert(0) += sum(new);
            }
            added.into_iter().try_for_each(|(fleet, ports)| check(fleet, ports))
        }
        _ => Ok(()),
    }
}
