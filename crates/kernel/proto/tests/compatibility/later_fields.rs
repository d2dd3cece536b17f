//! Checks that no client of the last release erases a field that it cannot know.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use fleet_proto::{
    DESCRIPTORS,
    later_fields::{LATER, keep},
    v1,
};
use prost::Name;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, Value};

use super::{RELEASED, filled, pool};

/// Calls whose servers keep later fields.
const KEEPING: [&str; 4] = ["UpdateAgent", "UpdateFleet", "UpdateFleetAndAgents", "SetSchedule"];

/// Later fields of other replacing calls, whose absence erases nothing.
const HARMLESS: [&str; 2] = [
    "fleet.v1.SetBackupTargetRequest.allow_own_disk",
    "fleet.v1.SetSecretRequest.allow_refused_key",
];

/// Returns the fields of a message at every depth, by their full names.
fn fields_of(pool: &DescriptorPool, message: &str) -> BTreeMap<String, FieldDescriptor> {
    let mut found = BTreeMap::new();
    let mut open: Vec<MessageDescriptor> =
        pool.get_message_by_name(&format!("fleet.v1.{message}")).into_iter().collect();
    while let Some(message) = open.pop() {
        for field in message.fields() {
            if found.insert(field.full_name().to_owned(), field.clone()).is_none() {
                open.extend(field.kind().as_message().cloned());
            }
        }
    }
    found.retain(|_, field| !field.parent_message().is_map_entry());
    found
}

/// Returns the fields of a message at every depth that the release lacks.
fn later_fields_of(message: &str) -> Vec<String> {
    let released: DescriptorPool = pool(RELEASED);
    let known = fields_of(&released, message);
    let mut present = fields_of(&pool(DESCRIPTORS), message);
    // A later message is kept whole, with the later field that holds it.
    present.retain(|_, it| released.get_message_by_name(it.parent_message().full_name()).is_some());
    present
        .into_keys()
        // Only the server sets the id.
        .filter(|it| !known.contains_key(it) && it != "fleet.v1.Fleet.unique_id")
        .collect()
}

#[test]
fn the_list_has_the_fields_that_the_release_lacks() {
    let records = ["Fleet", "AgentSpec", "Schedule"];
    let later: BTreeSet<String> = records.into_iter().flat_map(later_fields_of).collect();
    assert_eq!(Vec::from_iter(later), LATER, "list the field in `later_fields::LATER`");
}

/// Lets a client of the release read a record with all fields, and send the record back.
fn assert_survives<M: Name + Default + PartialEq + Debug>() {
    let name: String = M::full_name();
    let present: MessageDescriptor = pool(DESCRIPTORS).get_message_by_name(&name).expect(&name);
    let mut whole = filled(&present, 0);
    // Only the server sets this copy of the fleet, and the id.
    whole.clear_field_by_name("unique_id");
    whole.clear_field_by_name("in_force");
    let stored: M = whole.transcode_to().expect(&name);
    let known = pool(RELEASED).get_message_by_name(&name).expect(&name);
    let read = DynamicMessage::decode(known, stored.encode_to_vec().as_slice()).expect(&name);
    let mut sent: M = without_unknown_fields(read).transcode_to().expect(&name);
    keep("", &stored, &mut sent, &[]);
    assert_eq!(sent, stored, "a client of the release erases a field of {name}");
}

fn without_unknown_fields(mut message: DynamicMessage) -> DynamicMessage {
    fn strip(value: &mut Value) {
        match value {
            Value::Message(inner) => *inner = without_unknown_fields(inner.clone()),
            Value::List(items) => items.iter_mut().for_each(strip),
            Value::Map(entries) => entries.values_mut().for_each(strip),
            _ => {}
        }
    }
    message.take_unknown_fields().for_each(drop);
    message.fields_mut().for_each(|(_, value)| strip(value));
    message
}

#[test]
fn every_field_survives_an_update_by_the_release() {
    assert_survives::<v1::Fleet>();
    assert_survives::<v1::AgentSpec>();
    assert_survives::<v1::Schedule>();
}

#[test]
fn no_other_replacing_call_has_a_later_field() {
    let mut later: BTreeSet<String> = BTreeSet::new();
    for service in pool(RELEASED).services().filter(|it| it.package_name() == "fleet.v1") {
        for method in service.methods().filter(|it| !KEEPING.contains(&it.name())) {
            if ["Set", "Update", "Replace", "Put"].iter().any(|it| method.name().starts_with(it)) {
                later.extend(later_fields_of(method.input().name()));
            }
        }
    }
    assert_eq!(Vec::from_iter(later), HARMLESS, "let the call use `later_fields::keep`");
}
