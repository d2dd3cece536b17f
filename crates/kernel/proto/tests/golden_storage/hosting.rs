//! Examples with invitations, rights, edits by owners, suspensions and notifiers of fleets.

use fleet_core::{
    Operation as Op, Record,
    commands::{AcceptInvitation, EditBot, SetSuspension},
    model::{Bot, Right, Suspension},
};
use fleet_types::{Revision, Timestamp};

use super::{agent, bounds, changes, team};

pub fn records() -> Vec<Record> {
    let extend = |mut record| {
        match &mut record {
            Record::Tenancy(it) => {
                let message = "unpaid".into();
                it.suspension =
                    Some(Suspension { since: Timestamp(3), message, stopped: [4].into() });
            }
            Record::Fleet(it) => it.rollouts.as_mut()?.list[0].form_of = Some(agent().agent),
            Record::Agent(it) => it.edits.as_mut()?.owner_digests = vec!["ab".into()],
            _ => return None,
        }
        Some(record)
    };
    changes::records().into_iter().chain([bounds::record()]).filter_map(extend).collect()
}

/// Returns an older operation with the fields for hosting.
fn extended(mut operation: Op) -> Option<Op> {
    match &mut operation {
        Op::CreateGrant(it) => {
            it.grant.may = vec![Right::Conversations, Right::Edit];
            it.grant.invitation_sha256 = Some([8; 32]);
        }
        Op::CreateNotifier(it) => it.notifier.fleet = Some(agent().fleet),
        Op::CreateFleet(it) => it.models.currency = "EUR".into(),
        Op::ChangeFleet(it) => it.models.contact = "help@example.com".into(),
        Op::SetSecret(it) => {
            return Some(Op::EditBot(EditBot {
                agent: agent(),
                stated: Revision(5),
                bot: Box::new(Bot { persona: "persona".into(), ..Bot::default() }),
                secrets: vec![it.clone()],
                owner_digests: vec!["ab".into()],
            }));
        }
        _ => return None,
    }
    Some(operation)
}

pub fn operations() -> Vec<Op> {
    let suspend = |message| Op::SetSuspension(SetSuspension { fleet: agent().fleet, message });
    let accept = AcceptInvitation {
        name: "app".parse().unwrap(),
        id: "0123456789ab".parse().unwrap(),
        secret_sha256: [9; 32],
    };
    let older = super::operations().into_iter().chain(team::operations()).filter_map(extended);
    older
        .chain([suspend(None), suspend(Some(String::new())), Op::AcceptInvitation(accept)])
        .collect()
}
