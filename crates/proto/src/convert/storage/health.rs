//! Conversions of the health of nodes to and from its stored form.

use fleet_core::{
    commands::{SetBans, SetHealth},
    model::{AgentKind, Ban, BanCount, Condition, Health},
};
use fleet_types::{NodeId, Timestamp};

use super::{
    Result, get_condition_kind, get_phase, get_standing, need, parse, put_condition_kind,
    put_phase, put_standing,
};
use crate::storage as wire;

pub(super) fn put_condition(condition: &Condition) -> wire::Condition {
    wire::Condition {
        kind: put_condition_kind(condition.kind),
        detail: condition.detail.clone(),
        subjects: condition.subjects.clone(),
        since_ms: condition.since.0,
    }
}

pub(super) fn get_condition(condition: wire::Condition) -> Result<Condition> {
    let wire::Condition { kind, detail, subjects, since_ms } = condition;
    Ok(Condition { kind: get_condition_kind(kind)?, detail, subjects, since: Timestamp(since_ms) })
}

/// Returns none for a node that has never failed, so that earlier releases can read its record.
pub(super) fn put(health: &Health) -> Option<wire::Health> {
    (*health != Health::default()).then(|| wire::Health {
        conditions: health.conditions.iter().map(put_condition).collect(),
        phase: put_phase(health.phase),
        since_ms: health.since.0,
        failures: health.failures,
        probation_ms: health.probation_ms,
        standing: put_standing(health.standing),
        bans: health.bans.iter().map(put_ban).collect(),
        ban_counts: health.ban_counts.iter().map(put_count).collect(),
        absent_since_ms: health.absent_since.map(|at| at.0),
    })
}

pub(super) fn get(health: Option<wire::Health>) -> Result<Health> {
    let health = health.unwrap_or_default();
    Ok(Health {
        conditions: health.conditions.into_iter().map(get_condition).collect::<Result<_>>()?,
        phase: get_phase(health.phase)?,
        since: Timestamp(health.since_ms),
        failures: health.failures,
        probation_ms: health.probation_ms,
        standing: get_standing(health.standing)?,
        bans: health.bans.into_iter().map(get_ban).collect::<Result<_>>()?,
        ban_counts: health.ban_counts.into_iter().map(get_count).collect::<Result<_>>()?,
        absent_since: health.absent_since_ms.map(Timestamp),
    })
}

pub(super) fn put_command(set: &SetHealth) -> wire::SetHealth {
    wire::SetHealth { node: set.node.0, health: put(&set.health) }
}

pub(super) fn get_command(set: wire::SetHealth) -> Result<SetHealth> {
    Ok(SetHealth { node: NodeId(set.node), health: get(set.health)? })
}

fn put_ban(Ban { kind, until, witness }: &Ban) -> wire::Ban {
    wire::Ban {
        runtime: kind.runtime.to_string(),
        fleet: kind.fleet.as_ref().map(ToString::to_string),
        until_ms: until.0,
        witness: *witness,
    }
}

fn get_ban(ban: wire::Ban) -> Result<Ban> {
    let fleet = ban.fleet.map(|name| parse("fleet", &name)).transpose()?;
    Ok(Ban {
        kind: AgentKind { runtime: parse("runtime", &ban.runtime)?, fleet },
        until: Timestamp(ban.until_ms),
        witness: ban.witness,
    })
}

fn put_count(BanCount { latest, count }: &BanCount) -> wire::BanCount {
    wire::BanCount { latest: Some(put_ban(latest)), count: *count }
}

fn get_count(counted: wire::BanCount) -> Result<BanCount> {
    Ok(BanCount { latest: get_ban(need("ban", counted.latest)?)?, count: counted.count })
}

pub(super) fn put_bans(set: &SetBans) -> wire::SetBans {
    wire::SetBans {
        node: set.node.0,
        bans: set.bans.iter().map(put_ban).collect(),
        counts: set.counts.iter().map(put_count).collect(),
    }
}

pub(super) fn get_bans(set: wire::SetBans) -> Result<SetBans> {
    Ok(SetBans {
        node: NodeId(set.node),
        bans: set.bans.into_iter().map(get_ban).collect::<Result<_>>()?,
        counts: set.counts.into_iter().map(get_count).collect::<Result<_>>()?,
    })
}
