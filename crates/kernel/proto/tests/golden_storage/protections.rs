//! Examples of the records and commands that protect guests and private networks.

use fleet_core::{
    Operation as Op, Record,
    commands::{ConfirmGrant, RecordProtection},
    model::{Grant, Protection, ProtectionKind, Tenancy},
};

fn protection(kind: ProtectionKind) -> Protection {
    Protection { bot: super::agent().agent, kind, number: 7, guest: 8, sealed: vec![9] }
}

pub fn records() -> [Record; 2] {
    let kinds = [ProtectionKind::Block, ProtectionKind::OptOut, ProtectionKind::Unlink];
    let protections = kinds.map(protection).into();
    [
        Record::Tenancy(Box::new(Tenancy { protections, ..Tenancy::new(super::agent().fleet) })),
        Record::Grant(Box::new(Grant { is_unconfirmed: true, ..super::team::grant() })),
    ]
}

fn open_fleet() -> Op {
    let create = super::operations().into_iter().find_map(|it| match it {
        Op::CreateFleet(create) => Some(create),
        _ => None,
    });
    let mut create = create.unwrap();
    create.models.defaults.states_all = true;
    Op::CreateFleet(create)
}

pub fn operations() -> [Op; 3] {
    let (fleet, protection) = (super::agent().fleet, protection(ProtectionKind::Block));
    [
        Op::RecordProtection(RecordProtection { fleet, protection, is_lifted: true }),
        Op::ConfirmGrant(ConfirmGrant { name: super::team::grant().name }),
        open_fleet(),
    ]
}
