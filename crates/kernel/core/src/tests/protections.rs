//! Blocks, opt-outs and revocations outlast a restore.

use fleet_types::{AgentId, Timestamp, limits::PROTECTIONS_MAX};

use super::lives::grant;
use crate::{
    commands::{ConfirmGrant, EndCertificates, RecordErasure, RecordProtection, RevokeGrant},
    model::{
        Protection,
        ProtectionKind::{self, Block, OptOut},
        Tenancy,
    },
    tests::fixtures::{command, with_nodes},
    *,
};

fn protection(bot: &AgentId, kind: ProtectionKind, guest: u64) -> Protection {
    Protection { bot: bot.agent.clone(), kind, number: 100 + guest, guest, sealed: vec![1] }
}

/// Returns a command whose protection has the number 100 + `guest`.
pub(super) fn record(
    bot: &AgentId,
    kind: ProtectionKind,
    guest: u64,
    is_lifted: bool,
) -> Operation {
    let (fleet, protection) = (bot.fleet.clone(), protection(bot, kind, guest));
    Operation::RecordProtection(RecordProtection { fleet, protection, is_lifted })
}

fn bot() -> AgentId {
    "cafe/host".parse().unwrap()
}

fn after(before: &State, operations: impl IntoIterator<Item = Operation>) -> State {
    let mut state = State::restore(before.records().collect::<Vec<_>>());
    for (index, operation) in (1_000..).zip(operations) {
        apply(&mut state, index, &command(operation)).unwrap();
    }
    state
}

fn entries(state: &State) -> Vec<(ProtectionKind, u64)> {
    state.protections(&bot().fleet).iter().map(|it| (it.kind, it.guest)).collect()
}

#[test]
fn the_end_of_a_protection_removes_only_its_own_entry() {
    let changes = [(Block, 1, false), (OptOut, 1, false), (Block, 2, false), (Block, 2, true)];
    let state = after(&with_nodes(1).0, changes.map(|it| record(&bot(), it.0, it.1, it.2)));
    assert_eq!(entries(&state), [(Block, 1), (OptOut, 1)]);
    assert_eq!((state.last_protection(&bot()), state.last_erasure(&bot())), (101, 0));
    // A guest's START must not end the owner's block.
    assert_eq!(entries(&after(&state, [record(&bot(), OptOut, 1, true)])), [(Block, 1)]);
}

#[test]
fn opt_outs_push_no_block_out() {
    let mut tenancy = Tenancy::new(bot().fleet);
    tenancy.protect(protection(&bot(), Block, 7));
    let full = (0..PROTECTIONS_MAX as u64).map(|guest| protection(&bot(), OptOut, guest));
    tenancy.protections.extend(full);
    tenancy.protect(protection(&bot(), OptOut, 9_999));
    let all = &tenancy.protections;
    assert_eq!((all.len(), all[0].kind, all[1].guest), (PROTECTIONS_MAX + 1, Block, 1));
}

#[test]
fn an_older_backup_gets_the_protections_of_the_latest_one() {
    let create = |name: &str, id: u64| Operation::CreateGrant(grant(&bot().fleet, name, id));
    let revoke = |name: &str| Operation::RevokeGrant(RevokeGrant { name: name.parse().unwrap() });
    let erase = |it| {
        Operation::RecordErasure(RecordErasure { agent: bot(), erasure: it, guests: vec![it] })
    };
    let first = [create("gone", 1), create("kept", 2), create("reused", 3), erase(5)];
    let mut older = after(&with_nodes(1).0, first);
    let revoked = after(&older, [revoke("gone"), revoke("reused"), create("reused", 4)]);
    let ending = Operation::EndCertificates(EndCertificates);
    let latest = after(&revoked, [erase(6), record(&bot(), Block, 1, false), ending]);

    older.keep_protections_of(&latest);
    assert_eq!(older.erased_guests(&bot().fleet), latest.erased_guests(&bot().fleet));
    assert_eq!(entries(&older), [(Block, 1)]);
    assert!(older.grants().keys().map(|it| it.as_str()).eq(["kept"]));
    assert!(older.certificates_ended().is_some());

    older.distrust_credentials();
    older.end_links(Timestamp(9));
    assert!(older.grants().values().all(|it| it.is_unconfirmed) && older.tokens().is_empty());
    assert_eq!(entries(&older), [(Block, 1)]);
    let confirm = Operation::ConfirmGrant(ConfirmGrant { name: "kept".parse().unwrap() });
    assert!(after(&older, [confirm]).grants().values().all(|it| !it.is_unconfirmed));
}
