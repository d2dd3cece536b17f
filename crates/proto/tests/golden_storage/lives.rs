//! Examples of the fields that keep the lives of a name apart.

use fleet_core::{
    CreateFleet, Operation as Op, Record,
    commands::CreateGrant,
    model::{Fleet, Grant, Tenancy, UniqueId},
};
use fleet_types::Revision;

fn id(text: &str) -> UniqueId {
    text.parse().unwrap()
}

pub fn records() -> Vec<Record> {
    let born = |record| match record {
        Record::Fleet(it) => Some(Record::Fleet(Box::new(Fleet { born: Revision(9), ..*it }))),
        _ => None,
    };
    let grant = Grant { space: Some("ba9876543210".parse().unwrap()), ..super::team::grant() };
    let left_by = Some(id("fleets/f@7-9"));
    vec![
        super::records().into_iter().find_map(born).unwrap(),
        Record::Grant(Box::new(grant)),
        Record::Tenancy(Tenancy { left_by, ..Tenancy::new("f".parse().unwrap()) }),
    ]
}

pub fn operations() -> Vec<Op> {
    let adopting = |operation| match operation {
        Op::CreateFleet(it) => Some(Op::CreateFleet(CreateFleet { adopts: true, ..it })),
        _ => None,
    };
    let renewal = CreateGrant { grant: super::team::grant(), ttl_ms: 0, renews: true };
    vec![super::operations().into_iter().find_map(adopting).unwrap(), Op::CreateGrant(renewal)]
}

/// Returns the ids that the command of an example states.
pub fn ids_of(operation: &Op) -> Vec<UniqueId> {
    match operation {
        Op::CreateGrant(it) if it.renews => {
            ["fleets/f@7-9", "fleets/f/agents/a@7-1", "grants/ana@0123456789ab"].map(id).into()
        }
        _ => Vec::new(),
    }
}

/// Programs keep ids, so a stored record must have the same id under every later release.
#[test]
fn stored_records_keep_their_ids() {
    let id_of = |record| match record {
        Record::Fleet(it) => Some((it.unique_id(), format!("@{:x}-0", it.created.0))),
        Record::Agent(it) => Some((it.unique_id(), format!("@{:x}-{:x}", it.created.0, it.uid))),
        Record::Grant(it) => Some((it.unique_id(), format!("@{}", it.id))),
        _ => None,
    };
    for (id, life) in super::records().into_iter().filter_map(id_of) {
        assert_eq!(id.to_string(), format!("{}{life}", id.name));
    }
}
