//! Makes a node the last choice for the agents that have failed only there.

use alloc::vec::Vec;

use fleet_types::{FleetName, Timestamp};

use crate::{
    commands::SetBans,
    model::{Agent, AgentKind, Ban, BanCount, Node},
};

/// Length of a first ban, in milliseconds. Each further one doubles it, up to 16 times.
const BAN_MS: u64 = 3_600_000;
const DOUBLINGS_MAX: u32 = 4;
const LONGEST_MS: u64 = BAN_MS << DOUBLINGS_MAX;
/// Most bans of one node.
const BANS_MAX: usize = 64;

/// Returns the bans of a node without the old ones, and with new ones for the `failed` agents.
///
/// `stands_by` says whether the agent with a uid still bears its ban out. It is none while some
/// voter cannot store witnesses.
pub(super) fn renew<'a>(
    node: &Node,
    failed: impl Iterator<Item = &'a Agent>,
    stands_by: Option<&dyn Fn(u32) -> bool>,
    now: Timestamp,
) -> SetBans {
    // An end that lies further ahead comes from a wrong clock.
    let is_plausible = |ban: &Ban| ban.until <= now.plus_ms(LONGEST_MS);
    let mut bans: Vec<Ban> = node.health.bans.clone();
    let is_refuted = |ban: &Ban| ban.witness.zip(stands_by).is_some_and(|(uid, test)| !test(uid));
    bans.retain(|it| now < it.until && is_plausible(it) && !is_refuted(it));
    let mut counts: Vec<BanCount> = node.health.ban_counts.clone();
    counts.retain(|it| now < it.latest.until.plus_ms(LONGEST_MS) && is_plausible(&it.latest));
    for agent in failed {
        let fleet: &FleetName = &agent.id.fleet;
        if bans.len() >= BANS_MAX || bans.iter().any(|it| it.kind.covers(fleet, &agent.spec)) {
            continue;
        }
        // An agent may fail by its own setup, so only a second fleet blames the node.
        let mut kind = AgentKind::of(fleet, &agent.spec);
        if bans.iter().all(|it| it.kind.runtime != kind.runtime) {
            kind.fleet = Some(fleet.clone());
        }
        let earlier: u32 = counts.iter().find(|it| it.latest.kind == kind).map_or(0, |it| it.count);
        counts.retain(|it| it.latest.kind != kind);
        let until: Timestamp = now.plus_ms(BAN_MS << earlier.min(DOUBLINGS_MAX));
        let ban = Ban { kind, until, witness: stands_by.map(|_| agent.uid) };
        counts.push(BanCount { latest: ban.clone(), count: earlier.saturating_add(1) });
        bans.push(ban);
    }
    counts.drain(..counts.len().saturating_sub(BANS_MAX));
    SetBans { node: node.id, bans, counts }
}
