//! Conversions of records to and from their stored form.

use fleet_core::{
    State,
    model::{Key, Record},
};
use prost::Message;

use super::{
    Result,
    pair::{Stored, get},
};
use crate::storage::{self as wire, record::Kind};

/// Pairs each kind of record with the stored choice of the same name.
macro_rules! kinds {
    ($($name:ident,)+) => {
        impl Stored<Kind> for Record {
            fn put(&self) -> Kind {
                match self {
                    $(Self::$name(it) => Kind::$name(it.put()),)+
                    Self::WebhookCounts(agent, counts) => {
                        let mut stored: wire::WebhookCountsRecord = counts.put();
                        stored.agent = agent.put();
                        Kind::WebhookCounts(stored)
                    }
                }
            }

            fn get(stored: Kind) -> Result<Self> {
                match stored {
                    $(Kind::$name(it) => get(it).map(Self::$name),)+
                    Kind::WebhookCounts(it) => {
                        Ok(Self::WebhookCounts(get(it.agent.clone())?, get(it)?))
                    }
                }
            }
        }
    };
}

kinds! {
    Agent, Audit, Backups, Bundle, Cluster, Event, Fleet, Grant, Home, MonthlyUsage, Node, Notifier,
    Purge, Quarantine, Request, Schedule, Secret, Site, Task, TaskText, Tenancy, Token, Usage,
    Webhook,
}
required!(Record => Kind, "record");

/// Encodes the record that has this key in a state; none if there is no such record.
///
/// The most frequent kinds need no copy of the record.
pub fn encode_record_in(state: &State, key: &Key) -> Option<Vec<u8>> {
    let kind: Kind = match key {
        Key::Agent(id) => Kind::Agent(state.agent(id)?.put()),
        Key::Event(serial) => Kind::Event(state.events().get(serial)?.put()),
        Key::Audit(serial) => Kind::Audit(state.audit_entries().get(serial)?.put()),
        _ => return state.record(key).as_ref().map(encode_record),
    };
    Some(wire::Record { kind: Some(kind) }.encode_to_vec())
}

/// Encodes a record for storage.
pub fn encode_record(record: &Record) -> Vec<u8> {
    wire::Record { kind: record.put() }.encode_to_vec()
}

/// Decodes a stored record.
///
/// # Errors
/// Returns an error if the bytes are not a record.
pub fn decode_record(bytes: &[u8]) -> Result<Record> {
    get(wire::Record::decode(bytes)?.kind)
}
