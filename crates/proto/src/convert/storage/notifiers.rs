//! Conversions of notifiers to and from their stored form.

use fleet_core::{
    commands::RecordTold,
    model::{Feed, FleetNews, Notifier, ToldProblem},
};
use fleet_types::Timestamp;

use super::{Result, get_life_step, parse, put_life_step};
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

fn put_feed(feed: &Feed) -> wire::Feed {
    let put = |news: &FleetNews| wire::FleetNews {
        sequence: news.sequence,
        fleet: news.fleet.to_string(),
        unique_id: news.id.as_ref().map(ToString::to_string).unwrap_or_default(),
        step: put_life_step(news.step),
        at_ms: news.at.0,
    };
    wire::Feed {
        prefix: feed.prefix.as_ref().map(ToString::to_string).unwrap_or_default(),
        sequence: feed.sequence,
        pending: feed.pending.iter().map(put).collect(),
    }
}

fn get_feed(feed: &wire::Feed) -> Result<Feed> {
    let get = |news: &wire::FleetNews| {
        let id: &str = &news.unique_id;
        Ok(FleetNews {
            sequence: news.sequence,
            fleet: parse("fleet", &news.fleet)?,
            id: (!id.is_empty()).then(|| parse("unique id", id)).transpose()?,
            step: get_life_step(news.step)?,
            at: Timestamp(news.at_ms),
        })
    };
    Ok(Feed {
        prefix: (!feed.prefix.is_empty()).then(|| parse("prefix", &feed.prefix)).transpose()?,
        sequence: feed.sequence,
        pending: feed.pending.iter().map(get).collect::<Result<_>>()?,
    })
}

pub(super) fn put_notifier(notifier: &Notifier) -> wire::NotifierRecord {
    wire::NotifierRecord {
        name: notifier.name.to_string(),
        fleet: notifier.fleet.as_ref().map(ToString::to_string).unwrap_or_default(),
        salt: notifier.salt.clone(),
        sealed: notifier.sealed.clone(),
        created_ms: notifier.created.0,
        told: put_told(&notifier.told),
        feed: notifier.feed.as_deref().map(put_feed),
        delivered: Vec::new(),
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
        feed: record.feed.as_ref().map(get_feed).transpose()?.map(Box::new),
    })
}

pub(super) fn put_record_told(record: &RecordTold) -> wire::NotifierRecord {
    wire::NotifierRecord {
        name: record.name.to_string(),
        salt: record.salt.clone(),
        told: put_told(&record.told),
        delivered: record.delivered.clone(),
        ..wire::NotifierRecord::default()
    }
}

pub(super) fn get_record_told(record: wire::NotifierRecord) -> Result<RecordTold> {
    let delivered: Vec<u64> = record.delivered.clone();
    let Notifier { name, salt, told, .. } = get_notifier(record)?;
    Ok(RecordTold { name, salt, told, delivered })
}
