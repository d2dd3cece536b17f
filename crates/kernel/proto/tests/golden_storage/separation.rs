//! Examples of the separation of fleets, and of open ports.

use fleet_core::{
    Admission, AgentDraft, AgentSpec, Cluster, CreateAgents, Desired, Operation as Op, Record,
    commands::SeparateFleets,
};

use super::{agent, records, spec};

pub fn changed_record() -> Option<Record> {
    records().into_iter().find_map(|record| {
        let Record::Cluster(cluster) = record else { return None };
        Some(Record::Cluster(Cluster { separates_fleets: true, ..cluster }))
    })
}

pub fn operations() -> Vec<Op> {
    let spec = AgentSpec { open_ports: [0, 2].into(), ..spec() };
    let agents =
        vec![AgentDraft { name: agent().agent, spec, desired: Desired::Running, node: None }];
    vec![
        Op::SeparateFleets(SeparateFleets { is_on: true }),
        Op::SeparateFleets(SeparateFleets { is_on: false }),
        Op::CreateAgents(CreateAgents {
            fleet: agent().fleet,
            agents,
            admission: Admission::Unchecked,
        }),
    ]
}
