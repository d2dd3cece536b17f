//! Checks that no client of a release erases a field that it cannot know.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fmt::Debug,
    fs,
};

use fleet_proto::{
    DESCRIPTORS,
    later_fields::{API_VERSION, FLEET_OUTPUT, keep, version_of_request},
    v1,
};
use prost::Name;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, Value};

use super::{RELEASED, filled, pool};

/// Calls whose servers keep later fields.
const KEEPING: [&str; 4] = ["UpdateAgent", "UpdateFleet", "UpdateFleetAndAgents", "SetSchedule"];

/// Later fields of other replacing calls, whose absence erases nothing.
const HARMLESS: [&str; 11] = [
    // The server keeps the value if the field is absent.
    "fleet.v1.BackupCredentials.s3_ca",
    // An absent setting keeps its value.
    "fleet.v1.Compatibility.refusals_skip_fallbacks",
    "fleet.v1.Compatibility.retries_run_again",
    "fleet.v1.Compatibility.trials_ignore_chats",
    "fleet.v1.Compatibility.updates_clear_fields",
    "fleet.v1.Compatibility.webhooks_pass_errors",
    // The server refuses a request that would switch this off.
    "fleet.v1.Domain.without_management",
    // An absent setting keeps its value.
    "fleet.v1.MovePolicy.heal",
    "fleet.v1.MovePolicy.retry_parked",
    // Options of the call, which no secret stores.
    "fleet.v1.SetSecretRequest.at_once",
    "fleet.v1.SetSecretRequest.trial_seconds",
];

/// Returns the releases that have updates, each with its version of the API.
fn releases() -> impl Iterator<Item = (u32, DescriptorPool)> {
    (8..).zip(RELEASED[1..].iter().copied().map(pool))
}

/// Returns the fields of a call's request at every depth, by their full names.
fn fields_of(pool: &DescriptorPool, call: &str) -> BTreeMap<String, FieldDescriptor> {
    let mut found = BTreeMap::new();
    let mut open: Vec<MessageDescriptor> =
        pool.get_message_by_name(&format!("fleet.v1.{call}Request")).into_iter().collect();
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

#[test]
fn the_table_has_the_fields_of_each_release() {
    let mut seen: BTreeSet<String> = BTreeSet::new();
    let mut rows: BTreeMap<(String, u32), BTreeSet<String>> = BTreeMap::new();
    for (version, release) in releases() {
        for (name, field) in KEEPING.iter().flat_map(|call| fields_of(&release, call)) {
            if seen.insert(name) {
                let message: String = field.parent_message().full_name().into();
                rows.entry((message, version)).or_default().insert(field.name().into());
            }
        }
    }
    let mut table = String::new();
    for ((message, version), fields) in rows {
        table += &format!("{message} {version} {}\n", Vec::from_iter(fields).join(" "));
    }
    let file: String = env::var("CARGO_MANIFEST_DIR").unwrap() + "/src/released_fields.txt";
    if env::var_os("UPDATE").is_some() {
        fs::write(&file, &table).unwrap();
    }
    assert_eq!(fs::read_to_string(file).unwrap(), table, "run this test with UPDATE=1");
    assert_eq!(API_VERSION, releases().last().unwrap().0 + 1, "raise API_VERSION");
}

/// Lets the client of each release read a record with all fields, and send the record back.
fn assert_survives<M: Name + Default + PartialEq + Debug>() {
    let name: String = M::full_name();
    let present: MessageDescriptor = pool(DESCRIPTORS).get_message_by_name(&name).expect(&name);
    let mut whole = filled(&present, 0);
    for output in FLEET_OUTPUT.into_iter().chain(["warnings", "attempts_stated"]) {
        whole.clear_field_by_name(output);
    }
    let stored: M = whole.transcode_to().expect(&name);
    for (version, release) in releases() {
        let Some(known) = release.get_message_by_name(&name) else { continue };
        let read = DynamicMessage::decode(known, stored.encode_to_vec().as_slice()).expect(&name);
        let mut sent: M = without_unknown_fields(read).transcode_to().expect(&name);
        assert!(version_of_request(&sent, 0) <= version, "{name}");
        keep("", &stored, &mut sent, version);
        assert_eq!(sent, stored, "a client of version {version} erases a field of {name}");
    }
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
fn every_field_survives_the_update_of_every_release() {
    assert_survives::<v1::Fleet>();
    assert_survives::<v1::AgentSpec>();
    assert_survives::<v1::Schedule>();
}

#[test]
fn no_other_replacing_call_has_a_later_field() {
    let present: DescriptorPool = pool(DESCRIPTORS);
    let mut later: BTreeSet<String> = BTreeSet::new();
    for release in RELEASED.iter().copied().map(pool) {
        for service in release.services().filter(|it| it.package_name() == "fleet.v1") {
            for method in service.methods().filter(|it| !KEEPING.contains(&it.name())) {
                let call: &str = method.name();
                if ["Set", "Update", "Replace", "Put"].iter().any(|verb| call.starts_with(verb)) {
                    let known = fields_of(&release, call);
                    let all = fields_of(&present, call).into_keys();
                    later.extend(all.filter(|name| !known.contains_key(name)));
                }
            }
        }
    }
    assert_eq!(Vec::from_iter(later), HARMLESS, "let the call use `later_fields::keep`");
}
