//! Stored forms of the cluster's settings, of nodes and their health, and of their commands.

use fleet_core::{
    commands::{
        AdmitNode, CreateToken, FenceNode, HoldChange, HoldNode, InitCluster, RegisterNode,
        RemoveNode, RevokeLease, RevokeToken, SetBans, SetHealth, SetMovePolicy, SetNodeAddress,
        SetPlacementPolicy, SetRole, SetSchedulable, ShutDownNode,
    },
    model::{
        AgentKind, Ban, BanCount, Cluster, Condition, Drain, Health, Hold, JoinToken, MovePolicy,
        Node, NodeAddress, NodeReport, PlacementPolicy, Quarantine, QuarantineCause, Recovery,
        RequestRecord, Role, RoleCause,
    },
};
use fleet_types::{PortBlock, PortRange, Resources, Revision, RuntimeName};

use super::{
    Malformed, Result,
    homes::{get_moves, put_moves},
    pair::{Stored, get},
};
use crate::storage as wire;

pair!(Cluster => wire::ClusterRecord {
    id,
    profile,
    next_uid,
    moves,
    placement,
    created => created_ms,
    backed_up => backed_up_ms,
    separates_fleets,
    compatibility,
    certificates_ended => certificates_ended_ms,
    revision,
    (recovery) => (recovery, awaited_nodes, lapsed_nodes) by (put_recovery, get_recovery),
});

fn put_recovery(Recovery { number, awaited, lapsed }: &Recovery) -> (u32, Vec<u64>, Vec<u64>) {
    (*number, awaited.put(), lapsed.put())
}

fn get_recovery(number: u32, awaited: Vec<u64>, lapsed: Vec<u64>) -> Result<Recovery> {
    Ok(Recovery { number, awaited: get(awaited)?, lapsed: get(lapsed)? })
}

pair!(MovePolicy => wire::MovePolicy {
    lost_percent_max as "share of nodes",
    rule,
    retries_parked,
    (heals) => (is_healing_off) by (put_heals, get_heals),
});
optional!(MovePolicy => wire::MovePolicy, MovePolicy::default());

fn put_heals(heals: &bool) -> bool {
    !*heals
}

fn get_heals(is_healing_off: bool) -> Result<bool> {
    Ok(!is_healing_off)
}

pair!(PlacementPolicy => wire::PlacementPolicy {
    memory_percent as "placement policy",
    cpu_percent as "placement policy",
    rebalance,
    moves_max as "placement policy",
    voters as "voters",
    voters_spread_by,
});
optional!(PlacementPolicy => wire::PlacementPolicy, PlacementPolicy::default());

pair!(RequestRecord => wire::RequestRecord { id, fingerprint, serial, revision, at => at_ms });

pair!(JoinToken => wire::TokenRecord {
    id,
    secret_sha256,
    role,
    expires => expires_ms,
    uses_left,
    created => created_ms,
    revision,
});

pair!(Node => wire::NodeRecord {
    id,
    name,
    address,
    role,
    storage,
    token,
    status,
    schedulable,
    epoch,
    report,
    hold,
    drain,
    may_vote,
    is_shut_down,
    is_revoked,
    health,
    joined => joined_ms,
    revision,
});
pair!(Hold => wire::Hold { lease_ms, since, ending });
pair!(Drain => wire::Drain { moves_max, deadline => deadline_ms });

pair!(NodeAddress => wire::NodeAddress { api, peer, lease });
required!(NodeAddress => wire::NodeAddress, "address");

pair!(NodeReport => wire::NodeReport {
    runtimes,
    older_versions,
    capacity,
    disk_bytes,
    swap_bytes,
    labels,
    version,
    rules,
    boot,
    degraded,
    unfit,
    (port_range) => (port_first, port_last) by (put_range, get_range),
});
required!(NodeReport => wire::NodeReport, "report");
tuple!((RuntimeName, Vec<String>) => wire::RuntimeVersions { runtime, versions });

fn put_range(range: &PortRange) -> (u32, u32) {
    (range.first().into(), range.last().into())
}

fn get_range(first: u32, last: u32) -> Result<PortRange> {
    PortRange::new(get(first)?, get(last)?).or(Err(Malformed::Field("port range")))
}

pair!(Resources => wire::Resources { memory_bytes, cpu_millis, resting_memory_bytes });
omitted_if_default!(Resources => wire::Resources);

pair!(Health => wire::Health {
    conditions,
    phase,
    since => since_ms,
    failures,
    probation_ms,
    standing,
    bans,
    ban_counts,
    absent_since => absent_since_ms,
});
omitted_if_default!(Health => wire::Health);
pair!(Condition => wire::Condition { kind, detail, subjects, since => since_ms });
pair!(BanCount => wire::BanCount { latest, count });

pair!(Ban => wire::Ban {
    until => until_ms,
    witness,
    (kind) => (runtime, fleet) by (put_agent_kind, get_agent_kind),
});
required!(Ban => wire::Ban, "ban");

fn put_agent_kind(AgentKind { runtime, fleet }: &AgentKind) -> (String, Option<String>) {
    (runtime.put(), fleet.put())
}

fn get_agent_kind(runtime: String, fleet: Option<String>) -> Result<AgentKind> {
    Ok(AgentKind { fleet: get(fleet)?, runtime: get(runtime)? })
}

pair!(Quarantine => wire::QuarantineRecord {
    node,
    cause => foreign,
    since => since_ms,
    revision,
    (block) => (port_base, port_size) by (put_block, get_block),
});

impl Stored<String> for QuarantineCause {
    fn put(&self) -> String {
        match self {
            Self::Freed => String::new(),
            Self::Foreign(by) => by.clone(),
        }
    }

    fn get(by: String) -> Result<Self> {
        Ok(if by.is_empty() { Self::Freed } else { Self::Foreign(by) })
    }
}

pair!(PortBlock => wire::PortBlock { base, size as "block size" });

pub(super) fn put_block(block: &PortBlock) -> (u32, u32) {
    (block.base.into(), block.size.into())
}

pub(super) fn get_block(base: u32, size: u32) -> Result<PortBlock> {
    get(wire::PortBlock { base, size })
}

pair!(InitCluster => wire::InitCluster { cluster, profile, node, name, address, storage });
transparent!(SetMovePolicy { policy } => wire::MovePolicy);
transparent!(SetPlacementPolicy { policy } => wire::PlacementPolicy);
pair!(CreateToken => wire::CreateToken { token, secret_sha256, role, ttl_ms, uses });
transparent!(RevokeToken { token } => String);
pair!(AdmitNode => wire::AdmitNode { token, secret_sha256, name, address, storage });
pair!(RegisterNode => wire::RegisterNode { node, storage, held => held_epoch, report });
pair!(SetNodeAddress => wire::SetNodeAddress { node, address });
pair!(SetSchedulable => wire::SetSchedulable { node, schedulable, drain });
pair!(SetHealth => wire::SetHealth { node, health });
pair!(SetBans => wire::SetBans { node, bans, counts });
pair!(RevokeLease => wire::RevokeLease { node, epoch });
pair!(ShutDownNode => wire::ShutDownNode { node, epoch, agents });
transparent!(RemoveNode { node } => u64);

pair!(FenceNode => wire::FenceNode {
    node,
    epoch,
    evidence,
    paused,
    reach,
    left => left_ms,
    (moves, homes) => (moves, awaited) by (put_moves, get_moves),
});

pair!(HoldNode => wire::HoldNode { node, change });
required!(HoldChange => wire::hold_node::Change, "hold");

impl Stored<wire::hold_node::Change> for HoldChange {
    fn put(&self) -> wire::hold_node::Change {
        use wire::hold_node::Change as Wire;
        match *self {
            Self::Set { lease_ms } => Wire::LeaseMs(lease_ms),
            Self::Release => Wire::Release(true),
            Self::End { since } => Wire::EndSince(since.0),
        }
    }

    fn get(stored: wire::hold_node::Change) -> Result<Self> {
        use wire::hold_node::Change as Wire;
        Ok(match stored {
            Wire::LeaseMs(lease_ms) => Self::Set { lease_ms },
            Wire::Release(_) => Self::Release,
            Wire::EndSince(since) => Self::End { since: Revision(since) },
        })
    }
}

pair!(SetRole => wire::SetRole {
    node,
    (role, cause) => (role, cause, automatic) by (put_role, get_role),
});

pub(super) fn put_role(role: &Role, cause: &RoleCause) -> (u32, u32, bool) {
    (role.put(), cause.put(), *cause != RoleCause::Operator)
}

/// Decodes a new role and the reason for the change.
///
/// Earlier releases stored only `automatic`, so `cause` is 0 in their records.
pub(super) fn get_role(role: u32, cause: u32, automatic: bool) -> Result<(Role, RoleCause)> {
    let role: Role = get(role)?;
    let cause: RoleCause = match (cause, role) {
        (0, Role::Voter) if automatic => RoleCause::TooFew,
        (0, Role::Worker) if automatic => RoleCause::TooMany,
        (0, _) => RoleCause::Operator,
        _ => get(cause)?,
    };
    Ok((role, cause))
}
