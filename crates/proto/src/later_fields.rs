//! Keeps the fields that the client of an update cannot know.
//!
//! Problem: a client that replaces a record sends no field of a later release. On the wire, that
//! looks like the wish to clear the field.
//!
//! Choice: each field has the version of the first release with that field. `released_fields.txt`
//! lists the released fields, so a new field has the newest version without any step by its author.
//!
//! Guarantee: [`keep`] restores every unset field above the client's version, at any depth.
//! The only exception are the keys of a route that gets another address.

use std::{collections::HashMap, sync::LazyLock};

use prost::Name;
use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor, Value};

use crate::json::descriptor;

/// Version of the API of this build. Raise it after each release.
pub const API_VERSION: u32 = 13;
/// Version of the first release with updates, which every client of an update knows.
const FIRST_VERSION: u32 = 8;

/// The version of each released field, by the field's full name.
static RELEASED: LazyLock<HashMap<String, u32>> = LazyLock::new(|| {
    let mut versions = HashMap::new();
    for line in include_str!("released_fields.txt").lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [message, version, fields @ ..] = words.as_slice() else { continue };
        let version: u32 = version.parse().expect("a test writes the file");
        versions.extend(fields.iter().map(|field| (format!("{message}.{field}"), version)));
    }
    versions
});

fn version_of(field: &FieldDescriptor) -> u32 {
    RELEASED.get(field.full_name()).copied().unwrap_or(API_VERSION)
}

/// Fields of a fleet that only the server sets.
pub const FLEET_OUTPUT: [&str; 5] =
    ["agents", "create_time", "revision", "in_force", "values_hidden"];

/// Returns whether an update ignores a field. Clients send such fields back without knowing them.
fn is_output(field: &FieldDescriptor) -> bool {
    match field.parent_message().name() {
        "Agent" => !matches!(field.name(), "name" | "spec" | "etag"),
        "Fleet" => FLEET_OUTPUT.contains(&field.name()),
        "Schedule" => matches!(field.name(), "warnings" | "attempts_stated"),
        _ => false,
    }
}

fn dynamic<M: Name>(message: &M) -> DynamicMessage {
    DynamicMessage::decode(descriptor(&M::full_name()), message.encode_to_vec().as_slice())
        .expect("an encoded message decodes by its own descriptor")
}

fn newest_in(value: &Value) -> u32 {
    let newest: Option<u32> = match value {
        Value::Message(message) => message
            .fields()
            .filter(|(field, _)| field.name() != "api_version" && !is_output(field))
            .map(|(field, value)| version_of(&field).max(newest_in(value)))
            .max(),
        Value::List(items) => items.iter().map(newest_in).max(),
        Value::Map(entries) => entries.values().map(newest_in).max(),
        _ => None,
    };
    newest.unwrap_or(FIRST_VERSION)
}

/// Returns the version that the sender of a request knows: `stated`, or that of its newest field.
pub fn version_of_request(request: &impl Name, stated: u32) -> u32 {
    if stated >= API_VERSION {
        return API_VERSION;
    }
    newest_in(&Value::Message(dynamic(request))).max(stated)
}

/// Returns the version of the newest field that a mask for the message `M` names.
pub fn version_of_mask<M: Name>(paths: &[String]) -> u32 {
    let mut newest: u32 = FIRST_VERSION;
    for path in paths {
        let mut parent: Option<MessageDescriptor> = Some(descriptor(&M::full_name()));
        for name in path.split('.') {
            let Some(field) = parent.and_then(|it| it.get_field_by_name(name)) else { break };
            newest = newest.max(version_of(&field));
            parent = field.kind().as_message().filter(|_| !field.is_map()).cloned();
        }
    }
    newest
}

/// Gives each unset field of `new` that is later than `version` its value in `old`. Returns the
/// paths of these fields, each below `path`.
///
/// A message or an entry of a map that `new` lacks stays removed, with all its fields.
pub fn keep<M: Name + Default>(path: &str, old: &M, new: &mut M, version: u32) -> Vec<String> {
    if version >= API_VERSION {
        return Vec::new();
    }
    let mut merged: DynamicMessage = dynamic(new);
    let kept = restore(path, &dynamic(old), &mut merged, version);
    if !kept.is_empty() {
        *new = merged.transcode_to().expect("the same type");
    }
    kept
}

fn restore(
    path: &str,
    old: &DynamicMessage,
    new: &mut DynamicMessage,
    version: u32,
) -> Vec<String> {
    let differs = |name: &&str| old.get_field_by_name(name) != new.get_field_by_name(name);
    let has_new_address = ["url", "target_agent"].iter().any(differs);
    let mut kept = Vec::new();
    for (field, present) in old.fields() {
        if is_output(&field) || has_new_address && field.name() == "secret_headers" {
            continue;
        }
        let path = format!("{path}.{}", field.name());
        if version_of(&field) > version && !new.has_field(&field) {
            new.set_field(&field, present.clone());
            kept.push(path);
            continue;
        }
        // Only `requests` is a mere group of fields, which a client leaves out if all are unset.
        if !new.has_field(&field) && field.name() != "requests" {
            continue;
        }
        let mut stated: Value = new.get_field(&field).into_owned();
        let below = restore_below(&path, present, &mut stated, version);
        if !below.is_empty() {
            new.set_field(&field, stated);
            kept.extend(below);
        }
    }
    kept.sort();
    kept
}

fn restore_below(path: &str, old: &Value, new: &mut Value, version: u32) -> Vec<String> {
    match (old, new) {
        (Value::Message(old), Value::Message(new)) => restore(path, old, new, version),
        (Value::Map(old), Value::Map(new)) => {
            let entries = new.iter_mut().filter_map(|(key, stated)| {
                let path = format!("{path}.{}", key.as_str().unwrap_or_default());
                Some(restore_below(&path, old.get(key)?, stated, version))
            });
            entries.flatten().collect()
        }
        _ => Vec::new(),
    }
}
