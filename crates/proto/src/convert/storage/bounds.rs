//! Conversions of limits, bounds and purges of fleets to and from their stored form.

use fleet_core::{
    commands::{
        ClaimFleets, ConfirmFleetPurged, ContinuePurge, PurgeFleet, RecordErasure,
        RecordProtection, WantedClaim,
    },
    model::{
        AgentDefaults, Bounds, Claim, ClaimedPart, Ending, ErasedGuest, Protection, Suspension,
        Tenancy,
    },
};
use fleet_types::{Epoch, HostList, NodeId, ResourceLimits, Revision, Timestamp};

use super::{
    Result, get_network, get_protection_kind, get_purge_stage, need, parse, put_network,
    put_protection_kind, put_purge_stage,
};
use crate::storage as wire;

pub(super) fn put_limits(limits: ResourceLimits) -> wire::ResourceLimits {
    let ResourceLimits { memory_bytes, cpu_millis, processes, open_files, home_bytes, log_bytes } =
        limits;
    wire::ResourceLimits { memory_bytes, cpu_millis, processes, open_files, home_bytes, log_bytes }
}

pub(super) fn get_limits(limits: Option<wire::ResourceLimits>) -> ResourceLimits {
    let wire::ResourceLimits {
        memory_bytes,
        cpu_millis,
        processes,
        open_files,
        home_bytes,
        log_bytes,
    } = limits.unwrap_or_default();
    ResourceLimits { memory_bytes, cpu_millis, processes, open_files, home_bytes, log_bytes }
}

pub(super) fn put_hosts(hosts: &HostList) -> wire::HostList {
    wire::HostList { hosts: hosts.texts() }
}

pub(super) fn get_hosts(list: Option<wire::HostList>) -> Result<Option<HostList>> {
    list.map(|it| it.hosts.iter().map(|host| parse("allowed host", host)).collect()).transpose()
}

pub(super) fn put_defaults(defaults: &AgentDefaults) -> Option<wire::AgentDefaults> {
    (*defaults != AgentDefaults::default()).then(|| wire::AgentDefaults {
        network: put_network(defaults.network),
        states_all: defaults.states_all,
        allowed_hosts: defaults.allowed_hosts.as_ref().map(put_hosts),
        limits: Some(put_limits(defaults.limits)),
    })
}

pub(super) fn get_defaults(defaults: Option<wire::AgentDefaults>) -> Result<AgentDefaults> {
    let wire::AgentDefaults { network, states_all, allowed_hosts, limits } =
        defaults.unwrap_or_default();
    Ok(AgentDefaults {
        network: get_network(network)?,
        states_all,
        allowed_hosts: get_hosts(allowed_hosts)?,
        limits: get_limits(limits),
    })
}

pub(super) fn put_bounds(bounds: &Bounds) -> wire::Bounds {
    wire::Bounds {
        agents: bounds.agents,
        memory_bytes: bounds.memory_bytes,
        cpu_millis: bounds.cpu_millis,
        disk_bytes: bounds.disk_bytes,
        priority: bounds.priority,
        network: put_network(bounds.network),
        allowed_hosts: bounds.allowed_hosts.as_ref().map(put_hosts),
        waiting_tasks: bounds.waiting_tasks,
        host_names: bounds.host_names.clone(),
        shares: bounds.shares,
    }
}

pub(super) fn get_bounds(bounds: wire::Bounds) -> Result<Bounds> {
    Ok(Bounds {
        agents: bounds.agents,
        memory_bytes: bounds.memory_bytes,
        cpu_millis: bounds.cpu_millis,
        disk_bytes: bounds.disk_bytes,
        priority: bounds.priority,
        network: get_network(bounds.network)?,
        allowed_hosts: get_hosts(bounds.allowed_hosts)?,
        host_names: bounds.host_names,
        waiting_tasks: bounds.waiting_tasks,
        shares: bounds.shares,
    })
}

fn put_claim(claim: &Claim) -> wire::Claim {
    let put = |(subject, part): (&u64, &ClaimedPart)| wire::ClaimedPart {
        subject: *subject,
        value: part.value,
        since: part.since.0,
        stated: part.stated.0,
    };
    wire::Claim {
        digest: claim.digest,
        since: claim.since.0,
        written: claim.written.0,
        group: claim.group,
        parts: claim.parts.iter().map(put).collect(),
        whole_since: claim.whole_since.0,
    }
}

fn get_claim(claim: &wire::Claim) -> Claim {
    let get = |it: &wire::ClaimedPart| {
        (
            it.subject,
            ClaimedPart { value: it.value, since: Revision(it.since), stated: Revision(it.stated) },
        )
    };
    Claim {
        digest: claim.digest,
        since: Revision(claim.since),
        written: Revision(claim.written),
        group: claim.group,
        parts: claim.parts.iter().map(get).collect(),
        whole_since: Revision(claim.whole_since),
    }
}

/// Returns the stored form of an erased guest, which hosts get, too.
pub fn put_erased(ErasedGuest { bot, erasure, guest }: &ErasedGuest) -> wire::ErasedGuest {
    wire::ErasedGuest { bot: bot.to_string(), erasure: *erasure, guest: *guest }
}

fn get_erased(wire::ErasedGuest { bot, erasure, guest }: wire::ErasedGuest) -> Result<ErasedGuest> {
    Ok(ErasedGuest { bot: parse("bot", &bot)?, erasure, guest })
}

pub(super) fn put_erasure(command: &RecordErasure) -> wire::RecordErasure {
    let RecordErasure { agent, erasure, guests } = command;
    wire::RecordErasure { agent: agent.to_string(), erasure: *erasure, guests: guests.clone() }
}

pub(super) fn get_erasure(command: wire::RecordErasure) -> Result<RecordErasure> {
    let wire::RecordErasure { agent, erasure, guests } = command;
    Ok(RecordErasure { agent: parse("agent", &agent)?, erasure, guests })
}

fn put_protection(protection: &Protection) -> wire::Protection {
    let Protection { bot, kind, number, guest, sealed } = protection.clone();
    wire::Protection {
        bot: bot.to_string(),
        kind: put_protection_kind(kind),
        number,
        guest,
        sealed,
    }
}

fn get_protection(protection: wire::Protection) -> Result<Protection> {
    let wire::Protection { bot, kind, number, guest, sealed } = protection;
    Ok(Protection {
        bot: parse("bot", &bot)?,
        kind: get_protection_kind(kind)?,
        number,
        guest,
        sealed,
    })
}

pub(super) fn put_protecting(command: &RecordProtection) -> wire::RecordProtection {
    wire::RecordProtection {
        fleet: command.fleet.to_string(),
        protection: Some(put_protection(&command.protection)),
        is_lifted: command.is_lifted,
    }
}

pub(super) fn get_protecting(command: wire::RecordProtection) -> Result<RecordProtection> {
    Ok(RecordProtection {
        fleet: parse("fleet", &command.fleet)?,
        protection: get_protection(need("protection", command.protection)?)?,
        is_lifted: command.is_lifted,
    })
}

fn put_ending(ending: &Ending) -> wire::Ending {
    wire::Ending {
        unique_id: ending.id.as_ref().map(ToString::to_string).unwrap_or_default(),
        revision: ending.revision.0,
        purge: ending.purge,
        grants: ending.grants.iter().map(ToString::to_string).collect(),
        secrets: ending.secrets.iter().map(ToString::to_string).collect(),
    }
}

fn get_ending(ending: &wire::Ending) -> Result<Ending> {
    let id: &str = &ending.unique_id;
    Ok(Ending {
        id: (!id.is_empty()).then(|| parse("unique id", id)).transpose()?,
        revision: Revision(ending.revision),
        purge: ending.purge,
        grants: ending.grants.iter().map(|it| parse("grant", it)).collect::<Result<_>>()?,
        secrets: ending.secrets.iter().map(|it| parse("secret", it)).collect::<Result<_>>()?,
    })
}

pub(super) fn put_tenancy(tenancy: &Tenancy) -> wire::TenancyRecord {
    wire::TenancyRecord {
        fleet: tenancy.fleet.to_string(),
        is_bounded: tenancy.is_bounded,
        keys: tenancy.keys.iter().map(ToString::to_string).collect(),
        claim: (tenancy.claim != Claim::default()).then(|| put_claim(&tenancy.claim)),
        absent_nodes: tenancy.absent_nodes.iter().map(|(node, epoch)| (node.0, epoch.0)).collect(),
        erased: tenancy.erased.iter().map(put_erased).collect(),
        protections: tenancy.protections.iter().map(put_protection).collect(),
        left_by: tenancy.left_by.as_ref().map(ToString::to_string).unwrap_or_default(),
        is_prepared: tenancy.is_prepared,
        endings: tenancy.endings.iter().map(put_ending).collect(),
        stage: put_purge_stage(tenancy.stage),
        purge: tenancy.purge,
        below_uid: tenancy.below_uid,
        nodes: tenancy.nodes.iter().map(|node| node.0).collect(),
        suspension: tenancy.suspension.as_ref().map(|it| wire::Suspension {
            since_ms: it.since.0,
            message: it.message.clone(),
            stopped: it.stopped.iter().copied().collect(),
        }),
        billed_as: tenancy.billed_as.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

pub(super) fn get_tenancy(tenancy: wire::TenancyRecord) -> Result<Tenancy> {
    let billed_as: Option<&String> = Some(&tenancy.billed_as).filter(|name| !name.is_empty());
    let left_by: Option<&String> = Some(&tenancy.left_by).filter(|id| !id.is_empty());
    Ok(Tenancy {
        fleet: parse("fleet", &tenancy.fleet)?,
        is_bounded: tenancy.is_bounded,
        keys: tenancy.keys.iter().map(|key| parse("secret", key)).collect::<Result<_>>()?,
        claim: tenancy.claim.as_ref().map(get_claim).unwrap_or_default(),
        absent_nodes: tenancy
            .absent_nodes
            .into_iter()
            .map(|(node, epoch)| (NodeId(node), Epoch(epoch)))
            .collect(),
        erased: tenancy.erased.into_iter().map(get_erased).collect::<Result<_>>()?,
        protections: tenancy.protections.into_iter().map(get_protection).collect::<Result<_>>()?,
        left_by: left_by.map(|id| parse("unique id", id)).transpose()?,
        is_prepared: tenancy.is_prepared,
        endings: tenancy.endings.iter().map(get_ending).collect::<Result<_>>()?,
        stage: get_purge_stage(tenancy.stage)?,
        purge: tenancy.purge,
        below_uid: tenancy.below_uid,
        nodes: tenancy.nodes.into_iter().map(NodeId).collect(),
        suspension: tenancy.suspension.map(|it| Suspension {
            since: Timestamp(it.since_ms),
            message: it.message,
            stopped: it.stopped.into_iter().collect(),
        }),
        billed_as: billed_as.map(|name| parse("fleet", name)).transpose()?,
    })
}

pub(super) fn put_purge(purge: &PurgeFleet) -> wire::PurgeFleet {
    wire::PurgeFleet { fleet: purge.fleet.to_string(), agents: purge.agents }
}

pub(super) fn get_purge(purge: &wire::PurgeFleet) -> Result<PurgeFleet> {
    Ok(PurgeFleet { fleet: parse("fleet", &purge.fleet)?, agents: purge.agents })
}

pub(super) fn get_continue(fleet: &str) -> Result<ContinuePurge> {
    Ok(ContinuePurge { fleet: parse("fleet", fleet)? })
}

pub(super) fn put_confirm(confirm: &ConfirmFleetPurged) -> wire::ConfirmFleetPurged {
    wire::ConfirmFleetPurged {
        node: confirm.node.0,
        epoch: confirm.epoch.0,
        fleet: confirm.fleet.to_string(),
        below_uid: confirm.below_uid,
    }
}

pub(super) fn get_confirm(confirm: &wire::ConfirmFleetPurged) -> Result<ConfirmFleetPurged> {
    Ok(ConfirmFleetPurged {
        node: NodeId(confirm.node),
        epoch: Epoch(confirm.epoch),
        fleet: parse("fleet", &confirm.fleet)?,
        below_uid: confirm.below_uid,
    })
}

pub(super) fn put_claims(command: &ClaimFleets) -> wire::ClaimFleets {
    let part = |(&subject, &value): (&u64, &u64)| wire::ClaimedPart {
        subject,
        value,
        ..Default::default()
    };
    let put = |it: &WantedClaim| wire::WantedClaim {
        fleet: it.fleet.to_string(),
        digest: it.digest,
        compared_at: it.compared_at.0,
        parts: it.parts.iter().map(part).collect(),
    };
    wire::ClaimFleets { claims: command.claims.iter().map(put).collect() }
}

pub(super) fn get_claims(command: &wire::ClaimFleets) -> Result<ClaimFleets> {
    let get = |it: &wire::WantedClaim| {
        Ok(WantedClaim {
            fleet: parse("fleet", &it.fleet)?,
            digest: it.digest,
            compared_at: Revision(it.compared_at),
            parts: it.parts.iter().map(|part| (part.subject, part.value)).collect(),
        })
    };
    Ok(ClaimFleets { claims: command.claims.iter().map(get).collect::<Result<_>>()? })
}
