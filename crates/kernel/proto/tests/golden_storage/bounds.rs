//! Examples with the bounds, the defaults and the purge of a fleet.

use fleet_core::{
    Operation as Op, Record,
    commands::{ConfirmFleetPurged, ContinuePurge, PurgeFleet, RecordErasure},
    model::{AgentDefaults, Bounds, ErasedGuest, Network, PurgeStage, Tenancy},
};
use fleet_types::{Epoch, NodeId};

pub fn record() -> Record {
    Record::Tenancy(Box::new(Tenancy {
        claim: Default::default(),
        absent_nodes: Default::default(),
        erased: Vec::new(),
        protections: Vec::new(),
        fleet: super::agent().fleet,
        is_bounded: true,
        keys: ["openai".parse().unwrap()].into(),
        stage: PurgeStage::Nodes,
        purge: 3,
        below_uid: 4,
        nodes: [NodeId(5)].into(),
        suspension: None,
        billed_as: "shop-purged-3".parse().ok(),
        left_by: None,
        is_prepared: false,
        endings: Vec::new(),
    }))
}

/// Returns the record of a fleet with an erased guest, and the command behind it.
pub fn erasing() -> (Record, Op) {
    let agent = super::agent();
    let erased = vec![ErasedGuest { bot: agent.agent.clone(), erasure: 7, guest: 8 }];
    let record = Record::Tenancy(Box::new(Tenancy { erased, ..Tenancy::new(agent.fleet.clone()) }));
    (record, Op::RecordErasure(RecordErasure { agent, erasure: 7, guests: vec![8] }))
}

pub fn operations() -> Vec<Op> {
    let network = Network::Internet;
    let bounds = Bounds {
        shares: 0,
        agents: 1,
        memory_bytes: 2,
        cpu_millis: 3,
        disk_bytes: 4,
        priority: -5,
        network,
        allowed_hosts: None,
        waiting_tasks: 6,
        host_names: Vec::new(),
    };
    let defaults = AgentDefaults {
        network,
        states_all: false,
        allowed_hosts: None,
        limits: super::spec().limits,
    };
    let of_fleets = super::operations().into_iter().filter_map(|mut operation| {
        match &mut operation {
            Op::CreateFleet(create) => create.models.bounds = Some(bounds.clone()),
            Op::ChangeFleet(change) => change.models.defaults = defaults.clone(),
            _ => return None,
        }
        Some(operation)
    });
    let fleet = || super::agent().fleet;
    let confirm =
        ConfirmFleetPurged { node: NodeId(5), epoch: Epoch(2), fleet: fleet(), below_uid: 4 };
    let purges = [
        Op::PurgeFleet(PurgeFleet { fleet: fleet(), agents: 2 }),
        Op::ContinuePurge(ContinuePurge { fleet: fleet() }),
        Op::ConfirmFleetPurged(confirm),
    ];
    of_fleets.chain(purges).collect()
}
