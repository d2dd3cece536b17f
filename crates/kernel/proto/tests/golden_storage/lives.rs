//! Examples of the fields that keep the lives of a name apart.

use fleet_core::{
    CreateFleet, Operation as Op, Record,
    commands::{CreateGrant, CreateNotifier, RecordTold},
    model::{
        Bounds, Ending, Feed, Fleet, FleetNews, Grant, GrantRole, LifeStep, Notifier, Provisioning,
        Tenancy, UniqueId,
    },
};
use fleet_proto::{convert::hosting::OwnerKey, v1};
use fleet_types::{Revision, SessionName, Timestamp};

fn id(text: &str) -> UniqueId {
    text.parse().unwrap()
}

fn provisioner() -> Grant {
    let provisioning = Some(Box::new(Provisioning {
        prefix: "shop-".parse().unwrap(),
        fleets: 9,
        bounds: Bounds { agents: 2, ..Bounds::default() },
        provider_urls: vec!["https://models.example.com/v1".into()],
    }));
    Grant { role: GrantRole::Provisioner, fleets: Vec::new(), provisioning, ..super::team::grant() }
}

fn with_feed() -> Notifier {
    let steps = [LifeStep::Ready, LifeStep::Suspended, LifeStep::Resumed, LifeStep::Purged];
    let news = |(sequence, step)| FleetNews {
        sequence,
        fleet: "shop-f".parse().unwrap(),
        id: Some(id("fleets/shop-f@7-9")),
        step,
        at: Timestamp(8),
    };
    let pending = (1..).zip(steps).map(news).collect();
    let feed = Feed { prefix: "shop-".parse().ok(), sequence: 4, pending };
    Notifier { feed: Some(Box::new(feed)), told: Vec::new(), ..super::team::notifier() }
}

fn with_ending() -> Tenancy {
    let ending = Ending {
        id: Some(id("fleets/f@7-9")),
        revision: Revision(11),
        purge: 3,
        grants: vec!["ana".parse().unwrap()],
        secrets: vec!["key".parse().unwrap()],
    };
    Tenancy { is_prepared: true, endings: vec![ending], ..Tenancy::new("f".parse().unwrap()) }
}

/// Returns a task of a grant with a space, and an agent whose owner has replaced a persona.
fn with_new_texts() -> impl Iterator<Item = Record> {
    let all = super::records().into_iter().chain(super::changes::records());
    all.filter_map(|mut record| {
        match &mut record {
            Record::Task(it) => {
                std::sync::Arc::make_mut(&mut it.terms).submitter = "app#ba9876543210".into();
            }
            Record::Agent(it) => {
                let bot = v1::Bot { persona: "We open at 9.".into(), ..Default::default() };
                it.edits.as_mut()?.owner_digests = vec![OwnerKey::Persona.note_replaced(&bot)];
            }
            _ => return None,
        }
        Some(record)
    })
}

/// Sessions are stored in HOMEs, so a grant must find its own under every later release.
#[test]
fn a_session_of_a_grant_keeps_its_name() {
    let session: String = SessionName::of_message("s").within_grant("app:ba9876543210").into();
    assert_eq!(session, "grant.app:ba9876543210.s");
}

pub fn records() -> Vec<Record> {
    let born = |record| match record {
        Record::Fleet(it) => Some(Record::Fleet(Box::new(Fleet { born: Revision(9), ..*it }))),
        _ => None,
    };
    let grant = Grant { space: Some("ba9876543210".parse().unwrap()), ..super::team::grant() };
    let left_by = Some(id("fleets/f@7-9"));
    [
        Record::Grant(Box::new(provisioner())),
        Record::Notifier(with_feed()),
        Record::Tenancy(Box::new(with_ending())),
        super::records().into_iter().find_map(born).unwrap(),
        Record::Grant(Box::new(grant)),
        Record::Tenancy(Box::new(Tenancy { left_by, ..Tenancy::new("f".parse().unwrap()) })),
    ]
    .into_iter()
    .chain(with_new_texts())
    .collect()
}

pub fn operations() -> Vec<Op> {
    let adopting = |operation| match operation {
        Op::CreateFleet(it) => Some(Op::CreateFleet(CreateFleet { adopts: true, ..it })),
        _ => None,
    };
    let renewal = CreateGrant { grant: super::team::grant(), ttl_ms: 0, renews: true };
    let Notifier { name, salt, told, .. } = with_feed();
    vec![
        super::operations().into_iter().find_map(adopting).unwrap(),
        Op::CreateGrant(renewal),
        Op::CreateGrant(CreateGrant { grant: provisioner(), ttl_ms: 0, renews: false }),
        Op::CreateNotifier(CreateNotifier { notifier: with_feed() }),
        Op::RecordTold(RecordTold { name, salt, told, delivered: vec![1, 3] }),
    ]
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
