//! Converts the command that stores values under a new key.

use fleet_core::{
    SealedPlace,
    commands::{Reseal, Resealed},
    model::TextKey,
};
use fleet_types::{AgentId, TaskId};

use super::{Malformed, Result, parse};
use crate::storage::{self as wire, resealed::Kind};

fn put_value(value: &Resealed) -> wire::Resealed {
    let (kind, fleet, name, number): (Kind, &str, &str, u64) = match &value.place {
        SealedPlace::Secret(fleet, name, version) => {
            (Kind::Secret, fleet.as_str(), name.as_str(), *version)
        }
        SealedPlace::Site(part) => (Kind::Site, "", part.as_str(), part.number()),
        SealedPlace::BackupTarget => (Kind::BackupTarget, "", "", 0),
        SealedPlace::Notifier(name) => (Kind::Notifier, "", name.as_str(), 0),
        SealedPlace::Schedule((fleet, name)) => (Kind::Schedule, fleet.as_str(), name.as_str(), 0),
        SealedPlace::Text(TextKey::Prompt(task)) => (Kind::Prompt, "", "", task.0),
        SealedPlace::Text(TextKey::Result(task)) => (Kind::Result, "", "", task.0),
        SealedPlace::Webhook(id, serial) => {
            (Kind::Webhook, id.fleet.as_str(), id.agent.as_str(), *serial)
        }
    };
    wire::Resealed {
        kind: kind.into(),
        fleet: fleet.into(),
        name: name.into(),
        number,
        previous_tag: value.previous_tag.clone(),
        sealed: value.sealed.clone(),
    }
}

fn get_value(value: wire::Resealed) -> Result<Resealed> {
    let kind: Kind = value.kind();
    let wire::Resealed { fleet, name, number, previous_tag, sealed, .. } = value;
    let fleet = || parse("fleet", &fleet);
    let place: SealedPlace = match kind {
        Kind::Unspecified => return Err(Malformed::Field("kind of an encrypted value")),
        Kind::Secret => SealedPlace::Secret(fleet()?, parse("secret", &name)?, number),
        Kind::Site => SealedPlace::Site(super::site::get_part(&name, number)?),
        Kind::BackupTarget => SealedPlace::BackupTarget,
        Kind::Notifier => SealedPlace::Notifier(parse("notifier", &name)?),
        Kind::Schedule => SealedPlace::Schedule((fleet()?, parse("schedule", &name)?)),
        Kind::Prompt => SealedPlace::Text(TextKey::Prompt(TaskId(number))),
        Kind::Result => SealedPlace::Text(TextKey::Result(TaskId(number))),
        Kind::Webhook => {
            SealedPlace::Webhook(AgentId { fleet: fleet()?, agent: parse("agent", &name)? }, number)
        }
    };
    Ok(Resealed { place, previous_tag, sealed })
}

pub(super) fn put(command: &Reseal) -> wire::Reseal {
    wire::Reseal { values: command.values.iter().map(put_value).collect() }
}

pub(super) fn get(command: wire::Reseal) -> Result<Reseal> {
    Ok(Reseal { values: command.values.into_iter().map(get_value).collect::<Result<_>>()? })
}
