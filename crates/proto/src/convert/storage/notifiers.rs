//! Conversions of notifiers to and from their stored form.

use fleet_core::{
    commands::RecordTold,
    model::{Notifier, ToldProblem},
};
use fleet_types::Timestamp;

use super::{Result, parse};
use crate::storage as wire;

fn put_told(told: &[ToldProblem]) -> Vec<wire::ToldProblem> {
    let put = |ToldProblem { reason, subject, title, since, told }| wire::ToldProblem {
        reason,
        subject,
        title,
        since_ms: since.0,
        told_ms: told.0,
    };
    told.iter().cloned().map(put).collect()
}

pub(super) fn put_notifier(notifier: &Notifier) -> wire::NotifierRecord {
    wire::NotifierRecord {
        name: notifier.name.to_string(),
        fleet: notifier.fleet.as_ref().map(ToString::to_string).unwrap_or_default(),
        salt: notifier.salt.clone(),
        sealed: notifier.sealed.clone(),
        created_ms: notifier.created.0,
        told: put_told(&notifier.told),
    }
}

pub(super) fn get_notifier(record: wire::NotifierRecord) -> Result<Notifier> {
    let get = |wire::ToldProblem { reason, subject, title, since_ms, told_ms }| ToldProblem {
        reason,
        subject,
        title,
        since: Timestamp(since_ms),
        told: Timestamp(told_ms),
    };
    Ok(Notifier {
        name: parse("notifier", &record.name)?,
        fleet: (!record.fleet.is_empty()).then(|| parse("fleet", &record.fleet)).transpose()?,
        salt: record.salt,
        sealed: record.sealed,
        created: Timestamp(record.created_ms),
        told: record.told.into_iter().map(get).collect(),
    })
}

pub(super) fn put_record_told(record: &RecordTold) -> wire::NotifierRecord {
    wire::NotifierRecord {
        name: record.name.to_string(),
        salt: record.salt.clone(),
        told: put_told(&record.told),
        ..wire::NotifierRecord::default()
    }
}

pub(super) fn get_record_told(record: wire::NotifierRecord) -> Result<RecordTold> {
    let Notifier { name, salt, told, .. } = get_notifier(record)?;
    Ok(RecordTold { name, salt, told })
}
