//! Examples of the health of nodes.

use fleet_core::{
    Cause, EventKind, EvictAgents, MovePolicy, Operation as Op, Record, SetMovePolicy,
    commands::SetHealth,
    model::{Condition, ConditionKind as Kind, Health, Phase, Standing},
};
use fleet_types::{NodeId, Timestamp};

fn condition(kind: Kind) -> Condition {
    Condition { kind, detail: "why".into(), subjects: vec!["exec".into()], since: Timestamp(8) }
}

fn health(phase: Phase, standing: Standing) -> Health {
    let kinds = [
        Kind::DiskFailed,
        Kind::Unreachable,
        Kind::PacketsLost,
        Kind::DiskFull,
        Kind::ProviderUnreachable,
        Kind::RuntimeMissing,
        Kind::DiskSlow,
    ];
    Health {
        conditions: kinds.map(condition).into(),
        phase,
        since: Timestamp(9),
        failures: 2,
        probation_ms: 120_000,
        standing,
        absent_since: Some(Timestamp(10)),
        bans: Vec::new(),
        ban_counts: Vec::new(),
    }
}

pub fn events() -> [EventKind; 3] {
    [
        EventKind::ConditionBegan(condition(Kind::RuntimeMissing)),
        EventKind::ConditionEnded { kind: Kind::DiskFull },
        EventKind::Probation { length_ms: 60_000 },
    ]
}

pub fn changed_records() -> impl Iterator<Item = Record> {
    super::records().into_iter().filter_map(|mut record| {
        match &mut record {
            Record::Node(node) => node.health = health(Phase::Sick, Standing::Closed),
            Record::Cluster(cluster) => cluster.moves.heals = false,
            _ => return None,
        }
        Some(record)
    })
}

pub fn operations() -> Vec<Op> {
    let set = |health| Op::SetHealth(SetHealth { node: NodeId(5), health });
    let policy = MovePolicy { heals: false, ..MovePolicy::default() };
    vec![
        set(health(Phase::Lost, Standing::Trusted)),
        set(health(Phase::Probation, Standing::Avoided)),
        Op::SetMovePolicy(SetMovePolicy { policy }),
        Op::EvictAgents(EvictAgents { agents: Vec::new(), cause: Cause::SickNode }),
    ]
}
